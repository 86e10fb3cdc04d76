"""Codecs, which convert Python values to message bodies and back.

`bytes` and `str` are never given to a codec: a body of bytes is those bytes, a text is its UTF-8.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from functools import partial
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Protocol, Union, get_args, get_origin

import msgspec

from openmessaging.model.arguments.conversion import from_numpy, is_numpy_scalar, with_article
from openmessaging.model.formats.dataclass_defaults import completing, parts_of
from openmessaging.model.formats.pydantic_types import adapter, hiding_input, inline_schema, reader, written
from openmessaging.model.formats.pydantic_types import is_pydantic as is_pydantic

Decode = Callable[[bytes], Any]
Encode = Callable[[Any], bytes]
_PLAIN: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    bytes: bytes.__bytes__,
}
_LAZY_TEXTS = frozenset(("__proxy__", "LazyString"))
"""The names of the classes of lazy translations, in Django and in Flask-Babel."""


class Codec(Protocol):
    """A codec converts between Python values and message bodies.

    The whole program shares one codec object, so it must not keep state.
    """

    content_type: str
    """The media type of its bodies."""

    def encode(self, value: Any) -> bytes:
        """Encode a value as a message body.

        Raises:
            TypeError: The codec does not support the value.
        """
        ...

    def decoder(self, kind: Any) -> Decode:
        """Return a function that decodes a body as the type `kind`. This is called once for each listener.

        For an invalid body, the returned function raises an error that names the field.

        Raises:
            TypeError: The codec does not support the type.
        """
        ...


class JsonCodec:
    """The JSON codec. It supports built-in types, dataclasses, TypedDicts, msgspec Structs and pydantic models."""

    content_type = "application/json"

    def __init__(self) -> None:
        self.encode: Encode = msgspec.json.Encoder(enc_hook=to_builtins).encode

    def decoder(self, kind: Any) -> Decode:
        """Return a function that decodes a JSON body as the type `kind`."""
        if is_pydantic(kind):
            validate = partial(adapter(kind).validate_json, by_name=True)  # fields with an alias are written by name
            return hiding_input(validate, kind)
        return _typed_decoder(msgspec.json.Decoder, kind)


class MessagePackCodec:
    """The MessagePack codec. It supports the same types as `JsonCodec`."""

    content_type = "application/msgpack"

    def __init__(self) -> None:
        self.encode: Encode = msgspec.msgpack.Encoder(enc_hook=to_builtins).encode

    def decoder(self, kind: Any) -> Decode:
        """Return a function that decodes a MessagePack body as the type `kind`."""
        if is_pydantic(kind):
            validate = reader(kind)
            read = msgspec.msgpack.Decoder().decode
            return lambda body: validate(read(body))
        return _typed_decoder(msgspec.msgpack.Decoder, kind)


def decoder(codec: Codec, kind: Any) -> Decode:
    """The decoder for a type: bytes unchanged, str from UTF-8, anything else by the codec.

    A type such as `str | None` or an enum of strings also takes a bare text, as `encode` writes it.
    """
    if kind is bytes:
        return bytes
    if kind is str:
        return bytes.decode
    decode = codec.decoder(kind)
    if not isinstance(codec, JsonCodec | MessagePackCodec):
        return decode
    if _admits(kind, str):
        return partial(_or_else, codec, decode, lambda body: decode(codec.encode(body.decode())))
    if _admits(kind, bytes):
        return partial(
            _or_else, codec, decode, reader(kind) if is_pydantic(kind) else lambda body: decode(codec.encode(body))
        )
    return decode


def _admits(kind: Any, raw: type) -> bool:
    """Whether a type has values of `str` or of `bytes`, which `encode` leaves as they are."""
    kind = getattr(kind, "__supertype__", kind)  # of a NewType
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Literal:
        return any(isinstance(each, raw) for each in arguments)
    if origin in (Annotated, Union, UnionType):
        return any(_admits(each, raw) for each in (arguments[:1] if origin is Annotated else arguments))
    bases = (str, PurePath) if raw is str else raw
    return (kind is Any and raw is str) or (isinstance(kind, type) and origin is None and issubclass(kind, bases))


def _or_else(codec: Codec, decode: Decode, as_raw: Decode, body: bytes) -> Any:
    try:
        return decode(body)
    except ValueError:
        if _is_document(codec, body):  # an invalid `Order` is no text, even for `Order | str`
            raise
    return as_raw(body)


def _is_document(codec: Codec, body: bytes) -> bool:
    try:
        return isinstance(codec.decoder(Any)(body), dict | list)
    except ValueError:
        return False


def encode(codec: Codec, value: Any) -> bytes:
    """The body of a value: the inverse of `decoder`."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if type(value).__name__ in _LAZY_TEXTS or (
        isinstance(value, PurePath) and type(codec) in (JsonCodec, MessagePackCodec)
    ):
        return str(value).encode()
    try:
        return codec.encode(value)
    except _Unwritable as failure:
        path = next(_paths(value, failure.value, "$", set()), "$")
        step = "Convert it, or send its id"
        raise TypeError(f"{failure}{'' if path == '$' else f' - at `{path}`'}. {step}") from None


class _Unwritable(TypeError):
    """A value that the built-in codecs do not know."""

    value: object


def to_builtins(value: Any) -> Any:
    """A value that msgspec does not know as one that it does. Raises TypeError."""
    if is_pydantic(type(value)):
        return written(value)
    for base, plain in _PLAIN.items():
        if isinstance(value, base):  # a subclass, whose own conversion may return itself
            return plain(value)
    if type(value).__name__ in _LAZY_TEXTS or isinstance(value, PurePath):
        return str.__str__(str(value))
    if is_numpy_scalar(value):
        return from_numpy(value)
    failure = _Unwritable(f"{with_article(type(value))} cannot be written")
    failure.value = value
    raise failure


def _paths(value: Any, wanted: object, path: str, seen: set[int]) -> Iterator[str]:
    """Where an object is inside a value, in the notation of msgspec's errors."""
    if value is wanted:
        yield path
    elif id(value) not in seen:
        seen.add(id(value))
        for step, part in _parts(value):
            yield from _paths(part, wanted, path + step, seen)


def _parts(value: Any) -> list[tuple[str, Any]]:
    if isinstance(value, dict):
        return [(f".{key}", part) for key, part in value.items()]
    if isinstance(value, list | tuple | set | frozenset):
        return [(f"[{at}]", part) for at, part in enumerate(value)]
    names = [each.name for each in fields(value)] if is_dataclass(value) else getattr(value, "__struct_fields__", ())
    return [(f".{name}", getattr(value, name, None)) for name in names]


class Checked:
    """A value that pydantic has validated as `kind`. Subclasses let a struct have fields that only pydantic reads."""

    kind: Any

    def __init__(self, value: Any) -> None:
        self.value = value


def schema_of_custom(custom: Any) -> dict[str, Any]:
    """The JSON Schema of a class that msgspec does not know, inside a type that `decoder` takes."""
    kind = custom.kind if isinstance(custom, type) and issubclass(custom, Checked) else custom
    if isinstance(kind, type) and issubclass(kind, PurePath):
        return {"type": "string"}
    return inline_schema(kind) if is_pydantic(kind) else {}


def _typed_decoder(make: Callable[..., Any], kind: Any) -> Decode:
    info = msgspec.inspect.type_info(kind)
    return completing(make(kind, dec_hook=_hook_for(info)).decode, info)


def _hook_for(info: msgspec.inspect.Type) -> Callable[[type, Any], Any]:
    """The hook that reads paths and pydantic's types inside one of msgspec's. Raises TypeError for other classes."""
    readers: dict[Any, Callable[[Any], Any]] = {}
    for custom in _custom_types(info):
        if issubclass(custom, Checked):
            readers[custom] = partial(_checked, custom, reader(custom.kind))
        elif is_pydantic(custom):
            readers[custom] = reader(custom)
        elif issubclass(custom, PurePath):
            readers[custom] = partial(_path, custom)
        elif not _may_be_builtin(custom):
            raise TypeError(f"{with_article(custom)} cannot be read")
    return lambda custom, value: readers[custom](value) if custom in readers else value


def _path(kind: type[PurePath], value: Any) -> PurePath:
    return kind(msgspec.convert(value, str))


def _checked(kind: type[Checked], read: Callable[[Any], Any], value: Any) -> Checked:
    return kind(read(value))


def _may_be_builtin(kind: type) -> bool:
    """Whether decoded values can be instances of a class, such as `object` or `Hashable`."""
    return any(issubclass(each, kind) for each in (dict, list, str, bytes, int, float, NoneType))


def _custom_types(info: msgspec.inspect.Type) -> list[type]:
    """The classes in a type that msgspec does not know."""
    return [get_origin(each.cls) or each.cls for each in parts_of(info) if isinstance(each, msgspec.inspect.CustomType)]
