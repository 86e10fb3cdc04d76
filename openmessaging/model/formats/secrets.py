"""Recognises secrets in values and annotations: pydantic's `Secret` types, and its URLs with a password."""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import is_dataclass
from typing import Any, get_args, get_origin, get_type_hints

from openmessaging.model.formats.nesting import objects_in

MASK = "**********"
"""What is shown in place of a secret, as by pydantic."""


def secrets_in(value: Any) -> list[Any]:
    """Return the secrets that a value is or contains."""
    if "pydantic" not in sys.modules:
        return []
    return [each for each in objects_in(value) if _is_secret(each)]


def _is_secret(value: Any) -> bool:
    if not type(value).__module__.startswith("pydantic.networks"):
        return hasattr(type(value), "get_secret_value")
    if hasattr(value, "hosts"):
        return any(host["password"] for host in value.hosts())
    return bool(getattr(value, "password", None))


def names_secret(annotation: Any) -> bool:
    """Whether an annotation names a secret or a DSN, directly or in the fields of its classes."""
    if "pydantic" not in sys.modules:
        return False

    pending = [annotation]
    seen: dict[int, Any] = {}
    while pending:
        current = pending.pop()
        if id(current) in seen:
            continue
        if isinstance(current, type) and (hasattr(current, "get_secret_value") or current.__name__.endswith("Dsn")):
            return True

        seen[id(current)] = current
        with suppress(NameError, TypeError, AttributeError, SyntaxError):  # It may exist only for type checkers.
            pending.extend(_inner_annotations(current))
    return False


def _inner_annotations(annotation: Any) -> list[Any]:
    if (origin := get_origin(annotation)) is not None:
        return [origin, *get_args(annotation)]
    if not isinstance(annotation, type):  # It may be a NewType or an alias.
        return [getattr(annotation, "__supertype__", None), getattr(annotation, "__value__", None)]
    if hasattr(annotation, "__pydantic_fields__"):
        return [field.annotation for field in annotation.__pydantic_fields__.values()]
    if is_dataclass(annotation) or issubclass(annotation, dict | tuple) or hasattr(annotation, "__struct_fields__"):
        return list(get_type_hints(annotation).values())
    return []
