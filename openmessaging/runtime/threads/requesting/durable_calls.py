# Generated from openmessaging/runtime/aio/requesting/durable_calls.py by scripts/unasync.py: change that file instead.
"""Durable calls, which outlive the caller: `Producer.request` with a `call_id`, and `Producer.resume`.

The request is deduplicated by its id. The service stores the reply in `<queue>.answers`, keyed by that id, in the
commit that acknowledges the request. The caller reads it from there, at once or after a crash.
"""

from __future__ import annotations

from contextlib import suppress
from time import monotonic

from openmessaging.model.batch import attributes_of, is_at_most_once
from openmessaging.model.driver.rpc import CODE, IDEMPOTENT, KEPT, RpcMessage
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSDestinationException, bad_argument, unless_exists
from openmessaging.model.message import Message, Record, partition_of_key
from openmessaging.model.spi import Capability, QueueInfo
from openmessaging.runtime.advice import advising
from openmessaging.runtime.packer import Packer
from openmessaging.runtime.positions import READ_MESSAGES, end_of, messages_of
from openmessaging.runtime.requirements import require
from openmessaging.runtime.rpc import answers_of, remote_error, request_timeout
from openmessaging.runtime.threads.admin.replay import before
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.runtime.threads.primitives import Driver, call
from openmessaging.runtime.threads.producing.idempotent import send_once
from openmessaging.runtime.timing import is_timed

REPLY_RETENTION = 7 * 86_400.0
"""Default retention of replies, in seconds."""
_MAX_WAIT = 30.0
"""Longest single wait for an answer, seconds."""


def ask(driver: Driver, packer: Packer, message: Message, call_id: str, timeout: float, *, idempotent: bool) -> Message:
    """Store a request unless it is a duplicate, and return its reply. Raises as `Producer.request`."""
    deadline = monotonic() + timeout
    queue = packer.full(message.destination)
    partition, end = _place(_answers(driver, queue), call_id)
    if submit(driver, packer, message, call_id, timeout, idempotent=idempotent):
        return _wait(driver, queue, call_id, partition, end, deadline)
    return resume(driver, queue, call_id, deadline - monotonic())


def submit(driver: Driver, packer: Packer, message: Message, call_id: str, timeout: float, *, idempotent: bool) -> bool:
    """Store a request unless it is a duplicate; return whether it was new. Raises as `Producer.send_once`."""
    with advising(driver):
        require(driver.capabilities, Capability.UNIQUE)
        require(driver.capabilities, Capability.TRANSACTIONS)
    if is_at_most_once(message.record):
        step = "Leave one of them out"
        raise bad_argument("a call_id makes a call durable, which qos 1 does not allow", next_step=step, field="qos")
    record = message.record
    properties = {**(record.properties or {}), KEPT: True}
    if idempotent:
        properties[IDEMPOTENT] = True
    headers = {**(record.headers or {}), "correlationId": call_id}
    request = Message(Record(record.data, record.message_key, properties, headers), message.destination)
    return not (send_once(driver, packer, request, call_id, None, timeout)).duplicate


def resume(driver: Driver, queue: str, call_id: str, timeout: float) -> Message:
    """The answer to a call that was made before; see `Producer.resume`."""
    require(driver.capabilities, Capability.BROWSE)
    deadline = monotonic() + timeout
    answers = answers_of(queue)
    partition, end = _place(driver.describe_queue(answers), call_id)
    for messages in before(driver, answers, partition, end):
        for message in messages:
            if message.message_key == call_id:
                return _opened(message)
    return _wait(driver, queue, call_id, partition, end, deadline)


def keep(
    driver: Driver, packer: Packer, queue: str, call_id: str, rpc_message: RpcMessage, settlement: Settlement
) -> None:
    """Store a reply or error and acknowledge the request, atomically."""
    answers = answers_of(queue)
    record = rpc_message.record or Record(b"")
    headers = {**(record.headers or {}), "correlationId": call_id}
    kept = Record(record.data, call_id, record.properties, headers)
    partition = partition_of_key(call_id, call(driver.partition_count, answers))
    outgoing, _ = packer.pack(answers, partition, (kept,), attributes_of((kept,)), is_timed(headers))
    driver.commit((outgoing,), (settlement,))


def _answers(driver: Driver, queue: str) -> QueueInfo:
    """Describe the reply queue, creating it if missing."""
    answers = answers_of(queue)
    with suppress(OMSDestinationException):
        return driver.describe_queue(answers)
    with unless_exists():  # created concurrently
        driver.create_queue(answers, 1, {"retention": "keep", "retention_age": REPLY_RETENTION})
    return driver.describe_queue(answers)


def _place(info: QueueInfo, call_id: str) -> tuple[int, int]:
    """The reply's partition and that partition's next offset."""
    partition = partition_of_key(call_id, info.partitions)
    return partition, info.offsets[partition][1]


def _wait(driver: Driver, queue: str, call_id: str, partition: int, offset: int, deadline: float) -> Message:
    """Wait for the reply, reading from an offset. Raises OMSTimeOutException."""
    begun, reader = monotonic(), Reader(driver, answers_of(queue), partition)
    while (left := deadline - monotonic()) > 0:
        deliveries = reader.read(offset, READ_MESSAGES, min(left, _MAX_WAIT))
        for message in messages_of(deliveries):
            if message.message_key == call_id:
                return _opened(message)
        if deliveries:
            offset = end_of(deliveries)
    raise request_timeout(
        queue, round(deadline - begun, 2), f"The call is durable: get its reply with resume and {call_id!r}"
    )


def _opened(answer: Message) -> Message:
    """Return a reply, or raise the error it carries."""
    properties = answer.record.properties
    if properties and CODE in properties:
        raise remote_error(answer.record)
    return answer
