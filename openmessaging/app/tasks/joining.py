"""Ends a group of steps once all its members have ended.

A member commits a note of its end and a message that names the note, together with its acknowledgement. Exactly one
note is the first with which all members are there. The worker that gets its message commits the next step together
with that message's acknowledgement, so no kill can lose or repeat it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import msgspec

from openmessaging.app.jobs.format import GROUP
from openmessaging.app.jobs.masking import limited
from openmessaging.app.jobs.notes import Notes
from openmessaging.app.jobs.state import JobState
from openmessaging.app.tasks.outgoing import Ending, Outgoing, Plan
from openmessaging.app.tasks.restriction import forbidden_step
from openmessaging.model.errors import OMSMessageFormatException

_REMEMBERED = 256
"""Groups whose size and completing note are kept in memory, so that a member costs the same in a group of any size."""


class Joiner:
    """Handles the `JOIN` messages of one queue. `outgoing` makes an empty collection of messages."""

    def __init__(self, queue: str, outgoing: Callable[[], Outgoing]) -> None:
        self._queue = queue
        self._outgoing = outgoing
        self._known: dict[str, tuple[int, str | None]] = {}

    async def check(self, key: str, refusal: str = "") -> Outgoing:
        """The messages that follow from a member's note. With `refusal`, why they were not stored, the group fails."""
        out, subject = self._outgoing(), key.rpartition("/")[0]
        notes, plan_key = (await out.jobs_of(self._queue)).notes, f"{subject}/plan"
        found = await notes.of(subject)
        if key not in found and not out.connection.access_point.is_own:  # a commit may show in one queue first
            await notes.await_stored(out.connection.producer, subject)
            found = await notes.of(subject)
        if plan_key not in found:  # the group has ended
            await out.delete(self._queue, [key] if key in found else [])
            return out
        members, last = self._known.get(subject, (0, None))
        if not members and (plan := await _plan(notes, plan_key, found)):
            members = plan.members
        if last not in found and len(found) > members:
            last = completing(found, members)
        if len(self._known) >= _REMEMBERED:
            self._known.clear()
        self._known[subject] = members, last
        if last == key and (plan := await _plan(notes, plan_key, found := dict(found))):
            group_id = subject.removeprefix("group:")
            if reason := forbidden_step(out.tasks, plan.then, self._queue, out.connection.access_point.full):
                refusal = reason
                plan = Plan(plan.members, then=[])

            refused = [Ending(JobState.FAILED, job_id=group_id, error=refusal)] if refusal else []
            out = await self._end(group_id, plan, refused or await _endings(notes, found))
            await out.delete(self._queue, found)
        return out

    async def _end(self, group_id: str, plan: Plan, endings: list[Ending]) -> Outgoing:
        cancellations = (await self._outgoing().jobs_of(self._queue)).cancellations
        bad = [each for state in (JobState.FAILED, JobState.CANCELLED) for each in endings if each.state is state]
        if await cancellations.has(group_id):
            ending = Ending(JobState.CANCELLED, job_id=group_id)
        elif bad:
            ending = bad[0]
        elif len(endings) < plan.members:
            ending = Ending(JobState.FAILED, job_id=group_id, error="the notes with its results were removed")
        else:
            results = msgspec.json.encode([each.result for each in endings])
            secrets = limited([[index, *path] for index, each in enumerate(endings) for path in each.secrets])
            ending = Ending(JobState.DONE, msgspec.Raw(results), secrets=secrets)
        try:
            return await self._follow(group_id, plan, ending)
        except OMSMessageFormatException as failure:
            text = f"its results cannot be passed on: {failure.reason}. Store them elsewhere, and return their ids"
            return await self._follow(group_id, plan, Ending(JobState.FAILED, job_id=group_id, error=text))

    async def _follow(self, group_id: str, plan: Plan, ending: Ending) -> Outgoing:
        out = self._outgoing()
        await out.follow(plan.then, ending)
        await out.end(self._queue, group_id, GROUP, ending)
        return out


def completing(keys: Iterable[str], members: int) -> str | None:
    """The first of a group's notes with which each member has one."""
    seen = set()
    for key in keys:
        if (index := _index_of(key)) is not None:
            seen.add(index)
            if len(seen) == members:
                return key
    return None


def _index_of(key: str) -> int | None:
    index = key.rpartition("/")[2].partition(".")[0]
    return int(index) if index.isdecimal() else None


async def _plan(notes: Notes, key: str, found: Mapping[str, int]) -> Plan | None:
    note = await notes.get(key, found.get(key))
    return None if note is None else msgspec.json.decode(note.data, type=Plan)


async def _endings(notes: Notes, found: Mapping[str, int]) -> list[Ending]:
    """How each member has ended, in their order. One that was retried after its failure counts as done."""
    endings: dict[int, Ending] = {}
    for key, offset in found.items():
        index = _index_of(key)
        if index is None or (index in endings and endings[index].state is JobState.DONE):
            continue
        if (note := await notes.get(key, offset)) is not None:
            endings[index] = msgspec.json.decode(note.data, type=Ending)
    return [endings[index] for index in sorted(endings)]
