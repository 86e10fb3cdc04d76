"""Locks on unique keys and chosen ids, made of notes.

A sender writes its lock and reads it back. The oldest lock whose job will still run holds a unique key. So the job's
state frees the key, whatever has ended the job, and no lock can be left behind.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec

from openmessaging.model.jobs.call import stored_ms
from openmessaging.model.jobs.expiry import is_too_late
from openmessaging.model.jobs.operations import id_in_use
from openmessaging.model.jobs.records import LOCK_SECONDS, subject_of
from openmessaging.model.jobs.types import JobRecord, JobState
from openmessaging.runtime.clock import now_ms
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.emulated.lookup import JobLookup, locate, state_of

_LIVE = (JobState.WAITING, JobState.RUNNING, JobState.RETRYING)


async def take_unique_lock(lookup: JobLookup, lock: str) -> str | None:
    """Take the lock with this key. Returns None, or else the id of the job that holds an earlier one."""
    locks = list(await lookup.notes.of(subject_of(lock)))
    if holder := await _first_holder(lookup, locks):
        return holder

    locks = list(await lookup.notes.put(lock))
    place = locks.index(lock)
    moved_behind = [later for later in locks[place + 1 :] if await _was_written_again(lookup, later)]

    if holder := await _first_holder(lookup, locks[:place] + moved_behind):
        await lookup.notes.delete(lock)
    return holder


async def _was_written_again(lookup: JobLookup, lock: str) -> bool:
    """Whether a sender has won with this lock, and then added the id of its delayed message to it."""
    note = await lookup.notes.get(lock)
    return note is not None and "message_id" in msgspec.json.decode(note.data)


async def _first_holder(lookup: JobLookup, locks: list[str]) -> str | None:
    for lock in locks:
        job_id = lock.rpartition("/")[2]
        if await _holds(lookup, lock, job_id):
            return job_id
    return None


async def _holds(lookup: JobLookup, lock: str, job_id: str) -> bool:
    """Whether a job holds its lock. A stale lock is deleted, and the job of a fresh one is waited for."""
    polls = _polls()
    while (note := await lookup.notes.get(lock)) is not None:
        is_cancelled = await lookup.cancellations.has(job_id)  # This comes first, since the job's end deletes it.
        job = (await locate([lookup], job_id)).get(lookup) or JobRecord(job_id, JobState.UNKNOWN)
        state = job.state

        if state in _LIVE and not is_cancelled and not await _has_expired(lookup, job, stored_ms(note)):
            message_id = msgspec.json.decode(note.data).get("message_id")
            is_delayed = state is JobState.WAITING and message_id
            if not is_delayed or not await lookup.was_purged(job_id, message_id):
                return True

        is_fresh = now_ms() - stored_ms(note) <= LOCK_SECONDS * 1000
        may_yet_come = state is JobState.UNKNOWN and is_fresh
        if not may_yet_come or not await polls.pause():
            await lookup.notes.delete(lock)
            break
    return False


async def _has_expired(lookup: JobLookup, job: JobRecord, taken_ms: int) -> bool:
    await lookup.add_details(job)
    return is_too_late(job, taken_ms, now_ms())


@asynccontextmanager
async def id_lock(lookup: JobLookup, job_id: str) -> AsyncIterator[None]:
    """Wait for the senders that have chosen the same id earlier, and let later ones wait."""
    subject = f"id:{job_id}"
    own = f"{subject}/{os.urandom(8).hex()}"
    locks = list(await lookup.notes.put(own))
    try:
        for lock in locks[: locks.index(own)]:
            polls = _polls()
            while lock in await lookup.notes.of(subject):
                if not await polls.pause():
                    await lookup.notes.delete(lock)
                    break
        yield
    finally:
        await lookup.notes.delete(own)


async def require_unused(lookup: JobLookup, job_id: str) -> None:
    """Raise `ErrorKind.ALREADY_EXISTS` if a job has this id."""
    state: str = await state_of(lookup, job_id)
    if state is JobState.UNKNOWN and await lookup.has_record(job_id):  # The record would pass for the new job's.
        state = "over, but still on record"

    if state is not JobState.UNKNOWN:
        raise id_in_use(job_id, state)

    await lookup.forget_cancellation(job_id)  # It would be that of an earlier job which was purged.


def _polls() -> Attempts:
    return Attempts(LOCK_SECONDS, first=0.004, longest=0.25, draw=no_jitter)
