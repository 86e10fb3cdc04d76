"""The messages that begin steps, and those that follow when one has ended."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator

import msgspec
from msgspec.structs import replace

from openmessaging.app.jobs import values
from openmessaging.app.jobs.calls import jobs_of
from openmessaging.app.jobs.format import (
    GROUP,
    JOB_ID,
    JOIN,
    TASK,
    Call,
    Group,
    Join,
    Routing,
    Run,
    SecretPaths,
    Steps,
    job_id_of,
)
from openmessaging.app.jobs.group import GroupJobs, now_ms
from openmessaging.app.jobs.notes import waiting_key
from openmessaging.app.jobs.queues import record
from openmessaging.app.jobs.state import NO_TIME, TAGGED, JobState, Report, redrives_of
from openmessaging.app.run.results import send_in_order
from openmessaging.app.sender import Connection
from openmessaging.app.tasks.definition import Definition, Tasks
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability
from openmessaging.runtime.requirements import require

_encode = msgspec.json.encode


class Ending(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a step has ended."""

    state: JobState
    result: msgspec.Raw = msgspec.Raw(b"null")
    job_id: str = ""
    """The job that has failed or was cancelled."""
    error: str = ""
    secrets: SecretPaths = []
    """Those of the result."""


class Plan(msgspec.Struct, frozen=True):
    """The note of a group that has begun."""

    members: int
    then: Steps


class Outgoing:
    """Collects messages that are to be stored together."""

    def __init__(self, connection: Connection, tasks: Tasks) -> None:
        self.connection = connection
        self.tasks = tasks
        self._notes: list[Message] = []
        self._jobs: list[Message] = []
        self._deletions: list[Message] = []

    @property
    def messages(self) -> list[Message]:
        """All of them, in an order that loses nothing if a crash comes after any."""
        return [*self._notes, *self._jobs, *self._deletions]

    async def send(self) -> None:
        """Store them, atomically where the system can."""
        await send_in_order(self.connection.producer, self.connection.access_point.capabilities, self.messages)

    async def jobs_of(self, queue: str) -> GroupJobs:
        """The jobs of a queue, which may be one that only a newer version of the app has."""
        like = next(iter(self.tasks.queues.values()))
        return await jobs_of(self.connection, self.connection.access_point.full(queue), like.group, like, like.codec)

    async def begin(self, steps: Steps) -> None:
        """Begin new steps. The later ones are noted, so that they can be seen and cancelled."""
        await self.follow(await self._noted(steps, begins=True), Ending(JobState.DONE))

    async def revive(self, queue: str, call: Call) -> None:
        """Write the notes again that were deleted when a job failed: its unique key, and its later steps."""
        await self._noted(call.then, begins=False)
        for key in call.notes:
            if key.startswith("unique:"):
                await self._note(queue, key, {})

    async def move(self, message: Message, call: Call, source: str, task: Definition) -> None:
        """Move a job from the queue `source` to its task's own, with its unique key."""
        job_id = job_id_of(message)
        target = self.connection.access_point.full(task.queues[0])
        priority = (message.record.headers or {}).get("priority")

        await self.revive(target, call)
        self._add(target, replace(call, routing=Routing.MOVED), {TASK: task.name, JOB_ID: job_id}, priority=priority)
        await self.delete(source, call.notes)

        if task.options.keep_results is not None:
            await self.jobs_of(target)  # This creates its states, as its own worker may not have run yet.
            # The record hides the job in the old queue, and leads lookups to the new one.
            report = Report(JobState.FAILED, NO_TIME, redrives=redrives_of(message), moved_to=target)
            old_jobs = await self.jobs_of(source)
            self._jobs.append(record(self.connection.producer, old_jobs.stem, job_id, report))

    async def follow(self, steps: Steps, ending: Ending) -> None:
        """Go on after a step. Raises OMSMessageFormatException 1413 if its result is too large to be passed on."""
        for at, step in enumerate(steps):
            if isinstance(step, Join):
                await self._join(step, ending)
            elif isinstance(step, Run) and step.on_failure:
                if ending.state is JobState.FAILED:
                    await self._run(step, ending, [])
            elif ending.state is not JobState.DONE:
                for each in jobs_in([step]):
                    await self.end(each.queue, each.id, each.task if isinstance(each, Run) else GROUP, ending)
            else:
                rest = steps[at + 1 :]
                await (self._run(step, ending, rest) if isinstance(step, Run) else self._group(step, rest))
                return

    async def end(self, queue: str, job_id: str, task: str, ending: Ending) -> None:
        """Record the end of a job that no worker runs: a group, or a step after one that has failed."""
        jobs, producer = await self.jobs_of(queue), self.connection.producer
        report = Report(ending.state, next(iter(self.tasks.queues.values())).keep_results or 0.0, task=task)
        if ending.state is JobState.DONE:
            report = replace(report, body=TAGGED, secrets=ending.secrets)
        elif ending.state is JobState.FAILED:
            report = replace(report, error=f"the step {ending.job_id} has failed: {ending.error}")
        self._jobs.append(record(producer, jobs.stem, job_id, report, bytes(ending.result) if report.body else b""))
        await self.delete(queue, [waiting_key(job_id)])
        if ending.state is JobState.CANCELLED and Capability.TABLE in self.connection.access_point.capabilities:
            self._deletions.append(producer.create_message(jobs.cancellations.queue, b"", key=job_id))

    async def delete(self, queue: str, keys: Iterable[str]) -> None:
        """Delete notes."""
        for key in keys:
            self._deletions.append(await (await self.jobs_of(queue)).notes.message(self.connection.producer, key))

    async def _noted(self, steps: Steps, *, begins: bool) -> Steps:
        noted: Steps = []
        for step in steps:
            if isinstance(step, Run):
                self._check(step)
            if isinstance(step, Group):
                await self._note(step.queue, waiting_key(step.id), Call(), GROUP)
                step = replace(step, members=[await self._noted(each, begins=begins) for each in step.members])
            elif isinstance(step, Run) and not begins and not step.on_failure:
                await self._note(step.queue, key := waiting_key(step.id), replace(step.call, due_ms=0), step.task)
                step = replace(step, call=replace(step.call, notes=[key]))
            noted.append(step)
            begins = False
        return noted

    def _check(self, step: Run) -> None:
        """Refuse now what the system would refuse when a step is taken. Raises OMSUnsupportException."""
        if step.delay or step.call.due_ms > now_ms():
            require(self.connection.access_point.capabilities, Capability.DELAY)
        if step.priority not in (None, DEFAULT_PRIORITY):
            require(self.connection.access_point.capabilities, Capability.PRIORITY)

    async def _note(self, queue: str, key: str, body: object, task: str | None = None) -> None:
        notes = (await self.jobs_of(queue)).notes
        self._notes.append(await notes.message(self.connection.producer, key, _encode(body), task))

    async def _run(self, step: Run, previous: Ending, then: Steps) -> None:
        call, now = step.call, now_ms()
        if step.takes_result:
            call = _with_outcome(call, previous)
        if step.takes_result or then:
            call = replace(call, then=then)
        if step.delay:
            call = replace(call, due_ms=now + round(step.delay * 1000))
        delay_ms = call.due_ms - now if call.due_ms > now else None
        task = self.tasks.by_name.get(step.task)  # None in a relay or a worker of an older version of the app
        if delay_ms and (self.tasks.defaults if task is None else task.options).keep_results:
            await self._note(step.queue, key := waiting_key(step.id), replace(call, then=[]), step.task)
            call = call if key in call.notes else replace(call, notes=[*call.notes, key])
        self._add(step.queue, call, {TASK: step.task, JOB_ID: step.id}, delay_ms, step.priority)

    async def _group(self, group: Group, then: Steps) -> None:
        if not group.members:
            ending = Ending(JobState.DONE, msgspec.Raw(b"[]"))
            await self.end(group.queue, group.id, GROUP, ending)
            await self.follow(then, ending)
            return
        await self._note(group.queue, f"group:{group.id}/plan", Plan(len(group.members), then))
        for index, member in enumerate(group.members):
            priority = max((each.priority or 0 for each in jobs_in(member) if isinstance(each, Run)), default=0)
            await self.follow([*member, Join(group.id, group.queue, index, priority or None)], Ending(JobState.DONE))

    async def _join(self, join: Join, ending: Ending) -> None:
        # A member may end twice, as after a redrive. A key of its own leaves the order of the earlier notes as it is.
        key = f"group:{join.id}/{join.index}.{os.urandom(8).hex()}"
        await self._note(join.queue, key, ending)
        self._add(join.queue, Call(notes=[key]), {TASK: JOIN}, priority=join.priority)

    def _add(
        self,
        queue: str,
        call: Call,
        properties: dict[str, str],
        delay_ms: int | None = None,
        priority: int | None = None,
    ) -> None:
        message = self.connection.producer.create_message(
            queue, _encode(call), properties=properties, delay_time=delay_ms
        )
        if priority is not None:
            message.set_header("priority", priority)
        self._jobs.append(message)


def _with_outcome(call: Call, previous: Ending) -> Call:
    """Put the previous step's result before a call's arguments, or its id and error if it has failed."""
    leading = [previous.result]
    if previous.state is JobState.FAILED:
        leading = [msgspec.Raw(values.write(each)) for each in (previous.job_id, previous.error)]

    secret_args = {index + len(leading): paths for index, paths in call.secret_args.items()}
    if previous.secrets:
        secret_args[0] = previous.secrets
    return replace(call, args=[*leading, *call.args], secret_args=secret_args)


def jobs_in(steps: Steps) -> Iterator[Run | Group]:
    """All jobs that steps consist of if none fails. The last is the one whose result they have."""
    for step in steps:
        if isinstance(step, Group):
            for member in step.members:
                yield from jobs_in(member)
            yield step
        elif isinstance(step, Run) and not step.on_failure:
            yield step
