"""Converts the arguments of public calls to their declared types, before any driver sees them.

A value is converted where its meaning is plain: `8 / 2` is 4, an enum member or a numpy scalar is its value, any
iterable is a list, and a frozen Struct is converted field by field. Anything else is refused with `Code.BAD_PARAMETER`
and the argument's name. Only types are checked here; ranges are checked by whoever uses the value.

`Annotated[T, function]` declares a conversion of its own, as `Key`, `Limit` and `StoredSeconds` do.
"""

from __future__ import annotations

import inspect
import math
import sys
from collections import UserString
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, wraps
from numbers import Number
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    TypeAlias,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from openmessaging.model.arguments.other_words import check_keywords
from openmessaging.model.arguments.signatures import NOT_GIVEN
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.formats.times import from_numpy_time
from openmessaging.model.keys import key_of_bytes
from openmessaging.model.passwords import hide_password

WRONG: Any = object()
"""What a conversion returns for a value that has no plain meaning in its type."""
_INT_LIMIT = 1 << 63
_TRUTH = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0", ""), False)


def shown(value: object) -> str:
    """A value for an error text, without passwords and cut to a readable length."""
    text = repr(value)
    if "://" in text or "password" in text.lower():
        text = hide_password(text)
    return text if len(text) <= 80 else f"{text[:77]}..."


def is_numpy_scalar(value: object) -> bool:
    """Return whether a value is a scalar of numpy, or an array without dimensions. Numpy is not imported for this."""
    return type(value).__module__ == "numpy" and getattr(value, "shape", None) == ()


def from_numpy(scalar: Any) -> Any:
    """Return the built-in value that equals a numpy scalar. Raises TypeError if there is none."""
    if scalar.dtype.kind in "mM":
        return from_numpy_time(scalar)

    value = scalar.item()
    if type(value) not in (bool, int, float, str, bytes):  # A long double stays one, since a float would round it.
        raise TypeError(f"{with_article(type(scalar))} cannot be written")
    return value


def unwrapped(value: Any) -> Any:
    """The built-in value that an enum member, a numpy scalar or a subclass stands for; any other value as it is."""
    if isinstance(value, Enum):
        return unwrapped(value.value)
    if is_numpy_scalar(value):
        return value.item() if value.dtype.kind in "biufSU" else WRONG  # its times would lose their unit
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return int.__int__(value)
    return float.__float__(value) if isinstance(value, float) else value


def as_str(value: object) -> Any:
    """Text, or `WRONG`. Numbers are no text: in the place of a name they are mostly a misplaced argument."""
    value = unwrapped(value)
    if isinstance(value, str):
        return value
    if any(kind.__name__ in ("UserString", "UUID") for kind in type(value).__mro__):  # libraries have their own UUID
        return str(value)
    return WRONG


def as_key(value: object) -> Any:
    """Text, the key that stands for bytes, or the text of an integer, a Decimal or a date; or `WRONG`."""
    value = unwrapped(value)
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, bytes | bytearray | memoryview):
        return key_of_bytes(bytes(value))
    return str(value) if type(value) in (int, Decimal) else as_str(value)


def as_number(value: object) -> Any:
    """An int of 64 bits or a float other than NaN; or `WRONG`."""
    number = unwrapped(value)
    if type(number) is int and -_INT_LIMIT <= number < _INT_LIMIT:
        return number
    try:
        return float(number) if isinstance(number, Number) and not math.isnan(number) else WRONG  # type: ignore[arg-type]
    except TypeError, ValueError, OverflowError:
        return WRONG


def as_int(value: object) -> Any:
    """A whole number of 64 bits, or `WRONG`."""
    number = unwrapped(value)
    if as_number(number) is WRONG or not -_INT_LIMIT <= number < _INT_LIMIT or number != int(number):
        return WRONG
    return int(number)


def as_limit(value: object) -> Any:
    """A number rounded up, with `sys.maxsize` for infinity and all beyond; or `WRONG`."""
    number = as_number(value)
    return WRONG if number is WRONG else math.ceil(max(min(number, sys.maxsize), -sys.maxsize))


def as_float(value: object) -> Any:
    """A number, also from its text; or `WRONG`."""
    try:
        return as_number(float(value) if isinstance(value, str) else value)
    except ValueError:
        return WRONG


def as_seconds(value: object) -> Any:
    """The seconds of a number or a timedelta, or `WRONG`."""
    value = unwrapped(value)
    return value.total_seconds() if isinstance(value, timedelta) else as_number(value)


def as_bool(value: object) -> Any:
    """The truth of None, a number, a collection or a word such as `false`; or `WRONG`."""
    value = unwrapped(value)
    if isinstance(value, str):
        return _TRUTH.get(value.lower(), WRONG)
    return bool(value) if value is None or isinstance(value, Number | list | tuple | set | dict) else WRONG


def as_dict(value: Any) -> Any:
    """A dict of a mapping or of pairs, or `WRONG`."""
    try:
        return WRONG if isinstance(value, str | bytes) else dict(value)
    except TypeError, ValueError:
        return WRONG


def as_given(value: object) -> Any:
    """Any value, unwrapped: for an argument that its function checks."""
    return value if (plain := unwrapped(value)) is WRONG else plain


Key: TypeAlias = Annotated[str, as_key]
"""A key or an id. An integer, a UUID, a date or UTF-8 bytes stand for their text."""
Limit: TypeAlias = Annotated[int, as_limit]
"""A greatest number of messages, bytes or calls. A fraction is rounded up, and infinity is no limit."""
StoredSeconds: TypeAlias = Annotated[float, as_seconds]
"""A duration in a Struct: stored as a number, and may be given as a timedelta."""

_WANTED: dict[Callable[[Any], Any], tuple[str, str]] = {
    as_str: ("a string", ""),
    as_key: ("a string or an integer", ""),
    as_int: ("a whole number that fits in 64 bits", ""),
    as_limit: ("a number", ""),
    as_float: ("a number", ""),
    as_seconds: ("a number of seconds", "Give a number such as 1.5, or a timedelta"),
    as_bool: ("True or False", ""),
    as_given: ("a value", ""),
}
_SCALARS: dict[object, Callable[[Any], Any]] = {
    str: as_str,
    int: as_int,
    float: as_float,
    timedelta: as_seconds,
    bool: as_bool,
}
_COLLECTIONS: tuple[object, ...] = (Iterable, Sequence, list, Mapping, dict)
_EXAMPLES = {"Backoff": "Write {}=oms.Backoff(max_delivery=3) for 3 deliveries"}


class _Rule(msgspec.Struct, frozen=True):
    """The conversion to one declared type, and the words for its error."""

    attempt: Callable[[Any, str], Any]
    """Takes a value and its name. Returns the converted value or `WRONG`; raises for a wrong item inside it."""
    wanted: str
    next_step: str = ""
    """`{}` stands for the argument's name."""

    def __call__(self, value: object, name: str) -> Any:
        converted = self.attempt(value, name)
        if converted is WRONG:
            raise self.refusal(value, name)
        if type(converted) is str and not converted.isascii():
            try:
                converted.encode()
            except UnicodeEncodeError as cause:  # only the character is shown: the text may be a password
                rule = _Rule(self.attempt, "valid Unicode", "Remove or replace this character")
                raise rule.refusal(converted[cause.start], name) from None
        return converted

    def refusal(self, value: object, name: str) -> OMSRuntimeException:
        step = self.next_step.format(name) or f"Give {self.wanted}, not {type(value).__name__}"
        field = name.rpartition(".")[2]
        given = with_article(type(value)) if name == "attributes" else shown(value)  # These hold the credentials.
        return bad_argument(f"{name}: {given} is not {self.wanted}", next_step=step, field=field)


_UNCHECKED = _Rule(lambda value, _: value, "a value")


def convert(value: object, declared: Any, name: str) -> Any:
    """Convert a value to a declared type. Raises `Code.BAD_PARAMETER`, naming it, unless its meaning is plain."""
    return _rule(declared)(value, name)


def converting[T](target: T) -> T:
    """Make a function, or every public method of a class, `convert` its named arguments to their declared types.

    None stands for a default that is empty or zero. Annotations are evaluated when their argument is first given.
    The TypeError for an unknown keyword names the one that was probably meant.
    """
    if isinstance(target, type):
        for name, member in list(vars(target).items()):
            if inspect.isfunction(member) and not name.startswith("_") and member.__annotations__.keys() - {"return"}:
                setattr(target, name, converting(member))
        return target
    function: Any = target
    positional = function.__code__.co_varnames[: function.__code__.co_argcount]
    rules: dict[str, Callable[[Any, str], Any]] = {}

    def one(name: str, value: object) -> Any:
        rule = rules.get(name)
        if rule is None:
            parameter = inspect.signature(function).parameters.get(name)
            if parameter is None or not _is_named(parameter):
                check_keywords(function, [name])
                return value
            rule = rules[name] = _parameter_rule(parameter, function.__globals__)
        return rule(value, name)

    def call(*arguments: Any, **named: Any) -> Any:
        converted = (*map(one, positional, arguments, strict=False), *arguments[len(positional) :])
        return function(*converted, **{name: one(name, value) for name, value in named.items()})

    async def call_and_wait(*arguments: Any, **named: Any) -> Any:
        return await call(*arguments, **named)

    wrapper: Any = wraps(function)(call_and_wait if inspect.iscoroutinefunction(function) else call)
    return wrapper  # type: ignore[no-any-return]


def _is_named(parameter: inspect.Parameter) -> bool:
    """Return whether a function has a parameter of its own, as opposed to taking the argument with `*` or `**`."""
    is_variadic = parameter.kind in (parameter.VAR_KEYWORD, parameter.VAR_POSITIONAL)
    is_only_shown = parameter.default is NOT_GIVEN  # `shows_options` has added it to the signature.
    return not is_variadic and not is_only_shown


def _parameter_rule(parameter: inspect.Parameter, names: dict[str, Any]) -> Callable[[Any, str], Any]:
    declared, default = parameter.annotation, parameter.default
    if isinstance(declared, str):
        declared = eval(declared, names)  # noqa: S307 - an annotation of our own
    rule = _rule(Any if declared is parameter.empty else declared)
    if default is None or default is parameter.empty or default:
        return rule
    return lambda value, name: default if value is None else rule(value, name)


@cache
def _rule(declared: Any) -> _Rule:
    """Return the conversion to a declared type."""
    origin = get_origin(declared)
    members = get_args(declared)
    if origin is Annotated:
        return _scalar_rule(members[1]) if members[1] in _WANTED else _rule(members[0])
    if origin is Literal:
        return _literal_rule(members)
    if origin in (Union, UnionType):
        return _union_rule(members)
    if declared in _SCALARS:
        return _scalar_rule(_SCALARS[declared])
    if is_typeddict(declared):
        return _settings_rule(declared)

    kind = origin or declared
    if kind is Callable:
        step = "Give the function itself, without calling it: {}=handle"
        return _Rule(lambda value, _: value if callable(value) else WRONG, "a function", step)
    if kind is Any or not isinstance(kind, type) or getattr(kind, "_is_protocol", False):
        return _UNCHECKED
    return _class_rule(kind, members)


def _class_rule(kind: type, members: Sequence[Any]) -> _Rule:
    """Return the conversion to a class. `members` are its type arguments, such as the `str` of `list[str]`."""
    if issubclass(kind, Mapping) and len(members) == 2:
        return _mapping_rule(*map(_rule, members))
    if issubclass(list, kind) and members:
        return _list_rule(_rule(members[0]))
    if issubclass(kind, msgspec.Struct):
        # A Struct that is not frozen is a message, which raises errors of its own.
        return _struct_rule(kind) if kind.__struct_config__.frozen else _UNCHECKED
    return _Rule(lambda value, _: value if isinstance(value, kind) else WRONG, f"a {kind.__name__}")


def _literal_rule(choices: Sequence[Any]) -> _Rule:
    def attempt(value: object, _: str) -> Any:
        word = as_str(value)
        return word if word in choices else WRONG

    return _Rule(attempt, f"one of {', '.join(map(repr, choices))}", "Give one of them")


def _scalar_rule(conversion: Callable[[Any], Any]) -> _Rule:
    return _Rule(lambda value, _: conversion(value), *_WANTED[conversion])


def _union_rule(members: Collection[Any]) -> _Rule:
    """The first member that takes the value; collections come last, since they also take a single item."""
    optional = NoneType in members
    kinds = [each for each in members if each is not NoneType and not (each is float and timedelta in members)]
    kinds.sort(key=lambda each: get_origin(each) in _COLLECTIONS)
    rules = [_rule(each) for each in kinds]
    # `group=wanted and "g"` leaves a name out. With other types False may mean "never", which None does not.
    false_is_none = optional and (kinds[0] in (str, Key) or get_origin(kinds[0]) is Mapping)

    def attempt(value: object, name: str) -> Any:
        if (value is None and optional) or (value is False and false_is_none):
            return None
        for rule in rules:
            if (converted := rule.attempt(value, name)) is not WRONG:
                return converted
        return WRONG

    return _Rule(attempt, " or ".join(rule.wanted for rule in rules), rules[0].next_step if len(rules) == 1 else "")


def _list_rule(item: _Rule) -> _Rule:
    def attempt(value: Any, name: str) -> Any:
        if isinstance(value, Iterable) and not isinstance(value, str | bytes | bytearray | UserString):
            return [item(each, name) for each in value]
        single = item.attempt(value, name)
        return WRONG if single is WRONG else [single] if single != "" else []

    return _Rule(attempt, f"a list in which each item is {item.wanted}")


def _mapping_rule(keys: _Rule, values: _Rule) -> _Rule:
    def attempt(value: object, name: str) -> Any:
        given = as_dict(value)
        return WRONG if given is WRONG else {keys(key, name): values(each, name) for key, each in given.items()}

    return _Rule(attempt, "a dict")


def _settings_rule(kind: type) -> _Rule:
    """For a TypedDict of keywords. Unknown ones stay as they are: a driver may know them."""
    fields = get_type_hints(kind, include_extras=True)

    def attempt(given: Mapping[str, object], _: str) -> Any:
        for name, value in given.items():
            # `retention_age=False` is meant as "off", but 0 would delete every message.
            if type(unwrapped(value)) is bool and {int, float} & {fields.get(name), *get_args(fields.get(name))}:
                raise _Rule(attempt, "a number", "Give a number, or None to turn it off").refusal(value, name)
        return {name: convert(value, fields.get(name, Any), name) for name, value in given.items()}

    return _Rule(attempt, "a dict")


def _struct_rule(kind: type[msgspec.Struct]) -> _Rule:
    def attempt(value: Any, name: str) -> Any:
        if not isinstance(value, kind):
            return WRONG
        fields = {field: rule(getattr(value, field), f"{name}.{field}") for field, rule in _field_rules(kind).items()}
        return msgspec.structs.replace(value, **fields)

    return _Rule(attempt, f"a {kind.__name__}", _EXAMPLES.get(kind.__name__, ""))


@cache
def _field_rules(kind: type[msgspec.Struct]) -> dict[str, _Rule]:
    hints = get_type_hints(kind, include_extras=True)
    return {field: _rule(hints[field]) for field in kind.__struct_fields__}


def with_article(kind: type) -> str:
    """The name of a class after "a" or "an"."""
    name = kind.__name__
    return f"{'an' if name.lower().startswith(('a', 'e', 'i', 'o', 'up')) else 'a'} {name}"
