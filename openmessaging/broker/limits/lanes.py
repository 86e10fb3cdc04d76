"""Knows the lane of every unsettled job of a group, and which lanes are open.

This is soft state of the leader. It is read from the stored messages after a restart, a seek or a change of limits. A
job is in one of three places: in a `Round` if it is due, in a heap until its retry, or among the leased ones.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from heapq import heappop, heappush

from openmessaging.broker.group import Cursor, Group
from openmessaging.broker.limits.scan import LaneScan
from openmessaging.broker.limits.state import GroupLimits
from openmessaging.broker.limits.turns import (
    UNLIMITED,
    UNLIMITED_RETRIES,
    UNREADABLE,
    Job,
    Lane,
    Round,
    has_limit,
    job_at,
    place_of,
)
from openmessaging.broker.ranges import Range
from openmessaging.broker.stored import Contents

STEP = 1_000
"""About how many messages or lanes are handled in one hold of the store's lock."""


class Lanes:
    """Chooses the jobs of a group with limits. Each decision calls `catch_up`, and then `offer` for each job."""

    def __init__(self, group: Group, limits: GroupLimits, contents: Contents) -> None:
        self._group = group
        self._limits = limits
        self._scan = LaneScan(group, limits.by_task, contents)
        self._now_ms = 0

        self._rounds: defaultdict[int, Round] = defaultdict(Round)
        """By priority."""
        self._retries: list[tuple[int, Job, Lane]] = []
        """A heap of the jobs that were returned, by due time."""
        self.leased: dict[Job, Lane] = {}
        self.running: Counter[Lane] = Counter()
        """How many of `leased` each lane has."""
        self.unstarted: set[Job] = set()
        """Those of `leased` that are known to have had no heartbeat. A worker sends one before it calls a task."""

        self._changed: OrderedDict[Lane, None] = OrderedDict()
        """The lanes that may have opened since the last decision."""
        self._openings: list[tuple[int, Lane]] = []
        """A heap of the lanes whose jobs wait for a start, by its time."""
        self._opening_ms: dict[Lane, int] = {}

        self._offers: dict[Job, Lane] = {}
        """The jobs that the last decision took. Its entry may not have been applied, as after a peek."""
        self._offered_starts: Counter[Lane] = Counter()

    # ---- following the group -----------------------------------------------------------------------------------------

    def catch_up(self, now_ms: int) -> bool:
        """Take in a part of what has changed, and return whether that was all. Until then, no job may be offered."""
        self._now_ms = now_ms
        self._review_offers()

        if not self._review_due():
            return False

        # The scan may have found retries that are due.
        return self._scan.step(STEP, self._add) and self._review_due()

    def lease_ended(self, cursor: Cursor, offsets: list[Range]) -> None:
        """Free the places of jobs that were settled, returned or deleted. The cursor must show that already."""
        for start, end in offsets:
            for offset in range(start, end):
                job = job_at(offset, cursor.partition.number)
                if job not in self.leased:  # The scan has yet to come to it.
                    continue

                self._offers.pop(job, None)
                lane = self._free_place(job)
                self._changed[lane] = None
                if span := cursor.waiting.at(offset):
                    self._add_retry(job, lane, span.visible_ms)

    def hasten(self, cursor: Cursor, offset: int) -> None:
        """Take note that a job which waited for its retry is due. Its place in the heap is dropped at the old time."""
        if self._scan.has_read(cursor, offset):
            self._add_retry(job_at(offset, cursor.partition.number), self._scan.lane_at(cursor, offset), 0)

    def _add(self, cursor: Cursor, offset: int, lane: Lane) -> None:
        """Put a job whose lane has just been read in its place."""
        job = job_at(offset, cursor.partition.number)
        if offset < cursor.next:
            span = cursor.waiting.at(offset)
            if span is None:
                self._take_place(job, lane)
                return
            if span.is_retry:
                self._add_retry(job, lane, span.visible_ms)
                return

        turns = self._rounds[cursor.partition.priority]
        is_first = lane not in turns
        turns.append(lane, job)
        if is_first:
            self._review(lane)

    def _add_retry(self, job: Job, lane: Lane, due_ms: int) -> None:
        if lane == UNLIMITED and due_ms:  # As in any group, retries take turns with new messages.
            lane = UNLIMITED_RETRIES

        if due_ms > self._now_ms:
            heappush(self._retries, (due_ms, job, lane))
            return

        _, number = place_of(job)
        self._rounds[self._group.cursors[number].partition.priority].put_back(lane, job)
        self._changed[lane] = None

    def _review_offers(self) -> None:
        """Take back the offers of the last decision that the log has not confirmed."""
        self._offered_starts.clear()
        while self._offers:
            job, lane = self._offers.popitem()
            offset, number = place_of(job)
            cursor = self._group.cursors[number]

            if offset >= cursor.next or cursor.waiting.at(offset):
                self._rounds[cursor.partition.priority].undo_turn(lane, job)
                if job in self.leased:
                    self._free_place(job)
            elif job in self.leased and offset not in cursor.pending:  # It was deleted before anyone got it.
                self._free_place(job)
            self._changed[lane] = None

    def _review_due(self) -> bool:
        """Review some of the lanes that have got a place, a start or a due retry. Returns whether none is left."""
        for _ in range(STEP):
            if self._changed:
                lane, _ = self._changed.popitem(last=False)
                self._review(lane)
            elif self._retries and self._retries[0][0] <= self._now_ms:
                due_ms, job, lane = heappop(self._retries)
                if self._waits_until(job, due_ms):
                    self._add_retry(job, lane, due_ms)
            elif self._openings and self._openings[0][0] <= self._now_ms:
                opening_ms, lane = heappop(self._openings)
                if self._opening_ms.get(lane) == opening_ms:
                    del self._opening_ms[lane]
                    self._review(lane)
            else:
                return True
        return False

    def _waits_until(self, job: Job, due_ms: int) -> bool:
        """Return whether a retry is still due at a time. It may have been withdrawn or hastened since."""
        offset, number = place_of(job)
        span = self._group.cursors[number].waiting.at(offset)
        return span is not None and span.visible_ms == due_ms

    # ---- places and starts -------------------------------------------------------------------------------------------

    def _take_place(self, job: Job, lane: Lane) -> None:
        self.leased[job] = lane
        self.running[lane] += 1
        self._review(lane)

    def _free_place(self, job: Job) -> Lane:
        lane = self.leased.pop(job)
        self.unstarted.discard(job)
        self.running[lane] -= 1
        if not self.running[lane]:
            del self.running[lane]
        return lane

    def _review(self, lane: Lane) -> None:
        """Open or close a lane at each priority at which it has due jobs."""
        rounds = [each for each in self._rounds.values() if lane in each]
        if not rounds:
            return

        has_start = self._has_start(lane)
        if not has_start:
            self._schedule_opening(lane)

        is_open = has_start and self._has_place(lane)
        for each in rounds:
            each.set_open(lane, is_open)

    def _has_place(self, lane: Lane) -> bool:
        if not has_limit(lane):
            return True

        task, _ = lane
        concurrency = self._limits.by_task[task].concurrency
        return not concurrency or self.running[lane] < concurrency

    def _has_start(self, lane: Lane) -> bool:
        task, key = lane
        starts = self._limits.starts.get(task)
        return starts is None or starts.left(key, self._now_ms + self._limits.shift_ms) > self._offered_starts[lane]

    def _schedule_opening(self, lane: Lane) -> None:
        opening_ms = self._limits.next_start_ms(*lane, self._now_ms)
        if opening_ms and self._opening_ms.get(lane) != opening_ms:
            self._opening_ms[lane] = opening_ms
            heappush(self._openings, (opening_ms, lane))

    # ---- claims ------------------------------------------------------------------------------------------------------

    def has_open_lane(self, priority: int) -> bool:
        """Return whether a job of a priority can be offered."""
        return self._rounds[priority].next_lane() is not None

    def offer(self, priority: int, lease: Callable[[Cursor, int], bool]) -> bool:
        """Offer the job whose turn it is, and return whether it was leased.

        `lease` gets its cursor and offset. It returns False if it settles the message instead, or has no room for it.
        """
        turns = self._rounds[priority]
        lane = turns.next_lane()
        assert lane is not None

        job = turns.pop(lane)
        offset, number = place_of(job)
        cursor = self._group.cursors[number]
        # Neither retention nor a withdrawal searches the lanes for what it removes.
        is_waiting = offset >= cursor.next or cursor.waiting.at(offset) is not None
        if not is_waiting or job in self.leased:
            return False

        self._offers[job] = lane
        if lane == UNREADABLE and (real_lane := self._scan.lane_at(cursor, offset)) != UNREADABLE:
            del self._offers[job]
            self._add_retry(job, real_lane, 0)
            return False
        if not lease(cursor, offset):
            return False

        turns.end_turn(lane)
        self.unstarted.add(job)
        self._offered_starts[lane] += 1
        self._take_place(job, lane)
        return True

    def is_at_rest(self) -> bool:
        """Return whether another claim would find nothing to lease or to read, until the group changes."""
        return not (self._changed or self._scan.unread_ends() or any(map(self.has_open_lane, self._rounds)))

    def next_opening_ms(self) -> int:
        """Return when a rate next lets a waiting job start, or 0 if no job waits for that."""
        return self._openings[0][0] if self._openings else 0
