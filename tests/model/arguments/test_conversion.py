"""Arguments are converted to their declared types where their meaning is plain, and refused by name elsewhere."""

import enum
import inspect
import math
import sys
import uuid
from collections import UserString
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from types import MappingProxyType, SimpleNamespace
from typing import Literal

import pytest

from openmessaging.model.arguments.conversion import Key, Limit, convert, converting
from openmessaging.model.arguments.keywords import QueueSettings
from openmessaging.model.driver.routing import Assign, Deduplicate, Operator, Sample
from openmessaging.model.driver.settings import Backoff
from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.timing import Seconds
from tests.model.odd_values import Text, member, numpy_scalar

MINUTE = timedelta(minutes=1)
PLAIN = [
    (int, 4, [4, 8 / 2, Decimal(4), Fraction(4), member(4), member(4, enum.IntEnum), numpy_scalar(4)]),
    (int, 1, [True]),
    (int, 2**63 - 1, [Decimal(2**63 - 1)]),
    (Limit, 2, [1.5, 2.0, Decimal("1.1"), numpy_scalar(2)]),
    (Limit, sys.maxsize, [math.inf, 10**30]),
    (float, 0.0, [False, numpy_scalar(0.0)]),
    (float, 1.5, [Decimal("1.5"), Fraction(3, 2), "1.5"]),
    (float, 1e30, [10**30]),
    (Seconds, 60.0, [MINUTE, Decimal(60), member(MINUTE), numpy_scalar(60.0)]),
    (Seconds | None, None, [None]),
    (bool, True, [1, 1.0, "yes", "True", [0], numpy_scalar(True)]),
    (bool, False, [0, None, "", "false", "0", []]),
    (str, "a", [Text("a"), UserString("a"), member("a"), member("a", enum.StrEnum), numpy_scalar("a")]),
    (str, str(uuid.UUID(int=1)), [uuid.UUID(int=1)]),
    (str | None, None, [False]),
    (Literal["none", "key"], "key", [member("key")]),
    (Key, "17", [17, b"17", bytearray(b"17"), Decimal(17), member(17), numpy_scalar(17)]),
    (Key, "2026-03-01", [date(2026, 3, 1)]),
    (str | Iterable[str], "a", [member("a")]),
    (str | Iterable[str], ["a"], [("a",), {"a"}, {"a": 1}, {"a": 1}.keys(), iter([member("a")])]),
    (Iterable[Operator | str], ["sample 1%"], ["sample 1%"]),
    (Iterable[Operator | str], [Sample(1.0)], [Sample(True)]),
    (Mapping[int, int], {0: 2}, [MappingProxyType({0.0: 2}), [(0, 4 / 2)]]),
    (datetime | float, 4e9, ["4e9"]),
    (Backoff, Backoff(jitter=0.0, max_delivery=3), [Backoff(jitter=False, max_delivery=3.0)]),
    (Operator, Deduplicate(60.0, "key"), [Deduplicate(MINUTE, member("key"))]),
    (Operator, Assign({"a": "1"}), [Assign([("a", "1")])]),
    (TransactionCheck, TransactionCheck(60.0, 60.0, 2, 60.0), [TransactionCheck(MINUTE, MINUTE, 2.0, MINUTE)]),
    (
        QueueSettings,
        {"compact": True, "tombstone_age": 60.0, "theirs": MINUTE},
        [{"compact": 1, "tombstone_age": MINUTE, "theirs": MINUTE}],
    ),
]
WRONG = [
    (int, [1.5, "4", None, math.inf, math.nan, 2**63, 1j, Decimal("NaN"), [4], MINUTE]),
    (Limit, ["4", None, math.nan]),
    (float, ["much", "nan", None, math.nan, MINUTE, 10**400]),
    (Seconds, ["5m", "5", None, math.nan, numpy_scalar(5, kind="m")]),
    (bool, ["never", b"1", SimpleNamespace()]),
    (str, [17, b"a", None, ["a"], "\ud800"]),
    (Literal["id", "key"], ["", "ID", None]),
    (Key, [1.5, True, ("a", 1), "\ud800"]),
    (str | Iterable[str], [None, 5, b"a", ["a", None]]),
    (Mapping[int, int], ["01", [1], {0: "1"}]),
    (Backoff | None, [3, 0, False, {}]),
    (Callable[[], None], [None, "handle"]),
    (Callable[[], None] | str | None, [False]),
    (datetime | float, ["noon", MINUTE]),
]


@pytest.mark.parametrize(("declared", "wanted", "values"), PLAIN, ids=range(len(PLAIN)))
def test_a_plain_meaning_is_converted(declared, wanted, values):
    for value in values:
        converted = convert(value, declared, "argument")
        assert (type(converted), repr(converted)) == (type(wanted), repr(wanted)), value


@pytest.mark.parametrize(("declared", "values"), WRONG, ids=range(len(WRONG)))
def test_the_rest_is_refused_by_name(declared, values):
    for value in values:
        with pytest.raises(OMSRuntimeException, match=r"argument: .* is not ") as caught:
            convert(value, declared, "argument")
        assert (caught.value.code, caught.value.kind, caught.value.field) == (1418, ErrorKind.BAD_ARGUMENT, "argument")


@pytest.mark.parametrize("wrong", [{"max_delivery": math.inf}, {"max_delivery": None}, {"jitter": MINUTE}], ids=str)
def test_a_wrong_field_is_named_with_its_argument(wrong):
    [field] = wrong
    with pytest.raises(OMSRuntimeException, match=rf"retry\.{field}: ") as caught:
        convert(Backoff(**wrong), Backoff | None, "retry")
    assert caught.value.field == field


@converting
class Calls:
    def plain(self, count: int, *more: int, linger: "Seconds" = 0.0, limit: int = 5, **others: int) -> tuple:  # noqa: UP037
        """Its docstring."""
        return count, more, linger, limit, others

    async def awaited(self, count: int) -> "NotImported":  # noqa: F821, UP037 - only arguments are evaluated
        return count

    def _private(self, count: int) -> int:
        return count


async def test_the_named_arguments_of_public_methods_are_converted():
    assert repr(Calls().plain(4.0, 1.0, linger=MINUTE, others=2.0)) == "(4, (1.0,), 60.0, 5, {'others': 2.0})"
    assert repr((await Calls().awaited(count=4.0), Calls()._private(4.0))) == "(4, 4.0)"


def test_none_stands_only_for_an_empty_default():
    assert Calls().plain(1, linger=None)[2] == 0.0
    with pytest.raises(OMSRuntimeException, match="limit: None"):  # it may mean no limit
        Calls().plain(1, limit=None)


def test_a_converting_function_looks_as_before():
    assert inspect.iscoroutinefunction(Calls.awaited)
    assert (Calls.plain.__doc__, next(iter(inspect.signature(Calls().plain).parameters))) == ("Its docstring.", "count")
    with pytest.raises(TypeError, match=r"awaited\(\) got an unexpected keyword argument 'cont'"):
        Calls().awaited(cont=1).send(None)
