"""Writing and reading pydantic's types, so that a model reads what it wrote. Pydantic is imported only for them."""

from __future__ import annotations

import sys
import warnings
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from importlib.util import find_spec
from itertools import filterfalse
from typing import Annotated, Any, NamedTuple, get_args, get_origin

import msgspec

from openmessaging.model.arguments.conversion import from_numpy, is_numpy_scalar, with_article
from openmessaging.model.formats.nesting import objects_in
from openmessaging.model.formats.secrets import MASK, names_secret
from openmessaging.model.formats.times import inexact_time, is_exact_time

_json = msgspec.json.Encoder(enc_hook=str).encode


def is_pydantic(kind: Any) -> bool:
    """Whether only pydantic reads a type rightly: it is or contains a model, or another of its types or constraints."""
    if get_origin(kind) is Annotated and any(_is_constraint(each) for each in kind.__metadata__):
        return True
    if get_origin(kind) is not None:
        return any(map(is_pydantic, (get_origin(kind), *get_args(kind))))
    return isinstance(kind, type) and (
        hasattr(kind, "__pydantic_core_schema__") or hasattr(kind, "__get_pydantic_core_schema__")
    )


def _is_constraint(metadata: object) -> bool:
    library = type(metadata).__module__.partition(".")[0]
    if library == "annotated_types":  # which can be had without pydantic
        return find_spec("pydantic") is not None
    return library == "pydantic" or hasattr(metadata, "__get_pydantic_core_schema__")


def is_field(value: object) -> bool:
    """Whether a value was made by `pydantic.Field`."""
    return any(kind.__name__ == "FieldInfo" and kind.__module__ == "pydantic.fields" for kind in type(value).__mro__)


def adapter(kind: Any) -> Any:
    """The `TypeAdapter` of a type. Raises TypeError if pydantic cannot read it."""
    from pydantic import PydanticUserError, TypeAdapter

    try:
        with warnings.catch_warnings():  # the default and the alias of a parameter's `Field` are applied by us
            warnings.filterwarnings("ignore", "The '.*' attribute with value")
            return TypeAdapter(kind)
    except PydanticUserError as cause:
        raise TypeError(cause.message.partition(". ")[0]) from cause


def reader(kind: Any) -> Callable[[Any], Any]:
    """A function that validates decoded built-in values as a type. Raises as `adapter`."""
    made = adapter(kind)

    def read(value: Any) -> Any:
        try:
            return made.validate_python(value, by_name=True)  # fields with an alias are written by name
        except ValueError as failure:
            try:  # a strict model takes dates, tuples and the like in their written form only from JSON
                return made.validate_json(msgspec.json.encode(value), by_name=True)
            except ValueError, TypeError:
                raise failure from None

    return hiding_input(read, kind)


def hiding_input(validate: Callable[[Any], Any], kind: Any) -> Callable[[Any], Any]:
    """Keep the input out of a validator's errors if its type has secrets, which pydantic would quote in clear."""
    if not names_secret(kind):
        return validate

    from pydantic_core import InitErrorDetails, PydanticCustomError, ValidationError

    def validate_quietly(value: Any) -> Any:
        try:
            return validate(value)
        except ValidationError as failure:
            title = failure.title
            details = [
                InitErrorDetails(type=PydanticCustomError(each["type"], each["msg"]), loc=each["loc"], input=MASK)
                for each in failure.errors()
            ]

        # Outside of the handler, the original error does not become this one's context.
        raise ValidationError.from_exception_data(title, details, hide_input=True)

    return validate_quietly


def inline_schema(kind: Any) -> dict[str, Any]:
    """The JSON Schema of a type without references, to be part of another. A recursive place allows anything."""
    schema = adapter(kind).json_schema()
    definitions = schema.pop("$defs", {})

    def inline(node: Any, open_names: tuple[str, ...]) -> Any:
        if isinstance(node, list):
            return [inline(each, open_names) for each in node]
        if not isinstance(node, dict):
            return node
        if not isinstance(node.get("$ref"), str):
            return {
                key: inline(each, open_names)
                for key, each in node.items()
                if key != "discriminator" or "oneOf" not in node
            }
        name = node["$ref"].rpartition("/")[2]
        return {} if name in open_names else inline(definitions[name], (*open_names, name))

    inlined: dict[str, Any] = inline(schema, ())
    return inlined


def written(value: Any) -> Any:
    """A value of one of pydantic's types as built-in values, with its secrets in clear: their masks cannot be read."""
    if hasattr(value, "get_secret_value"):
        return _revealed(value)
    kind: Any = type(value)
    dump = value.model_dump if hasattr(value, "model_dump") else lambda **how: _adapter(kind).dump_python(value, **how)
    options, has_secrets = _plan(kind)
    if "pandas" in sys.modules and _has_inexact_time(value):  # Other programs are spared the search.
        # The model may exclude that field, or have a serializer for it.
        _check_times(dump(**options), partial(dump, mode="json", **options))

    try:
        result = dump(mode="json", **options)
    except ValueError:
        if not any(map(is_numpy_scalar, objects_in(value))):
            raise
        # This is not the first try, because a model's own `model_dump` may not take a fallback.
        result = dump(mode="json", fallback=_numpy_fallback, **options)

    if has_secrets or MASK.encode() in _json(result):  # a field of type Any may hold one too
        return _unmasked(result, dump(**options))
    return result


def _numpy_fallback(value: object) -> Any:
    if not is_numpy_scalar(value):
        raise TypeError(f"{with_article(type(value))} cannot be written")
    return from_numpy(value)


def _has_inexact_time(value: Any) -> bool:
    return not all(map(is_exact_time, objects_in(value)))


def _check_times(python_dump: Any, make_json_dump: Callable[[], Any]) -> None:
    """Raise TypeError if pydantic's own serializer gets a time that it would change."""
    from pydantic_core import to_json

    for time in filterfalse(is_exact_time, objects_in(python_dump)):
        try:
            text = to_json(make_json_dump())
        except TypeError, ValueError:
            raise inexact_time(time) from None

        with suppress(ValueError):  # Pydantic cannot write this time, so the model's serializer has.
            if to_json(time) in text:
                raise inexact_time(time)


_adapter = lru_cache(256)(adapter)


class _Plan(NamedTuple):
    options: dict[str, bool]
    """For `model_dump`. Only a model that could not read its usual form gets any, as others may read that too."""
    has_secrets: bool


@lru_cache(256)
def _plan(kind: type) -> _Plan:
    nodes = list(_nodes(_adapter(kind).core_schema))
    options = {}
    forbids = any(node.get("extra_fields_behavior") == "forbid" for node in nodes)
    types = [node.get("type") for node in nodes]
    if "json" in types or (forbids and "computed-field" in types):
        options["round_trip"] = True
    by_alias = any(node.get("serialize_by_alias") is True for node in nodes)
    if by_alias and any(node.get("serialization_alias") not in (None, node.get("validation_alias")) for node in nodes):
        options["by_alias"] = False
    return _Plan(options, any("secret" in getattr(node.get("function"), "__name__", "") for node in nodes))


def _nodes(schema: Any) -> Iterator[dict[str, Any]]:
    if isinstance(schema, dict):
        yield schema
        schema = [each for name, each in schema.items() if name != "default"]
    if isinstance(schema, list | tuple):
        for each in schema:
            yield from _nodes(each)


def _revealed(secret: Any) -> Any:
    from pydantic_core import to_jsonable_python

    return to_jsonable_python(secret.get_secret_value())


def _unmasked(dumped: Any, source: Any) -> Any:
    """Replace the masks in a JSON dump by the secrets at the same places of a Python dump."""
    if hasattr(source, "get_secret_value"):
        is_masked = dumped in (str(source), MASK)  # otherwise the model has a serializer of its own
        return _revealed(source) if is_masked else dumped
    if isinstance(source, dict) and isinstance(dumped, dict) and len(source) == len(dumped):
        return dict(zip(dumped, map(_unmasked, dumped.values(), source.values(), strict=False), strict=True))
    if (
        isinstance(source, list | tuple | set | frozenset | deque)
        and isinstance(dumped, list)
        and len(source) == len(dumped)
    ):
        return list(map(_unmasked, dumped, source, strict=False))
    return dumped
