"""Whether and where a node serves Kafka's clients. Nothing else of that protocol is imported unless it does."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from openmessaging.model.errors import error
from openmessaging.server.config import Config, address, listen_address
from openmessaging.serving.listener import Listener
from openmessaging.serving.security import Security

if TYPE_CHECKING:
    from openmessaging.server.node import Node

_WILDCARDS = ("0.0.0.0", "::")  # noqa: S104 - compared with, not bound


def configure(config: Config, security: Security) -> Callable[[Node], Listener] | None:
    """Check `[kafka]`, and return what creates the listener; None if it is off. Raises OMSRuntimeException 1418."""
    if not config.kafka.listen:
        return None
    if "://" in config.kafka.listen:
        step = "Write HOST:PORT. The users and [tls] decide the security protocol"
        raise error(1418, f"kafka.listen: {config.kafka.listen} is no address", next_step=step, field="kafka.listen")
    host, port = listen_address(config, security, config.kafka.listen, "kafka.listen")
    advertised = _advertised(config.kafka.advertise) or ("" if host in _WILDCARDS else host, 0)
    tls = security.tls(config.tls)
    from openmessaging.server.kafka.listener import KafkaListener

    return lambda node: KafkaListener(node, (host, port), advertised, tls)


def _advertised(text: str) -> tuple[str, int] | None:
    if not text:
        return None
    try:
        host, port = address(text)
    except ValueError as cause:
        raise error(1418, f"kafka.advertise: {cause}", field="kafka.advertise") from cause
    if host in _WILDCARDS or not port or set(host) & set("/, "):
        step = "Write one HOST:PORT that clients can reach, such as broker.example.org:9092"
        raise error(1418, f"kafka.advertise: no client can connect to {text}", next_step=step, field="kafka.advertise")
    return host, port
