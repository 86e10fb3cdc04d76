"""Packed commands are byte for byte what hiredis writes."""

from hiredis import pack_command
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.drivers.redis.packing import PackedArguments, PackedCommand, pack_arguments, pack_commands
from tests.model.batches import as_bytes

ARGUMENTS = st.lists(st.binary() | st.text(st.characters(codec="utf-8")) | st.integers(), min_size=1, max_size=12)


@given(ARGUMENTS, st.lists(ARGUMENTS, max_size=3))
def test_a_packed_command_is_written_like_any_other(start: list, parts: list[list]) -> None:
    rest = PackedArguments()
    for part in parts:
        rest.extend(pack_arguments(part))
    arguments = [each for part in parts for each in part]

    written = pack_commands([("PING",), PackedCommand(start, rest), ["ROLE"]])
    assert written == b"".join(map(pack_command, [("PING",), (*start, *arguments), ("ROLE",)]))
    assert rest.unpacked() == list(map(as_bytes, arguments))
