"""Names of keys, and ids as offsets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from redis.crc import key_slot

from openmessaging.drivers.redis import names
from openmessaging.drivers.redis.slots import slot_of
from openmessaging.model.errors import OMSRuntimeException


@given(st.integers(0, (1 << 63) - 1))
def test_an_offset_is_an_id(offset: int) -> None:
    entry = names.entry_at(offset).encode()
    assert names.known_offset(entry) == offset
    assert names.time_of(entry) == offset >> 20


@given(st.integers(1, (1 << 63) - 1))
def test_what_is_before_an_offset_is_before_it(offset: int) -> None:
    before = tuple(map(int, names.entry_before(offset).split("-")))
    after = tuple(map(int, names.entry_at(offset).split("-")))
    assert before < after
    assert tuple(map(int, names.entry_at(offset - 1).split("-"))) <= before


def test_ids_that_another_program_chose() -> None:
    assert names.entry_before(0) == "0-0"
    assert names.offset_of(b"1-1048576") is None
    with pytest.raises(OMSRuntimeException, match="1501"):
        names.known_offset(b"18446744073709551615-0")


def test_keys() -> None:
    def streams(queue: str, partitions: int, sharded: bool = False) -> list[list[str]]:
        return [keys.streams(partitions) for keys in names.spellings(queue, sharded)]

    assert streams("default://orders", 1) == streams("default://orders", 1, sharded=True) == [["orders"]]
    assert streams("sales://orders", 2) == [["sales__-orders__p0", "sales__-orders__p1"]]
    assert streams("default://{a}:b", 1) == [["__7ba__7d:b"], ["{a}:b"]]
    assert streams("default://orders", 2, sharded=True) == [["orders__p0{orders}", "orders__p1{orders}"]]
    assert [names.REGISTRY] not in streams("default://__oms:partitions", 1)
    assert names.consumer("t", 0.25) == "oms-250-t"


@given(st.text("a{}é", min_size=1, max_size=4), st.text("g{}", min_size=1, max_size=3))
def test_all_keys_of_a_queue_are_in_the_slot_of_its_name(name: str, group: str) -> None:
    (keys,) = names.spellings(f"default://{name}", True)
    used = [*keys.streams(1), *keys.streams(2), keys.registry, keys.config, keys.groups, keys.retry(name, group)]
    assert {key_slot(key.encode()) for key in used} == {slot_of(name)}
