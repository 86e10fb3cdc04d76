"""The operations of the job store."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import msgspec
from msgspec.structs import replace

from openmessaging.conformance.adapter.core import Core
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import TaskCall, read_call, task_name_of
from openmessaging.model.jobs.operations import JobConditions
from openmessaging.model.jobs.records import unique_lock_key
from openmessaging.model.jobs.types import ENDED, TAGGED, EncodedValue, JobClaim, JobHeartbeat, JobOutcome, JobState
from openmessaging.model.spi import Backoff, GroupConfig, SubscriptionSpec
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, begin
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.tasks.client import JobClient
from openmessaging.tasks.request import new_id
from openmessaging.tasks.store.changes import Changes, NewJob
from openmessaging.tasks.store.interface import LEASE_SECONDS, JobFilter, JobQueue, JobStore, JobSubscription
from openmessaging.tasks.store.queues import retention_for
from openmessaging.tasks.worker.claimed import ClaimedJob


@dataclass
class OpenJobs:
    """One queue of a job store, with a worker's subscription to it."""

    producer: Producer
    store: JobStore
    queue: JobQueue
    subscription: JobSubscription
    keep: float
    claims: list[tuple[ReceivedMessage, JobClaim]] = field(default_factory=list)
    """They stay after their attempts have ended, so that the kit can use a stale one."""

    async def close(self) -> None:
        """Leave the queue."""
        try:
            await self.subscription.close()
        finally:
            await self.producer.close()


class Working(Core):
    """Operations that enqueue, run and look up jobs."""

    async def do_open_jobs(self, point: str, queue: str, group: str, keep: float) -> str:
        """Prepare a queue for jobs, and join its workers."""
        access_point = self.get(point)
        job_queue = JobQueue(access_point.full(queue), group, retention_for(keep, Backoff(), LEASE_SECONDS))
        config = GroupConfig(order="none", start="earliest", invisible_time=LEASE_SECONDS)

        producer = access_point.create_producer()
        await producer.start()
        try:
            store = await JobClient(access_point, producer).store()
            await store.prepare(job_queue)
            subscription = await store.subscribe(job_queue, SubscriptionSpec(job_queue.name, group, config))
        except BaseException:
            await producer.close()
            raise

        return self.keep("jobs", OpenJobs(producer, store, job_queue, subscription, keep))

    async def do_has_native_jobs(self, point: str, jobs: str) -> bool:
        """Whether the system implements the job store itself. Our own broker does since 0.5.0."""
        access_point = self.get(point)
        driver = await access_point.get_driver()
        if not access_point.is_own:
            return driver.job_table is not None

        queue = self.get(jobs).queue
        try:
            await driver.count_jobs(queue.name, queue.group)
        except OMSRuntimeException as failure:
            if failure.field == "operation":
                return False
            raise
        return True

    async def do_enqueue_job(self, jobs: str, task: str, args: list[Any], job_id: str = "", unique: str = "") -> str:
        """Enqueue a job. Returns its id, or that of the job that holds its unique key."""
        opened: OpenJobs = self.get(jobs)
        queue = opened.queue

        conditions = JobConditions(unique)
        if job_id:
            conditions = replace(conditions, ids=[job_id], queues=[queue.name])
        else:
            job_id = new_id(queue.name)

        notes = [unique_lock_key(unique, job_id)] if unique else []
        call = TaskCall([msgspec.Raw(msgspec.json.encode(each)) for each in args], notes=notes)
        holder = await opened.store.enqueue(queue, Changes([NewJob(queue.name, job_id, task, call)]), conditions)
        return holder or job_id

    async def do_claim_job(self, jobs: str, timeout: float) -> dict[str, Any] | None:
        """Claim one job, or return None after the timeout."""
        opened: OpenJobs = self.get(jobs)
        messages: list[ReceivedMessage] = []
        try:
            async with asyncio.timeout(timeout):
                while not messages:
                    messages = await opened.subscription.claim(1)
        except TimeoutError:
            return None

        [message] = messages
        attempt = message.arrival.delivery.attempt or 1
        job = ClaimedJob.of(message, task_name_of(message), opened.keep)
        opened.claims.append((message, job.claim()))
        return {"claim": str(len(opened.claims) - 1), "id": job.id, "attempt": attempt}

    async def do_heartbeat_job(self, jobs: str, claim: str, worker: str | None = None, progress: Any = None) -> str:
        """Report the start of an attempt if `worker` is given, and otherwise that it goes on."""
        opened: OpenJobs = self.get(jobs)
        message, held = opened.claims[int(claim)]

        heartbeat = JobHeartbeat(held, progress=_encode(progress))
        if worker:
            await begin([message])
            heartbeat = JobHeartbeat(held, worker, message.data)
        return str(await opened.store.heartbeat(opened.queue, message, heartbeat))

    async def do_finish_job(
        self,
        jobs: str,
        claim: str,
        state: str,
        result: Any = None,
        error: str | None = None,
        delay: float = 0.0,
        then: list[str] | None = None,
    ) -> str:
        """End an attempt, and enqueue a job of the same task for each id in `then`."""
        opened: OpenJobs = self.get(jobs)
        queue = opened.queue
        message, held = opened.claims[int(claim)]

        exception = "builtins.RuntimeError" if error else None
        outcome = JobOutcome(JobState(state), _encode(result), error=error, exception=exception, delay=delay)
        changes = Changes([NewJob(queue.name, job_id, held.task or "", TaskCall()) for job_id in then or ()])
        if outcome.state in ENDED:
            changes.freed = [(queue.name, key) for key in read_call(message.data).notes]
        return str(await opened.store.finish(queue, message, held, outcome, changes))

    async def do_get_job(self, jobs: str, job_id: str, wait: float = 0.0) -> dict[str, Any]:
        """Look a job up."""
        opened: OpenJobs = self.get(jobs)
        found = await opened.store.get([opened.queue], job_id, wait)
        if not found:
            return {"state": str(JobState.UNKNOWN)}

        job = found[opened.queue]
        return {
            "state": str(job.state),
            "task": job.task,
            "args": msgspec.json.decode(job.call or b"{}").get("args", []),
            "attempt": job.attempt,
            "value": msgspec.json.decode(job.value.data or b"null"),
            "error": job.error,
            "attempts": [[each.number, each.worker, each.error] for each in job.attempts],
        }

    async def do_list_jobs(
        self, jobs: str, limit: int, state: str | None = None, task: str | None = None, before: str = ""
    ) -> dict[str, Any]:
        """List a page of jobs."""
        opened: OpenJobs = self.get(jobs)
        page = await opened.store.page(opened.queue, JobFilter(JobState(state) if state else None, task, limit, before))
        return {"jobs": [{"id": job.id, "cursor": job.cursor} for job in page.jobs], "more": page.more}

    async def do_count_jobs(self, jobs: str) -> list[list[Any]]:
        """Count the jobs by task and state."""
        opened: OpenJobs = self.get(jobs)
        return [[each.task, str(each.state), each.count] for each in await opened.store.count(opened.queue)]

    async def do_cancel_job(self, jobs: str, job_id: str) -> bool:
        """Cancel a job."""
        opened: OpenJobs = self.get(jobs)
        return await opened.store.cancel(opened.queue, job_id)

    async def do_retry_job(self, jobs: str, job_id: str) -> bool:
        """Run a failed job again."""
        opened: OpenJobs = self.get(jobs)
        return await opened.store.retry(opened.queue, job_id)


def _encode(value: Any) -> EncodedValue:
    if value is None:
        return EncodedValue()
    return EncodedValue(TAGGED, msgspec.json.encode(value))
