"""Decisions that create, pause, delete and fire schedules.

One entry holds an occurrence's messages and the next due time (see `timetable.py`), so each occurrence is sent once. An
entry lost in a crash is decided again, late.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from openmessaging.broker.draft import Draft, check_keys
from openmessaging.broker.entry import AdvanceSchedule, DropSchedule, Entry, PutSchedule
from openmessaging.broker.timers import timetable
from openmessaging.broker.timers.timetable import Schedule
from openmessaging.model import key_value
from openmessaging.model.batch import KEYED, PRODUCER_BITS, SEQUENCE_BITS, Batch, encode, encode_shared
from openmessaging.model.destination import check_name
from openmessaging.model.driver.schedule import (
    BORN_HOST,
    MAX_BODY_BYTES,
    MAX_CATCH_UP,
    MAX_GROWTH,
    MIN_EVERY_MS,
    MIN_GROWTH,
    NAME_PROPERTY,
    TIME_PROPERTY,
    ScheduleSpec,
)
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.model.headers import check_types
from openmessaging.model.message import Record, body_too_large, partition_of_key
from openmessaging.model.spi import OutgoingBatch

if TYPE_CHECKING:
    from openmessaging.broker.engine import Engine

_AT_ONCE = 500
"""Maximum messages that one entry sends."""
_AT_ONCE_BYTES = 1 << 20
RETRY_MS = 10_000
"""Retry delay for a schedule that could not send."""
_FULL_RETRY_MS = 250
"""The same if its queue is full. It asks more often than senders that wait for room, or they would take all of it."""
_SHARED = encode_shared({"bornHost": BORN_HOST})
_SHARED_BY_EXTRAS = encode_shared({"bornHost": "manual"})


def decide_create(engine: Engine, now_ms: int, spec: ScheduleSpec, replace: bool, drawn: float) -> Entry | None:
    """Create or replace a schedule; None if it is unchanged. `drawn` is a random number from 0 to 1.

    Raises `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND`, `Code.MESSAGE_BODY_TOO_LARGE`,
    `Code.MAXIMUM_OF_QUEUES_REACHED`, and `Code.BAD_PARAMETER` for an invalid spec, a name in use, or at the maximum.
    """
    check_spec(spec)
    by_name = engine.timetable.by_name
    if not is_new(spec, by_name.get(spec.name), replace, len(by_name), engine.limits.max_schedules):
        return None
    draft = Draft(engine, engine.limits, now_ms)
    draft.require_queue(spec.queue)
    schedule = begun(spec, now_ms, drawn)
    queue = engine.queues.get(spec.queue)
    if queue is not None and queue.compact:
        check_keys(_batch(schedule, [0], now_ms), spec.queue)
    draft.operations.append(PutSchedule(schedule))
    return draft.entry()


def is_new(spec: ScheduleSpec, found: Schedule | None, replace: bool, count: int, limit: int) -> bool:
    """Whether a spec differs from `found`, the schedule of its name.

    Raises `Code.BAD_PARAMETER` if that may not be replaced, or if it would be one more than the limit.
    """
    if found is not None and not replace:
        step = "Replace it, delete it, or choose another name"
        raise error(
            Code.BAD_PARAMETER,
            f"the schedule {spec.name} already exists",
            next_step=step,
            field="name",
            kind=ErrorKind.ALREADY_EXISTS,
        )
    if found is None and count >= limit:
        text = f"the limit of {limit:,} schedules is reached"
        raise error(
            Code.BAD_PARAMETER, text, next_step="Delete finished schedules", field="name", kind=ErrorKind.LIMIT_REACHED
        )
    return found is None or found.spec != spec


def begun(spec: ScheduleSpec, now_ms: int, drawn: float) -> Schedule:
    """A new schedule. `drawn` is a random number from 0 to 1. Raises as `timetable.check`."""
    first_ms = spec.start_ms or now_ms + spec.every_ms if spec.growth else 0
    return Schedule(spec, int(drawn * (1 << PRODUCER_BITS)), timetable.check(spec, now_ms), first_ms=first_ms)


def toggled(found: Schedule, now_ms: int, paused: bool) -> Schedule:
    """A schedule that is paused, or resumed from now."""
    next_ms = found.next_ms
    if found.paused and not paused and next_ms:
        next_ms = timetable.resumed(found.spec, next_ms, now_ms, found.first_ms)
    return msgspec.structs.replace(found, next_ms=next_ms, paused=paused)


def decide_pause(engine: Engine, now_ms: int, name: str, paused: bool) -> Entry | None:
    """Pause a schedule or resume it from now; None if nothing changes. Raises `Code.DESTINATION_NOT_FOUND`."""
    found = named(engine, name)
    if found.paused == paused:
        return None
    return Entry(now_ms, (PutSchedule(toggled(found, now_ms, paused)),))


def decide_delete(engine: Engine, now_ms: int, name: str) -> Entry:
    """Delete a schedule. Raises `Code.DESTINATION_NOT_FOUND`."""
    named(engine, name)
    return Entry(now_ms, (DropSchedule(name),))


def decide_rewind(found: Schedule, now_ms: int, by_ms: int) -> list[PutSchedule]:
    """Move a schedule if a clock that was set back would leave it standing; see `timetable.rewound`."""
    try:
        next_ms = timetable.rewound(found, now_ms, by_ms)
    except OMSRuntimeException:  # its rule cannot be read here, which `fire` reports
        return []
    if next_ms == found.next_ms:
        return []

    first_ms = found.first_ms and found.first_ms + next_ms - found.next_ms
    return [PutSchedule(msgspec.structs.replace(found, next_ms=next_ms, first_ms=first_ms))]


def named(engine: Engine, name: str) -> Schedule:
    """A schedule by its name. Raises `Code.DESTINATION_NOT_FOUND`."""
    found = engine.timetable.by_name.get(name)
    if found is None:
        raise no_schedule(name)
    return found


def no_schedule(name: str) -> OMSRuntimeException:
    """The error for a schedule that does not exist."""
    return error(
        Code.DESTINATION_NOT_FOUND, f"there is no schedule {name}", next_step="See `oms schedule list`", field="name"
    )


def fire(engine: Engine, draft: Draft) -> None:
    """Add the messages of due schedules to the draft. A failing one is retried later and blocks no other."""
    room = _AT_ONCE
    for schedule in engine.timetable.due(draft.now_ms):
        if room <= 0:
            break
        try:
            engine.check_room(schedule.spec.queue, 0)
            room -= _occur(draft, schedule, room)
        except OMSRuntimeException as failure:
            pause_ms = _FULL_RETRY_MS if failure.kind == ErrorKind.QUEUE_FULL else RETRY_MS
            engine.timetable.defer(schedule.spec.name, draft.now_ms + pause_ms, str(failure))


def _occur(draft: Draft, schedule: Schedule, room: int) -> int:
    """Send up to `room` due occurrences and return their number; the rest stay due."""
    spec = schedule.spec
    batch, after = occurrences(schedule, draft.now_ms, room)
    draft.require_queue(spec.queue)
    draft.send(addressed(spec, batch, draft.partitions(spec.queue)))
    draft.operations.append(AdvanceSchedule(spec.name, after.next_ms, after.sent, after.left_out_ms))
    return batch.count


def occurrences(schedule: Schedule, now_ms: int, room: int) -> tuple[Batch, Schedule]:
    """The messages of up to `room` occurrences of a schedule that is due, and the schedule after them."""
    spec = schedule.spec
    times, left_out_ms, next_ms = timetable.passed(spec, schedule.next_ms, now_ms, schedule.first_ms)
    room = min(room, _AT_ONCE_BYTES // (len(spec.record.data) + 100))
    if len(times) > room:
        next_ms, times = times[room], times[:room]
    if spec.count and spec.count - schedule.sent <= len(times):
        next_ms, times = 0, times[: spec.count - schedule.sent]
    after = msgspec.structs.replace(
        schedule, next_ms=next_ms, sent=schedule.sent + len(times), left_out_ms=left_out_ms or schedule.left_out_ms
    )
    return _batch(schedule, times, now_ms), after


def extra_occurrence(spec: ScheduleSpec, now_ms: int, producer_id: int) -> Batch:
    """Encode a schedule's message for a run outside its timetable."""
    return _batch(Schedule(spec, producer_id, now_ms), [now_ms], now_ms, _SHARED_BY_EXTRAS)


def addressed(spec: ScheduleSpec, batch: Batch, partitions: int) -> OutgoingBatch:
    """A schedule's messages, for the partition to which producers send their key."""
    key = spec.record.message_key
    number = None if key is None else partition_of_key(key, partitions)
    return OutgoingBatch(spec.queue, number, batch, (spec.record.headers or {}).get("priority"))


def _batch(schedule: Schedule, times: list[int], now_ms: int, shared: bytes = _SHARED) -> Batch:
    """The messages of some occurrences."""
    record = schedule.spec.record
    given = record.properties or {}
    name = schedule.spec.name
    return encode(
        [
            Record(record.data, record.message_key, {**given, NAME_PROPERTY: name, TIME_PROPERTY: time}, record.headers)
            for time in times
        ],
        shared=shared,
        born_ms=now_ms,
        producer_id=schedule.producer_id,
        first_sequence=schedule.sent & ((1 << SEQUENCE_BITS) - 1),
        attributes=0 if record.message_key is None else KEYED,
    )


def check_spec(spec: ScheduleSpec) -> None:
    """Check the definition of a schedule.

    Raises `Code.BAD_PARAMETER` for an invalid field, `Code.BAD_REQUEST` for an invalid header or property, and
    `Code.MESSAGE_BODY_TOO_LARGE` for a body that is too large.
    """
    check_name(spec.name, "schedule")
    check_types(spec.record.headers or {})
    for name, value in (spec.record.properties or {}).items():
        key_value.check_value(key_value.check_name(name), value)
    if len(spec.record.data) > MAX_BODY_BYTES:
        raise body_too_large(len(spec.record.data), MAX_BODY_BYTES)
    for field, good, want in (
        ("every", bool(spec.cron) != bool(spec.every_ms), "give exactly one of cron and every"),
        ("every", not spec.every_ms or spec.every_ms >= MIN_EVERY_MS, f"must be at least {MIN_EVERY_MS / 1000} s"),
        (
            "growth",
            not spec.growth or (bool(spec.every_ms) and MIN_GROWTH <= spec.growth <= MAX_GROWTH),
            f"needs every, and must be from {MIN_GROWTH} to {MAX_GROWTH:,}",
        ),
        ("count", spec.count >= 0, "must be at least 1"),
        ("catch_up", 1 <= spec.catch_up <= MAX_CATCH_UP, f"must be from 1 to {MAX_CATCH_UP:,}"),
    ):
        if not good:
            raise bad_argument(f"{field}: {want}", next_step=f"Change {field}, or leave it out", field=field)
