"""Loads and stores the state per key of a running listener."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.app.run.results import replies_of
from openmessaging.app.state import ATTRIBUTE, KeyState, value_type
from openmessaging.model.errors import Code, OMSDestinationException, OMSUnsupportException, bad_argument
from openmessaging.model.formats.codec import decoder, encode
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.results import send_result
from openmessaging.runtime.aio.consuming.table import LiveTable, provide_table
from openmessaging.runtime.listener import ListenerContext, Refusal
from openmessaging.runtime.sending import is_pending

if TYPE_CHECKING:
    from openmessaging.app.declare.callee import Call, Handler
    from openmessaging.app.declare.listener import Listener
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")
_CHANGE = "openmessaging.state.change"
"""The key in `ListenerContext.attributes` of the body to store once a call has returned."""
_NEEDED = frozenset((Capability.TABLE, Capability.TRANSACTIONS))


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
    """Create a listener's table. Raises OMSUnsupportException; `ErrorKind.BAD_ARGUMENT` if it is not compacted."""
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
            context.attributes[ATTRIBUTE] = state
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
            logger.warning(
                "%s was deleted, so the state of %s starts empty again", self._table.queue, self._listener.name
            )
            await provide_table(self._table._driver, self._table.queue)
            return await self._table.get(key)

    def dropping(self, handle: Handler) -> Handler:
        """Drop a call's change if middleware raises, even if an error rule handles that."""

        async def handle_or_drop(message: ReceivedMessage, context: ListenerContext) -> Any:
            try:
                return await handle(message, context)
            except BaseException:
                context.attributes.pop(_CHANGE, None)
                raise

        return handle_or_drop

    def committing(self, call: Handler) -> Handler:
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
