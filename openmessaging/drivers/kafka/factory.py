"""The Kafka driver's factory, which converts access point attributes to client settings."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.connecting import default_partitions, flag, requires
from openmessaging.drivers.kafka.partitioners import Stated
from openmessaging.drivers.kafka.settings import count_of
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import FactoryDefaults
from openmessaging.transport.credentials import check_cleartext, key_of, verification_of

if TYPE_CHECKING:
    from openmessaging.drivers.kafka.driver import KafkaDriver

SETTINGS = "KAFKA_SETTINGS"
"""Attribute: a mapping of librdkafka's own settings, which win over all others."""
_OVERRIDES = ("transactions", "idempotence", "describe_configs")
_CREDENTIALS = frozenset(("sasl.password", "oauth_cb", "sasl.oauthbearer.method", "sasl.oauthbearer.config"))
_DEFAULT_TIMEOUT_MS = 10_000
_REPEAT_AFTER = 10.0
"""Seconds before the same message is logged again."""
_VERIFICATION = {
    "full": {},
    "authority": {"ssl.endpoint.identification.algorithm": "none"},
    "none": {"ssl.endpoint.identification.algorithm": "none", "enable.ssl.certificate.verification": "false"},
}
"""The client's settings for each value of TLS_VERIFY."""


class RepeatFilter(logging.Filter):
    """Suppresses repeated log messages: while a broker is down, each consumer reports it twenty times a second."""

    def __init__(self) -> None:
        super().__init__()
        self._muted_until: dict[str, float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        """Pass a message unless any client logged it recently."""
        text = record.getMessage().rpartition("]: ")[2].partition(" (after")[0]
        now = time.monotonic()
        if now < self._muted_until.get(text, now):
            return False
        muted = {each: until for each, until in self._muted_until.items() if until > now}
        self._muted_until = muted | {text: now + _REPEAT_AFTER}
        return True


_logger = logging.getLogger("openmessaging.driver.kafka")
_logger.addFilter(RepeatFilter())


class KafkaFactory(FactoryDefaults):
    """Opens drivers on clusters."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> KafkaDriver:
        """Connect to a Kafka cluster.

        `docs/how-to/kafka.md` describes the attributes. The main ones are:

        - `TLS` and `ACCOUNT_KEY`, as in `openmessaging/transport/credentials.py`. TLS takes True or files.
        - `auto_create`: whether a topic is created on first use. Default: True.
        - `partitions` and `replicas`: the numbers for such a topic. Default: 1 partition, and 12 for tasks.
        - `partitioners`: how keys are placed, by topic.
        - `transactions`, `idempotence` and `describe_configs`: what the brokers offer. Default: detected.
        - `KAFKA_SETTINGS`: further settings for the Kafka client.

        Raises:
            OMSSecurityException: The account is refused (`ErrorKind.UNAUTHORIZED`).
            OMSRuntimeException: No broker answers, or the extra `kafka` is not installed (`ErrorKind.CANNOT_CONNECT`).
                Or the client does not know one of the settings (`ErrorKind.BAD_ARGUMENT`).
        """
        with requires(access_point, "confluent-kafka", "kafka"):
            from openmessaging.drivers.kafka.discovery import Overrides
            from openmessaging.drivers.kafka.driver import KafkaDriver, Options
            from openmessaging.drivers.kafka.login import LOGIN, Login

        timeout = float(attributes.get("OPERATION_TIMEOUT") or _DEFAULT_TIMEOUT_MS) / 1000
        partitions = default_partitions(attributes)
        settings = settings_of(access_point, attributes)
        replicas = None if (given := attributes.get("replicas")) is None else count_of(given, "replicas")
        stated = Stated(settings.pop("partitioner", None), attributes.get("partitioners") or {})
        has_own_partitions = bool(attributes.get("partitions"))
        overrides = Overrides(**_overrides(attributes))
        options = Options(timeout, partitions, has_own_partitions, replicas, stated, overrides)

        if str(settings["security.protocol"]).upper().startswith("SASL"):
            settings = {**settings, LOGIN: Login(settings, _key_reader(settings, attributes))}
        return await KafkaDriver.connect(access_point.url, settings, options)


def _overrides(attributes: Mapping[str, Any]) -> dict[str, bool]:
    given = {name: flag(attributes, name, True) for name in _OVERRIDES if attributes.get(name) is not None}
    if given.get("transactions") and given.get("idempotence") is False:
        step = "Leave out transactions=true or idempotence=false"
        raise bad_argument("Kafka's transactions need idempotence", next_step=step, field="transactions")
    return given


def _key_reader(settings: Mapping[str, Any], attributes: Mapping[str, Any]) -> Callable[[], str] | None:
    """Return the function that reads ACCOUNT_KEY, or None if there is no key or KAFKA_SETTINGS overrides it."""
    is_overridden = not _CREDENTIALS.isdisjoint(attributes.get(SETTINGS) or ())
    if is_overridden or "sasl.password" not in settings:
        return None
    return key_of(attributes)


def settings_of(access_point: AccessPoint, attributes: Mapping[str, Any]) -> dict[str, Any]:
    """librdkafka's settings for an access point. Raises `Code.BAD_PARAMETER`."""
    files = {
        "ssl.ca.location": attributes.get("TLS_AUTHORITY"),
        "ssl.certificate.location": attributes.get("TLS_CERTIFICATE"),
        "ssl.key.location": attributes.get("TLS_KEY"),
    }
    given = attributes.get("TLS")
    if given is not None and not isinstance(given, bool | str | int):
        step = "Give True, or the files of TLS_AUTHORITY, TLS_CERTIFICATE and TLS_KEY"
        raise bad_argument("TLS: Kafka's client does not accept an ssl.SSLContext", next_step=step, field="TLS")
    tls = (bool(given) and str(given).lower() not in ("0", "false", "no")) or any(files.values())
    settings: dict[str, Any] = {
        "bootstrap.servers": ",".join(
            f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in access_point.addresses
        ),
        "client.id": "openmessaging",
        "logger": _logger,
        "allow.auto.create.topics": False,  # the driver creates topics, with its own defaults
        "socket.keepalive.enable": True,  # the load balancers of managed services drop idle connections
        "reconnect.backoff.max.ms": 1_000,
        "topic.metadata.refresh.interval.ms": 10_000,  # how long a group may miss its topic when brokers start
    }
    key = key_of(attributes)()
    if key:
        settings |= {"sasl.mechanism": "PLAIN", "sasl.username": access_point.account_id or "", "sasl.password": key}
    settings["security.protocol"] = f"{'SASL_' if key else ''}{'SSL' if tls else 'PLAINTEXT'}"
    settings.update({name: str(path) for name, path in files.items() if path})
    settings.update(_VERIFICATION[verification_of(attributes)])
    more = attributes.get(SETTINGS) or {}
    if not isinstance(more, Mapping):
        text = f"{SETTINGS}: a {type(more).__name__} is not a mapping"  # its value may hold a password
        raise bad_argument(text, next_step="Give a dict of names and values", field=SETTINGS)

    settings.update(more)
    is_encrypted = tls or str(settings["security.protocol"]).upper().endswith("SSL")
    check_cleartext([host for host, _ in access_point.hosts], is_encrypted, attributes)
    return settings
