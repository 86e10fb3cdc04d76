"""`Depends`, and the inspection of listener and dependency signatures at startup."""

from __future__ import annotations

import inspect
import types
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import msgspec

from openmessaging.model.arguments.signatures import signature_of
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.runtime.listener import function_of, name_of
from openmessaging.tasks.arguments.annotations import resolved


class Depends(msgspec.Struct, frozen=True):
    """Marks a listener's parameter as a dependency, whose value a function provides.

    ```python
    @app.listener("orders")
    def store(order: Order, session: Annotated[Session, oms.Depends(open_session)]) -> None: ...
    ```

    The function may be a `def`, an `async def`, or a generator of either kind. A generator's code after `yield` runs
    when the listener has ended, before the message is acknowledged. The function's own parameters are filled like a
    listener's, with the message, its context, the app or other dependencies. FastAPI's `Depends` works here too. Tasks
    have no dependencies, because all their arguments come from the sender.

    If both the listener and its dependency are a plain `def`, the dependency runs in the listener's thread and may
    block. All other dependencies run in the event loop. If a dependency in a thread asks for the event loop, the
    listener's dependencies start again in the loop, and run there from then on.
    """

    dependency: Callable[..., Any]
    """The function that provides the value."""
    use_cache: bool = True
    """Whether all uses of the dependency share one value per message. Default: True."""


def marker(of: object) -> Depends | None:
    """Return annotation metadata or a default value as a `Depends` if it is one, ours or FastAPI's."""
    if isinstance(of, Depends):
        return of
    if type(of).__name__ == "Depends":
        function, cached = getattr(of, "dependency", None), getattr(of, "use_cache", True)
        if callable(function):
            return Depends(function, bool(cached))
    return None


class Parameter(msgspec.Struct, frozen=True):
    """A parameter: its type without the marker, and what it depends on, if anything."""

    name: str
    kind: Any
    default: Any
    depends: Depends | None
    takes_rest: bool = False
    """Whether it is `**kwargs`; its type is then that of the dict."""


class Signature(msgspec.Struct, frozen=True):
    """A function's parameters and return type."""

    parameters: tuple[Parameter, ...]
    result: Any


def signature(function: Callable[..., Any], names: Mapping[str, Any] | None = None) -> Signature:
    """Inspect a signature. `names` are the local names at its definition, for resolving string annotations.

    Raises `ErrorKind.BAD_ARGUMENT` for an annotation that cannot be read and for `*args`, naming the parameter.
    """
    hints = _hints(function, names)
    found: list[Parameter] = []
    for parameter in signature_of(function).parameters.values():
        if isinstance(function, partial) and parameter.name in function.keywords:
            continue
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.POSITIONAL_ONLY):
            raise bad(function, parameter.name, "every parameter is passed by its name", "Write it without * and /")
        kind = hints.get(parameter.name, Any)
        if parameter.kind is parameter.VAR_KEYWORD:
            found.append(Parameter(parameter.name, types.GenericAlias(dict, (str, kind)), parameter.empty, None, True))
            continue
        depends = marker(parameter.default)
        if get_origin(kind) is Annotated:
            depends = next(filter(None, map(marker, kind.__metadata__)), depends)
            if depends is not None:
                kind = get_args(kind)[0]
        found.append(Parameter(parameter.name, kind, parameter.default, depends))
    return Signature(tuple(found), hints.get("return", Any))


def without_none(kind: Any) -> Any:
    """A type without its `| None`; NoneType when nothing else is left."""
    if get_origin(kind) in (Union, types.UnionType):
        left = [each for each in get_args(kind) if each is not type(None)]
        return left[0] if len(left) == 1 else Union[tuple(left)]  # noqa: UP007 - made at run time
    return kind


def bad(function: Callable[..., Any], parameter: str, what: str, step: str) -> OMSRuntimeException:
    """The error for a parameter that cannot be filled."""
    return bad_argument(f"{name_of(function)}, parameter {parameter}: {what}", next_step=step, field=parameter)


def _hints(function: Callable[..., Any], names: Mapping[str, Any] | None) -> dict[str, Any]:
    target: Any = function
    # `inspect.signature` looks through the same wrappers. Python counts a partial as a routine.
    if isinstance(target, partial) or not inspect.isroutine(target):
        target = function_of(inspect.unwrap(target.func if isinstance(target, partial) else target))
    if isinstance(target, type):
        target = target.__init__  # type: ignore[misc] # read, not called
    with suppress(NameError):
        return get_type_hints(target, localns=dict(names) if names else None, include_extras=True)
    # Nothing is decoded as the return type, so only that may be unknown.
    written = signature_of(target)
    known = {**getattr(inspect.unwrap(target), "__globals__", {}), **(names or {})}
    annotated = {
        name: each.annotation for name, each in written.parameters.items() if each.annotation is not each.empty
    }
    try:
        hints = get_type_hints(types.SimpleNamespace(__annotations__=annotated), {}, known, include_extras=True)
    except NameError as cause:
        step = "Import it where the function is written, not only for type checkers"
        raise bad_argument(
            f"{name_of(function)}: an annotation names {cause.name}, which is not defined in the function's module",
            next_step=step,
        ) from cause
    return {**hints, "return": resolved(written.return_annotation, known)}
