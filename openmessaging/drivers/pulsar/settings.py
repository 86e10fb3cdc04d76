"""Validation of an access point's attributes: the driver's own, and those that are passed on to pulsar-client."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
import pulsar

from openmessaging.drivers.connecting import default_partitions, flag
from openmessaging.drivers.pulsar.partitioners import partitioner
from openmessaging.model.arguments.conversion import convert
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import Durability

_ACK_TIMEOUT = 60.0
"""Seconds for which acks are retried, unless OPERATION_TIMEOUT is longer. A dead broker keeps its topics for 30."""
_SEND_TIMEOUT = 120.0
"""Seconds for which the client resends over new connections, unless OPERATION_TIMEOUT is longer."""
_RESERVED = {
    "service_url": "Name the brokers in the URL",
    "topic": "It is the queue",
    "subscription_name": "It is the group",
    "schema": "Set the attribute use_schemas",
    "message_router": "Set the attribute partitioner",
    "message_routing_mode": "Set the attribute partitioner",
    "batching_type": "Batches are by key, which order per key needs",
    "block_if_queue_full": "It would block the event loop",
    "consumer_type": 'Give the consumer order="key" for Key_Shared',
    "initial_position": "Give the consumer `start`",
    "message_listener": "Use a push consumer",
    "dead_letter_policy": "Give the consumer `backoff`, and set the attribute native_dead_letters",
    "negative_ack_redelivery_delay_ms": "Give the consumer `backoff`",
    "unacked_messages_timeout_ms": "Give the consumer `invisible_time`",
    "is_read_compacted": "Shared subscriptions cannot; read the queue as a table",
}
"""The client arguments that users may not set because the driver's guarantees depend on them, each with the error's
next step."""
BATCH_INDEX_ACKS = "the brokers set acknowledgmentAtBatchIndexLevelEnabled=true"
"""The remedy for whatever comes of brokers that track whole entries only."""


class Settings(msgspec.Struct, frozen=True):
    """The attributes other than addresses and credentials, which `docs/how-to/pulsar.md` explains, and the brokers'
    settings that matter to the driver."""

    default_partitions: int | None
    """The partition count of auto-created queues; None disables auto-creation."""
    durability: Durability
    ack_timeout: float
    send_timeout: float
    partitioner: str | None
    native_dead_letters: bool
    use_schemas: bool
    client: dict[str, Any]
    producer: dict[str, Any]
    consumer: dict[str, Any]
    largest: int = 5 << 20
    """The brokers' `maxMessageSize`."""
    acks_within_entries: bool = False
    """Whether the brokers are known to track the single messages of an entry."""

    @classmethod
    def of(cls, attributes: Mapping[str, Any]) -> Settings:
        """Raises `Code.BAD_PARAMETER` that names a wrong attribute."""
        durability = attributes.get("durability", "memory")
        if durability not in tuple(Durability):
            step = f"Give one of {', '.join(Durability)}"
            raise bad_argument(f"durability: {durability!r}", next_step=step, field="durability")
        hashing = attributes.get("partitioner")
        if hashing is not None:
            partitioner(hashing)
        consumer = _arguments(attributes, "PULSAR_CONSUMER", pulsar.Client.subscribe)
        producer = _arguments(attributes, "PULSAR_PRODUCER", pulsar.Client.create_producer)
        timeout = float(attributes.get("OPERATION_TIMEOUT", 0)) / 1000
        settings = cls(
            default_partitions(attributes),
            Durability(durability),
            max(timeout, _ACK_TIMEOUT),
            max(timeout, _SEND_TIMEOUT),
            hashing,
            flag(attributes, "native_dead_letters", False),
            flag(attributes, "use_schemas", False),
            _arguments(attributes, "PULSAR_CLIENT", pulsar.Client.__init__),
            _with_encryption(producer, consumer.get("crypto_key_reader")),
            consumer,
        )
        if settings.consumer.get("receiver_queue_size", 1) < 1:
            reason = "PULSAR_CONSUMER: receiver_queue_size is less than 1"
            raise bad_argument(reason, next_step="Give 1 or more", field="PULSAR_CONSUMER")
        return settings

    def with_brokers(self, configuration: Mapping[str, str]) -> Settings:
        """Add what the brokers' runtime configuration says."""
        size = str(configuration.get("maxMessageSize"))
        return msgspec.structs.replace(
            self,
            largest=int(size) if size.isdecimal() else self.largest,
            acks_within_entries=configuration.get("acknowledgmentAtBatchIndexLevelEnabled") == "true",
        )

    @property
    def checks_decryption(self) -> bool:
        """Whether a message that cannot be decrypted is an error. The client itself would pass over it."""
        return bool(self.decryption["crypto_failure_action"] != self.consumer.get("crypto_failure_action"))

    @property
    def decryption(self) -> dict[str, Any]:
        """The arguments of consumers and readers for encrypted messages."""
        actions = pulsar.ConsumerCryptoFailureAction
        action = self.consumer.get("crypto_failure_action", actions.FAIL)
        return {
            "crypto_key_reader": self.consumer.get("crypto_key_reader"),
            "crypto_failure_action": actions.CONSUME if action == actions.FAIL else action,
        }

    @property
    def chunks(self) -> bool:
        """Whether producers split large messages."""
        return bool(self.producer.get("chunking_enabled"))


def _with_encryption(producer: dict[str, Any], key_reader: object) -> dict[str, Any]:
    """The producers' arguments, given the consumers' key reader.

    Raises `Code.BAD_PARAMETER` if they would send in clear unasked.
    """
    if key_reader is not None and "encryption_key" not in producer:
        reason = "PULSAR_CONSUMER decrypts messages, and their dead letters would be stored unencrypted"
        step = "Give PULSAR_PRODUCER an encryption_key: the key's name, or None to send unencrypted"
        raise bad_argument(reason, next_step=step, field="PULSAR_PRODUCER")
    if not producer.get("encryption_key") or producer.get("crypto_key_reader") is not None:
        return producer
    if key_reader is None:  # the client would ignore the key
        reason = "PULSAR_PRODUCER has an encryption_key, but no crypto_key_reader"
        raise bad_argument(reason, next_step="Give a pulsar.CryptoKeyReader", field="PULSAR_PRODUCER")
    return {**producer, "crypto_key_reader": key_reader}


def _arguments(attributes: Mapping[str, Any], attribute: str, function: Callable[..., Any]) -> dict[str, Any]:
    """Validate and convert an attribute that holds keyword arguments for a function of the client."""
    given = attributes.get(attribute) or {}
    if not isinstance(given, Mapping):
        raise bad_argument(f"{attribute} is not a dict", next_step="Give a dict of arguments", field=attribute)
    parameters = inspect.signature(function).parameters
    for name in given:
        if name in _RESERVED:
            raise bad_argument(f"{attribute}: {name} cannot be set", next_step=_RESERVED[name], field=attribute)
        if name == "self" or name not in parameters:
            step = f"Choose from: {', '.join(sorted(parameters.keys() - _RESERVED.keys() - {'self'}))}"
            raise bad_argument(f"{attribute}: pulsar-client has no {name!r}", next_step=step, field=attribute)
    return {name: _converted(f"{attribute}.{name}", value, parameters[name].default) for name, value in given.items()}


def _converted(name: str, value: Any, default: Any) -> Any:
    """Convert a value, which is text if it comes from a URL, to the type of its default."""
    kind = type(default)
    if kind is bool:
        return convert(value, bool, name)
    members = getattr(kind, "__members__", {})
    choices = {text.lower(): each for text, each in members.items()}
    try:
        if choices and not isinstance(value, kind):
            return choices[str(value).lower()]
        if kind is int:
            return int(value)
    except KeyError, TypeError, ValueError:
        step = f"Give one of {', '.join(members)}" if choices else "Give a whole number"
        raise bad_argument(f"{name}: {value!r}", next_step=step, field=name.partition(".")[0]) from None
    return str(value) if name.endswith("_name") and value is not None else value
