"""`ClaimedJob`: a job's message, decoded once."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from openmessaging.model.dead_letter import REDRIVES
from openmessaging.model.driver.schedule import TIME_PROPERTY
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import (
    DEFAULT_QUEUE,
    JOB_ID,
    JOIN,
    KEY,
    NEWEST_VERSION,
    TASK,
    Routing,
    TaskCall,
    is_key,
    is_parked,
    job_id_of,
    read_call,
    redrives_of,
    task_name_of,
)
from openmessaging.model.jobs.packing import with_steps, write_call
from openmessaging.model.jobs.types import JobClaim, JobHeartbeat
from openmessaging.model.spi import Backoff
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.last_attempt import attempts_allowed
from openmessaging.runtime.sending import is_pending
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry
from openmessaging.tasks.options import retry_of
from openmessaging.tasks.restriction import forbidden_step


class ClaimedJob(msgspec.Struct):
    """A job that this worker holds."""

    message: ReceivedMessage
    body: bytes
    """What `call` was decoded from."""
    id: str
    task: str | None
    offset: int
    """The offset of the job's message in its partition.

    Some brokers, such as RabbitMQ, report no offset. It is then a negative number that identifies this delivery.
    """
    attempt: int
    keep: float | None
    """Seconds for which it is kept after its end; None if it gets no records."""
    redrives: int
    enqueued_ms: int
    expires_ms: int
    call: TaskCall = TaskCall()
    retry: Backoff = Backoff()
    definition: TaskDefinition | None = None
    """None if this worker does not know its task."""
    is_misplaced: bool = False
    """Whether its task must not run in this queue."""
    is_stray: bool = False
    """Whether it is in the default queue only because its sender did not know the task's own. It may run here too."""
    evades_limit: bool = False
    """Whether its task has a limit, which is kept in another queue."""
    lacks_key: bool = False
    """Whether its task is limited by a key that the sender has not given, so that the store could not apply that."""
    defect: str = ""
    """Why no worker will ever run it. Its steps are then not taken either."""
    has_run: bool = False
    """Whether it is owned through its records, so that it goes on if its delivery is lost."""

    @classmethod
    def of(cls, message: ReceivedMessage, task: str | None, keep: float | None) -> ClaimedJob:
        """Return the job of a message, whose call is not decoded yet."""
        redrives = redrives_of(message)
        deliveries = message.arrival.delivery.attempt or 1

        offset = message.offset
        if offset is None:
            offset = message.leased_offset

        return cls(
            message=message,
            body=message.record.data,
            id=job_id_of(message),
            task=task,
            offset=offset,
            attempt=1 if redrives and is_parked(message) else deliveries,
            keep=keep,
            redrives=redrives,
            enqueued_ms=message.get_header("bornTimestamp") or 0,
            expires_ms=(message.record.headers or {}).get("expireTime") or 0,
        )

    @property
    def was_redriven(self) -> bool:
        """Whether someone has sent it back from the dead letters."""
        return REDRIVES in (self.message.record.properties or {})

    @property
    def repairs(self) -> int:
        """How often it was retried by hand."""
        return self.redrives if self.was_redriven else 0

    @property
    def max_attempts(self) -> int:
        """How many attempts it gets.

        It gives up before its broker's own delivery limit. If the broker made the dead letter, no worker would record
        the failure or run the failure handlers.
        """
        return attempts_allowed(self.message, self.attempt, self.retry.max_delivery)

    def set_call(self, call: TaskCall) -> None:
        """Replace the job's call, also in this worker's copy of its message."""
        for name in self.call.properties:
            self.message.properties.pop(name, None)
        self.message.properties.update(call.properties)

        self.call = with_steps(call)
        self.body = write_call(call)
        self.message.data = self.body
        if self.definition is not None:
            self.retry = call.retry or self.definition.options.retry

    def claim(self) -> JobClaim:
        """Return what the store needs to know of this attempt."""
        message = self.message
        return JobClaim(
            job_id=self.id,
            task=self.task,
            lease_id=message.lease.id if is_pending(message) else 0,
            partition=message.arrival.delivery.partition,
            offset=self.offset,
            attempt=self.attempt,
            redrives=self.redrives,
            enqueued_ms=self.enqueued_ms,
            expires_ms=self.expires_ms,
            keep=self.keep,
        )

    def inquiry(self) -> JobHeartbeat:
        """Return a heartbeat that stores nothing, and only asks whether the job may go on."""
        return JobHeartbeat(msgspec.structs.replace(self.claim(), keep=None))


class _Versioned(msgspec.Struct):
    version: int = 1


class _Routed(msgspec.Struct):
    routing: Routing | None = None


_read_version = msgspec.json.Decoder(_Versioned).decode
_read_routing = msgspec.json.Decoder(_Routed).decode


def read_job(message: ReceivedMessage, tasks: TaskRegistry, full_name: Callable[[str], str]) -> ClaimedJob:
    """Decode a job, and look up its task. What is wrong with it is in its `defect`."""
    if tasks.sole_task is not None:
        return _cron_run(message, tasks.sole_task)

    name = task_name_of(message)
    job = ClaimedJob.of(message, name, keep=None if name == JOIN else tasks.keep_results)
    if name is None:
        job.defect = f"it has no property {TASK}, and its queue is for tasks. Send it with task.enqueue(…)"
        return job

    try:
        call = _read_call(name, job.body)
    except (ValueError, RecursionError, OMSRuntimeException) as failure:
        job.defect = f"the call of {name} cannot be read: {failure}"
        return job

    if reason := forbidden_step(tasks, call.then, message.destination, full_name):
        job.defect = reason
        return job

    job.call = call
    task = tasks.by_name.get(name)
    if task is None or call.version > NEWEST_VERSION:
        return job

    job.definition = task
    job.keep = task.options.keep_results
    job.retry = call.retry or task.options.retry

    may_run_anywhere = not tasks.restricted and call.routing in (Routing.CHOSEN, Routing.MOVED)
    if may_run_anywhere:
        job.is_stray = _is_stray(job, task, full_name)
    else:
        job.is_misplaced = message.destination not in map(full_name, task.queues)

    if (limit := task.options.limit) is not None:
        job.lacks_key = limit.key is not None and not is_key(message.properties.get(KEY))
        job.evades_limit = message.destination != full_name(task.queues[0])
    return job


def _cron_run(message: ReceivedMessage, task: TaskDefinition) -> ClaimedJob:
    """Return the job of a cron function's message. Its ttl counts from the time for which it was scheduled."""
    job = ClaimedJob.of(message, task.name, task.options.keep_results)
    job.definition = task
    job.retry = task.options.retry
    job.body = b"{}"

    due_ms = message.properties.get(TIME_PROPERTY)
    if isinstance(due_ms, int):
        job.call = TaskCall(due_ms=due_ms, ttl=task.options.ttl)
    return job


def _is_stray(job: ClaimedJob, task: TaskDefinition, full_name: Callable[[str], str]) -> bool:
    """Return whether a job went to the default queue instead of its task's, as from SQL, or Go and C++ before 0.6.0.

    A Python sender knows the task's queue. It gives each job an id, except for those that a schedule sends.
    """
    properties = job.message.record.properties or {}
    if JOB_ID in properties or TIME_PROPERTY in properties:
        return False

    queue = job.message.destination
    if queue != full_name(DEFAULT_QUEUE) or queue in map(full_name, task.queues):
        return False
    return _read_routing(job.body or b"{}").routing is None


def _read_call(task: str, body: bytes) -> TaskCall:
    """Decode a call. Of one in a later format, only the version is read."""
    if b'"version"' in body and (version := _read_version(body).version) > NEWEST_VERSION and task != JOIN:
        return TaskCall(version=version)

    call = with_steps(read_call(body or b"{}"))
    if call.retry is not None:
        retry_of(call.retry, "retry")
    if task == JOIN and not call.notes:
        raise ValueError("it does not name a member of a group")
    return call
