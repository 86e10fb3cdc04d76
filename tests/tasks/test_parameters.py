"""Arguments arrive as they were sent, or are refused at the sender."""

import dataclasses
import enum
from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.model.jobs.call import read_call
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.parameters import Parameters

BERLIN = ZoneInfo("Europe/Berlin")


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass(frozen=True)
class Upload:
    file: str | Path
    tries: int = 0
    parent: Upload | None = None
    owner: ForTypeCheckers = None  # noqa: F821

    def __post_init__(self):
        object.__setattr__(self, "tries", self.tries + 1)


@dataclasses.dataclass(frozen=True)
class Scan(Upload):
    pass


class Price(msgspec.Struct, rename="camel"):
    net_amount: Decimal


class User(pydantic.BaseModel):
    born: date


class Point(NamedTuple):
    x: int
    colour: Colour


class Row(TypedDict):
    price: Price


def taking(kind):
    def work(value: kind) -> kind: ...

    return Parameters(work, {})


def passed(parameters, /, *args, **kwargs):
    return parameters.read(read_call(msgspec.json.encode(parameters.write(args, kwargs))))


SCALARS = st.one_of(
    *(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False), st.text(), st.binary(), st.uuids()),
    *(st.dates(), st.times(), st.datetimes(), st.timedeltas(), st.decimals(allow_nan=False)),
    st.sampled_from(["1.10", "true", "$date", "$dict", "$in", Path("a/b c"), 1 << 200]),
)
VALUES = st.recursive(
    SCALARS | st.sets(SCALARS, max_size=1) | st.frozensets(SCALARS, max_size=1),
    lambda inner: st.lists(inner) | st.tuples(inner, inner) | st.dictionaries(SCALARS, inner),
    max_leaves=8,
)


@given(VALUES)
def test_an_untyped_value_arrives_as_it_was_sent(value):
    assert repr(passed(taking(Any), value).args[0]) == repr(value).replace(", fold=1", "")  # naive times have no fold


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Any, datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)),
        (Any, datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN)),
        (Any, {"$date": "no date"}),
        (Any, float("nan")),
        (float, 1),
        (str | Path, Path("a")),
        (UUID | str, str(UUID(int=1))),
        (set[int] | list[int], [1, 1]),
        (Sequence[Colour], (Colour.RED,)),
        (Iterable[str], {"a": 1}),
        (dict[Colour, set[Colour]], {Colour.RED: {Colour.RED}}),
        (tuple[int, Price], (1, Price(Decimal("1.10")))),
        (Price | Upload, Upload(Path("a"), parent=Upload("b"))),
        (list[User] | None, [User(born=date(2000, 1, 1))]),
        (Point, Point(1, Colour.RED)),
        (Row, {"price": Price(Decimal(1)), "more": 2}),
        (Literal["a", Colour.RED], Colour.RED),
        (NewType("Id", int), 7),
        ("list[ForTypeCheckers]", [date(2000, 1, 1)]),
        ("not a type", 1),
    ],
)
def test_a_typed_value_arrives_and_returns_as_it_was_sent(kind, value):
    assert repr(passed(taking(kind), value=value).kwargs["value"]) == repr(value)
    assert repr(taking(kind).result(values.read(values.write(value)))) == repr(value)


@pytest.mark.parametrize(
    ("kind", "value", "why"),
    [
        (int, "7", "Expected `int`, got `str`"),
        (int, None, "Expected `int`"),
        (list[str], "abc", "Expected a list"),
        (dict[str, list[int]], {"a": [1, "2"]}, r"\['a'\]: \[1\]: Expected `int`"),
        (tuple[int, int], (1,), "Expected 2 items"),
        (Literal["a"], "b", "one of 'a'"),
        (Annotated[int, msgspec.Meta(gt=0)], 0, ">= 1"),
        (Annotated[int, pydantic.Field(gt=0)], 0, "greater than 0"),
        (Upload, {}, "missing"),
        (Any, object(), "an object cannot be written"),
        (Any, "\udc80", "surrogates"),
        (Any, {"a": [Upload("a")]}, "Upload would arrive as a dict"),
        (Any, {Colour.RED}, "Colour would arrive as an int"),
        (Upload, Scan("a"), "Scan would arrive as an Upload"),
    ],
)
def test_what_would_not_arrive_is_refused(kind, value, why):
    with pytest.raises(TypeError, match=rf"(?s)work\(\), argument value: .*{why}"):
        taking(kind).write([value], {})


def test_arguments_are_bound_as_python_binds_them():
    def work(a, /, ids: list[int] = None, *more: Path, self=1, **options: date): ...  # noqa: RUF013

    parameters, day = Parameters(work, {}), date(2026, 1, 1)
    assert passed(parameters, 1) == ((1,), {})
    assert passed(parameters, 1, None, "p", self=2, a=day) == ((1, None, Path("p")), {"self": 2, "a": day})
    with pytest.raises(TypeError, match="missing a required argument: 'a'"):
        passed(parameters)


def test_other_languages_may_send_plain_json_to_typed_parameters():
    call = read_call(b'{"args": ["2026-01-01T00:00:00Z"]}')
    assert taking(datetime).read(call).args == (datetime(2026, 1, 1, tzinfo=UTC),)
    assert taking(dict[int, str]).read(read_call(b'{"args": [{"1": "a"}]}')).args == ({1: "a"},)


@pytest.mark.parametrize("value", [{"$decimal": "x"}, {"$decimal": 1.1}, {"$set": "ab"}, {"$newer": 1}])
def test_a_wrong_tag_is_not_taken_for_data(value):
    with pytest.raises(ValueError, match=r"cannot be read|is unknown"):
        taking(Any).read(read_call(msgspec.json.encode({"args": [value]})))


class Patch(pydantic.BaseModel, extra="allow"):
    kind: Literal["patch"] = "patch"
    id: UUID = pydantic.Field(default_factory=uuid4)
    name: str | None = pydantic.Field(None, alias="fullName")
    size: Decimal = 0
    at: datetime | None = None
    anything: Any = None
    user: User | None = None
    parts: dict[int, list[Patch]] = {}
    secret: pydantic.SecretStr | None = None
    hidden: int = pydantic.Field(0, exclude=True)
    doubled: Annotated[int, pydantic.AfterValidator(lambda n: 2 * n)] = 1


class Aliased(Patch, serialize_by_alias=True):
    kind: Literal["aliased"] = "aliased"


class Strict(pydantic.BaseModel, strict=True):
    colour: Colour
    data: bytes = b"a"
    day: Annotated[date, pydantic.PlainValidator(lambda text: date.fromisoformat(text))]


class Admin(User):
    level: int = 1


@pydantic.dataclasses.dataclass
class Change:
    patch: Patch


Patches = pydantic.RootModel[list[Annotated[Patch | Aliased, pydantic.Field(discriminator="kind")]]]


@pytest.mark.parametrize(
    "value",
    [
        Patch(),
        Patch(fullName=None, secret="s", more=date(2026, 1, 1)),
        Patch(parts={1: [Patch(fullName="a")]}, at=datetime(2026, 1, 1, tzinfo=BERLIN)),
        Patch(anything={1: (date(2026, 1, 1), Decimal("1.10"), {b"a"}, float("inf"))}),
        Patches([Aliased(), Aliased(fullName="a"), Patch()]),
        Change(Patch()),
        Strict(colour=Colour.RED, day="2026-01-01"),
        {"$fields.unset": ["a"], "a": 1},
    ],
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_model_keeps_its_values_and_which_were_set(value):
    parameters, dump = taking(type(value)), pydantic.TypeAdapter(type(value)).dump_python
    for arrived in (
        passed(parameters, value).args[0],
        parameters.result(values.read(parameters.write_result(value).data)),
    ):
        assert repr(arrived) == repr(value)
        assert dump(arrived, exclude_unset=True) == dump(value, exclude_unset=True)


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (Patch(user=Admin(born=date.min)), "user: an Admin would arrive as a User"),
        (Patch(anything=[Admin(born=date.min)]), "anything: an Admin would arrive as a dict"),
        (Patch(hidden=1), "hidden: its value would change"),
        (Patch(hidden=0), "hidden: whether it was set"),
        (Patch(doubled=1), "doubled: its value would change"),
    ],
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_a_model_that_would_change_is_refused(value, why):
    with pytest.raises(TypeError, match=why):
        passed(taking(Patch), value)
    with pytest.raises(TypeError, match=why):
        taking(list[Patch]).write_result([value])


def test_a_model_is_read_from_plain_json_and_is_a_whole_dict_without_its_class():
    [patch] = taking(Patch).read(read_call(b'{"args": [{"fullName": "a", "size": "1.10"}]}')).args
    assert patch.model_dump(exclude_unset=True) == {"name": "a", "size": Decimal("1.10")}
    assert values.read(taking(Any).write_result(Admin(born=date.min)).data) == {"born": date.min, "level": 1}
