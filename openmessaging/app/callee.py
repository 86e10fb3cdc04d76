"""A decorated function of an app: which of its parameters get the body, and how that is decoded."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Mapping, Sequence
from copy import deepcopy
from functools import partial
from typing import Annotated, Any, get_args, get_origin

import msgspec

from openmessaging.app.injection import APP, CONTEXT, MESSAGE, Call
from openmessaging.app.signature import Parameter, Signature, bad, name_of
from openmessaging.model.codec import Checked, Codec, Decode, decoder
from openmessaging.model.errors import error
from openmessaging.model.message import Message
from openmessaging.model.pydantic_types import is_field, is_pydantic
from openmessaging.runtime.listener import ListenerContext, Reject, Retry, yields

logger = logging.getLogger("openmessaging.app")
Handler = Callable[[Any, ListenerContext], Any]
"""The coroutine function that middleware wraps. It takes a message (a list, for a batch) and its context."""
Middleware = Callable[[Handler], Handler]
"""A function that wraps a handler."""
Watch = Callable[["Callee", Call], Call]
"""Wraps a planned call, so that a test kit can record it."""
Rule = type[Reject] | type[Retry] | Reject | Retry | Callable[[Any, Any], Any] | None
"""`Reject` or `Retry`, as a class or an instance; a function of (exception, message) whose return value replaces the
listener's; or None to treat the message as handled."""
Rules = Mapping[type[Exception], Rule]


class Callee(msgspec.Struct, frozen=True, eq=False):
    """A decorated function: a listener, service or route."""

    function: Callable[..., Any]
    queues: tuple[str, ...]
    group: str
    codec: Codec
    rules: Rules
    middleware: tuple[Middleware, ...]
    signature: Signature

    @property
    def name(self) -> str:
        """The function's name."""
        return name_of(self.function)

    @property
    def takes_batches(self) -> bool:
        """Whether it is called with lists of messages."""
        return False

    @property
    def may_yield(self) -> bool:
        """Whether it may be a generator."""
        return False

    @property
    def bodies(self) -> list[Parameter]:
        """The parameters that get the body: one gets all of it, several get its fields."""
        return [parameter for parameter in self.signature.parameters if is_body(parameter)]

    @property
    def body(self) -> Any:
        """The type of the body; None if the function does not take it."""
        bodies = self.bodies
        if len(bodies) > 1:
            return _fields(self.function, bodies)
        return _kind_of(bodies[0]) if bodies else None

    def refusal(self, why: str) -> Exception:
        """The exception to raise for a body that cannot be decoded."""
        raise NotImplementedError


def decoder_of(of: Callee) -> Decode:
    """The function's body decoder. Raises OMSRuntimeException 1418 for an unsupported type or a generator."""
    if yields(of.function) and not of.may_yield:
        step = "Return a list of messages, or send them with app.send. Only a service may yield"
        raise error(1418, f"{of.name} yields, so its code would never run", next_step=step, field="function")
    kind = of.body
    if kind is None:
        return _unread
    try:
        return _of_one(of, decoder(of.codec, kind)) if len(of.bodies) == 1 else decoder(of.codec, kind)
    except TypeError as cause:
        step = f"Use a type that {of.codec.content_type} bodies can be read as"
        culprit = next((each for each in of.bodies if not _is_readable(of.codec, each)), of.bodies[0])
        raise bad(of.function, culprit.name, str(cause), step) from cause


def _is_readable(codec: Codec, parameter: Parameter) -> bool:
    try:
        decoder(codec, _kind_of(parameter))
    except TypeError:
        return False
    return True


def _of_one(of: Callee, decode: Decode) -> Decode:
    """Adapt the decoder of a single parameter, which gets the whole body, to bodies that have a field of its name."""
    [parameter] = of.bodies
    if isinstance(of.function, partial) and of.function.keywords and not of.takes_batches:
        return partial(_field_or_whole, decoder(of.codec, _fields(of.function, [parameter])), parameter.name, decode)
    if parameter.kind is not str:
        return decode
    is_first = True

    def text(body: bytes) -> Any:
        nonlocal is_first
        if is_first:
            is_first = False
            if hint := whole_body_hint(of, body):
                logger.warning("%s: %s", of.name, hint)
        return decode(body)

    return text


def _field_or_whole(as_field: Decode, name: str, as_whole: Decode, body: bytes) -> Any:
    """Earlier releases took the bound keywords of a partial for fields, and so its one free parameter too."""
    try:
        return field_of(as_field(body), name)
    except ValueError:
        return as_whole(body)


def whole_body_hint(of: Callee, body: bytes) -> str:
    """Advice if a body looks meant for fields, while the function has one parameter; otherwise empty."""
    names = [each.name for each in of.bodies]
    try:
        found = of.codec.decoder(Any)(body) if len(names) == 1 else None
    except Exception:
        return ""
    if not isinstance(found, dict) or names[0] not in found:
        return ""
    return (
        f"its only parameter gets the whole body, not the field `{names[0]}`. Send the bare value, or take a dataclass "
        "with that field"
    )


def field_of(body: Any, name: str) -> Any:
    """The value for a parameter in a decoded body of several."""
    value = getattr(body, name)
    return value.value if isinstance(value, Checked) else value


def _unread(body: bytes) -> None:
    pass


def _kind_of(parameter: Parameter) -> Any:
    """A parameter's type, with the constraints of a `pydantic.Field` that is its default."""
    return Annotated[parameter.kind, parameter.default] if is_field(parameter.default) else parameter.kind


def _fields(function: Callable[..., Any], bodies: Sequence[Parameter]) -> type[msgspec.Struct]:
    """A struct of several parameters."""
    title = "".join(part.title() for part in name_of(function).split("_"))
    return msgspec.defstruct(f"{title}Body", list(map(_field, bodies)), kw_only=True)


def _field(parameter: Parameter) -> tuple[str, Any, Any]:
    """The name, type and `msgspec.field` of a parameter. Pydantic validates those of its own types."""
    kind, default, alias = _kind_of(parameter), parameter.default, None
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


def given(parameter: Parameter) -> int | None:
    """The slot of a parameter that is filled by type, or None."""
    from openmessaging.app.application import App

    kind = get_args(parameter.kind)[0] if get_origin(parameter.kind) is Annotated else parameter.kind
    if get_origin(kind) is list:
        kind = (*get_args(kind), Any)[0]
        return MESSAGE if isinstance(kind, type) and issubclass(kind, Message) else None
    if not isinstance(kind, type):
        return None
    for known, slot in ((Message, MESSAGE), (ListenerContext, CONTEXT), (App, APP)):
        if issubclass(kind, known):
            return slot
    return None


def is_body(parameter: Parameter) -> bool:
    """Whether a parameter gets the body or one of its fields."""
    return parameter.depends is None and given(parameter) is None
