"""A decorated function of an app: which of its parameters get the body, and how that is decoded."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Annotated, Any, get_args, get_origin

import msgspec

from openmessaging.app.declare import fields
from openmessaging.app.declare.signature import Parameter, Signature, bad, without_none
from openmessaging.app.sender import Sender
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import Codec, Decode, JsonCodec, MessagePackCodec, decoder
from openmessaging.model.message import Message
from openmessaging.runtime.listener import ListenerContext, Refusal, Reject, Retry, name_of, yields
from openmessaging.tasks.definition import TaskDefinition

BODY, MESSAGE, CONTEXT, APP = range(4)
Call = Callable[[Any, Any, Any], Awaitable[Any]]
"""A planned call: body, message (or messages), context."""
Handler = Callable[[Any, ListenerContext], Any]
"""The coroutine function that middleware wraps. It takes a message (a list, for a batch) and its context."""
Middleware = Callable[[Handler], Handler]
"""A function that wraps a handler."""
Watch = Callable[["Callee | TaskDefinition", Call], Call]
"""Wraps a planned call, so that a test kit can record it."""
Rule = type[Reject] | type[Retry] | Reject | Retry | Callable[[Any, Any], Any] | None
"""What to do when a listener raises an exception. It is `Reject` or `Retry`, as a class or an instance; a function of
(exception, message) whose return value replaces the listener's; or None to treat the message as handled."""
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
    def invoked(self) -> Callable[..., Any]:
        """The function, to be called with one keyword for each parameter: a dict for `**kwargs`."""
        rest = next((each.name for each in self.signature.parameters if each.takes_rest), None)
        return self.function if rest is None else fields.spreading(self.function, rest)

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
            return fields.struct_of(self.name, bodies)
        return fields.kind_of(bodies[0]) if bodies else None

    def refusal(self, why: str) -> Exception:
        """The exception to raise for a body that cannot be decoded. By default, it makes a dead letter."""
        return Refusal(why)


def unwatched(_: Callee | TaskDefinition, call: Call) -> Call:
    """The `Watch` outside of tests."""
    return call


def decoder_of(of: Callee) -> Decode:
    """The function's body decoder. Raises `ErrorKind.BAD_ARGUMENT` for an unsupported type or a generator."""
    if yields(of.function) and not of.may_yield:
        step = "Return a list of messages, or send them with app.send. Only a service may yield"
        raise bad_argument(f"{of.name} yields, so its code would never run", next_step=step, field="function")
    if of.body is None:
        return _unread
    try:
        decode = _decoder(of)
    except TypeError as cause:
        step = f"Use a type that {of.codec.content_type} bodies can be read as"
        culprit = next((each for each in of.bodies if not _is_readable(of.codec, each)), of.bodies[0])
        raise bad(of.function, culprit.name, str(cause), step) from cause
    return partial(_or_none, decode) if without_none(of.body) is not of.body else decode


def _or_none(decode: Decode, body: bytes) -> Any:
    """Decode for an optional type, to which an empty body (a tombstone) is None unless it is a value, as of `str`."""
    try:
        return decode(body)
    except Exception:
        if body:
            raise
        return None


def _is_readable(codec: Codec, parameter: Parameter) -> bool:
    try:
        decoder(codec, fields.kind_of(parameter))
    except TypeError:
        return False
    return True


def _decoder(of: Callee) -> Decode:
    first, *more = of.bodies
    if of.bodies[-1].takes_rest:
        return fields.of_rest(of.name, of.codec, of.bodies)
    if not more and not of.takes_batches and isinstance(of.function, partial) and of.function.keywords:
        return fields.of_partial(of.name, of.codec, first)
    if of.takes_batches or not isinstance(of.codec, JsonCodec | MessagePackCodec):
        return decoder(of.codec, of.body)
    return fields.of_several(of.name, of.codec, of.bodies) if more else fields.of_one(of.name, of.codec, first)


def _unread(body: bytes) -> None:
    pass


def given(parameter: Parameter) -> int | None:
    """The slot of a parameter that is filled by type, or None."""
    kind = get_args(parameter.kind)[0] if get_origin(parameter.kind) is Annotated else parameter.kind
    if get_origin(kind) is list:
        kind = (*get_args(kind), Any)[0]
        return MESSAGE if isinstance(kind, type) and issubclass(kind, Message) else None
    if not isinstance(kind, type):
        return None
    for known, slot in ((Message, MESSAGE), (ListenerContext, CONTEXT), (Sender, APP)):
        if issubclass(kind, known):
            return slot
    return None


def is_body(parameter: Parameter) -> bool:
    """Whether a parameter gets the body or one of its fields."""
    return parameter.depends is None and given(parameter) is None
