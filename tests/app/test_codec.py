"""Codecs: values to bodies and back."""

from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypedDict

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import openmessaging as oms
from openmessaging.model.formats.codec import JsonCodec, MessagePackCodec, decoder, encode, is_pydantic
from openmessaging.testing import TestApp

pydantic = pytest.importorskip("pydantic")
CODECS = [JsonCodec(), MessagePackCodec()]


class Order(msgspec.Struct):
    item: str
    quantity: int = 1


@dataclass
class Parcel:
    weight: float
    orders: list[Order]


class Address(TypedDict):
    street: str


class Customer(pydantic.BaseModel):
    name: str
    age: int


VALUES: list[tuple[Any, Any]] = [
    (Order, Order("pizza", 2)),
    (Parcel, Parcel(1.5, [Order("salad")])),
    (Address, {"street": "Main"}),
    (dict[str, int], {"a": 1}),
    (int | None, None),
    (Customer, Customer(name="alice", age=7)),
    (list[Customer], [Customer(name="bob", age=8)]),
    (Any, {"a": [1, 2.5, None, "x"]}),
]


@pytest.mark.parametrize("codec", CODECS, ids=lambda codec: codec.content_type)
@pytest.mark.parametrize(("kind", "value"), VALUES, ids=lambda value: str(value)[:20])
def test_every_kind_of_value_comes_back(codec: Any, kind: Any, value: Any) -> None:
    assert decoder(codec, kind)(encode(codec, value)) == value


@given(st.binary(), st.text())
def test_bytes_and_text_go_as_they_are(data: bytes, text: str) -> None:
    for codec in CODECS:
        assert encode(codec, data) == data == decoder(codec, bytes)(data)
        assert encode(codec, text) == text.encode()
        assert decoder(codec, str)(text.encode()) == text


@pytest.mark.parametrize("codec", CODECS, ids=lambda codec: codec.content_type)
@pytest.mark.parametrize("kind", [Order, Customer])
def test_a_wrong_field_is_named(codec: Any, kind: Any) -> None:
    wrong = {"item": "pizza", "quantity": "many", "name": "alice", "age": "old"}
    with pytest.raises(ValueError, match=r"\$\.quantity|age"):
        decoder(codec, kind)(codec.encode(wrong))


@pytest.mark.parametrize("codec", CODECS, ids=lambda codec: codec.content_type)
def test_what_cannot_be_written_is_told(codec: Any) -> None:
    with pytest.raises(TypeError, match="object"):
        codec.encode(object())


def test_pydantic_is_found_inside() -> None:
    assert is_pydantic(dict[str, list[Customer]])
    assert not is_pydantic(list[Order])


@pytest.mark.parametrize("codec", [JsonCodec(), MessagePackCodec()])
def test_a_field_with_an_alias_keeps_its_value(codec) -> None:
    class Line(pydantic.BaseModel):
        unit_price: int = pydantic.Field(0, alias="unitPrice")

    for value in (Line(unitPrice=5), {"unitPrice": 5}):
        assert codec.decoder(Line)(codec.encode(value)).unit_price == 5


@dataclass(frozen=True)
class Price:
    currency: str = "EUR"
    cents: int = 0
    note: str | None = None


@dataclass
class Box[T]:
    content: T
    sealed: bool = True


@dataclass(slots=True)
class Slotted:
    price: Price
    count: int = 1


class Offer(msgspec.Struct, rename="camel"):
    list_price: Price


class Pair(NamedTuple):
    price: Price


class Shelf(TypedDict):
    price: Price


@dataclass
class Tree:
    children: list[Tree] = field(default_factory=list)
    parent: Tree | None = None


@pytest.mark.parametrize("codec", CODECS, ids=lambda codec: codec.content_type)
@pytest.mark.parametrize(
    ("kind", "sent", "whole"),
    [
        (Price, {"cents": 5}, Price(cents=5)),
        (Price | None, None, None),
        (dict[str, list[Price | int]], {"a": [{}, 1]}, {"a": [Price(), 1]}),
        (frozenset[Price], [{}], [Price()]),
        (tuple[Box[int], Box[Price]], [{"content": 1}, {"content": {}}], [Box(1), Box(Price())]),
        (Slotted, {"price": {}}, Slotted(Price())),
        (Offer, {"listPrice": {}}, Offer(Price())),
        (Pair, [{}], Pair(Price())),
        (Shelf, {"price": {}}, {"price": Price()}),
        (Tree, {"children": [{"children": [{}]}]}, Tree([Tree([Tree()])])),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_decoded_dataclass_is_encoded_with_its_defaults(codec: Any, kind: Any, sent: Any, whole: Any) -> None:
    assert encode(codec, decoder(codec, kind)(encode(codec, sent))) == encode(codec, whole)


def test_a_dataclass_that_links_its_parts_is_decoded() -> None:
    class Linked(Tree):
        def __post_init__(self) -> None:
            for child in self.children:
                child.parent = self

    tree = decoder(JsonCodec(), Linked)(b'{"children": [{}]}')
    assert tree.children[0].parent is tree


async def test_defaults_reach_results_state_and_tables() -> None:
    app = oms.App("memory://never-opened")

    @app.listener("in", order="key", state="prices", sends_to="out")
    async def forward(price: Price, message: oms.Message, state: oms.jobs.KeyState[Price]) -> Price:
        state.put(price)
        await app.access_point.table("copies").put(state.key, {"price": message.json(Price)})
        return price

    async with TestApp(app) as test:
        await test.send("in", {"cents": 5}, key="a")
        whole = {"currency": "EUR", "cents": 5, "note": None}
        assert test.sent("out") == test.sent("prices") == [whole]
        assert test.sent("copies") == [{"price": whole}]
