"""Finds the member that completes a group of steps.

A member stores its outcome, and a message that names that entry, together with its own end. Exactly one entry is the
first with which all members are there. The worker that gets its message stores the next step together with that
message's acknowledgement, so no kill can lose or repeat it.
"""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable, Iterable, Mapping

import msgspec

from openmessaging.model.jobs.packing import is_worth_packing, unpack
from openmessaging.model.jobs.records import subject_of
from openmessaging.model.jobs.types import JobState
from openmessaging.tasks.store.changes import CompletedGroup, GroupPlan, StepOutcome

_REMEMBERED = 256
"""Groups whose size and completing entry stay in memory, so that a member costs the same in a group of any size."""


class _PackedPlan(msgspec.Struct, frozen=True):
    """The compressed JSON of a long plan. Workers before 0.6.0 cannot read it."""

    members: int
    """A job table reads this number itself."""
    packed: bytes = b""


def write_entry(value: GroupPlan | StepOutcome) -> bytes:
    """Encode the plan of a group, or the outcome of a member."""
    body = msgspec.json.encode(value)
    if not isinstance(value, GroupPlan) or not is_packed(value):
        return body

    return msgspec.json.encode(_PackedPlan(value.members, zlib.compress(body)))


def is_packed(plan: GroupPlan) -> bool:
    """Return whether a plan is stored compressed."""
    return plan.call.workflow is not None and is_worth_packing(msgspec.json.encode(plan))


def _read_plan(body: bytes) -> GroupPlan:
    packed = msgspec.json.decode(body, type=_PackedPlan).packed
    return msgspec.json.decode(unpack(packed) if packed else body, type=GroupPlan)


class GroupReader:
    """Reads the groups of one queue. `read` returns the body of the entry with a key and an offset, if it is there."""

    def __init__(self, read: Callable[[str, int], Awaitable[bytes | None]]) -> None:
        self._read = read
        self._known: dict[str, tuple[int, str | None]] = {}

    async def completed_by(self, key: str, entries: Mapping[str, int]) -> CompletedGroup | None:
        """See `JobStore.completed_group`. `entries` has the offsets of the group's entries, the oldest first."""
        subject = subject_of(key)
        group_id = subject.removeprefix("group:")
        if f"{subject}/plan" not in entries:
            return CompletedGroup(group_id, [key] if key in entries else [])

        if key != await self._completing_key(subject, entries):
            return None

        entries = dict(entries)  # Other calls may change them while this one reads.
        plan = await self._plan(subject, entries)
        return CompletedGroup(group_id, list(entries), plan, await self._outcomes(entries))

    async def _completing_key(self, subject: str, entries: Mapping[str, int]) -> str | None:
        members, key = self._known.get(subject, (0, None))
        if not members and (plan := await self._plan(subject, entries)):
            members = plan.members
        if key not in entries and len(entries) > members:
            key = completing(entries, members)

        if len(self._known) >= _REMEMBERED:
            self._known.clear()
        self._known[subject] = members, key
        return key

    async def _plan(self, subject: str, entries: Mapping[str, int]) -> GroupPlan | None:
        key = f"{subject}/plan"
        body = await self._read(key, entries[key]) if key in entries else None
        if body is None:
            return None
        return _read_plan(body)

    async def _outcomes(self, entries: Mapping[str, int]) -> list[StepOutcome]:
        """Return how each member has ended, in their order. One that was retried after its failure counts as done."""
        outcomes: dict[int, StepOutcome] = {}
        for key, offset in entries.items():
            member = _member_of(key)
            if member is None:
                continue

            is_done = member in outcomes and outcomes[member].state is JobState.DONE
            if not is_done and (body := await self._read(key, offset)) is not None:
                outcomes[member] = msgspec.json.decode(body, type=StepOutcome)

        return [outcomes[member] for member in sorted(outcomes)]


def completing(keys: Iterable[str], members: int) -> str | None:
    """Return the first of a group's keys with which each member has an entry."""
    seen = set()
    for key in keys:
        if (member := _member_of(key)) is not None:
            seen.add(member)
            if len(seen) == members:
                return key
    return None


def _member_of(key: str) -> int | None:
    index = key.rpartition("/")[2].partition(".")[0]
    return int(index) if index.isdecimal() else None
