import msgspec
import pytest

from openmessaging.broker.snapshot_pieces import Outline, later


@pytest.mark.parametrize("count", [0, 15, 16, 257, 65_535, 65_536])
def test_the_bytes_are_those_of_one_call(count):
    items = list(range(count))
    parts = Outline(["a", later(int, items), {1: later(str, "xy")}]).fill(lambda: None)
    assert b"".join(parts) == msgspec.msgpack.encode(["a", items, {1: ["x", "y"]}])


def test_an_item_of_a_wrong_type_is_found():
    with pytest.raises(msgspec.ValidationError):
        Outline(later(int, [*range(999), 1.5])).fill(lambda: None)
