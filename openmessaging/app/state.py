"""A listener's value per key, which is kept in a table and committed with the acknowledgement of each message."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, get_args, get_origin, overload

from openmessaging.app.declare.signature import Parameter, without_none
from openmessaging.app.run.results import replies_of
from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import Code, OMSDestinationException, OMSUnsupportException, bad_argument
from openmessaging.model.formats.codec import Decode, decoder, encode
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.results import send_result
from openmessaging.runtime.aio.consuming.table import LiveTable, provide_table
from openmessaging.runtime.listener import ListenerContext, Refusal
from openmessaging.runtime.sending import is_pending

if TYPE_CHECKING:
    from openmessaging.app.declare.callee import Call
    from openmessaging.app.declare.listener import Listener
    from openmessaging.app.run.cron import Serve
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")
T = TypeVar("T")
D = TypeVar("D")
_STATE, _CHANGE = "openmessaging.state", "openmessaging.state.change"
"""Keys in `ListenerContext.attributes`: the running call's `KeyState`, and the body to store once it has returned."""
_NEEDED = frozenset((Capability.TABLE, Capability.TRANSACTIONS))


class KeyState(Generic[T]):
    """The value that a listener keeps with `state=` for the key of its message: `count: oms.jobs.KeyState[int]`.

    It is read before the call, so no method waits, and plain functions use it as coroutines do. A change is committed
    with the acknowledgement and the listener's results, and dropped if the call raises.
    """

    def __init__(self, key: str, body: bytes, write: Callable[[Any], bytes], read: Decode) -> None:
        self.key = key
        """The key of the message."""
        self._body = body
        self._write, self._read = write, read
        self._is_changed = self._has_ended = False

    @overload
    def get(self) -> T | None: ...
    @overload
    def get(self, default: D) -> T | D: ...
    def get(self, default: Any = None) -> Any:
        """Return a copy of the key's current value, or `default` if it has none. To change it, call `put`.

        Raises the codec's error for a stored value of another type.
        """
        return self._read(self._body) if self._body else default

    def put(self, value: T) -> None:
        """Replace the value. Bytes and str are stored as they are, other values through the listener's codec.

        Raises OMSRuntimeException 1418 for a value that is empty, not of the declared type or changed by storing, and
        after the call; TypeError for one that the codec cannot encode.
        """
        body = self._write(value)
        if not body:
            step = "Call state.delete() to remove it"
            raise bad_argument("an empty value would delete the key", next_step=step, field="value")
        try:
            again = self._read(body)
        except Exception as failure:  # once stored, it would fail every later call for the key
            step = "Put a value of the type in oms.jobs.KeyState[…], or change that type"
            raise bad_argument(f"the value could not be read again: {failure}", next_step=step, field="value") from None
        if (again is None and value is not None) or (isinstance(value, str) and again != value):
            step = "Declare its type, as in oms.jobs.KeyState[str]. JSON has no infinity and no NaN"
            raise bad_argument(f"{shown(value)} would be read again as {shown(again)}", next_step=step, field="value")
        self._change(body)

    def delete(self) -> None:
        """Remove the value, if there is one. Raises OMSRuntimeException 1418 after the call."""
        self._change(b"")

    def _change(self, body: bytes) -> None:
        if self._has_ended:
            raise bad_argument("the call of this state has ended", next_step="Change it before the listener returns")
        self._body, self._is_changed = body, True


def state_of(context: ListenerContext) -> KeyState[Any]:
    """The dependency behind a parameter of type `KeyState`."""
    found: KeyState[Any] = context.attributes[_STATE]
    return found


def value_type(parameter: Parameter) -> Any:
    """The `T` of a parameter of type `KeyState[T]`; None for any other parameter."""
    kind = without_none(parameter.kind)
    return (*get_args(kind), Any)[0] if (get_origin(kind) or kind) is KeyState else None


def lack_of_support(listener: Listener, access_point: AccessPoint) -> OMSUnsupportException | None:
    """Return an error if a listener has `state=` and the system lacks tables or transactions, otherwise None.

    Emulations do not count: they do not promise that a key's next message is delivered only when the last commit can
    be read.
    """
    if listener.state is None or not (missing := sorted(_NEEDED - (access_point.capabilities - access_point.emulated))):
        return None
    text = f"state= of {listener.name} needs {' and '.join(missing)} without emulation, which this system lacks"
    step = "Run it on a directory or an oms:// server, or keep the values in a database"
    return OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step, field="state")


async def provide_state(access_point: AccessPoint, listener: Listener, queue: str) -> None:
    """Create a listener's table. Raises OMSUnsupportException; OMSRuntimeException 1418 if it is not compacted."""
    if (failure := lack_of_support(listener, access_point)) is not None:
        raise failure
    if not await provide_table(await access_point.get_driver(), access_point.full(queue)):
        text = f"{queue}, the state of {listener.name}, is not compacted, so its retention could drop values"
        raise bad_argument(
            text, next_step=f"Declare app.queue({queue!r}, compact=True), or name another", field="state"
        )


class StateKeeper:
    """Reads the state for each call of one listener, and commits its changes."""

    def __init__(self, listener: Listener, table: LiveTable, producer: Producer) -> None:
        self._listener = listener
        self._table = table
        self._producer = producer
        kind = next(found for each in listener.signature.parameters if (found := value_type(each)) is not None)
        self._codec = partial(encode, listener.codec), decoder(listener.codec, kind)

    def around(self, call: Call) -> Call:
        """Give each call its state. An exception drops the change, even if middleware or an error rule handles it."""

        async def with_state(body: Any, message: ReceivedMessage, context: ListenerContext) -> Any:
            name, key = self._listener.name, message.key
            if not key:
                raise Refusal(f"{name} keeps state per key, and the message has none. Send it with key=")
            context.attributes.pop(_CHANGE, None)  # middleware may call again
            stored = await self._stored(key)
            state: KeyState[Any] = KeyState(key, b"" if stored is None else stored.data, *self._codec)
            context.attributes[_STATE] = state
            try:
                result = await call(body, message, context)
            finally:
                state._has_ended = True
            if state._is_changed:
                context.attributes[_CHANGE] = state._body
            return result

        return with_state

    async def _stored(self, key: str) -> Message | None:
        try:
            return await self._table.get(key)
        except OMSDestinationException:  # as at a start; failing would make dead letters of good messages
            logger.warning("%s was deleted, so the state of %s begins anew", self._table.queue, self._listener.name)
            await provide_table(self._table._driver, self._table.queue)
            return await self._table.get(key)

    def dropping(self, handle: Serve) -> Serve:
        """Drop a call's change if middleware raises, even if an error rule handles that."""

        async def handle_or_drop(message: ReceivedMessage, context: ListenerContext) -> Any:
            try:
                return await handle(message, context)
            except BaseException:
                context.attributes.pop(_CHANGE, None)
                raise

        return handle_or_drop

    def committing(self, call: Serve) -> Serve:
        """Wrap a call to commit its change and its results with the acknowledgement."""

        async def serve(message: ReceivedMessage, context: ListenerContext) -> None:
            result = await call(message, context)
            messages = [] if result is None else replies_of(self._listener, self._producer, [message], result)
            if (body := context.attributes.pop(_CHANGE, None)) is not None:
                messages.append(self._producer.create_message(self._table.queue, body, key=message.key))
            if messages and is_pending(message):
                await send_result(context, partial(self._commit, message, messages))
            elif messages:
                logger.error(
                    "the state and results of %s for %s are dropped: the message was settled before they could be "
                    "committed with it. In a listener with state=, return or raise instead, and do not use qos 1",
                    self._listener.name,
                    message.message_id,
                )

        return serve

    async def _commit(self, message: ReceivedMessage, messages: list[Message]) -> None:
        # Unlike `send_and_ack`, this fails for a message that is settled by now, which another call may have counted.
        async with self._producer.transaction() as transaction:
            await transaction.send(messages)
            await transaction.ack(message)
