"""Packed commands are byte for byte what hiredis writes."""

from hiredis import pack_command
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.drivers.redis.packing import PackedCommand, pack_commands, pack_rows, with_values

TEXTS = st.text(st.characters(codec="utf-8")) | st.just("%d%%")
VALUES = st.binary() | st.just(b"%b\r\n")
ARGUMENTS = st.lists(VALUES | TEXTS | st.integers(), min_size=1, max_size=6)


@given(ARGUMENTS, ARGUMENTS, TEXTS, st.lists(VALUES, min_size=1), VALUES)
def test_a_packed_command_is_written_like_any_other(start, end, name, values, shared) -> None:
    packed = pack_rows([(name, values), ("type", shared)])
    rows = [each for value in values for each in (b"4", name.encode(), value, b"type", shared)]
    assert list(packed) == rows

    written = pack_commands([("PING",), PackedCommand(start, [packed, end, packed]), ["ROLE"]])
    assert written == b"".join(map(pack_command, [("PING",), (*start, *rows, *end, *rows), ("ROLE",)]))


@given(st.lists(VALUES, min_size=1), st.sampled_from([1, 40]))
def test_few_or_many_values_are_written_like_any_others(values, times) -> None:
    command = with_values(("XACK", "orders", "g"), values * times)
    assert pack_commands([command]) == pack_command(("XACK", "orders", "g", *values * times))
