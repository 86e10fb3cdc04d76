"""Counts a store's jobs for monitoring, without waiting for an index that is far behind."""

from __future__ import annotations

from contextlib import suppress

from openmessaging.broker.jobs.index import IndexBehind
from openmessaging.broker.jobs.lookups import count_jobs
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.types import JobCount

_STEPS = 20
"""The steps that an index may take to catch up with one group. Maintenance does the rest."""


class JobCounts:
    """Asks the job index for its counts, and remembers them."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._known: dict[tuple[str, str], list[JobCount]] = {}

    def read(self) -> dict[tuple[str, str | None], list[JobCount]]:
        """Return the counts by queue and group, which is None until a worker has started. This may block.

        A group whose index is behind has its last counts, or is left out.
        """
        runner = self._runner
        names = []
        with runner.lock, suppress(OMSRuntimeException):  # Damage must not cost the other metrics.
            names = runner.job_index.groups_with_jobs()

        self._known = {name: counts for name in names if (counts := self._count(name)) is not None}

        found: dict[tuple[str, str | None], list[JobCount]] = {}
        with runner.lock:
            for (name, group), counts in self._known.items():
                queue = runner.engine.queues.get(name)
                if queue is not None and (group in queue.groups or not queue.groups):
                    found[name, group if queue.groups else None] = counts
        return found

    def _count(self, name: tuple[str, str]) -> list[JobCount] | None:
        for _ in range(_STEPS):
            try:
                return self._runner.job_index.ask([name], count_jobs, recheck=True)
            except IndexBehind:
                continue
            except OMSRuntimeException:
                return None
        return self._known.get(name)
