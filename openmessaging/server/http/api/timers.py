"""Endpoints for delayed messages and schedules."""

from __future__ import annotations

import secrets
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from openmessaging.broker.timers.schedules import addressed, extra_occurrence
from openmessaging.model.batch import PRODUCER_BITS
from openmessaging.model.destination import check_name, full_name
from openmessaging.model.driver.schedule import MAX_CATCH_UP, NAME_PROPERTY, TIME_PROPERTY, ScheduleInfo, ScheduleSpec
from openmessaging.model.errors import bad_argument
from openmessaging.model.jobs.call import TASK
from openmessaging.model.message import Message, Record
from openmessaging.model.spi import Capability, Driver
from openmessaging.runtime.advice import advising
from openmessaging.runtime.aio.primitives import settled
from openmessaging.runtime.clock import now_ms
from openmessaging.runtime.schedule import Rule, scheduled_message, spec_of
from openmessaging.runtime.timing import check_due, due_from_now
from openmessaging.server.http.api.messages import NewMessage, to_message
from openmessaging.server.http.api.names import InNamespace, not_delayed, queue_of, resources_of
from openmessaging.server.http.api.sends import SentMessage, sent_view
from openmessaging.server.http.protocol.request import Request
from openmessaging.server.http.protocol.router import Route, tagged

DELAYED = "/v1/queues/{queue}/delayed/{messageId}"
SCHEDULE = "/v1/schedules/{schedule}"
_MAX_MS = 1 << 53


class DelayedQuery(InNamespace):
    """Options for listing delayed messages."""

    limit: Annotated[int, Meta(ge=1, le=1000)] = 100
    """The maximum number of messages to return."""


class DelayedMessageView(msgspec.Struct, rename="camel"):
    """A delayed message."""

    message_id: str
    """The id that the message got when it was sent."""
    queue: str
    """The queue's full name."""
    partition: int
    """The number of the partition, from 0."""
    due_timestamp: int
    """When it is delivered, in milliseconds since the epoch."""
    message_key: str | None
    """The message's key. Messages with the same key keep their order."""
    size_bytes: int
    """The size of the body in bytes."""


class DelayedMessageList(msgspec.Struct):
    """Delayed messages."""

    messages: list[DelayedMessageView]
    """The messages that are not due yet."""


class RescheduleRequest(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """A new delivery time. Give one of the two fields."""

    due_timestamp: Annotated[int, Meta(ge=0, le=_MAX_MS)] | None = None
    """When to deliver the message, in milliseconds since the epoch."""
    delay: Annotated[float, Meta(ge=0)] | None = None
    """Seconds from now after which to deliver the message."""


class NewSchedule(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    """A schedule. Either `cron` or `every` is given."""

    queue: str
    """The queue to send to. It is created on first use."""
    message: NewMessage
    """The message, without delay, expiry and partition."""
    cron: str | None = None
    """Five fields as Debian's cron reads them, or six with seconds."""
    every: Annotated[float, Meta(gt=0)] | None = None
    """Seconds from one message to the next."""
    zone: str = "UTC"
    """The time zone in which `cron` is read, such as `Europe/Paris`."""
    start_timestamp: Annotated[int, Meta(gt=0, le=_MAX_MS)] | None = None
    """When the schedule begins, in milliseconds since the epoch."""
    end_timestamp: Annotated[int, Meta(gt=0, le=_MAX_MS)] | None = None
    """When the schedule ends, in milliseconds since the epoch. Without it, there is no such limit."""
    count: Annotated[int, Meta(ge=1, le=1 << 39)] | None = None
    """The number of messages after which the schedule ends. Without it, there is no such limit."""
    catch_up: Annotated[int, Meta(ge=1, le=MAX_CATCH_UP)] = 1000
    """How many missed occurrences are sent late, the newest ones. Older ones are skipped."""


class ScheduleView(msgspec.Struct, rename="camel"):
    """A schedule with its state."""

    name: str
    """The schedule's name."""
    queue: str
    """The queue's full name."""
    cron: str | None
    """Its cron expression, or null if it has `every`."""
    every: float | None
    """Seconds from one message to the next, or null if it has `cron`."""
    zone: str
    """The time zone in which `cron` is read, such as `Europe/Paris`."""
    end_timestamp: int | None
    """When the schedule ends, in milliseconds since the epoch. Without it, there is no such limit."""
    count: int | None
    """The number of messages after which the schedule ends. Without it, there is no such limit."""
    catch_up: int
    """How many missed occurrences are sent late, the newest ones. Older ones are skipped."""
    next_timestamp: int | None
    """When the next message is due, in milliseconds since the epoch, or null if it is paused or over."""
    sent: int
    """The number of messages that it has sent."""
    paused: bool
    """Whether it is paused until someone resumes it."""
    over: bool
    """Whether it has reached its count or its end."""
    problem: str | None
    """Why the last try to send failed."""


class ScheduleList(msgspec.Struct):
    """Schedules, by name."""

    schedules: list[ScheduleView]
    """One entry for each schedule."""


class ScheduleChange(msgspec.Struct, forbid_unknown_fields=True):
    """Changes to a schedule."""

    paused: bool
    """True pauses it, and false resumes it."""


async def list_delayed(request: Request) -> DelayedMessageList:
    """GET /v1/queues/{queue}/delayed"""
    found = await resources_of(request).list_delayed(queue_of(request), request.query.limit)
    return DelayedMessageList(
        [
            DelayedMessageView(
                each.message_id, each.queue, each.partition, each.due_ms, each.message_key, each.size_bytes
            )
            for each in found
        ]
    )


async def cancel(request: Request) -> None:
    """DELETE /v1/queues/{queue}/delayed/{messageId}"""
    message_id = request.params["messageId"]
    if not await request.driver.cancel_delayed(queue_of(request), message_id):
        raise not_delayed(f"the message {message_id:.80} is not delayed")


async def reschedule(request: Request) -> None:
    """PATCH /v1/queues/{queue}/delayed/{messageId}"""
    due: RescheduleRequest = request.input
    at = due.due_timestamp
    if (at is None) == (due.delay is None):
        raise bad_argument("one of dueTimestamp and delay is required", next_step="Give one of them", field="delay")
    message_id = request.params["messageId"]
    moment = due_from_now(due.delay, None) if at is None else at
    check_due(moment, "dueTimestamp")
    if not await request.driver.reschedule_delayed(queue_of(request), message_id, moment):
        raise not_delayed(f"the message {message_id:.80} is not delayed")


def view_of(info: ScheduleInfo) -> ScheduleView:
    """Convert a schedule to its API representation."""
    return ScheduleView(
        info.name, info.queue, info.cron, info.every, info.zone, info.end_ms, info.count, info.catch_up, info.next_ms,
        info.sent, info.paused, info.over, info.problem,
    )  # fmt: skip


async def list_schedules(request: Request) -> ScheduleList:
    """GET /v1/schedules"""
    return ScheduleList([view_of(info) for info in await resources_of(request).list_schedules()])


async def describe_schedule(request: Request) -> ScheduleView:
    """GET /v1/schedules/{schedule}"""
    return view_of(await resources_of(request).describe_schedule(request.params["schedule"]))


async def put_schedule(request: Request) -> ScheduleView:
    """PUT /v1/schedules/{schedule}"""
    new: NewSchedule = request.input
    name = check_name(request.params["schedule"], "name")
    queue = full_name(new.queue, request.query.namespace)
    given = to_message(new.message, queue)
    headers: dict[str, Any] = dict(given.record.headers or {})
    properties = dict(given.properties) or None
    message = scheduled_message(queue, given.data, given.message_key, properties, headers)
    start, end = (None if at is None else at / 1000 for at in (new.start_timestamp, new.end_timestamp))
    rule = Rule(new.cron, new.every, new.zone, start, end, new.count, new.catch_up)
    with advising(request.driver):
        return view_of(await request.driver.create_schedule(spec_of(name, queue, message, rule), True))


async def change_schedule(request: Request) -> ScheduleView:
    """PATCH /v1/schedules/{schedule}"""
    return view_of(await request.driver.pause_schedule(request.params["schedule"], request.input.paused))


async def run_schedule(request: Request) -> SentMessage:
    """POST /v1/schedules/{schedule}/run"""
    spec = await request.driver.read_schedule(request.params["schedule"])
    is_task = TASK in (spec.record.properties or {})
    if is_task and request.app.node.driver.clients_send_schedules:
        return await _send_task(request.driver, spec)

    properties = {**(spec.record.properties or {}), NAME_PROPERTY: spec.name, TIME_PROPERTY: now_ms()}
    record = Record(spec.record.data, spec.record.message_key, properties, dict(spec.record.headers or {}) or None)
    producer = await request.app.node.jobs.producer(request.driver)
    return sent_view(await producer.send(Message(record, spec.queue)))


async def _send_task(driver: Driver, spec: ScheduleSpec) -> SentMessage:
    """Send a scheduled task without a producer, which refuses a priority where only the job store has them."""
    batch = extra_occurrence(spec, now_ms(), secrets.randbits(PRODUCER_BITS))
    outgoing = addressed(spec, batch, await settled(driver.partition_count(spec.queue)))
    if Capability.PRIORITY not in driver.capabilities - driver.emulated:
        outgoing.priority = None  # The header stays.

    (placed,) = await driver.send([outgoing])
    message_id = batch.decoded()[0].message_id(0)
    return SentMessage(message_id, spec.queue, placed.partition, placed.base_offset, placed.store_ms, placed.durability)


async def delete_schedule(request: Request) -> None:
    """DELETE /v1/schedules/{schedule}"""
    await request.driver.delete_schedule(request.params["schedule"])


ROUTES: list[Route] = [
    *tagged(
        "delayed messages",
        Route(
            name="listDelayedMessages", method="GET", path="/v1/queues/{queue}/delayed", handler=list_delayed,
            query=DelayedQuery, answer=DelayedMessageList, errors=(1404,),
            summary="List messages that are not due yet",
        ),
        Route(
            name="rescheduleDelayedMessage", method="PATCH", path=DELAYED, handler=reschedule, query=InNamespace,
            input=RescheduleRequest, status=204, errors=(1404, 409),
            summary="Change when a delayed message is delivered",
        ),
        Route(
            name="cancelDelayedMessage", method="DELETE", path=DELAYED, handler=cancel, query=InNamespace, status=204,
            errors=(1404, 409),
            summary="Cancel a delayed message",
        ),
    ),
    *tagged(
        "schedules",
        Route(
            name="listSchedules", method="GET", path="/v1/schedules", handler=list_schedules, answer=ScheduleList,
            summary="List schedules",
        ),
        Route(
            name="getSchedule", method="GET", path=SCHEDULE, handler=describe_schedule, answer=ScheduleView,
            errors=(1404,),
            summary="Describe a schedule",
        ),
        Route(
            name="putSchedule", method="PUT", path=SCHEDULE, handler=put_schedule, query=InNamespace, input=NewSchedule,
            answer=ScheduleView, errors=(1404, 1405, 1413, 1416),
            summary="Create or change a schedule",
            description="Idempotent.",
        ),
        Route(
            name="updateSchedule", method="PATCH", path=SCHEDULE, handler=change_schedule, input=ScheduleChange,
            answer=ScheduleView, errors=(1404,),
            summary="Pause or resume a schedule",
        ),
        Route(
            name="runSchedule", method="POST", path=f"{SCHEDULE}/run", handler=run_schedule, answer=SentMessage,
            status=201, errors=(1404,),
            summary="Send a schedule's message now",
            description="Also if it is paused or finished. Its next time and its count stay as they are.",
        ),
        Route(
            name="deleteSchedule", method="DELETE", path=SCHEDULE, handler=delete_schedule, status=204, errors=(1404,),
            summary="Delete a schedule; what it sent stays",
        ),
    ),
]  # fmt: skip
