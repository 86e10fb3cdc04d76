"""Messages as entries."""

import json
from random import Random
from unittest import mock

import pytest
from hiredis import pack_command
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.drivers.mapping import unpacked
from openmessaging.drivers.redis import codec
from openmessaging.drivers.redis.codec import (
    from_entries,
    from_entry,
    to_entries,
    to_entry,
    to_field_map,
    to_redriven,
)
from openmessaging.drivers.redis.packing import PackedCommand, pack_commands
from openmessaging.drivers.redis.settings import Options
from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.formats.field_columns import origins_of
from openmessaging.model.formats.field_map import FIELD_MAP
from openmessaging.model.keys import key_of_bytes
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from tests.model.batches import ROUNDS, as_bytes, random_batch

TEXT = st.text(st.characters(exclude_categories=("Cs",)), min_size=1, max_size=20)
VALUES = st.one_of(
    st.text(st.characters(exclude_categories=("Cs",))),
    st.binary(),
    st.booleans(),
    st.integers(-(1 << 63), (1 << 63) - 1),
)
HEADERS = st.fixed_dictionaries(
    {"messageId": st.just("m"), "bornTimestamp": st.integers(0, 1 << 40)},
    optional={
        "bornHost": st.sampled_from(["web:1", "a b"]),
        "priority": st.integers(1, 10),
        "traceId": st.just("Grüße"),
        "expireTime": st.integers(-5, 5),
    },
)
NAMES = st.one_of(TEXT, st.sampled_from(["body", "key", "oms", "oms-types", "oms-p-x", "oms-messageId"]))
KEYS = st.one_of(st.none(), st.just("alice"), st.just("ключ"), st.binary(min_size=1, max_size=20).map(key_of_bytes))


@given(st.binary(), KEYS, st.dictionaries(NAMES, VALUES), HEADERS)
def test_an_entry_is_its_message(body: bytes, key: str | None, properties: dict, headers: dict) -> None:
    count, *arguments = to_entry(Record(body, key, properties or None, headers))
    assert count == len(arguments)
    flat = [each if isinstance(each, bytes) else str(each).encode() for each in arguments]
    record = from_entry(b"7-3", flat)
    assert (record.data, record.message_key, record.properties or {}) == (body, key, properties)
    assert record.headers == {**headers, "offset": (7 << 20) + 3, "storeTimestamp": 7}


def test_entries_of_others() -> None:
    record = from_entry(b"5-0", [b"\xff", b"\xfe", b"oms-bornTimestamp", b"soon", b"key", b""])
    assert record.properties == {"\\xff": b"\xfe", "oms-bornTimestamp": "soon", "key": "", "redis_fields": True}
    assert (json.loads(record.data), record.message_key) == ({"\\xff": "/g==", "key": ""}, None)
    for born in (b"\xff", b"id", b"id soon host"):
        record = from_entry(b"5-0", [b"body", b"", b"oms", born])
        assert (list(record.properties or {}), record.headers) == (["oms"], {"storeTimestamp": 5, "offset": 5 << 20})
    assert from_entry(b"1-1048576", []).headers == {"storeTimestamp": 1}


def test_a_field_map_has_the_members_of_its_body_and_is_written_again_as_it_was_read() -> None:
    body = b'{"id": 7, "body": "text", "note": null, "items": [1, 2]}'
    _, *written = to_field_map(Record(body, "alice", {"id": "mine"}, {"messageId": "m", "bornTimestamp": 1}))
    flat = [each if isinstance(each, bytes) else each.encode() for each in written]
    assert flat == [
        b"id",
        b"7",
        b"body",
        b"text",
        b"items",
        b"[1, 2]",
        b"oms-messageKey",
        b"alice",
        b"oms-p-id",
        b"mine",
    ]
    record = from_entry(b"5-0", flat, field_maps=True)
    assert (json.loads(record.data), record.message_key) == ({"id": "7", "body": "text", "items": "[1, 2]"}, "alice")
    assert to_field_map(from_entry(b"5-0", [b"raw", b"\xff", b"n", b"1"])) == [4, "raw", b"\xff", "n", "1"]


@pytest.mark.parametrize("body", [b"", b"text", b"[1]", b"{}", b'{"a": null}', b'{"oms-types": "x"}'])
def test_a_body_that_is_no_field_map_is_refused(body: bytes) -> None:
    with pytest.raises(OMSRuntimeException, match="1411"):
        to_field_map(Record(body))


@pytest.mark.parametrize("compact", [False, True])
def test_a_batch_is_packed_as_its_messages_would_be_one_by_one(compact: bool) -> None:
    random = Random(1)
    encode = to_entry if compact else to_redriven
    with mock.patch.object(codec, "pack_rows", wraps=codec.pack_rows) as short_path:
        for _ in range(ROUNDS):
            batch = random_batch(random)
            header, shared, records = batch.decoded()
            entries = to_entries(records, origins_of(header, shared), Options(compact=compact))

            arguments = [each for record in unpacked(OutgoingBatch("q", 0, batch)) for each in encode(record)]
            assert pack_commands([PackedCommand(["PUT"], [entries])]) == pack_command(("PUT", *arguments))

    assert short_path.call_count > ROUNDS / 4


def test_a_batch_of_redriven_field_maps_has_their_fields_again() -> None:
    letters = [Record(b'{"id": "7"}', None, {"id": "7", FIELD_MAP: True, REDRIVES: 1}) for _ in range(9)]
    arguments = to_entries(letters, ["m 1 host"] * 9, Options())
    assert arguments == to_field_map(letters[0]) * 9


@pytest.mark.parametrize("count", [1, 9])
def test_too_many_fields_are_refused_in_a_batch_of_any_size(count: int) -> None:
    def pack(properties: int) -> None:
        records = [Record(b"", None, dict.fromkeys(map(str, range(properties)), "")) for _ in range(count)]
        to_entries(records, ["m 1 host"] * count, Options())

    pack(codec.MAX_FIELDS - 3)
    with pytest.raises(OMSRuntimeException, match="the limit in Redis"):
        pack(codec.MAX_FIELDS - 2)


ODD_BYTES = [
    *(b"", b"\xff", b"a\nb", b"k" * 1025, b"17", b"-1", b"id 5 host", b"id soon host", b"\xff 5 host", b"n=long"),
    *(b"body", b"key", b"oms", b"oms-messageKey", b"oms-messageId", b"oms-offset", b"oms-qos", b"oms-types"),
]


def random_entries(random: Random) -> list[tuple[bytes, list[bytes]]]:
    """Return the entries of a batch. Another client has changed some of their names and values."""
    time = random.choice([5, 5, 6, 1 << 43])
    first = random.choice([0, 0, 0, 999_998, (1 << 20) - 2])

    entries = []
    for sequence, record in enumerate(unpacked(OutgoingBatch("q", 0, random_batch(random))), first):
        flat = list(map(as_bytes, to_entry(record)[1:]))
        if random.random() < 0.2:
            flat[random.randrange(len(flat))] = random.choice(ODD_BYTES)
        entries.append((b"%d-%d" % (time, sequence), flat))
    return entries


@pytest.mark.parametrize("field_maps", [False, True])
def test_entries_are_read_together_as_by_the_general_path(field_maps: bool) -> None:
    random = Random(1)
    entries = [each for _ in range(ROUNDS) for each in random_entries(random)]
    expected = [codec._from_any_entry(entry, flat, field_maps) for entry, flat in entries]

    with mock.patch.object(codec, "_from_any_entry", wraps=codec._from_any_entry) as general_path:
        records = from_entries(entries, field_maps)

    assert list(map(repr, records)) == list(map(repr, expected))  # `repr` also compares types, order and NaN.
    properties = [record.properties for record in records if record.properties]
    assert len(set(map(id, properties))) == len(properties)  # A change to one message leaves the others alone.
    assert general_path.call_count < len(entries) * 0.8
