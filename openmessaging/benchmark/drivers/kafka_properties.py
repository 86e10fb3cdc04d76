"""The properties of Kafka's Java client, translated for librdkafka."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated, Any

from confluent_kafka import KafkaException, Producer
from msgspec import Meta

from openmessaging.benchmark import files
from openmessaging.benchmark.drivers.batching import Pattern, pattern_of
from openmessaging.benchmark.files import bad_value
from openmessaging.benchmark.workload import Workload

_RENAMED = {
    "max.request.size": "message.max.bytes",
    "fetch.max.wait.ms": "fetch.wait.max.ms",
    "send.buffer.bytes": "socket.send.buffer.bytes",
    "receive.buffer.bytes": "socket.receive.buffer.bytes",
    "metadata.max.age.ms": "topic.metadata.refresh.interval.ms",
    "ssl.truststore.certificates": "ssl.ca.pem",
    "ssl.keystore.key": "ssl.key.pem",
    "ssl.keystore.certificate.chain": "ssl.certificate.pem",
    # librdkafka's second names for settings that the driver reads or has defaults for
    "request.required.acks": "acks",
    "queue.buffering.max.ms": "linger.ms",
    "metadata.broker.list": "bootstrap.servers",
    "sasl.mechanisms": "sasl.mechanism",
    "message.send.max.retries": "retries",
    "max.in.flight": "max.in.flight.requests.per.connection",
}
_REPLACED = {
    "group.id": "each subscription is a group",
    "buffer.memory": "the workload's maxInFlight bounds the buffer",
    "transactional.id": "sends are not transactions",
    "enable.auto.offset.store": "offsets are stored once their messages are counted",
    "enable.partition.eof": "it is not a message",
    "delivery.report.only.error": "every acknowledgement is counted",
    "interceptor.classes": "librdkafka runs no Java classes",
    "logger": "it takes a Python object",
    **dict.fromkeys(("key.serializer", "value.serializer", "key.deserializer", "value.deserializer"), "all is bytes"),
}
_ASSIGNORS = {
    "RangeAssignor": "range",
    "RoundRobinAssignor": "roundrobin",
    "CooperativeStickyAssignor": "cooperative-sticky",
}
_LONGEST_TIMEOUT_MS = 300_000
_LINGER_FROM_RATE = 10_000
"""Messages a second from which fewer requests save more time than a short wait costs."""
_LOGIN = re.compile(r"""\b(username|password)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|([^\s;]+))""")
_NO_SUCH = "no.such.property"
_PROPERTY = re.compile(r"([^\s=:]+)\s*[=:]?\s*(.*)")


def parse(block: str) -> dict[str, str]:
    """The names and values in the text of a Java property file."""
    lines = (line.strip() for line in re.sub(r"\\\r?\n[ \t]*", "", block).splitlines())
    found = (_PROPERTY.fullmatch(line) for line in lines if not line.startswith(("#", "!")))
    return {each[1]: each[2] for each in found if each}


def translate(key: str, block: str, warnings: list[str]) -> dict[str, str]:
    """librdkafka's settings for the block under a key. Adds a warning for each property that it cannot honour.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a bad value.
    """
    given = parse(block)
    settings: dict[str, str] = {}
    if given.get("ssl.truststore.type") == "PEM":
        del given["ssl.truststore.type"]
        if location := given.pop("ssl.truststore.location", ""):
            settings["ssl.ca.location"] = location
    for name, value in given.items():
        place = f"{key}.{name}"
        if name in _REPLACED:
            warnings.append(f"{place} has no effect: {_REPLACED[name]}")
            continue
        translated = _translated(place, name, value, warnings)
        if translated and all(_is_known(place, *each) for each in translated.items()):
            settings |= translated
        elif translated is not None:
            warnings.append(f"{place} has no effect: librdkafka has nothing like it")
    return settings


def _translated(place: str, name: str, value: str, warnings: list[str]) -> dict[str, str] | None:
    """The settings that stand for a property; None if it has got its own warning."""
    match name:
        case "request.timeout.ms":
            asked = files.checked(place, value, Annotated[int, Meta(ge=10)], strict=False)
            if asked > _LONGEST_TIMEOUT_MS:
                warnings.append(f"{place} is lowered to {_LONGEST_TIMEOUT_MS}, the most that librdkafka takes")
            return dict.fromkeys((name, "socket.timeout.ms"), str(min(asked, _LONGEST_TIMEOUT_MS)))
        case "auto.offset.reset" if value in ("latest", "none"):
            warnings.append(f"{place} has no effect: a subscription gets every message of its topic")
            return None
        case "send.buffer.bytes" | "receive.buffer.bytes" if value == "-1":
            value = "0"
        case "ssl.endpoint.identification.algorithm":
            value = value or "none"
        case "partition.assignment.strategy":
            first = value.partition(",")[0].strip().rpartition(".")[2]
            if first == "StickyAssignor":
                return {}
            value = _ASSIGNORS.get(first, value)
        case "sasl.jaas.config":
            if not re.search("(Plain|Scram)LoginModule", value):
                return {}
            return {f"sasl.{part}": re.sub(r"\\(.)", r"\1", "".join(text)) for part, *text in _LOGIN.findall(value)}
    return {_RENAMED.get(name, name): value}


def _is_known(place: str, name: str, value: str) -> bool:
    """Whether librdkafka has a setting. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it refuses the value."""
    if name == "max.poll.records":  # the driver's own batch size
        return bool(files.checked(place, value, Annotated[int, Meta(ge=1, le=1_000_000)], strict=False))
    try:
        Producer({name: value, _NO_SUCH: ""})  # it checks them in order, and stops before it makes a client
    except KafkaException as refusal:
        reason = refusal.args[0].str()
        if _NO_SUCH in reason:
            return True
        if re.search("No such configuration property|Java .* not supported", reason):
            return False
        raise bad_value(place, reason, "Give a value that librdkafka takes") from None
    except TypeError, ValueError, AttributeError:  # confluent-kafka's own, which take functions and objects
        return False
    return True


def batch_settings(workload: Workload) -> dict[str, Any]:
    """A producer's batching for a workload. librdkafka advises no wait for latency, and a wait for throughput."""
    match pattern_of(workload):
        case Pattern.BULK:
            return {"linger.ms": 5}
        case Pattern.SCHEDULED if workload.producer_rate >= _LINGER_FROM_RATE:
            return {"linger.ms": 1}
    return {}


def producer_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """A producer's settings, with the Java client's guarantees and partitioner unless others are given."""
    acks = str(given.get("acks", "all"))
    in_flight = int(given.get("max.in.flight.requests.per.connection", 5))
    return {
        "enable.idempotence": acks in ("all", "-1") and in_flight <= 5 and str(given.get("retries")) != "0",
        "acks": acks,
        "partitioner": "murmur2_random",
        "message.max.bytes": 1 << 20,
        "linger.ms": 0,
        "batch.size": 1_000_000,
        "queue.buffering.max.messages": 2**31 - 1,  # the benchmark bounds what is in flight
        "queue.buffering.max.kbytes": 2**31 - 1,
        **given,
    }


def consumer_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """A consumer's settings. It commits stored offsets by itself, which it also does before it loses a partition."""
    classic = str(given.get("group.protocol", "classic")).lower() == "classic"
    return {
        "auto.offset.reset": "earliest",
        "fetch.queue.backoff.ms": 10,  # by default it rests for a second whenever its queue was full
        "topic.metadata.refresh.interval.ms": 10_000,  # for a broker that does not know a new topic yet
        **({"heartbeat.interval.ms": 1000} if classic else {}),  # members hear of a rebalance by their heartbeat
        **{name: value for name, value in given.items() if name != "max.poll.records"},
        "enable.auto.commit": True,
        "enable.auto.offset.store": False,
    }
