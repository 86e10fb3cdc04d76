"""`Catalog`: the jobs of a whole system or of one app, for the command line, HTTP and the dashboard."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from openmessaging.model.destination import check_name
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSSecurityException,
    OMSUnsupportException,
    bad_argument,
    error,
)
from openmessaging.model.formats.codec import JsonCodec
from openmessaging.model.jobs.call import GROUP, read_call_or_empty
from openmessaging.model.jobs.drops import is_dropped
from openmessaging.model.jobs.records import STATES
from openmessaging.model.jobs.types import (
    ENDED,
    IntervalCount,
    Intervals,
    JobCount,
    JobPage,
    JobRecord,
    JobRow,
    JobState,
)
from openmessaging.system.attempts import Attempts, no_jitter
from openmessaging.tasks.arguments.display import short_arguments
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.job import PROGRESS, Job, decode_job, decode_value
from openmessaging.tasks.options import KEEP_RESULTS
from openmessaging.tasks.store.interface import JobFilter, JobQueue
from openmessaging.tasks.store.queues import outline, require_support, stem_of

_LOOK_AGAIN = 0.5
"""Seconds between two searches for the group of a job that waits for its first worker."""
_SMALLEST_SCAN = 500


class Scope(Protocol):
    """Tells a catalog which queues and jobs belong to an app. `AppScope` implements and documents the methods."""

    group: str

    def task_queues(self) -> list[str]: ...  # noqa: D102
    def job_queues(self) -> list[JobQueue]: ...  # noqa: D102
    def has_group(self, queue: str, group: str | None) -> bool: ...  # noqa: D102
    def own_queues(self, queues: Sequence[JobQueue]) -> list[JobQueue]: ...  # noqa: D102
    def skips_in_bulk(self, queue: JobQueue, task: str | None) -> bool: ...  # noqa: D102


class ListedJob(msgspec.Struct, frozen=True):
    """A job in a list."""

    id: str
    state: JobState
    queue: str
    group: str | None
    """None until a worker has started."""
    task: str | None
    since_ms: int
    """When it came into its state."""
    attempt: int
    worker: str | None
    due_ms: int | None
    progress: Any
    """Left out if it is long."""
    error: str | None
    arguments: str | None
    """Masked and shortened. None for a listener's job, and for a call that is too large for a list."""
    run_ms: int | None
    """How long its latest attempt took, if that has ended."""
    retry_ms: int | None
    """When its next attempt is due."""
    workflow_id: str | None
    """None for a lone job, and for a call that is too large for a list."""


class Listing(msgspec.Struct, frozen=True, omit_defaults=True):
    """Jobs, the newest first."""

    jobs: list[ListedJob]
    more: bool
    """Whether there may be others, beyond the limit or the part that was read."""
    cursor: str | None = None
    """The `before` of the next page, if there may be one."""


class QueuedRow(NamedTuple):
    """A store's row of a job, and its queue."""

    row: JobRow
    queue: JobQueue


class Rows(msgspec.Struct, frozen=True):
    """A `Listing` whose jobs are not decoded yet."""

    jobs: list[QueuedRow]
    more: bool
    cursor: str | None

    def listing(self) -> Listing:
        """Decode the jobs for display."""
        return Listing([_listed(row, queue) for row, queue in self.jobs], self.more, self.cursor)


class Catalog:
    """The jobs of all queues. In all methods, None for `queue` or `group` stands for any.

    With the `scope` of an app, it has only the jobs in that app's queues and groups.
    """

    def __init__(self, client: JobClient, scope: Scope | None = None) -> None:
        self.scope = scope
        self.access_point = client.access_point
        self.store = client.store
        self.client = client

    async def find(
        self, job_id: str, queue: str | None, group: str | None, wait: float = 0.0
    ) -> tuple[JobQueue | None, Job[Any]]:
        """Return a job and its queue, after up to `wait` seconds for its end. Raises as `queues` and `App.job`."""
        found_in, record = await self.record(job_id, queue, group, wait)
        return found_in, decode_any_job(record, found_in)

    async def record(
        self, job_id: str, queue: str | None, group: str | None, wait: float = 0.0
    ) -> tuple[JobQueue | None, JobRecord]:
        """Find a job as `find` does, but do not decode it."""
        searches = Attempts(wait, first=_LOOK_AGAIN, draw=no_jitter)
        while True:
            queues = await self.queues(queue, group, job_id)
            found_in, job = await self.client.find(queues, job_id)
            if found_in is None and queues != await self.queues(queue, group, job_id):
                continue  # Its first worker has just run it.

            if found_in is None or job.state in ENDED or not searches.left:
                break
            if found_in.group is not None:
                found_in, job = await self.client.find([found_in], job_id, searches.left)
                break
            await searches.pause()

        return found_in, job

    async def page(self, queue: str | None, wanted: JobFilter) -> Listing:
        """List jobs for display. Raises as `rows`."""
        return (await self.rows(queue, None, wanted)).listing()

    async def rows(
        self, queue: str | None, group: str | None, wanted: JobFilter, states: Sequence[JobState | None] = ()
    ) -> Rows:
        """List the jobs in any of `states`, or else in the filter's state. The queues share the filter's `scan`.

        Raises OMSSecurityException if no queue may be read.
        """
        store = await self.store()
        queues = await self.queues(queue, group)
        scan = max(wanted.scan // max(len(queues), 1), min(wanted.scan, _SMALLEST_SCAN))

        async def read(each: JobQueue) -> list[JobPage]:
            filters = [replace(wanted, state=state, scan=scan) for state in states or [wanted.state]]
            return [await store.page(each, one) for one in filters]

        jobs: list[QueuedRow] = []
        more = False
        for found_in, pages in (await _from_readable(queues, read)).items():
            jobs += [QueuedRow(row, found_in) for page in pages for row in page.jobs]
            more |= any(page.more for page in pages)

        newest = sorted(jobs, key=lambda each: each.row.cursor, reverse=True)[: wanted.limit]
        more |= len(jobs) > len(newest)
        return Rows(newest, more, newest[-1].row.cursor if more and newest else None)

    async def count(self, queue: str | None) -> dict[JobQueue, list[JobCount]]:
        """Count the jobs of each queue by task and state. Raises as `page` and `JobStore.count`."""
        store = await self.store()
        return await _from_readable(await self.queues(queue), store.count)

    async def timeline(self, queue: str | None, intervals: Intervals) -> list[IntervalCount]:
        """Count the done and failed jobs by task and interval. Raises as `count`."""
        store = await self.store()
        found = await _from_readable(await self.queues(queue), lambda each: store.timeline(each, intervals))
        return [count for counts in found.values() for count in counts]

    async def cancel(self, job_id: str, queue: str | None, group: str | None) -> bool:
        """Cancel a job or a whole workflow, as `App.cancel_job` does.

        Raises `ErrorKind.BAD_ARGUMENT` if its group is not known, and as `require_whole_workflow`.
        """
        store = await self.store()
        for candidate in await self.queues(queue, group, job_id):
            found = await store.get([candidate], job_id) if candidate.group is None else {}
            if not all(map(is_dropped, found.values())):
                await self.with_group(candidate, group)

        queues = await self.queues(queue, group, job_id)
        await self.require_whole_workflow(queues, job_id)
        return await self.client.cancel(queues, job_id)

    async def retry(self, queue: JobQueue, job_id: str) -> int:
        """Retry a failed job, or all failed jobs of a workflow, and return their number.

        Raises as `JobControl.retry` and `require_whole_workflow`.
        """
        if queue.group is None:  # No worker has run, so a job there can only have been dropped.
            return 0

        await self.require_whole_workflow([queue], job_id)
        control = await self.client.control(queue)
        return await control.retry(job_id)

    async def run_now(self, queue: JobQueue, job_id: str, group: str | None) -> bool:
        """Make a job due now. Raises as `JobControl.run_now` and `group_of`."""
        control = await self.client.control(await self.with_group(queue, group))
        return await control.run_now(job_id)

    async def with_group(self, queue: JobQueue, group: str | None) -> JobQueue:
        """Return a queue whose jobs can be changed, even if no worker has run in it yet. Raises as `group_of`."""
        if queue.group is not None:
            return queue

        name = await self.group_of(queue.name, group)
        prepared = JobQueue(queue.name, name, KEEP_RESULTS)  # Its first worker corrects the retention.
        await (await self.store()).prepare(prepared)
        return prepared

    def is_in_scope(self, queue: JobQueue) -> bool:
        """Return whether the catalog may show and change the jobs of a queue."""
        return self.scope is None or self.scope.has_group(queue.name, queue.group)

    async def require_whole_workflow(self, queues: Sequence[JobQueue], job_id: str) -> None:
        """Refuse to change a workflow or a group of which only a part can be reached.

        Raises OMSSecurityException if one of its queues is outside the scope, or the account may not read it.
        """
        store = await self.store()
        for queue, job in (await store.get(queues, job_id)).items():
            place = read_call_or_empty(job.call).workflow
            if place is None or not (place.is_last or job.task == GROUP):
                continue

            control = await self.client.control(queue)
            for other in await control.access.queues_of(place):
                if not self.is_in_scope(other):
                    text = f"the workflow has jobs in {other.name}, which does not belong to this app"
                    step = "Import the tasks of that queue, or give the system's URL instead of the app"
                    raise error(Code.FORBIDDEN, text, next_step=step)

            await control.progress(job)  # This reads from each of its queues.

    async def delete(self, queue: JobQueue, job_id: str) -> None:
        """See `JobStore.delete`."""
        await (await self.store()).delete(queue, job_id)

    async def queues(self, queue: str | None = None, group: str | None = None, job_id: str = "") -> list[JobQueue]:
        """Return the queues with jobs, or those that may have a certain job.

        Raises OMSUnsupportException, and `ErrorKind.NOT_FOUND` for a queue without any.
        """
        store = await self.store()
        name = None if queue is None else self.access_point.full(queue)
        if self.scope is None:
            found = await store.queues(name, job_id)
        else:
            found = await self._queues_of_app(self.scope, name, job_id)
        found = [each for each in found if group is None or each.group in (None, group)]

        if name and not found:
            text = f"no group {f'{group} ' if group else ''}of {name} keeps results"
            raise error(Code.DESTINATION_NOT_FOUND, text, next_step="Give its listener keep_results=, and start it")
        return await self._without_replaced_groups(found)

    async def _without_replaced_groups(self, queues: list[JobQueue]) -> list[JobQueue]:
        """Leave out a deleted group that has a successor. Its states stay, and all jobs would seem to wait for it."""
        driver = await self.access_point.get_driver()
        for name, count in Counter(queue.name for queue in queues).items():
            if count == 1:
                continue

            with suppress(OMSDestinationException):
                live = (await driver.describe_queue(name)).groups
                if any(queue.name == name and queue.group in live for queue in queues):
                    queues = [queue for queue in queues if queue.name != name or queue.group in live]
        return queues

    async def group_of(self, queue: str, group: str | None) -> str:
        """Return the group to write to. It is never guessed, since no worker would read a wrong one."""
        try:
            known = [each.group for each in await self.queues(queue) if each.group]
        except OMSDestinationException:
            known = []

        if group is None and not known:
            group = None if self.scope is None else self.scope.group
        if group is not None and (group in known or not known):
            return check_name(group, "group")
        if group is None and len(known) == 1:
            return known[0]

        text = f"the workers of {queue} are in {' and '.join(known)}" if known else f"no worker of {queue} has run yet"
        raise bad_argument(text, next_step="Name the app's group, which is `default` unless it sets one", field="group")

    async def _queues_of_app(self, scope: Scope, name: str | None, job_id: str) -> list[JobQueue]:
        """Return the app's share of `JobStore.queues`. Raises `ErrorKind.NOT_FOUND` if `name` is another app's."""
        if name is not None and not scope.has_group(name, None):
            step = "Name one of its queues, or give the system's URL instead of the app"
            raise error(Code.DESTINATION_NOT_FOUND, f"the queue {name} does not belong to this app", next_step=step)

        store = await self.store()
        try:
            found = await store.queues(name, job_id)
        except OMSUnsupportException:  # RabbitMQ lists no queues without its management API.
            return await self._declared_queues(scope, name)

        # Unless it is asked for by name, a store may overlook a queue in which no worker has run.
        if name is None:
            for missing in sorted(set(scope.task_queues()) - {each.name for each in found}):
                if job_id and found:  # The search for one job needs no further queues.
                    break
                with suppress(OMSDestinationException, OMSSecurityException):
                    found += await store.queues(missing)

        own = scope.own_queues(found)
        if not self.access_point.is_own:
            return own

        # Where only the workers of another group have run, all of the app's jobs are still waiting.
        unserved = {each.name for each in found} - {each.name for each in own}
        return own + [JobQueue(queue, None) for queue in scope.task_queues() if queue in unserved]

    async def _declared_queues(self, scope: Scope, name: str | None) -> list[JobQueue]:
        """Return those of the queues that an app declares in which jobs have a state."""
        state_point = self.access_point._for_state()
        require_support(state_point)
        driver = await state_point.get_driver()

        found = []
        for queue in scope.job_queues():
            if name in (None, queue.name):
                with suppress(OMSDestinationException):
                    await outline(driver, stem_of(queue) + STATES)
                    found.append(queue)
        return found


def decode_any_job(record: JobRecord, queue: JobQueue | None) -> Job[Any]:
    """Decode a job without the codec of its app."""
    return decode_job(record, queue, _AnyCodec())


def workflow_id_of(call: bytes | None) -> str | None:
    """Return the id of the workflow to which a call belongs, if any."""
    return read_call_or_empty(call).part_of or None


def stands_for_workflow(job: JobRecord) -> bool:
    """Return whether a job's id is also that of a workflow which has a record."""
    place = read_call_or_empty(job.call).workflow
    return place is not None and place.is_last


async def _from_readable[T](queues: list[JobQueue], read: Callable[[JobQueue], Awaitable[T]]) -> dict[JobQueue, T]:
    """Read from each queue that the account may read. Raises OMSSecurityException if that is none of them."""
    found = {}
    refusals = []
    for queue in queues:
        try:
            found[queue] = await read(queue)
        except OMSSecurityException as refusal:
            refusals.append(refusal)
        except OMSDestinationException:  # It was deleted meanwhile.
            continue

    if refusals and len(refusals) == len(queues):
        raise refusals[0]
    return found


def _listed(row: JobRow, queue: JobQueue) -> ListedJob:
    progress = None
    with suppress(ValueError):
        progress = decode_value(PROGRESS, row.progress)

    return ListedJob(
        row.id,
        row.state,
        queue.name,
        queue.group,
        row.task,
        row.since_ms,
        row.attempt,
        row.worker,
        row.due_ms,
        progress,
        row.error,
        short_arguments(row.call),
        row.run_ms,
        row.retry_ms or None,
        workflow_id_of(row.call),
    )


class _AnyCodec(JsonCodec):
    """Reads the results of an app whose codec is not known here: as JSON if they are, otherwise as bytes."""

    def decoder(self, kind: Any) -> Callable[[bytes], Any]:  # noqa: ARG002 - always any
        """See `Codec.decoder`."""

        def decode(body: bytes) -> Any:
            try:
                return msgspec.json.decode(body)
            except msgspec.DecodeError, UnicodeDecodeError:
                return body

        return decode
