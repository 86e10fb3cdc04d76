"""Enqueues jobs, unless their id is in use or another job with their unique key waits or runs.

A sender claims a key with a note, and the oldest claim whose job has not ended holds it. So the job's state releases
the key, whatever has ended the job, and no lock can be left behind.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
from msgspec.structs import replace

from openmessaging.app.jobs import lookup
from openmessaging.app.jobs.format import Run, Steps
from openmessaging.app.jobs.group import GroupJobs, now_ms
from openmessaging.app.jobs.index import stored_ms
from openmessaging.app.jobs.state import JobState
from openmessaging.app.sender import Connection
from openmessaging.app.tasks.definition import Tasks
from openmessaging.app.tasks.outgoing import Outgoing, jobs_in
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Message
from openmessaging.system.attempts import Attempts, no_jitter

CLAIM_SECONDS = 10.0
"""How long a claim holds without its job, whose sender may have died in between."""


class Order(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one `enqueue` asks for, with all its ids."""

    steps: Steps
    chosen_ids: frozenset[str] = frozenset()
    """The ids that the user has chosen, which may be in use."""
    unique: str = ""
    """The digest of a single job's unique key."""


async def enqueue(tasks: Tasks, order: Order, connection: Connection) -> str | None:
    """Store an order. Returns None, or the id of the job that has its unique key.

    Raises OMSDestinationException 1406 for an id in use, and as `Producer.send`.
    """
    out = Outgoing(connection, tasks)
    if not order.chosen_ids:
        return await _store(out, order)
    chosen = max(jobs_in(order.steps), key=lambda each: each.id in order.chosen_ids)
    async with _in_turn(connection, await out.jobs_of(chosen.queue), f"id:{chosen.id}"):
        await check_ids(out, order)
        return await _store(out, order)


async def check(tasks: Tasks, order: Order, connection: Connection) -> None:
    """Raise what `enqueue` would raise for the order itself, without storing it."""
    out = Outgoing(connection, tasks)
    await check_ids(out, order)
    await out.begin(order.steps)


async def messages_for(tasks: Tasks, steps: Steps, connection: Connection) -> list[Message]:
    """The jobs and notes that begin steps without a chosen id or a unique key. Nothing is stored."""
    out = Outgoing(connection, tasks)
    await out.begin(steps)
    return out.messages


async def _store(out: Outgoing, order: Order) -> str | None:
    connection, first = out.connection, order.steps[0]
    if not (order.unique and isinstance(first, Run)):
        await out.begin(order.steps)
        await out.send()
        return None
    jobs, subject = await out.jobs_of(first.queue), f"unique:{order.unique}"
    claim = f"{subject}/{first.id}"
    await out.begin([replace(first, call=replace(first.call, notes=[claim])), *order.steps[1:]])
    if holder := await _holder(connection, jobs, list(await jobs.notes.of(subject))):
        return holder
    claims = list(await jobs.notes.put(connection.producer, claim))
    if holder := await _holder(connection, jobs, claims[: claims.index(claim)]):
        await jobs.notes.delete(connection.producer, claim)
        return holder
    try:
        await out.send()
    except OMSRuntimeException as failure:
        if not failure.retryable and not failure.indefinite:
            await jobs.notes.delete(connection.producer, claim)
        raise
    if (sent := out.messages[-1]).get_header("delayTime"):  # only its id can tell later whether it was purged
        body = msgspec.json.encode({"message_id": sent.message_id})
        await connection.producer.send(await jobs.notes.message(connection.producer, claim, body))
    return None


@asynccontextmanager
async def _in_turn(connection: Connection, jobs: GroupJobs, subject: str) -> AsyncIterator[None]:
    """Wait for the senders that have claimed a subject earlier, and let later ones wait."""
    own = f"{subject}/{os.urandom(8).hex()}"
    claims = list(await jobs.notes.put(connection.producer, own))
    try:
        for claim in claims[: claims.index(own)]:
            attempts = _polls_of_claim()
            while claim in await jobs.notes.of(subject):
                if not await attempts.pause():
                    await jobs.notes.delete(connection.producer, claim)
                    break
        yield
    finally:
        await jobs.notes.delete(connection.producer, own)


async def check_ids(out: Outgoing, order: Order) -> None:
    """Raise OMSDestinationException 1406 if an id that the user has chosen is in use."""
    for each in jobs_in(order.steps) if order.chosen_ids else ():
        for queue in sorted({each.queue, *out.tasks.queues}) if each.id in order.chosen_ids else ():
            jobs = await out.jobs_of(queue)
            state: str = await _state(out.connection, jobs, each.id)
            if state is JobState.UNKNOWN and await jobs.has_record(each.id):  # which would pass for the new job's
                state = "over, but still on record"
            if state is not JobState.UNKNOWN:
                step = "Choose another id. To send a job only while no such job waits or runs, use unique="
                text = f"there is a job {each.id}, which is {state}"
                raise error(Code.DESTINATION_ALREADY_EXISTS, text, next_step=step, field="job_id")
            if queue == each.queue and await jobs.cancellations.has(each.id):  # of an earlier job that was purged
                await out.connection.producer.send(jobs.cancellations.queue, b"", key=each.id)


def _polls_of_claim() -> Attempts:
    return Attempts(CLAIM_SECONDS, first=0.004, longest=0.25, draw=no_jitter)


async def _holder(connection: Connection, jobs: GroupJobs, claims: list[str]) -> str | None:
    """The job of the first claim that holds. Those before it are deleted."""
    for claim in claims:
        job_id, attempts = claim.rpartition("/")[2], _polls_of_claim()
        while (note := await jobs.notes.get(claim)) is not None:
            is_cancelled = await jobs.cancellations.has(job_id)  # first, since the job's end deletes the request
            state = await _state(connection, jobs, job_id)
            if state in (JobState.WAITING, JobState.RUNNING, JobState.RETRYING) and not is_cancelled:
                message_id = msgspec.json.decode(note.data).get("message_id") if state is JobState.WAITING else None
                if not (message_id and await jobs.was_purged(job_id, message_id)):
                    return job_id
            age = (now_ms() - stored_ms(note)) / 1000
            if state is not JobState.UNKNOWN or age > CLAIM_SECONDS or not await attempts.pause():
                await jobs.notes.delete(connection.producer, claim)
                break
    return None


async def _state(connection: Connection, jobs: GroupJobs, job_id: str) -> JobState:
    found = await lookup.locate(await connection.access_point.get_driver(), [jobs], job_id, bytes)
    return found[0][1].state if found else JobState.UNKNOWN
