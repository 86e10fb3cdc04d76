"""Decoders that fill a function's parameters from the fields of a body."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from functools import cache, partial
from types import SimpleNamespace
from typing import Annotated, Any

import msgspec

from openmessaging.app.declare.signature import Parameter
from openmessaging.model.formats.codec import Checked, Codec, Decode, decoder
from openmessaging.model.formats.pydantic_types import is_field, is_pydantic

logger = logging.getLogger("openmessaging.app")
MAX_UNKNOWN = 100
"""The most unknown fields that are warned of for one function."""
_OBJECT = (b"{", b"\x81")
"""The first byte of an object with one field, in JSON and in MessagePack."""


def of_several(owner: str, codec: Codec, parameters: Sequence[Parameter]) -> Decode:
    """The decoder for several parameters. It accepts unknown fields, and warns once of each."""
    struct = struct_of(owner, parameters)
    lenient, known = decoder(codec, struct), set(struct.__struct_encode_fields__)
    unknown: list[str] = []
    strict = _strict(owner, codec, parameters)

    def decode(body: bytes) -> Any:
        nonlocal strict
        try:
            return strict(body)
        except ValueError:
            value = lenient(body)
        new = sorted(map(str, _object(codec, body).keys() - {*known, *unknown}))[:MAX_UNKNOWN]
        if new:
            text = "%s has no parameter for the field(s) %s, and runs without them. Its parameters are %s"
            logger.warning(text, owner, ", ".join(map(repr, new)), ", ".join(struct.__struct_encode_fields__))
        unknown.extend(new)
        try:  # so that the next such body is decoded only once
            strict = _strict(owner, codec, parameters, unknown) if new and len(unknown) < MAX_UNKNOWN else lenient
        except ValueError:  # a name that no struct can have
            strict = lenient
        return value

    return decode


def of_one(owner: str, codec: Codec, parameter: Parameter) -> Decode:
    """The decoder for a single parameter: it gets the body, or else the body's field of its name."""
    name, kind = parameter.name, kind_of(parameter)
    whole, key = decoder(codec, kind), name.encode()
    as_field = cache(partial(_strict, owner, codec, [parameter]))
    among_others = cache(partial(of_several, owner, codec, [parameter]))
    # Programs may rely on getting `{}`, and a default such as None often means "all".
    empty = None if parameter.default is inspect.Parameter.empty else codec.encode({})

    @cache
    def warn(instead: str = "the field of that name") -> None:
        text = "%s gets the whole body as `%s`, not %s. For arguments that arrive as they were sent, use @app.task"
        logger.warning(text, owner, name, instead)

    def text(body: bytes) -> Any:
        if body == empty:
            warn("its default")
        if body.startswith(_OBJECT) and key in body and name in (found := _object(codec, body)):
            if len(found) == 1 and not isinstance(found[name], dict | list):  # or it is a document to be parsed
                return field_of(as_field()(body), name)
            warn()
        return body.decode()

    def untyped(body: bytes) -> Any:
        value = whole(body)
        if type(value) is dict and len(value) == 1 and name in value:
            warn()
        elif body == empty:
            warn("its default")
        return value

    def typed(body: bytes) -> Any:
        try:
            return whole(body)
        except ValueError as refusal:
            try:
                return field_of(as_field()(body), name)
            except (ValueError, TypeError) as failure:
                if name in (found := _object(codec, body)):
                    if not _may_be_meant_whole(found[name], refusal):
                        return field_of(among_others()(body), name)
                    raise ValueError(f"{refusal}; and as the field `{name}` alone: {failure}") from refusal
            raise

    return whole if kind is bytes else text if kind is str else untyped if kind is Any else typed


def _may_be_meant_whole(field: Any, refusal: ValueError) -> bool:
    """Whether a body may be an invalid object of the parameter's type, such as a comment with a field `comment`."""
    if isinstance(refusal, msgspec.ValidationError):
        return not str(refusal).endswith("got `object`")
    return isinstance(field, dict | None)


def of_rest(owner: str, codec: Codec, parameters: Sequence[Parameter]) -> Decode:
    """The decoder for parameters that end with `**kwargs`, which gets the fields that no other takes."""
    *named, rest = parameters
    read_rest = decoder(codec, rest.kind)
    if not named:
        return read_rest
    struct = struct_of(owner, named)
    read_named, known = decoder(codec, struct), set(struct.__struct_encode_fields__)

    def decode(body: bytes) -> Any:
        found = msgspec.structs.asdict(read_named(body))
        others = {name: value for name, value in _object(codec, body).items() if name not in known}
        return SimpleNamespace(**found, **{rest.name: read_rest(codec.encode(others))})

    return decode


def spreading(function: Callable[..., Any], rest: str) -> Callable[..., Any]:
    """Let a function take its `**kwargs` as a dict under the name `rest`. No field replaces another argument."""
    fixed = function.keywords if isinstance(function, partial) else {}

    class Spreading(partial[Any]):  # through which it still shows whether the function awaits or yields
        def __call__(self, /, *_: Any, **named: Any) -> Any:
            return function(**{**named.pop(rest), **fixed, **named})

    return Spreading(function)


def of_partial(owner: str, codec: Codec, parameter: Parameter) -> Decode:
    """The decoder for a `partial` with one free parameter: the field of that name, as before, or else the body."""
    as_field, whole = decoder(codec, struct_of(owner, [parameter])), decoder(codec, kind_of(parameter))

    def decode(body: bytes) -> Any:
        try:
            return field_of(as_field(body), parameter.name)
        except ValueError:
            return whole(body)

    return decode


def field_of(body: Any, name: str) -> Any:
    """The value for a parameter in a decoded body of several."""
    value = getattr(body, name)
    return value.value if isinstance(value, Checked) else value


def kind_of(parameter: Parameter) -> Any:
    """A parameter's type, with the constraints of a `pydantic.Field` that is its default."""
    return Annotated[parameter.kind, parameter.default] if is_field(parameter.default) else parameter.kind


def struct_of(owner: str, parameters: Sequence[Parameter]) -> type[msgspec.Struct]:
    """A struct of a function's named parameters."""
    title = "".join(part.title() for part in owner.split("_"))
    return msgspec.defstruct(f"{title}Body", [_field(each) for each in parameters if not each.takes_rest], kw_only=True)


def _strict(owner: str, codec: Codec, parameters: Sequence[Parameter], ignored: Iterable[str] = ()) -> Decode:
    """A decoder that refuses all fields but the parameters and the ignored ones."""
    base = struct_of(owner, parameters)
    more = [(f"_{at}", msgspec.Raw, msgspec.field(default=None, name=name)) for at, name in enumerate(ignored)]
    strict = msgspec.defstruct(base.__name__, more, bases=(base,), kw_only=True, forbid_unknown_fields=True)
    return decoder(codec, strict)


def _object(codec: Codec, body: bytes) -> dict[Any, Any]:
    """The fields of a body; none if it is no object."""
    try:
        found = codec.decoder(Any)(body)
    except ValueError, RecursionError:
        return {}
    return found if isinstance(found, dict) else {}


def _field(parameter: Parameter) -> tuple[str, Any, Any]:
    """The name, type and `msgspec.field` of a parameter. Pydantic validates those of its own types."""
    kind, default, alias = kind_of(parameter), parameter.default, None
    make = partial(deepcopy, default) if isinstance(default, list | dict | set) else None
    if is_field(default):
        default = inspect.Parameter.empty
    if is_pydantic(kind):
        for info in filter(is_field, getattr(kind, "__metadata__", ())):
            alias = info.validation_alias if isinstance(info.validation_alias, str) else alias
            if not info.is_required():
                make = partial(info.get_default, call_default_factory=True)
        kind = type(parameter.name, (Checked,), {"kind": kind})
    if make is not None:
        return parameter.name, kind, msgspec.field(default_factory=make, name=alias)
    if default is inspect.Parameter.empty:
        return parameter.name, kind, msgspec.field(name=alias)
    return parameter.name, kind, msgspec.field(default=default, name=alias)
