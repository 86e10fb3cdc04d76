"""Checks, partitions and encoding of what is sent."""

import asyncio
from functools import partial
from random import Random
from unittest import mock

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from openmessaging import connect
from openmessaging.model.batch import KEYED, MAX_MESSAGES, OWN_IDS, attributes_of, decode, parse_header
from openmessaging.model.errors import OMSRuntimeException, OMSUnsupportException, error
from openmessaging.model.headers import FIELDS as HEADER_FIELDS
from openmessaging.model.keys import Partitions
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Capability, Durability, Placement, Timing
from openmessaging.runtime import packer as packer_module
from openmessaging.runtime.packer import (
    ANYWHERE,
    NamedPacker,
    OpenBatch,
    Packer,
    checked_record,
    checked_records,
    encode_single,
    is_directed,
    new_message,
    partition_of,
    route_of,
    spread,
)
from openmessaging.runtime.result import SentOrigin
from openmessaging.runtime.timing import DELIVER_AT, is_timed
from tests.model.batches import ROUNDS, outcome
from tests.model.values import printable, properties


def message(**fields: object) -> Message:
    return new_message("q", b"x", None, None, fields)


@given(st.text(min_size=1, max_size=20).filter(str.isprintable), st.integers(1, 64))
def test_a_key_has_one_stable_partition(key: str, count: int) -> None:
    found = partition_of(message(message_key=key), count)
    assert found == google_crc32c.value(key.encode()) % count


def test_known_partitions_of_keys() -> None:
    assert [partition_of(message(message_key=key), 16) for key in ("alice", "bob", "Zoë")] == [
        google_crc32c.value(key.encode()) % 16 for key in ("alice", "bob", "Zoë")
    ]
    assert partition_of(message(), 16) is None
    assert partition_of(message(partition=3, message_key="alice"), 16) == 3
    with pytest.raises(OMSRuntimeException) as caught:
        partition_of(message(partition=16), 16)
    assert caught.value.field == "partition"


def test_messages_are_spread_in_their_order() -> None:
    messages = [message(partition=1), message(), message(partition=1), message(message_key="a"), message(delay=1)]
    assert spread(messages, 2) == {
        (1, False, None): [0, 2, *([3] if partition_of(messages[3], 2) == 1 else [])],
        ANYWHERE: [1],
        (None, True, None): [4],
        **({(0, False, None): [3]} if partition_of(messages[3], 2) == 0 else {}),
    }


def test_one_partition_keeps_messages_with_and_without_keys_in_order() -> None:
    messages = [new_message("q", b"x", key, None, {}) for key in ("a", None, "b", None)]
    assert list(spread(messages, 1).values()) == [[0, 1, 2, 3]]


def test_a_priority_is_a_way_of_its_own_unless_it_is_the_default() -> None:
    messages = [message(priority=each) for each in (9, 5, None, 11, 9)] + [message(priority=9, partition=1)]
    assert spread(messages, 2) == {(None, False, 9): [0, 4], ANYWHERE: [1, 2, 3], (1, False, 9): [5]}
    assert checked_records([messages[0]], 10).directed
    assert checked_record(messages[0], 10).headers == {"priority": 9}


def test_a_priority_is_refused_where_a_driver_has_none() -> None:
    packer = Packer("default", "none")
    packer.capabilities = frozenset(Capability) - {Capability.PRIORITY}
    with pytest.raises(OMSUnsupportException) as caught:
        packer.pack("default://q", None, [Record(b"")], 0, False, 9)
    assert caught.value.field == "priority"
    packer.capabilities = frozenset(Capability)
    assert packer.pack("default://q", None, [Record(b"")], 0, False, 9)[0].priority == 9


def test_fields_that_only_direct_the_sending_are_not_stored() -> None:
    sent = message(partition=1, correlation_id="c", qos=0)
    sent.record.headers["messageId"] = "forged"  # type: ignore[index]
    record = checked_record(sent, 10)
    assert record.headers == {"correlationId": "c"}
    assert sent.record.headers["partition"] == 1  # type: ignore[index]
    assert checked_record(message(partition=1), 10).headers is None
    checked = checked_records([message(), sent], 10)
    assert (checked.records[1], checked.directed, checked.size) == (record, True, 2)
    assert checked_records([message(trace_id="t")], 10).directed is False
    assert checked_records([message(message_key="k")], 10).directed is True


def test_a_packer_numbers_its_messages_and_marks_keyed_batches() -> None:
    packer = Packer("shop", "none")
    first, origin = packer.pack(packer.full("q"), None, [Record(b"a"), Record(b"b")])
    second, later = packer.pack("shop://q", 3, [Record(b"c", "k")], KEYED)
    assert (first.destination, second.partition) == ("shop://q", 3)
    assert (origin.first_sequence, later.first_sequence) == (0, 2)
    header, shared, records = decode(first.batch.head + first.batch.payload)
    assert (header.message_id(1), shared) == (origin.header("messageId", 1), {"bornHost": origin.born_host})
    assert [record.data for record in records] == [b"a", b"b"]
    assert not header.attributes & KEYED
    assert parse_header(second.batch.head + second.batch.payload).attributes & KEYED
    with pytest.raises(OMSRuntimeException, match="one batch"):
        packer.pack("shop://q", None, [Record(b"")] * (MAX_MESSAGES + 1))


def test_remembered_names_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packer_module, "_MAX_NAMES", 3)
    packer = Packer("default", "none")
    for number in range(10):
        assert packer.full(f"q{number}") == f"default://q{number}"
    assert len(packer._names) <= 3
    assert packer.full("other://q") == "other://q"


def test_messages_that_are_delayed_and_nothing_else_are_told_by_their_delays() -> None:
    alike = [message(delay_time=5), message(delay_time=7, correlation_id="c")]
    checked = checked_records(alike, 10)
    assert (checked.delays, checked.directed, checked.timed, checked.size) == ([5, 7], True, True, 2)
    assert checked.records == [checked_record(each, 10) for each in alike]
    for other in (
        message(),
        message(trace_id="t"),
        message(delay_time=0),
        message(delay_time=5, priority=9),
        message(delay_time=5, partition=0),
        message(delay_time=5, expire_time=9),
        message(delay_time=5, message_key="k"),
        new_message("q", b"x", None, {"p": 1}, {"delay_time": 5}),
        message(deliver_at=5.0),
    ):
        assert checked_records([*alike, other], 10).delays is None
        assert checked_records([other, *alike], 10).delays is None
    with pytest.raises(OMSUnsupportException):
        checked_records([*alike, message(delay_time=5, qos=2)], 10)
    with pytest.raises(OMSRuntimeException, match="limit"):
        checked_records([message(delay_time=5)], 0)


def filled(*partitions: int | None) -> OpenBatch:
    batch = OpenBatch("default://q")
    for partition in partitions:
        record = Record(b"xx", None if partition is None else "k", None, partition and {"partition": partition})
        batch.records.append(record)
        batch.messages.append(Message(record, "q"))
        batch.futures.append(asyncio.get_running_loop().create_future())
        batch.size += 2
        batch.directed |= partition is not None
    return batch


async def test_split_refuses_only_what_is_wrong() -> None:
    batch = filled(None, 1, 9, 1)
    batch.futures[3].cancel()
    refused: list[int] = []
    parts = batch.split(2, refused.append)
    assert {partition: part.size for partition, part in parts.items()} == {ANYWHERE: 2, (1, False, None): 4}
    assert refused == [2]
    assert batch.futures[2].exception().field == "partition"
    batches = parts[1, False, None], parts[ANYWHERE], filled(None)
    assert [each.attributes for each in batches] == [KEYED, 0, 0]


async def test_stored_and_failed_reach_all_that_still_wait() -> None:
    batch = filled(None, None)
    batch.futures[0].cancel()
    batch.stored(SentOrigin("q", 1, "h", 2, 3), Placement(0, 50, 6, Durability.FSYNC))
    assert batch.futures[1].result().offset == 51
    assert [message.offset for message in batch.messages] == [50, 51]
    failing = filled(None, None)
    failing.futures[0].cancel()
    failing.fail(error(1501, "no"))
    assert failing.futures[1].exception().code == 1501


async def test_halves_keep_the_order_and_what_is_among_the_messages() -> None:
    batch = filled(None, 1, 1)
    batch.timed = True
    halves = batch.halves()
    assert [message for half in halves for message in half.messages] == batch.messages
    assert [(half.size, half.directed, half.timed) for half in halves] == [(2, True, True), (4, True, True)]


class Sent:
    def header(self, name: str, position: int) -> object:
        return {"messageId": "id", "bornTimestamp": 5, "offset": 7, "storeTimestamp": 9}.get(name)


def test_a_message_that_was_sent_keeps_what_is_known_of_it() -> None:
    message = Message(Record(b"x", "k", {"a": 1}, {"correlationId": "c"}), "default://q", Sent())
    header, _, (record,) = decode(encode_single(message))
    assert header.attributes == OWN_IDS | KEYED
    assert (record.data, record.message_key, record.properties) == (b"x", "k", {"a": 1})
    assert record.headers == {"messageId": "id", "bornTimestamp": 5, "storeTimestamp": 9, "correlationId": "c"}


def test_a_message_that_was_not_sent_has_an_empty_id() -> None:
    header, _, (record,) = decode(encode_single(Message(Record(b"x"), "q")))
    assert header.attributes == OWN_IDS
    assert record.headers is not None
    assert record.headers["messageId"] == ""
    assert record.headers["bornTimestamp"] > 0


@given(
    st.lists(st.builds(Record, st.binary(max_size=99), st.none() | printable, st.none() | properties), max_size=3),
    st.none() | st.integers(0, 9),
    st.sampled_from([None, Timing(expires=True)]),
    st.sampled_from(["none", "zstd"]),
    st.booleans(),
)
def test_the_fast_path_packs_the_same(records, partition, timing, compression: str, named: bool) -> None:
    fast, general = (NamedPacker("ns", compression, "p") if named else Packer("ns", compression) for _ in range(2))
    general.producer_id = fast.producer_id
    with mock.patch.object(packer_module.clock, "time_ns", return_value=5_000_000):
        for record in records:
            expected = general.pack(general.full("q"), partition, [record], attributes_of([record]), timing=timing)
            assert repr(fast.pack_one("q", partition, record, timing)) == repr(expected)


FIELDS = [
    *({}, {"key": "alice"}, {"key": "bob", "trace_id": "t"}, {"correlation_id": "c"}, {"delay_time": 5}),
    *({"partition": 0}, {"partition": 2}, {"priority": 5}, {"priority": 9}, {"delay_time": 0}, {"deliver_at": 5.0}),
    *({"expire_time": 9}, {"qos": 0}, {"qos": 1}, {"qos": 2}, {"transaction_id": "t"}),
]


def random_messages(random: Random) -> list[Message]:
    """Return a few messages of up to three kinds, of which most are the common ones."""
    kinds = random.sample(FIELDS if random.random() < 0.5 else FIELDS[:5], random.randint(1, 3))
    properties = random.choice([None, None, {"n": 1}, {"n" * 256: 1}])
    bodies = [b"x" * random.choice([1, 4, 4, 11]) for _ in range(random.randrange(6))]
    return [new_message("q", body, None, properties, dict(random.choice(kinds))) for body in bodies]


def test_messages_are_spread_together_as_one_by_one() -> None:
    def one_by_one(messages: list[Message], count: int) -> dict:
        routes = [route_of(each, count) for each in messages]
        return {route: [index for index, each in enumerate(routes) if each == route] for route in routes}

    random = Random(1)
    for _ in range(ROUNDS):
        messages = random_messages(random)
        count = random.choice([1, 2, 7, Partitions(3, lambda key, count: len(key) % count)])
        assert outcome(partial(spread, messages, count)) == outcome(partial(one_by_one, messages, count))


def test_a_list_is_checked_together_as_one_by_one() -> None:
    def together(messages: list[Message]) -> tuple:
        checked = checked_records(messages, 10)
        return checked.records, checked.directed, checked.timed, checked.attributes

    def one_by_one(messages: list[Message]) -> tuple:
        with mock.patch.object(packer_module, "_DIRECTING_HEADERS", {*HEADER_FIELDS, DELIVER_AT}):  # no short path
            records = [checked_record(each, 10) for each in messages]
        directed = any(is_directed(each.record) for each in messages)
        timed = any(is_timed(each.record.headers) for each in messages)
        return records, directed, timed, attributes_of(records)

    random = Random(1)
    for _ in range(ROUNDS):
        messages = random_messages(random)
        assert outcome(partial(together, messages)) == outcome(partial(one_by_one, messages))


@given(st.binary(max_size=4), st.none() | st.integers(-1, 1) | st.sampled_from([1 << 63, True, 2.0]))
def test_a_producer_creates_a_bare_message_as_by_the_general_path(body: bytes, delay_time: object) -> None:
    producer = connect("memory://").create_producer()
    expected = outcome(lambda: new_message("q", body, None, None, {"delay_time": delay_time}).record)
    assert outcome(lambda: producer.create_message("q", body, delay_time=delay_time).record) == expected


def test_a_message_has_its_own_copy_of_the_properties() -> None:
    given = {"n": 1}
    made = new_message("q", b"x", None, given, {})
    given["n"] = 2
    assert made.properties == {"n": 1}
    with pytest.raises(OMSRuntimeException, match="must be str"):
        made.properties["n"] = None
