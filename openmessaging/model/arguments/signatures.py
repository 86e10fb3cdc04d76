"""Reads the signatures of users' functions, and adds keyword options to the signatures that `help()` shows."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


class _NotGiven:
    def __repr__(self) -> str:
        return "..."


NOT_GIVEN = _NotGiven()
"""The default that a signature shows for an option. The function never receives it."""


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a user's function, even if one of its annotations is undefined at run time.

    That is the case for a type that is imported under `if TYPE_CHECKING`. It becomes a `ForwardRef` here, whereas
    `inspect.signature` raises NameError by default.
    """
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def shows_options[F: Callable[..., Any]](options: type) -> Callable[[F], F]:
    """Decorate a function so that its signature lists the fields of a `TypedDict` as keyword parameters.

    Type checkers expand `**options: Unpack[SomeTypedDict]` by themselves, but `help()` does not.

    The function is not wrapped, so its calls cost the same. It still receives the options in its `**` parameter,
    which stays at the end of the signature. A field that the function already names is skipped.
    """

    def decorate(function: F) -> F:
        signature = inspect.signature(function)
        *named, rest = signature.parameters.values()
        added = [
            _keyword_parameter(name, annotation)
            for name, annotation in options.__annotations__.items()
            if name not in signature.parameters
        ]
        function.__signature__ = signature.replace(parameters=[*named, *added, rest])  # type: ignore[attr-defined]
        return function

    return decorate


def _keyword_parameter(name: str, annotation: object) -> inspect.Parameter:
    # A `TypedDict` wraps a postponed annotation in a `ForwardRef`, whose repr is hard to read.
    annotation = getattr(annotation, "__forward_arg__", annotation)
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=NOT_GIVEN, annotation=annotation)
