"""Finds the jobs that match a filter.

Stores index the queue, state and task. Errors and arguments are compared here, a bounded number of jobs at a time.
"""

from __future__ import annotations

import re
from functools import lru_cache

import msgspec

from openmessaging.model.jobs.types import JobRow, JobState
from openmessaging.tasks.arguments.display import argument_texts
from openmessaging.tasks.catalog import Catalog, QueuedRow, Rows
from openmessaging.tasks.store.interface import SCAN, JobFilter

SEARCHED = 5_000
"""How many jobs one call of `select` compares at most."""
PAGE = 500
"""How many of them it reads first, which is enough if most of them match."""

_LONGEST_PATTERN = 200
_WORD = re.compile(
    r"(?P<kept>^[A-Za-z_][\w.]*:|\b(?:HTTP|[Ee]rrno|[Ee]rror|[Ss]tatus|code):? '?\d{1,3}\b)|\w+(?:[-+.@]\w+)*"
)
"""Matches each word. An exception's name and a status code are `kept`, since they tell one cause from another."""
_VARYING = re.compile(r"[\d@]")


class Selection(msgspec.Struct, frozen=True, kw_only=True):
    """A filter for jobs. A field that has its default matches all."""

    queue: str | None = None
    group: str | None = None
    states: tuple[JobState, ...] = ()
    task: str | None = None
    error: str | None = None
    """An error with the same `error_pattern`, or that pattern itself."""
    search: str | None = None
    """A text in the id, the masked arguments or the error, in upper or lower case."""
    scan: int = SCAN

    @property
    def is_indexed(self) -> bool:
        """Whether a store can find these jobs without reading others."""
        return self.error is None and not self.search

    def matches_text(self, job: JobRow) -> bool:
        """Return whether a job matches `error` and `search`."""
        if self.error is not None and error_pattern(job.error) != error_pattern(self.error):
            return False
        if not self.search:
            return True

        texts = [job.id, job.error or "", ", ".join(argument_texts(job.call) or ())]
        return self.search.casefold() in "\n".join(texts).casefold()


@lru_cache(maxsize=64)
def error_pattern(error: str | None) -> str:
    """Return the first line of an error, with `*` for the numbers, ids and mail addresses that vary between jobs."""
    first_line = (error or "").strip().partition("\n")[0] or "(no error given)"
    return _WORD.sub(_unless_varying, first_line[:_LONGEST_PATTERN].rstrip())


def _unless_varying(word: re.Match[str]) -> str:
    return word[0] if word["kept"] or not _VARYING.search(word[0]) else "*"


async def select(catalog: Catalog, selection: Selection, limit: int, before: str = "") -> Rows:
    """Return up to `limit` matching jobs, the newest first. Raises as `Catalog.rows`.

    A search for text may return fewer jobs, or none, with a cursor at which to go on.
    """
    if selection.is_indexed:
        return await _read_page(catalog, selection, limit, before)

    found: list[QueuedRow] = []
    for size in (PAGE, SEARCHED - PAGE):
        page = await _read_page(catalog, selection, size, before)
        found += [each for each in page.jobs if selection.matches_text(each.row)]
        is_half_full = 2 * len(found) >= limit
        if is_half_full or page.cursor is None:
            break
        before = page.cursor

    if len(found) > limit:
        return Rows(found[:limit], more=True, cursor=found[limit - 1].row.cursor)
    return Rows(found, page.more, page.cursor)


async def _read_page(catalog: Catalog, selection: Selection, limit: int, before: str) -> Rows:
    wanted = JobFilter(task=selection.task, limit=limit, before=before, scan=selection.scan)
    return await catalog.rows(selection.queue, selection.group, wanted, selection.states)
