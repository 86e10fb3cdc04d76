from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from itertools import permutations
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from openmessaging.errors import OMSMessageFormatException
from openmessaging.model.formats.codec import JsonCodec
from openmessaging.schemas.formats import check, schema_of

CODEC = JsonCodec()


def typed_dict(name, fields):
    return TypedDict(name, {key: NotRequired[kind] if default else kind for key, kind, *default in fields})


def model(name, fields):
    return pydantic.create_model(name, **{key: (kind, *(default or [...])) for key, kind, *default in fields})


def compact(name, fields):
    return msgspec.defstruct(name, fields, array_like=True, tag=True)


def decodes(kind, body):
    try:
        CODEC.decoder(kind)(body)
    except msgspec.ValidationError, pydantic.ValidationError:
        return False
    return True


@pytest.mark.parametrize("make", [make_dataclass, msgspec.defstruct, typed_dict, model, compact])
@pytest.mark.parametrize("nested", [False, True])
def test_a_new_field_needs_a_default_and_nothing_else(make, nested):
    def version(*more):
        kind = make("Line", [("a", int), *more])
        return schema_of(make("Order", [("lines", list[kind] | None)]) if nested else kind)

    assert not check("FULL", version(("b", str, "")), [version()])
    assert [each.direction for each in check("FULL", version(("b", str)), [version()])] == ["backward"]


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Point(NamedTuple):
    x: int
    y: int = 0


@dataclass
class Tree:
    children: list[Tree] = field(default_factory=list)


SAMPLES = {
    int: [-1, 1 << 62],
    float: [1.5],
    bool: [True],
    str: ["", "any text"],
    bytes: [b"\xff"],
    int | None: [None, -1],
    int | str: [-1, "any text"],
    Annotated[int, msgspec.Meta(ge=0), pydantic.Field(ge=0)]: [0, 7],
    datetime: [datetime(2020, 1, 2, 3), datetime(2020, 1, 2, 3, tzinfo=UTC)],
    Annotated[datetime, msgspec.Meta(tz=True)]: [datetime(2020, 1, 2, 3, tzinfo=UTC)],
    Annotated[datetime, msgspec.Meta(tz=False)]: [datetime(2020, 1, 2, 3)],
    date: [date(2020, 1, 2)],
    timedelta: [timedelta(1)],
    UUID: [UUID(int=1)],
    Decimal: [Decimal("1.50")],
    Colour: list(Colour),
    Literal["red"]: ["red"],
    list[int]: [[], [1, 1, 1]],
    set[int]: [set(), {1, 2, 3}],
    tuple[int, int]: [(1, 2)],
    Point: [Point(1)],
    dict[str, int]: [{"children": 1}],
    dict[int, int]: [{-1: 1}],
    dict[Colour, int]: [{Colour.RED: 1}],
    Tree: [Tree([Tree()])],
    Any: [None, "any text", [{}]],
}


@pytest.mark.parametrize("make", [make_dataclass, model])
def test_what_is_compatible_is_decoded_by_the_codec(make):
    classes = {make("C", [("f", kind)]): values for kind, values in SAMPLES.items() if (make, kind) != (model, bytes)}
    schemas = {each: schema_of(each) for each in classes}
    bodies = {each: [schemas[each].encode(each(f=value)) for value in values] for each, values in classes.items()}
    compatible = [(r, w) for r, w in permutations(classes, 2) if not schemas[r].incompatibilities(schemas[w])]
    assert len(compatible) > 45
    assert [(r.__annotations__, body) for r, w in compatible for body in bodies[w] if not decodes(r, body)] == []


def test_structs_with_other_names_and_no_unknown_fields():
    old, new = (
        schema_of(msgspec.defstruct("S", fields, rename="camel", forbid_unknown_fields=True))
        for fields in ([], [("unit_price", int, 0)])
    )
    assert [(f.path, f.rule, f.direction) for f in check("FULL", new, [old])] == [
        ("$.unitPrice", "closed-content", "forward")
    ]


def test_a_tagged_union_may_grow():
    a, b, c = (msgspec.defstruct(name, [], tag=True) for name in "abc")
    assert [each.direction for each in check("FULL", schema_of(a | b | c), [schema_of(a | b)])] == ["forward"]
    a, b, c = (model(name, [("tag", Literal[name], name)]) for name in "abc")
    old, new = (schema_of(Annotated[each, pydantic.Field(discriminator="tag")]) for each in (a | b, a | b | c))
    assert [each.direction for each in check("FULL", new, [old])] == ["forward"]


def test_computed_fields_are_written():
    class Square(pydantic.BaseModel):
        side: int

        @pydantic.computed_field
        def area(self) -> int:
            return self.side**2

    assert schema_of(Square).encode(Square(side=2)) == b'{"side":2,"area":4}'


@pytest.mark.parametrize("kind", [bytes, complex, make_dataclass("C", [("f", "Unknown")]), Tree | dict])
def test_types_that_the_codec_does_not_decode(kind):
    with pytest.raises(OMSMessageFormatException, match="has no JSON Schema"):
        schema_of(kind)


@pytest.mark.parametrize("by_alias", [False, True])
def test_pydantic_fields_have_the_names_that_the_codec_writes(by_alias):
    class Base(pydantic.BaseModel, alias_generator=str.upper, serialize_by_alias=by_alias): ...

    class Card(Base):
        kind: Literal["card"]

        @pydantic.computed_field
        def fee(self) -> int:
            return 1

    class Cash(Base):
        kind: Literal["cash"]

    class Note(pydantic.BaseModel):
        text: str = pydantic.Field(alias="Text")

    class Order(Base):
        paid: Card | Cash = pydantic.Field(discriminator="kind")
        tree: Tree
        note: Note

        @pydantic.model_validator(mode="before")
        @classmethod
        def unchanged(cls, given):
            return given

    order = Order(PAID=Card(KIND="card"), TREE=Tree(), NOTE=Note(Text="x"))
    body = schema_of(Order).encode(order)
    assert (b"PAID" in body) == by_alias
    assert CODEC.decoder(Order)(body) == order


def test_renaming_a_field_is_drift_although_its_alias_stays():
    old, new = (model("Order", [(name, int, pydantic.Field(alias="P"))]) for name in ("cost", "price"))
    assert not decodes(new, CODEC.encode(old(P=1)))
    assert [each.path for each in check("BACKWARD", schema_of(new), [schema_of(old)])] == ["$.price"]
