"""Thinning: removes settled messages from between those that still wait, for a retry or a delay."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass

from openmessaging.broker.maintenance.live import Needed
from openmessaging.broker.maintenance.rewrite import Rewrite, Stored, batch_end, read, room_for_a_pass, share_of
from openmessaging.broker.maintenance.steps import Steps, cost
from openmessaging.broker.queue import THINNED, Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.batch import HOLE
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.storage.index import ENTRY_BYTES, IndexEntry

_LOG = logging.getLogger("openmessaging.store")
THIN_SHARE = 2 / 3
"""A partition is thinned out only if at most this share of its bytes is live."""
_MIN_GAIN = 256
"""More than what a pass itself adds."""
_PAUSE = 60.0
"""Seconds before a partition is weighed again, or tried again after a failure."""


@dataclass(slots=True)
class _Known:
    """A partition's cached estimate of settled bytes, and when to measure or thin it again."""

    since: tuple[int, int] = 0, 0
    """The generation and the offset from which it was weighed."""
    state: tuple[int, int] = 0, 0
    """The offset up to which it was weighed, and the live offsets."""
    garbage: int = 0
    weigh_at: float = 0.0
    retry_at: float = 0.0
    lacks_room: bool = False
    damage: OMSRuntimeException | None = None


class Thinner:
    """Decides how much of a partition to thin out. Its methods take the position at which the newest segment begins,
    which they leave alone. Called by one thread."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._known: dict[int, _Known] = defaultdict(_Known)

    @property
    def damage(self) -> OMSRuntimeException | None:
        """The damage that keeps a partition from being thinned out, if there is any."""
        return next((known.damage for known in self._known.values() if known.damage), None)

    def remember_only(self, partitions: Collection[Partition]) -> None:
        """Forget all other partitions."""
        self._known = defaultdict(_Known, {each.id: self._known[each.id] for each in partitions})

    def garbage(self, needed: Needed, position: int) -> Steps[int]:
        """Estimate the settled bytes from the messages' real sizes. `LiveBytes` takes a batch's as equally large."""
        runner, partition, now = self._runner, needed.partition, self._runner.clock.monotonic()
        known, start, end = self._known[partition.id], needed.kept_from, self._end(needed, position)
        since, state = (partition.generation, start), (end, needed.count(start, end))
        if now >= max(known.weigh_at, known.retry_at) and (since, state) != (known.since, known.state):
            known.since, known.state, known.garbage, known.weigh_at = since, state, 0, now + _PAUSE
            samples: dict[IndexEntry, float] = defaultdict(float)
            for entry, size in runner.live.samples(partition.id, start, end):
                samples[entry] += size
            for entry, size in samples.items():
                live = needed.count(entry.base_offset, entry.base_offset + entry.count)
                if 0 < live < entry.count:
                    stored = read(runner, partition, entry)
                    known.garbage += int(size * (1 - share_of(stored, _live_places(needed, stored))))
                    yield cost(entry.size, entry.count)
                elif not live:
                    known.garbage += int(size)
        return known.garbage if since == known.since and state[0] >= known.state[0] else 0

    def thin(self, partition: Partition, position: int) -> Steps[None]:
        """Thin out a partition if that pays, as far as the disk has room. Raises `Code.STORAGE_SERVICE_ERROR`."""
        runner, known = self._runner, self._known[partition.id]
        garbage = yield from self.garbage(runner.live.needed(partition), position)
        if runner.clock.monotonic() < known.retry_at or partition.queue.compact:
            return
        needed = runner.live.needed(partition)
        end = self._end(needed, position)
        kept = runner.indexes.size(partition.id, needed.kept_from, end).bytes
        live = wanted = min(runner.live.size(needed, end), max(kept - garbage, 0))
        if not self._pays(needed, end, live):
            return
        least = max(partition.compacted, needed.first)
        while live > room_for_a_pass(runner) and end > least:  # what a part frees makes room for a larger part
            end = max(batch_end(runner, partition, least + (end - least) * 3 // 4), partition.compacted)
            live = runner.live.size(needed, end)
        lacked_room = known.lacks_room
        known.lacks_room = live > room_for_a_pass(runner) or not self._pays(needed, end, live)
        place = runner.contents.place_of(partition.id)
        if known.lacks_room:
            text = "%s keeps its settled messages until the disk has room to move the %s bytes that wait between them"
            _LOG.log(logging.DEBUG if lacked_room else logging.WARNING, text, place, f"{wanted:,}")
            return
        known.garbage, known.weigh_at = 0, 0.0
        known.damage = None
        try:
            yield from _Thinning(runner, needed, end).steps()
        except OMSRuntimeException as failure:
            known.retry_at = runner.clock.monotonic() + (86_400 if failure.kind == ErrorKind.DAMAGED else _PAUSE)
            if failure.kind == ErrorKind.DAMAGED:
                known.damage = failure
                _LOG.warning("%s keeps its settled messages: %s", place, failure)
            raise

    def _end(self, needed: Needed, position: int) -> int:
        runner, partition = self._runner, needed.partition
        end = min(runner.live.mixed_end(needed), partition.visible, runner.indexes.end_before(partition.id, position))
        return max(batch_end(runner, partition, end), partition.compacted)

    def _pays(self, needed: Needed, end: int, live: int) -> bool:
        size, partition = self._runner.indexes.size, needed.partition
        index_bytes = ENTRY_BYTES * size(partition.id, end, partition.end).batches  # a pass copies the rest of it
        return live + index_bytes + _MIN_GAIN <= THIN_SHARE * size(partition.id, needed.kept_from, end).bytes


class _Thinning(Rewrite):
    def __init__(self, runner: Runner, needed: Needed, end: int) -> None:
        super().__init__(runner, needed.partition, end, (needed.partition.generation + 1) | THINNED)
        self._needed = needed

    def _select(self) -> Steps[bool]:
        for entry in self._entries(self._needed.first):
            if self._needed.count(entry.base_offset, entry.base_offset + entry.count):
                stored = read(self._runner, self.partition, entry)
                self._keep(stored, _live_places(self._needed, stored))
                yield cost(entry.size, entry.count)
            else:
                yield cost()
        return True

    def _holds_locked(self) -> bool:
        """False if a group has moved back or joined, or the queue now keeps its messages."""
        now = self._runner.live.needed_locked(self.partition)
        return self._needed.covers(now, self._end)


def _live_places(needed: Needed, stored: Stored) -> list[int]:
    entry, _, records = stored
    base, places = entry.base_offset, [place for place, record in enumerate(records) if record is not HOLE]
    if needed.count(base, base + entry.count) == entry.count:
        return places
    return [place for place in places if needed.count(base + place, base + place + 1)]
