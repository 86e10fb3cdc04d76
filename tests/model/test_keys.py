"""Keys that are any bytes, and partitioners of other systems."""

import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import openmessaging as oms
from openmessaging.model.keys import Partitions, bytes_of_key, key_of_bytes, partition_of_key


@given(st.binary(min_size=1, max_size=40))
@example("\uf780".encode())
@example("\uf70a\n".encode())
def test_any_bytes_are_a_valid_key_and_come_back(data):
    key = key_of_bytes(data)
    assert bytes_of_key(key) == data
    assert key.encode().decode() == key
    assert not {"\r", "\n"} & set(key)


@pytest.mark.parametrize("text", ["alice", "München", "a\x1fb", "\0\0\0\7"])
def test_text_stays_text(text):
    assert key_of_bytes(text.encode()) == text


async def test_keys_of_javas_serializers_travel_through_a_store(tmp_path):
    keys = [struct.pack(">q", number) for number in (7, 10, 200, 1000, -1)]
    async with oms.connect(tmp_path) as mq:
        for key in keys:
            await mq.send("in", b"x", key=key)
        async for message in mq.receive("in", group="g", timeout=0):
            await mq.send("out", b"x", key=message.key)
        assert [message.key_bytes async for message in mq.receive("out", group="g", timeout=0)] == keys


def test_a_drivers_partitioner_places_keys():
    count = Partitions(8, lambda key, count: len(key) % count)
    assert (count, partition_of_key("abc", count)) == (8, 3)
