import enum
import math
from datetime import timedelta
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pytest

from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.storage.readable import Format


class Pair(NamedTuple):
    left: int
    right: str


class Limits(msgspec.Struct):
    share: float = 0.5


class Item(msgspec.Struct, array_like=True, tag=1):
    count: int = 0
    key: str | None = None
    share: float = 0.0
    flag: bool = False
    data: bytes = b""
    offsets: list[int] = []
    pairs: dict[int, Pair] = {}
    free: dict[str, Any] = {}
    limits: dict[str, Any] = {}


class Other(msgspec.Struct, array_like=True, tag=2):
    place: tuple[int, str] = (0, "")


class Text(str):
    __slots__ = ()


ITEMS = Format(list[Other | Item], {Item: ("limits", Limits)})
CIRCLE: list[object] = []
CIRCLE.append(CIRCLE)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("count", 4.0),
        ("count", True),
        ("count", 1 << 64),
        pytest.param("count", 10**5000, id="count-huge"),
        ("count", math.inf),
        ("key", 17),
        pytest.param("key", "\ud800", id="key-surrogate"),
        ("key", Text("a")),
        ("key", UUID(int=1)),
        ("key", enum.Enum("Key", {"A": "a"}).A),
        ("share", False),
        ("share", Decimal(1)),
        ("flag", 1),
        ("offsets", [1, 2.0]),
        ("offsets", {1}),
        ("free", {1: 2}),
        ("free", {"a": object()}),
        ("free", {"a": timedelta(1)}),
        ("free", {"a": CIRCLE}),
    ],
)
def test_what_would_not_come_back_is_refused_by_name(field, value):
    with pytest.raises(OMSRuntimeException, match=f"1418.*{field}: .* cannot be stored") as raised:
        ITEMS.encode([Other(), Item(**{field: value})])
    assert (raised.value.field, raised.value.kind) == (field, ErrorKind.BAD_ARGUMENT)


def test_a_setting_inside_a_dict_is_refused_by_name():
    with pytest.raises(OMSRuntimeException, match=r"share: False \(bool\) cannot be stored as float"):
        ITEMS.encode([Item(limits={"share": False})])


def test_what_comes_back_equal_is_stored_as_msgspec_encodes_it():
    given = [Item(enum.IntEnum("N", "A").A, enum.StrEnum("S", "a").a, 2, offsets=(1,), free={"a": math.nan})]
    data, (found,) = ITEMS.encode(given)
    assert data == msgspec.msgpack.encode(given)
    assert [(type(each), each) for each in (found.count, found.key, found.share, found.offsets)] == [
        (int, 1), (str, "a"), (float, 2.0), (list, [1]),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("field", "stored", "meant"),
    [
        ("count", 4.0, 4),
        ("count", 2.5, 2),
        ("count", True, 1),
        ("count", math.inf, (1 << 63) - 1),
        ("count", math.nan, 0),
        ("count", Decimal(3), 3),
        ("key", 17, "17"),
        ("key", b"a\xff", "a\\xff"),
        ("share", False, 0.0),
        ("share", timedelta(minutes=1), 60.0),
        ("flag", None, False),
        ("data", "é", "é".encode()),
        ("offsets", [1, 2.0], [1, 2]),
        ("pairs", {True: (1.0, 2)}, {1: Pair(1, "2")}),
        ("free", {1: 2.0}, {"1": 2.0}),
        ("limits", {"share": True, "later": 1}, {"share": 1.0, "later": 1}),
    ],
)
def test_what_was_stored_unchecked_is_converted(field, stored, meant):
    notes = []
    found = ITEMS.decode(msgspec.msgpack.encode([Other(), Item(**{field: stored})]), notes.append)
    assert msgspec.msgpack.encode(found) == msgspec.msgpack.encode([Other(), Item(**{field: meant})])
    assert notes
    assert all(field in note or "Limits.share" in note for note in notes)


@pytest.mark.parametrize("stored", [[[3]], [7], [[2, [1]]], [[1, "many"]], [[1, 0, None, 0, False, b"", 5]], {}])
def test_what_has_another_shape_stays_an_error(stored):
    with pytest.raises(msgspec.DecodeError):
        ITEMS.decode(msgspec.msgpack.encode(stored), pytest.fail)
