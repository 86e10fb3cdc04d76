"""Listeners: their settings, the handler that turns a message into a call, and the rules for exceptions."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, get_args, get_origin

import msgspec

from openmessaging.app.injection import APP, BODY, CONTEXT, MESSAGE, Call, Overrides, Planner, waits
from openmessaging.app.signature import Parameter, Signature, bad, name_of, signature, without_none
from openmessaging.filters import compile_condition
from openmessaging.model.codec import Codec, Decode, decoder
from openmessaging.model.errors import error
from openmessaging.model.message import Message
from openmessaging.model.spi import Backoff
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.listener import ListenerContext, Reject, Retry

if TYPE_CHECKING:
    from openmessaging.app.application import App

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
_NO_COROUTINE = "coroutine (object is|was|or an awaitable is) (required|expected)|be used in 'await'|can't be awaited"
"""Python's error texts for running or awaiting a value that is not a coroutine."""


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
    def bodies(self) -> list[Parameter]:
        """The parameters that get the body: one gets all of it, several get its fields."""
        return [parameter for parameter in self.signature.parameters if _is_body(parameter)]

    @property
    def body(self) -> Any:
        """The type of the body; None if the function does not take it."""
        bodies = self.bodies
        if len(bodies) > 1:
            return _fields(self.function, bodies)
        return bodies[0].kind if bodies else None

    def refusal(self, why: str) -> Exception:
        """The exception to raise for a body that cannot be decoded."""
        raise NotImplementedError


class Listener(Callee, frozen=True, eq=False):
    """A function that is called with messages. Created by `App.listener`, where the settings are described."""

    sends_to: str | None
    concurrency: int | None
    order: Literal["none", "key"]
    start: str
    filter: str | None
    retry: Backoff
    batch: int | None
    prefetch: int
    invisible_time: float
    max_processing: float

    @property
    def body(self) -> Any:
        """The type of the body, of one message in a batch."""
        kind = super().body
        return kind if self.batch is None or kind is None else (*get_args(kind), Any)[0]

    @property
    def result(self) -> Any:
        """The type of one body that goes to `sends_to`."""
        kind = without_none(self.signature.result)
        return kind.__args__[0] if self.batch is not None and hasattr(kind, "__args__") else kind

    def refusal(self, why: str) -> Exception:
        """Dead-letter the message."""
        return Reject(why)


def queues_of(given: str | Iterable[str], what: str) -> tuple[str, ...]:
    """Validate a decorator's queues. Raises OMSRuntimeException 1418 for other values, as when `(…)` is missing."""
    names = tuple(given) if isinstance(given, Iterable) and not isinstance(given, str) else (given,)
    if all(isinstance(name, str) for name in names):
        return names
    raise error(1418, f"a {what} needs the name of its queue", next_step=f"Write @app.{what}('orders')", field="queue")


def listener(function: Callable[..., Any], names: Mapping[str, Any] | None, **settings: Any) -> Listener:
    """Create a listener. Raises OMSRuntimeException 1418 for an unfillable parameter or an invalid filter."""
    made = Listener(function=function, signature=signature(function, names), **settings)
    if made.filter:
        compile_condition(made.filter)
    bodies = made.bodies
    if made.batch is not None:
        if len(bodies) > 1:
            raise bad(function, bodies[1].name, "a batch has one parameter for its bodies", "Take a list of structs")
        if bodies and get_origin(bodies[0].kind) is not list:
            raise bad(function, bodies[0].name, "a batch gets a list", "Annotate it as list[...]")
    decoder_of(made)  # report an unsupported type now, not at the first message
    return made


def handler(of: Callee, app: App, overrides: Overrides, watch: Watch) -> Handler:
    """Build the handler that decodes a message and calls the function, wrapped in middleware (the first outermost)."""
    planner = Planner(_given, overrides)
    bodies = of.bodies
    arguments = []
    for parameter in of.signature.parameters:
        if _is_body(parameter):
            at = BODY if len(bodies) == 1 else planner.add(_field(parameter.name), ("body", BODY))
        else:
            found = planner.slot(of.function, parameter)
            if found is None:
                continue
            at = found
        arguments.append((parameter.name, at))
    call = planner.call(of.function, tuple(arguments), app)
    call = watch(of, call if waits(of.function) else _without_repeated_requests(call, of))
    decode = decoder_of(of)
    batch = isinstance(of, Listener) and of.batch is not None
    made = _batch(call, decode, of) if batch else _single(call, decode, of)
    for middleware in reversed((*app.middlewares, *of.middleware)):
        made = middleware(made)
    return made


def _without_repeated_requests(call: Call, of: Callee) -> Call:
    """Refuse the message if a plain function hands a reply to asyncio in a way that `wants_coroutine` cannot follow.

    The request was made by then, and every redelivery would make it again and fail again.
    """

    async def guarded(body: Any, message: Any, context: Any) -> Any:
        try:
            return await call(body, message, context)
        except (TypeError, ValueError) as failure:
            if not re.search(_NO_COROUTINE, str(failure)):
                raise
            raise of.refusal(f"{of.name}: {failure}. In a plain function, write app.request_sync(…)") from failure

    return guarded


def _single(call: Call, decode: Decode, of: Callee) -> Handler:
    async def handle(message: Message, context: ListenerContext) -> Any:
        try:
            body = decode(message.record.data)
        except Exception as failure:
            raise of.refusal(_unreadable(of, failure)) from failure
        return await call(body, message, context)

    return handle


def _batch(call: Call, decode: Decode, of: Callee) -> Handler:
    async def handle(messages: Sequence[Any], context: ListenerContext) -> Any:
        bodies, kept = [], []
        for message in messages:
            try:
                bodies.append(decode(message.record.data))
            except Exception as failure:
                context.reject(message, _unreadable(of, failure))
            else:
                kept.append(message)
        return await call(bodies, kept, context) if kept else None

    return handle


def _unreadable(of: Callee, failure: Exception) -> str:
    return f"{of.name} cannot read the body: {failure}"


def decoder_of(of: Callee) -> Decode:
    """The function's body decoder. Raises OMSRuntimeException 1418 for an unsupported type."""
    kind = of.body
    if kind is None:
        return _unread
    try:
        return decoder(of.codec, kind)
    except TypeError as cause:
        step = f"Use a type that {of.codec.content_type} bodies can be read as"
        raise bad(of.function, of.bodies[0].name, str(cause), step) from cause


def _unread(body: bytes) -> None:
    pass


def _field(name: str) -> Callable[..., Any]:
    return lambda body: getattr(body, name)


def _fields(function: Callable[..., Any], bodies: Sequence[Parameter]) -> type[msgspec.Struct]:
    """A struct of several parameters."""
    required = [(each.name, each.kind) for each in bodies if each.default is inspect.Parameter.empty]
    optional = [(each.name, each.kind, each.default) for each in bodies if each.default is not inspect.Parameter.empty]
    title = "".join(part.title() for part in name_of(function).split("_"))
    return msgspec.defstruct(f"{title}Body", [*required, *optional])


def _given(parameter: Parameter) -> int | None:
    """The slot of a parameter that is filled by type, or None."""
    from openmessaging.app.application import App

    kind = parameter.kind
    if get_origin(kind) is list:
        kind = (*get_args(kind), Any)[0]
        return MESSAGE if isinstance(kind, type) and issubclass(kind, Message) else None
    if not isinstance(kind, type):
        return None
    for known, slot in ((Message, MESSAGE), (ListenerContext, CONTEXT), (App, APP)):
        if issubclass(kind, known):
            return slot
    return None


def _is_body(parameter: Parameter) -> bool:
    return parameter.depends is None and _given(parameter) is None


async def apply_rules(rules: tuple[Rules, ...], failure: Exception, message: object) -> Any:
    """Apply the rule for the most specific class of the exception; re-raise it if there is none."""
    for kind in type(failure).__mro__:
        for table in rules:
            if kind in table:
                return await _follow(table[kind], failure, message)
    raise failure


async def _follow(rule: Rule, failure: Exception, message: object) -> Any:
    reason = f"{type(failure).__name__}: {failure}"
    if rule is None:
        return None
    if rule is Reject:
        raise Reject(reason) from failure
    if rule is Retry:
        raise Retry(None, reason) from failure
    if isinstance(rule, Reject):
        raise Reject(rule.reason or reason) from failure
    if isinstance(rule, Retry):
        raise Retry(rule.delay, rule.reason) from failure
    return await call(rule, failure, message)
