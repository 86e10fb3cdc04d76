"""Whether and where a node serves Kafka's clients. Nothing else of that protocol is imported unless it does."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from openmessaging.endpoint.listener import Listener
from openmessaging.endpoint.security import Security
from openmessaging.model.errors import bad_argument
from openmessaging.server.config import Config, address, listed, listen_address
from openmessaging.server.host import Host

_WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - compared with, not bound


def configure(config: Config, security: Security) -> Callable[[Host], Listener] | None:
    """Check `[kafka]`, and return what creates the listener; None if it is off.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    if not config.kafka.listen:
        return None
    if "://" in config.kafka.listen:
        step = "Write HOST:PORT. The users and [tls] decide the security protocol"
        raise bad_argument(
            f"kafka.listen: {config.kafka.listen} is not an address", next_step=step, field="kafka.listen"
        )
    addresses = [listen_address(config, security, each, "kafka.listen") for each in listed(config.kafka.listen)]
    for each in addresses:
        if each[1] and addresses.count(each) > 1:
            reason = f"kafka.listen: port {each[1]} is given twice"
            raise bad_argument(reason, next_step="Give each listener its own", field="kafka.listen")
    given = listed(config.kafka.advertise) or [""] * len(addresses)
    if len(given) != len(addresses):
        reason = f"kafka.advertise: it has {len(given)} address(es), and kafka.listen has {len(addresses)}"
        raise bad_argument(reason, next_step="Write one HOST:PORT for each, in their order", field="kafka.advertise")
    advertised = [
        _advertised(text) or ("" if host in _WILDCARDS else host, 0)
        for text, (host, _) in zip(given, addresses, strict=True)
    ]
    tls, defaults = security.tls(config.tls), _topic_defaults(config.kafka.topic_defaults)
    from openmessaging.server.kafka.listener import KafkaListener

    return lambda node: KafkaListener(node, addresses, advertised, tls, defaults)


def _topic_defaults(given: Mapping[str, Any]) -> dict[str, str]:
    from openmessaging.model.kafka.errors import KafkaError
    from openmessaging.server.kafka import settings

    try:
        return settings.checked(dict(_flattened(given)))
    except KafkaError as cause:
        step = "See the settings of a topic in docs/reference/kafka-protocol.md"
        raise bad_argument(f"kafka.topic_defaults: {cause}", next_step=step, field="kafka.topic_defaults") from None


def _flattened(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Settings as text. TOML reads a name with dots as tables, unless it is quoted."""
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _flattened(value, f"{prefix}{name}.")
        else:
            yield prefix + name, str(value).lower() if isinstance(value, bool) else str(value)


def _advertised(text: str) -> tuple[str, int] | None:
    if not text:
        return None
    try:
        host, port = address(text)
    except ValueError as cause:
        raise bad_argument(f"kafka.advertise: {cause}", field="kafka.advertise") from cause
    if host in _WILDCARDS or not port or set(host) & set("/, "):
        step = "Write one HOST:PORT that clients can reach, such as broker.example.org:9092"
        raise bad_argument(f"kafka.advertise: no client can connect to {text}", next_step=step, field="kafka.advertise")
    return host, port
