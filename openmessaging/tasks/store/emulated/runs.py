"""`Run`: a worker's hold on one job, which lasts as long as its records count. `Runs`: all those of one queue.

A run is independent of the delivery that it began with. It writes a record, and reads the job's records back to learn
whether that one has counted. `model/jobs/ownership.py` has the rules.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections import Counter
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from msgspec.structs import replace

from openmessaging.model.errors import OMSDestinationException, OMSSecurityException
from openmessaging.model.jobs.ownership import Owner, counts
from openmessaging.model.jobs.records import Report, new_record, outcome_in
from openmessaging.model.jobs.types import JobOutcome, JobState
from openmessaging.model.message import Record
from openmessaging.runtime.clock import now_ms
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.store.emulated.notes import READABLE_WITHIN
from openmessaging.tasks.store.emulated.records import Records
from openmessaging.tasks.store.interface import LEASE_SECONDS

if TYPE_CHECKING:
    from openmessaging.runtime.aio.consuming.message import ReceivedMessage

logger = logging.getLogger("openmessaging.app")

_CERTAIN_FOR = LEASE_SECONDS * 2 / 3
"""Seconds after sending a record that has counted in which nobody can take the job. The rest is a margin."""
_RECENT_MS = 120_000
"""How far back a log is read at first. Every run that is alive has a record within that time."""


class Run:
    """One worker's claim on one job. Its records count only while it owns the job."""

    def __init__(self, runs: Runs, message: ReceivedMessage, job_id: str, attempt: int, *, is_trusted: bool) -> None:
        self.id = os.urandom(8).hex()
        self.job_id = job_id
        self.attempt = attempt
        self.message = message
        self.has_record = False
        """Whether one of its records has counted."""
        self.decision: JobState | None = None
        """The end that it has recorded before sending the job's next steps."""
        self.has_sent_steps = False
        self._runs = runs
        self._now = asyncio.get_running_loop().time
        self._sent_at = self._now()
        self._certain_until = self._sent_at + _CERTAIN_FOR if is_trusted else -math.inf

    def is_certain(self) -> bool:
        """Whether a record that is stored now counts, so that it need not be read back."""
        return self._now() < self._certain_until

    def needs_renewal(self) -> bool:
        """Whether a third of the lease has passed since its latest record."""
        return self._now() > self._sent_at + LEASE_SECONDS / 3

    def doubt(self) -> None:
        """Have its records read back from now on."""
        self._certain_until = -math.inf

    def record(self, report: Report, body: bytes) -> Record:
        """Return a record in this run's name."""
        return new_record(self.job_id, replace(report, run=self.id), body)

    async def confirm(self, report: Report, sent_at: float) -> bool:
        """Return whether a record has counted, once the store has it. `sent_at` is the loop's time before its send."""
        was_certain = self.is_certain()
        if not was_certain and not await self._read_back(replace(report, run=self.id)):
            return False

        # A log may show a renewal late, so reading one back does not prove that it has come before another run's bid.
        if was_certain or not self.has_record:
            self._certain_until = max(self._certain_until, sent_at + _CERTAIN_FOR)
        self._sent_at = sent_at
        self.has_record = True
        return True

    async def _read_back(self, report: Report) -> bool:
        patience = 0.0 if self._runs.reads_at_once else READABLE_WITHIN
        polls = Attempts(patience, first=0.005, longest=0.5, draw=no_jitter)
        while True:
            owner = await self._runs.owner_of(self.job_id)
            if owner is not None and _shows(owner, report):
                return True
            if not counts(owner, report, now_ms()):
                return False

            # It would count, but cannot be read yet. If the job has no records at all, nobody else has it either.
            if not await polls.pause():
                return owner is None


def _shows(owner: Owner, report: Report) -> bool:
    """Return whether a job's owner has got at least as far as one of its own records."""
    if owner.run != report.run:
        return False
    if owner.state is not JobState.RUNNING:
        return True
    if report.decided is not None:
        return owner.decision is not None
    return report.state is JobState.RUNNING


class Runs:
    """The runs of one queue's jobs in this process.

    While `checks_every_start()`, even a first delivery reads its record back. That is cheap only with a state URL.
    """

    def __init__(self, records: Records, *, checks_every_start: Callable[[], bool]) -> None:
        self.is_readable = True
        """False once the account has turned out to lack the right to read the records."""
        self._records = records
        self._checks_every_start = checks_every_start
        self._by_message: dict[int, Run] = {}
        self._job_ids: Counter[str] = Counter()

    @property
    def reads_at_once(self) -> bool:
        """Whether one read is enough to tell if a record has counted."""
        return self._records.is_indexed or not self.is_readable

    def begin(self, message: ReceivedMessage, job_id: str, attempt: int, *, is_suspect: bool) -> Run:
        """Return a new run for a delivery. If it `is_suspect`, another run may have the job."""
        is_trusted = not is_suspect and not self._checks_every_start()
        run = Run(self, message, job_id, attempt, is_trusted=is_trusted)

        self._by_message[id(message)] = run
        self._job_ids[job_id] += 1
        return run

    def end(self, run: Run) -> None:
        """Forget a run."""
        del self._by_message[id(run.message)]
        self._job_ids[run.job_id] -= 1
        if not self._job_ids[run.job_id]:
            del self._job_ids[run.job_id]

    def of(self, message: ReceivedMessage) -> Run | None:
        """Return the run that began with a delivery, if there is one."""
        return self._by_message.get(id(message))

    def has(self, job_id: str) -> bool:
        """Return whether a job has a run here."""
        return job_id in self._job_ids

    def doubt(self, lease_ids: Collection[int]) -> None:
        """Have the runs whose deliveries are lost read their records back, since another worker gets those jobs."""
        for run in self._by_message.values():
            if run.message.lease.id in lease_ids:
                run.doubt()

    async def owner_of(self, job_id: str, since_ms: int | None = None) -> Owner | None:
        """Return a job's owner, or None if it has none or its records cannot be read.

        In a log, only recent records are read at first. If the job has none, the search goes back as far as `since_ms`.
        """
        span_ms = _RECENT_MS
        while self.is_readable:
            start_ms = now_ms() - span_ms
            try:
                recorded = await self._records.of(job_id, start_ms)
            except OMSDestinationException:  # Someone has deleted the queue of records.
                return None
            except OMSSecurityException as refusal:
                self._give_up(refusal)
                return None

            if recorded is not None:
                return recorded.owner
            if self._records.is_indexed or since_ms is None or start_ms <= since_ms - _RECENT_MS:
                return None
            span_ms *= 4
        return None

    async def outcome_at(self, job_id: str, offset: int) -> JobOutcome | None:
        """Return the outcome in one of an owner's records, or None if that record is gone."""
        message = await self._records.message(job_id, offset)
        return None if message is None else outcome_in(message.record)

    def _give_up(self, refusal: OMSSecurityException) -> None:
        """Work without checks. Workers before 0.6.0 only wrote records, so their accounts may lack this right."""
        if self.is_readable:
            text = "a job that is delivered twice can run twice. Let this account read %s, and restart the worker: %s"
            logger.warning(text, self._records.queue, refusal.reason)
        self.is_readable = False
