"""Functions that run by cron or at an interval: a schedule sends to a queue of their own, and they listen to it."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.spi import Driver
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.listener import ListenerContext

if TYPE_CHECKING:
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage
    from openmessaging.runtime.aio.producing.producer import Producer

logger = logging.getLogger("openmessaging.app")
PREFIX = "cron."
"""The prefix of a cron function's queue and schedule; the function's name follows."""
KEY = "run"
"""The key of the messages of a function that must not overlap: its group has one message of a key in flight."""
ENDED = "cron.ended"
"""The property of the message that marks the end of a run."""
Serve = Callable[[Any, ListenerContext], Awaitable[Any]]


def expiring(name: str, ttl: float, handle: Serve) -> Serve:
    """The middleware that drops a run `ttl` seconds after its time, unless someone has sent it back by hand."""

    async def handle_in_time(message: ReceivedMessage, context: ListenerContext) -> Any:
        due_ms = message.properties.get("schedule.time")
        if isinstance(due_ms, int) and REDRIVES not in message.properties and now_ms() >= due_ms + ttl * 1000:
            logger.warning("a run of %s is dropped: its ttl has ended", name)
            return None
        return await handle(message, context)

    return handle_in_time


def skipping(serve: Serve, name: str, driver: Driver, producer: Producer) -> Serve:
    """Wrap a cron function so that it skips the runs that came due while it was running or had no worker.

    Only the last message of the queue is run, and each run ends by appending a mark. So a message with another behind
    it came during a run, or was overtaken while no worker ran. That needs no clock, and no state outside the queue.
    """
    ends: dict[int, int] = {}

    async def serve_last(message: ReceivedMessage, context: ListenerContext) -> None:
        if ENDED in message.properties:
            return

        if message.offset is None:  # Without offsets, runs still do not overlap, but none is known to be overtaken.
            await serve(message, context)
            return

        partition = message.partition or 0
        following = message.offset + 1
        if ends.get(partition, 0) <= following:
            ends[partition] = (await driver.describe_queue(message.destination)).offsets[partition][1]
            if ends[partition] > following:
                logger.info("%s skips the runs that came due while it was running or had no worker", name)
        if ends[partition] > following:
            return
        await serve(message, context)
        await producer.send(message.destination, b"", key=KEY, properties={ENDED: True})

    return serve_last
