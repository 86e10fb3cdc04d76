"""The verdict on whether a queue holds the whole of a captured table. Does no I/O.

It rests on the table's manifests. The evidence of the messages stands in where there is none, and overrules a manifest
that a worker of an earlier release has left behind.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from openmessaging.connectors.captured import Copied
from openmessaging.connectors.manifest import HAS_DEAD_LETTERS, CopyState, Manifest
from openmessaging.connectors.migrations import names_in, read_migrations
from openmessaging.model.driver.traits import Traits
from openmessaging.streaming.capture.evidence import Evidence
from openmessaging.streaming.capture.unlogged import UNTOLD
from openmessaging.streaming.chunks import Range


class Problem(NamedTuple):
    """A reason why the rows may not be those of the database."""

    cause: str
    cure: str
    is_certain: bool = False
    """Whether the table is refused. Otherwise the reader warns."""
    is_pending: bool = False
    """Whether the reader should wait for a copy, and then read to the queue's new end."""


class Extent(NamedTuple):
    """The part of a queue that a reader has."""

    ranges: Sequence[Range]
    traits: Traits
    is_from_start: bool
    """Whether it begins at the oldest message that was kept. Otherwise the reader has chosen to leave some out."""
    is_to_present: bool
    is_thinned_out: bool = False
    """Whether consumed messages were deleted from between others."""
    has_limits: bool = False
    """Whether the queue deletes messages by age or size, even if it is compacted."""


@dataclass
class Verdict:
    """All that is known of one table in a queue."""

    table: str
    evidence: Evidence
    extent: Extent
    manifests: Sequence[Manifest] = ()
    """There are several if the transforms give several tables the same name."""
    outdated: Sequence[Manifest] = ()
    """The table's manifests for an earlier queue of the same name."""
    unlogged: Mapping[str, str] = field(default_factory=dict)
    """The `unlogged.findings` of a table without a manifest."""
    dead_letters_of: str | None = None
    """The pipeline that has made dead letters of the last changes of some rows."""
    failed: Collection[str] = ()
    """The queue's pipelines that have failed."""

    def problems(self) -> Iterator[Problem]:
        """Yield the problems of the table, beginning with those that waiting would not solve."""
        yield from self._of_the_beginning()
        yield from self._of_an_abandoned_copy()
        yield from self._of_the_copy()
        yield from self._of_the_pipelines()
        yield from self._of_the_changes()

    def lasting_problems(self) -> Iterator[Problem]:
        """Yield the problems other than a copy in progress, for a reader that follows the queue."""
        yield from self._of_the_beginning()
        yield from self._of_an_abandoned_copy()
        yield from self._of_the_pipelines()
        yield from self._of_the_changes()

    def copy_again(self, first: str = "To fix it,") -> str:
        """Return the advice to copy the table again."""
        known = self.manifests or self.outdated
        pipeline = known[0].pipeline if known else next(iter(self.unlogged), "NAME")
        tables = [each.source_table for each in known if each.pipeline == pipeline] or [self.table or "--all"]
        return f"{first} copy the table again with `oms connect recopy {shlex.join([pipeline, *tables])}`"

    def _of_the_beginning(self) -> Iterator[Problem]:
        evidence = self.evidence
        has_first_row = evidence.has_first_row and not evidence.is_compacted and not self.extent.is_thinned_out
        if evidence.is_truncated or has_first_row or not self.extent.is_from_start:
            return

        if self.outdated and not evidence.has_first_row:
            # Compaction may have removed the first row of a newer copy.
            cause = "the queue was deleted and made again after the table's copy began"
            yield Problem(cause, self.copy_again(), is_certain=not evidence.is_compacted)

        if evidence.is_compacted:
            yield from self._of_a_compacted_queue()
            return

        is_cut = self._is_cut()
        cause = "the queue has deleted some of its changes"
        is_polled = evidence.is_polled or any(each.state is CopyState.POLLED for each in self.manifests)
        if is_cut and is_polled:  # a later poll may have read them again
            yield Problem(f"{cause}, so rows may be missing", self.copy_again())
        elif is_cut:
            yield Problem(
                cause, self.copy_again('Give the queue retention="keep" or compact=True, and'), is_certain=True
            )
        elif is_cut is None and not self._lacks_snapshot():
            cause = "nothing shows that the queue still has its first changes, so rows may be missing"
            yield Problem(cause, self.copy_again())

    def _of_a_compacted_queue(self) -> Iterator[Problem]:
        extent = self.extent
        if self.evidence.has_first_row:
            return

        has_lost_rows = any(each.has_lost_witnesses(extent.ranges) for each in self.manifests)
        has_lost_start = self._is_cut() is not False
        starts = [start for each in self.manifests for start in each.starts.values()]
        was_compacted_later = any(start.is_exact and not start.is_compacted for start in starts)
        cure = (
            self.copy_again("Remove the queue's limits of age and size, and")
            if extent.has_limits
            else self.copy_again()
        )
        if has_lost_rows:
            # While it has changes, somebody other than the source may have replaced the witnesses.
            cause = "the queue has deleted some of its changes, other than by compaction"
            yield Problem(cause, cure, is_certain=not self.evidence.marks)
        elif has_lost_start and (extent.has_limits or was_compacted_later):
            yield Problem("the queue's retention may have deleted rows that have not changed for long", cure)

    def _of_an_abandoned_copy(self) -> Iterator[Problem]:
        for manifest in self.manifests:
            if manifest.state is CopyState.ABANDONED and not self._has_whole_snapshot():
                cause = f"the pipeline {manifest.pipeline} was deleted before the table's copy had ended"
                yield Problem(cause, "Apply it again, or delete the queue", is_certain=self.extent.is_to_present)

    def _of_the_copy(self) -> Iterator[Problem]:
        unfinished = [each for each in self.manifests if self._is_unfinished(each)]
        if unfinished and self.extent.is_to_present:
            yield pending_copy(unfinished[0].pipeline)
        elif (unfinished and not self._has_whole_snapshot()) or (self.evidence.is_copying and not self.manifests):
            cause = "the queue does not have the last row of the table's snapshot, so rows may be missing"
            yield Problem(cause, "`oms connect status` shows whether it is still being copied")

    def _of_the_pipelines(self) -> Iterator[Problem]:
        for pipeline in sorted({each.pipeline for each in self.manifests if each.pipeline in self.failed}):
            cause = f"the pipeline {pipeline} has failed and has not caught up since, so rows may be out of date"
            yield Problem(cause, f"Its log or `oms connect status {pipeline}` shows the error")

    def _of_the_changes(self) -> Iterator[Problem]:
        evidence, recopy = self.evidence, self.copy_again()
        if len(evidence.keys) > 1:
            keys = " and ".join(f"({each})" for each in sorted(evidence.keys))
            yield Problem(f"its changes have different keys, {keys}", recopy, is_certain=True)

        if self._lacks_snapshot():
            cause = "the changes begin without a snapshot, so rows that have not changed since are missing"
            yield Problem(cause, recopy)
        elif evidence.has_unmatched_delete:
            cause = "it has no key, and a change is for a row that equals none of the earlier ones"
            yield Problem(cause, recopy, is_certain=True)

        if evidence.is_copied_twice:
            cause = "a snapshot follows earlier changes without a truncate, so there may be too many rows"
            yield Problem(cause, recopy)

        if pipeline := self.dead_letters_of:
            cure = f"Remove their cause, and run `oms connect replay {pipeline}`"
            yield Problem(f"{HAS_DEAD_LETTERS}, so rows may be missing or out of date", cure)

        yield from self._of_the_migrations()

        reasons = [(each.pipeline, each.reason) for each in self.manifests if each.reason]
        for pipeline, reason in (*reasons, *self.unlogged.items()):
            cause = f"the rows may differ from the table's, as the pipeline {pipeline} has found: {reason}"
            yield Problem(cause, recopy)

    def _of_the_migrations(self) -> Iterator[Problem]:
        evidence = self.evidence
        has_seen_rows = bool(evidence.keys)
        note = evidence.migrations if has_seen_rows or not self.manifests else self.manifests[0].migrations
        try:
            told = read_migrations(note)
        except ValueError:
            yield Problem("the list of its migrations is damaged", self.copy_again())
            return

        if names := names_in(each for each in told if each.is_transformed):
            cause = f"a transform may have treated rows differently before the migration of {', '.join(sorted(names))}"
            yield Problem(cause, self.copy_again("Check the transforms, and"))

        untold = [time for each in self.manifests for time in each.migration_times[len(told) :]]
        if any(evidence.stopped_at is None or time <= evidence.stopped_at for time in untold):
            yield Problem(UNTOLD, "Insert a row that goes to this queue, or change a value in one")

    def _is_cut(self) -> bool | None:
        """Return whether changes of the table were deleted; None if nothing tells."""
        if self.extent.is_thinned_out:
            return True

        traits = self.extent.traits
        is_consecutive = traits.offsets == "consecutive"
        firsts = dict(enumerate(first for first, _ in self.extent.ranges))
        starts = [place for each in self.manifests for place in each.starts.items()]
        passed = [start for partition, start in starts if firsts.get(partition, 0) > start.offset]
        if passed:
            return True if is_consecutive or any(start.is_exact for start in passed) else None
        if self._is_described():
            return False

        if not is_consecutive or traits.max_first_offset is None:
            return None
        highest = max(firsts.values(), default=0)
        return None if 0 < highest <= traits.max_first_offset else highest > 0

    def _is_described(self) -> bool:
        """Return whether the manifests know the beginning of the copy that the reader has."""
        extent = self.extent
        if not self.manifests or not extent.is_from_start:
            return False
        if not extent.is_to_present and any(each.follows_truncate for each in self.manifests):
            return False
        return not any(each.is_adopted or self._is_overruled(each) for each in self.manifests)

    def _is_unfinished(self, manifest: Manifest) -> bool:
        if manifest.state is CopyState.COPYING:
            return not self._is_overruled(manifest)
        read_to = dict(enumerate(end for _, end in self.extent.ranges))
        return any(read_to.get(partition, 0) < end for partition, end in manifest.ends.items())

    def _is_overruled(self, manifest: Manifest) -> bool:
        """Return whether the messages have a whole copy although a manifest says that one is in progress."""
        return manifest.state is CopyState.COPYING and len(self.manifests) == 1 and self._has_whole_snapshot()

    def _has_whole_snapshot(self) -> bool:
        return bool(self.evidence.marks - {Copied.MORE}) and not self.evidence.is_copied_twice

    def _lacks_snapshot(self) -> bool:
        if self.evidence.is_truncated:
            return False
        if any(each.state is CopyState.NO_SNAPSHOT for each in self.manifests):
            return True
        return self.evidence.lacks_snapshot and not self._is_described()


def pending_copy(pipeline: str = "NAME") -> Problem:
    """Return the problem of a table that a pipeline is still copying."""
    cure = f"Let its pipeline run to the end of the copy. `oms connect status {pipeline}` shows whether it runs"
    return Problem("its copy has not ended", cure, is_certain=True, is_pending=True)
