"""Makes a queue of tasks readable on a system like RabbitMQ, where only a queue with a stream is.

The driver of such a system has the method `add_stream`.
"""

from __future__ import annotations

import logging

from openmessaging.drivers.emulation.layer import native_of
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.waiting import WAIT
from openmessaging.model import dead_letter
from openmessaging.model.errors import Code, OMSSecurityException, OMSUnsupportException, unless_missing
from openmessaging.model.spi import Driver, QueueInfo
from openmessaging.tasks.store.interface import JobQueue

logger = logging.getLogger("openmessaging.app")


async def add_streams(driver: Driver, queue: JobQueue) -> None:
    """Add streams to the queues in which jobs wait. A refusal is only logged, since jobs can run without them."""
    add_stream = getattr(_own_driver(driver), "add_stream", None)
    if add_stream is None:
        return

    try:
        with unless_missing():
            await partitions_of(driver, queue.name)  # This creates it, before a sender without streams does.

        for name in (queue.name, queue.name + WAIT, dead_letter.queue_of(queue.name, queue.group_name)):
            with unless_missing():
                await add_stream(name)
    except (OMSSecurityException, OMSUnsupportException) as refusal:
        logger.warning("the waiting jobs of %s cannot be looked up: %s", queue.name, refusal)


def has_optional_streams(driver: Driver) -> bool:
    """Return whether some queues of a system cannot be read."""
    return hasattr(_own_driver(driver), "add_stream")


def _own_driver(driver: Driver) -> object:
    """Return a driver with the system's optional methods, which the layers of `emulate=` hide from the runtime."""
    runtime = native_of(driver)
    return getattr(runtime, "native", runtime)


def missing_stream(driver: Driver, queue: QueueInfo) -> OMSUnsupportException | None:
    """Return the error for a queue of tasks whose waiting jobs cannot be read; None for any other."""
    if not has_optional_streams(driver) or queue.config.get("retention") == "keep":
        return None

    text = f"{queue.name} has no stream that this account can read, so its waiting jobs cannot be looked up"
    step = (
        "Start a worker with streams=true, which adds one if it may configure the queue. "
        "If another library has created the queue, give the tasks a new one"
    )
    return OMSUnsupportException(Code.BAD_REQUEST, text, next_step=step, field="queue")
