"""Wakes those who wait for the end of a job."""

from __future__ import annotations

from openmessaging.broker.contents import StoredContents
from openmessaging.broker.jobs.drops import ids_in
from openmessaging.broker.jobs.queues import JobQueues
from openmessaging.broker.jobs.reader import MessageReader
from openmessaging.broker.queue import Partition
from openmessaging.broker.wakeups import Wake, Wakeups
from openmessaging.model import dead_letter
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.jobs.records import DROPS, STATES, report_of
from openmessaging.model.jobs.types import JobState

_NO_PARTITION = -1
_MAX_READ = 1_000
"""If one sync brings a partition more messages than this, all waiters are woken to look for themselves."""


class JobWaiters:
    """One-shot callbacks by job id. Used under the runner's lock.

    After each sync it reads the new records, dead letters and drops, so it does not matter who has written them.
    """

    def __init__(self, contents: StoredContents, readers: Wakeups) -> None:
        self._state = contents.state
        self._reader = MessageReader(contents)
        self._readers = readers
        self._wakes: dict[str, list[Wake]] = {}
        self.positions: dict[str, dict[int, int]] = {}
        """For each watched queue, the next offset to read by partition id. Empty while nobody waits."""

    def add(self, queues: JobQueues, job_id: str, wake: Wake) -> None:
        """Call `wake` when a job may have ended, or the store closes. `forget` must follow."""
        if _NO_PARTITION not in self._readers.waiting:
            # While a reader waits, the runner reports every sync. It also wakes all readers when it closes.
            self._readers.add(_NO_PARTITION, self.wake_all)
        self._wakes.setdefault(job_id, []).append(wake)

        letters = dead_letter.queue_of(queues.queue_name, queues.group_name)
        for name in (queues.stem + STATES, letters, queues.queue_name + DROPS):
            if name not in self.positions:
                queue = self._state.queues.get(name)
                self.positions[name] = {each.id: each.end for each in queue.partitions} if queue else {}

    def forget(self, job_id: str, wake: Wake) -> None:
        """Unregister a callback, whether it was called or not."""
        wakes = self._wakes.get(job_id, [])
        if wake in wakes:
            wakes.remove(wake)
        if not wakes:
            self._wakes.pop(job_id, None)

        if not self._wakes:
            self.positions.clear()
            self._readers.waiting.pop(_NO_PARTITION, None)

    def wake(self, job_id: str) -> None:
        """Wake those who wait for one job."""
        if job_id in self._wakes:
            for wake in self._wakes[job_id]:
                wake()
            del self._wakes[job_id]

    def wake_all(self) -> None:
        """Wake all waiters."""
        for job_id in list(self._wakes):
            self.wake(job_id)

    def on_durable(self, partition_ids: set[int]) -> None:
        """Look at the messages that have become durable in some partitions."""
        for partition_id in partition_ids:
            partition = self._state.partitions.get(partition_id)
            if partition is None or partition.queue.name not in self.positions:
                continue

            positions = self.positions[partition.queue.name]
            start = max(positions.get(partition_id, 0), partition.start)
            if start < partition.visible:
                self._wake_ended(partition, start)
                positions[partition_id] = partition.visible

    def _wake_ended(self, partition: Partition, start: int) -> None:
        try:
            found, reached = self._reader.read(partition, start, min(partition.visible, start + _MAX_READ))
        except OMSRuntimeException:  # The sync has succeeded, so this is the waiters' error alone.
            self.wake_all()
            return

        if reached < partition.visible:
            self.wake_all()

        if partition.queue.name.endswith(DROPS):
            for _, _, message in found:
                for job_id in self._wakes.keys() & ids_in(message):
                    self.wake(job_id)
            return

        has_records = partition.queue.name.endswith(STATES)
        for _, _, message in found:
            key = message.record.message_key
            if not has_records:
                self.wake(str(job_id_of(message)))
            elif key is not None and key in self._wakes:
                report = report_of(message.record)
                if report and report.state is not JobState.RUNNING:
                    self.wake(key)
