"""The copies with which a worker replaces the message of a job that goes on."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from openmessaging.model.dead_letter import only_for
from openmessaging.model.jobs.call import (
    JOB_ID,
    KEY,
    NEWEST_VERSION,
    REQUEUES,
    TaskCall,
    due_ms_of,
    is_parked,
    priority_of,
    read_call,
    requeues_of,
)
from openmessaging.model.message import Message
from openmessaging.runtime.clock import now_ms
from openmessaging.tasks.store.interface import JobQueue

if TYPE_CHECKING:
    from openmessaging.runtime.aio.producing.producer import Producer


def requeued_copy(producer: Producer, queue: JobQueue, message: Message, job_id: str, *, parks: bool) -> Message:
    """Return the copy that replaces a job's message, and is marked as parked or not. Its deliveries count from 1.

    A job that its worker cannot run waits as a marked copy, whose age tells for how long it has done so. The worker
    that can run it replaces that with a fresh one, because most systems count every delivery.

    The copy is a job only for this group. The other groups of the queue have had the message that it replaces.
    """
    requeues = requeues_of(message) + (2 if parks == is_parked(message) else 1)
    properties = {**message.properties, JOB_ID: job_id, REQUEUES: requeues}
    properties |= only_for(queue.name, queue.group_name)

    body, delay_ms = message.data, 0
    with suppress(ValueError):  # A call of a later format is left as it is.
        call = read_call(body)
        delay_ms = _lost_delay_ms(message, call)
        if call.key:
            properties[KEY] = call.key
        if call.ttl and call.version <= NEWEST_VERSION:
            body = msgspec.json.encode(replace(call, due_ms=due_ms_of(message, call)))

    copy = producer.create_message(queue.name, body, properties=properties)
    copy.set_header("priority", priority_of(message))
    if delay_ms:
        copy.set_header("delayTime", delay_ms)
    return copy


def _lost_delay_ms(message: Message, call: TaskCall) -> int:
    """Return what is left of a job's delay, if its message has come early.

    A worker of 0.4.0 does not wait for an emulated delay, and parks the job as a copy that has none. Any other message
    was held until its time, whatever this machine's clock says. A debounced job waits by its own rule.
    """
    if not is_parked(message) or call.burst is not None:
        return 0
    return max(call.due_ms - now_ms(), 0)
