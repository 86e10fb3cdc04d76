import msgspec
import pytest

from openmessaging.broker.snapshot_pieces import Outline, later, lists_later


@pytest.mark.parametrize("count", [0, 15, 16, 257, 65_535, 65_536])
def test_the_bytes_are_those_of_one_call(count):
    items = list(range(count))
    parts = Outline(["a", later(int, items), {1: later(str, "xy")}]).fill(lambda: None)
    assert b"".join(parts) == msgspec.msgpack.encode(["a", items, {1: ["x", "y"]}])


@pytest.mark.parametrize("count", [0, 15, 16, 300])
def test_a_map_of_lists_has_the_bytes_of_one_call(count):
    lists = {key: list(range(key)) for key in range(count)}
    assert b"".join(Outline(lists_later(lists.items())).fill(lambda: None)) == msgspec.msgpack.encode(lists)


def test_an_item_of_a_wrong_type_is_found():
    with pytest.raises(msgspec.ValidationError):
        Outline(later(int, [*range(999), 1.5])).fill(lambda: None)
