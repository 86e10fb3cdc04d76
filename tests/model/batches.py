"""Random batches for comparing a short path with its general path. Their messages are mostly alike, as real ones."""

from collections.abc import Callable
from random import Random
from typing import Any

from openmessaging.model.batch import Batch, encode, encode_shared
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.keys import key_of_bytes
from openmessaging.model.message import Record

ROUNDS = 1_500

_NAMES = ["traceparent", "type", "n", "größe", "50%", "%b", "a=b,c"]
_RESERVED_NAMES = [
    *("body", "key", "oms", "oms-types", "oms-p-x", "oms-messageId", "oms-messageKey", "oms-priority"),
    *("redis_fields", "dead-letter.redrives", "kafka-key", "kafka_tombstone"),
    *("ce_specversion", "ce_datacontenttype", "content-type"),
]
_TEXTS = ["", "a", "order.created", "true", "17", "Grüße", "%d%%", "a\r\nb"]
_VALUES: list[Callable[[Random], Any]] = [
    lambda random: "the same, at 100%",
    lambda random: random.choice(_TEXTS),
    lambda random: random.choice([*_TEXTS, "a\0b"]),
    lambda random: random.choice([0, 1, -(1 << 63), (1 << 63) - 1]),
    lambda random: random.choice([True, False]),
    lambda random: random.choice([1.0, -2.5, 1e300, float("inf"), float("nan")]),
    lambda random: random.choice([b"", b"text", b"\xff\0"]),
    lambda random: random.choice([1, True, 1.0, "1"]),
]
_KEYS: list[Callable[[Random], str | None]] = [
    lambda random: None,
    lambda random: f"customer-{random.randrange(100)}",
    lambda random: random.choice([None, "alice", "ключ", "k" * 300]),
    lambda random: key_of_bytes(random.randbytes(4)),
]
_HEADERS: dict[str, list[Any]] = {
    "traceId": ["4bf92f35", "Grüße"],
    "correlationId": ["c"],
    "priority": [1, 10],
    "expireTime": [0, 1 << 50],
    "offset": [3],
    "messageId": ["given"],
}


def random_records(random: Random) -> list[Record]:
    """Return the records of a batch. In some batches, one record differs in its names or their order."""
    names = random.sample(_NAMES + _RESERVED_NAMES if random.random() < 0.4 else _NAMES, random.randrange(5))
    values = {name: random.choice(_VALUES) for name in names}
    header_names = random.sample(list(_HEADERS), random.choice([0, 0, 1, 3]))
    key = random.choice(_KEYS)

    records = []
    for _ in range(random.choice([1, 4, 9])):
        body = random.choice([b"", b"%b\r\n", b'{"id": 7}'])
        properties = {name: value(random) for name, value in values.items()}
        headers = {name: random.choice(_HEADERS[name]) for name in header_names}
        records.append(Record(body, key(random), properties or None, headers or None))

    if random.random() < 0.25:
        odd = random.choice(records)
        reordered = dict(reversed((odd.properties or {}).items()))
        odd.properties = random.choice([None, {"other": "x"}, reordered or None, odd.properties])
        odd.headers = random.choice([None, {"traceId": "t"}, odd.headers])
    return records


def random_batch(random: Random) -> Batch:
    """Return a batch of `random_records`, as a producer encodes it."""
    shared = encode_shared({"bornHost": random.choice(["web-1:4711", "Küche 2:7"])})
    born_ms = 1_533_780_827_824 + random.randrange(2)
    sequence = random.randrange(1_000)
    return encode(random_records(random), shared=shared, born_ms=born_ms, producer_id=7, first_sequence=sequence)


def as_bytes(value: object) -> bytes:
    """Return the bytes that a broker's client sends for a value."""
    return value if isinstance(value, bytes) else str(value).encode()


def outcome(call: Callable[[], object]) -> str:
    """Return the `repr` of a call's result, or the text of its error."""
    try:
        return repr(call())
    except OMSRuntimeException as failure:
        return str(failure)
