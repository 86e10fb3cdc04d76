"""`Declaration`: what a server must know of a task to enqueue it as a Python sender would. Nothing here does I/O.

Workers publish declarations in the table of `directory.py`, so their fields are a stored format.
"""

from __future__ import annotations

import hashlib
import inspect
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Union, get_args, get_origin
from uuid import UUID

import msgspec
from msgspec.structs import replace

from openmessaging.model.formats.secrets import names_secret, secrets_in
from openmessaging.model.jobs.call import TaskCall
from openmessaging.tasks.arguments import values
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.limits import Debounce, Limit, times_of
from openmessaging.tasks.options import Options

_TYPES = {kind.__name__: kind for kind in (bytes, date, datetime, time, timedelta, Decimal, UUID, Path)}
"""The types that a Python sender writes differently from a sender who has only JSON."""
_UNKNOWN_DEFAULT = object()


class DeclaredParameter(msgspec.Struct, frozen=True, omit_defaults=True):
    """A parameter of a task's function."""

    name: str
    kind: str
    """The name of its `inspect.Parameter.kind`, in lower case."""
    type: str = ""
    """Its annotation, if that is one of `_TYPES`."""
    is_optional: bool = False
    default_digest: str = ""
    """The digest of its default, since even a plain string may be a password. Empty if the default is a secret."""
    default: str = ""
    """Its default as JSON, only if the parameter is the key of a debounce or a limit."""


class DeclaredDebounce(msgspec.Struct, frozen=True, omit_defaults=True):
    """A task's `Debounce`."""

    delay: float
    max_wait: float
    key: str | None = None
    """The parameter whose value forms a burst. With None, enqueues with the same arguments do."""
    limit_key: str | None = None
    """The parameter that is the key of the task's limit. Its values are separate bursts too."""


class Declaration(msgspec.Struct, frozen=True, omit_defaults=True):
    """The options of a task that its senders apply. Workers apply the others."""

    delay: float | None = None
    ttl: float | None = None
    priority: int | None = None
    unique: bool | str = False
    debounce: DeclaredDebounce | None = None
    parameters: tuple[DeclaredParameter, ...] = ()
    """Only given if a key is computed from the arguments."""

    @property
    def merges_jobs(self) -> bool:
        """Whether an enqueue may return an earlier job, which only the store can decide."""
        return bool(self.unique or self.debounce)

    def options(self, queue: str) -> Options:
        """Return the options of a job in `queue`."""
        options = Options((queue,), delay=self.delay, ttl=self.ttl, priority=self.priority, unique=self.unique)
        declared = self.debounce
        if declared is None:
            return options

        options = replace(options, debounce=Debounce(declared.delay, declared.key, declared.max_wait))
        if declared.limit_key is not None:
            options = replace(options, limit=Limit(key=declared.limit_key))
        return options


# ---- at the worker ---------------------------------------------------------------------------------------------------


def declaration_of(task: TaskDefinition) -> Declaration:
    """Return what a worker publishes of a task."""
    options = task.options
    unique = options.unique if options.keep_results else False
    declaration = Declaration(options.delay or None, options.ttl, options.priority, unique)
    if unique is not True and options.debounce is None:
        return declaration

    parameters = task.parameters.signature.parameters.values()
    keys: set[str | None] = set()
    if options.debounce is not None:
        debounce = _declared_debounce(options.debounce, options.limit, list(parameters))
        declaration = replace(declaration, debounce=debounce)
        keys = {debounce.key, debounce.limit_key}

    declared = tuple(_declared_parameter(each, is_key=each.name in keys) for each in parameters)
    return replace(declaration, parameters=declared)


def _declared_debounce(
    debounce: Debounce, limit: Limit | None, parameters: list[inspect.Parameter]
) -> DeclaredDebounce:
    """Return a debounce with its keys, if a server can compute them.

    It cannot call a function, nor recognize a secret. Only enqueues with the same arguments form a burst then, which
    may run the task more often, but never merges what the keys would keep apart.
    """
    by_arguments = DeclaredDebounce(*times_of(debounce))
    usable = [None, *(each.name for each in parameters if not _is_secret(each))]

    limit_key = None if limit is None else limit.key
    if callable(debounce.key) or callable(limit_key) or debounce.key not in usable or limit_key not in usable:
        return by_arguments
    return replace(by_arguments, key=debounce.key, limit_key=limit_key)


def _declared_parameter(parameter: inspect.Parameter, *, is_key: bool) -> DeclaredParameter:
    declared = DeclaredParameter(parameter.name, parameter.kind.name.lower(), _type_name(parameter.annotation))
    if parameter.default is parameter.empty:
        return declared

    declared = replace(declared, is_optional=True)
    if parameter.default is not None and _is_secret(parameter):
        return declared

    try:
        written = values.write(parameter.default)
    except TypeError:  # Then no argument equals it.
        return declared
    return replace(declared, default_digest=_digest_of(written), default=written.decode() if is_key else "")


def _is_secret(parameter: inspect.Parameter) -> bool:
    return names_secret(parameter.annotation) or bool(secrets_in(parameter.default))


def _type_name(annotation: Any) -> str:
    """Return the name in `_TYPES` of an annotation, which may also allow None. It is empty for any other type."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return _type_name(get_args(annotation)[0])
    if hasattr(annotation, "__supertype__"):  # It is a NewType.
        return _type_name(annotation.__supertype__)

    if origin in (Union, UnionType):
        members = [each for each in get_args(annotation) if each is not NoneType]
        return _type_name(members[0]) if len(members) == 1 else ""
    return next((name for name, kind in _TYPES.items() if annotation is kind), "")


def _digest_of(written: bytes) -> str:
    return hashlib.sha256(written).hexdigest()[:16]


# ---- at the server ---------------------------------------------------------------------------------------------------


class DeclaredParameters(Parameters):
    """The parameters of a function that only the workers have. They yield the same keys as the function's own."""

    def __init__(self, declared: tuple[DeclaredParameter, ...]) -> None:
        def task(*args: Any, **kwargs: Any) -> None:
            """Stand in for the function."""

        task.__signature__ = inspect.Signature(list(map(_parameter_of, declared)))  # type: ignore[attr-defined] # inspect reads it
        super().__init__(task, {})
        self._default_digests = {each.name: each.default_digest for each in declared if each.default_digest}

    def by_name(self, call: TaskCall) -> dict[str, Any]:
        """See `Parameters.by_name`. Raises as `read`."""
        arguments = self.read(call)
        as_python_writes = TaskCall(
            [msgspec.Raw(values.write(each)) for each in arguments.args],
            {name: msgspec.Raw(values.write(each)) for name, each in arguments.kwargs.items()},
        )

        found = super().by_name(as_python_writes)
        for name, digest in self._default_digests.items():
            if name in found and _digest_of(bytes(found[name])) == digest:
                del found[name]
        return found


def _parameter_of(declared: DeclaredParameter) -> inspect.Parameter:
    annotation: Any = Any
    if declared.type in _TYPES:
        annotation = _TYPES[declared.type] | None

    default: Any = inspect.Parameter.empty
    if declared.is_optional:
        default = _UNKNOWN_DEFAULT
        with suppress(ValueError):
            default = values.read(declared.default.encode())

    kind = getattr(inspect.Parameter, declared.kind.upper())
    return inspect.Parameter(declared.name, kind, default=default, annotation=annotation)
