"""The base class of source and sink tasks: their life cycle, plugins and status."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from openmessaging.connectors import chain, plugins
from openmessaging.connectors.converters import Converter
from openmessaging.connectors.interface import Context
from openmessaging.connectors.pipeline import Kind, Pipeline, Sink, Step
from openmessaging.connectors.pipeline.copies import copy_of, ends_of
from openmessaging.connectors.recopy import running_pipeline
from openmessaging.connectors.step import Step as BoundStep
from openmessaging.connectors.worker import queues
from openmessaging.connectors.worker.dead_letters import DeadLetters
from openmessaging.connectors.worker.dead_rows import DeadRows, Outcome
from openmessaging.connectors.worker.errors import ErrorHandler, Stopped, describe, logger, storable
from openmessaging.connectors.worker.member import Member
from openmessaging.connectors.worker.status import State, TaskStatus
from openmessaging.connectors.worker.transforms import Transforms
from openmessaging.model.errors import ErrorKind, OMSRuntimeException

GRACE = 30.0
"""Seconds that a stopping task gets to finish its batch."""


@dataclass
class SourceProgress:
    """Message counts by which sinks in the same process as the source tell that they have all it has sent."""

    sent: int = 0
    """The number of messages in the queues that the sinks read."""
    acknowledged: dict[str, int] = field(default_factory=dict)
    """The number of messages by the name of each sink that has subscribed."""
    ended: bool = False


class Task(ABC):
    """One task of a pipeline. It runs once; a restart makes a new one."""

    converter: Converter

    def __init__(
        self,
        member: Member,
        pipeline: Pipeline,
        task: str,
        revision: str = "",
        production: SourceProgress | None = None,
    ) -> None:
        self.member = member
        self.mq = member.mq
        self.pipeline = pipeline
        self.key = f"{pipeline.name}/{task}"
        self.revision = revision
        self.production = production
        self.name, _, number = task.rpartition("-")
        self.context = Context(pipeline=pipeline.name, task=int(number), directory=pipeline.directory)
        self.status = TaskStatus(task, "source" if self.name == queues.SOURCE else "sink", State.RUNNING, member.id)
        self.stopping = asyncio.Event()
        self.errors = ErrorHandler(self.key, pipeline.errors, self.status, self.stopping, member.intervals.backoff)
        step = pipeline.sinks.get(self.name, pipeline.source)
        assert step is not None
        self.step = step
        self.dead_letters = DeadLetters(self.mq, pipeline, task, step.type)
        self.dead_rows: DeadRows | None = None
        """None in a replay, whose changes are older than all others."""
        self.resources = AsyncExitStack()
        """What is closed when the task ends."""
        self.failure: BaseException | None = None
        self.fenced = False
        """Whether another worker may have taken the task."""
        self.unused = False

    @abstractmethod
    async def work(self) -> None:
        """Move records until the input ends. Raises Stopped once `stopping` is set."""

    async def open(self) -> None:
        """Construct the plugins."""
        self.converter = await self.bind("converter", self.pipeline.converter)
        self.resources.push_async_callback(self.converter.close)

    def start(self) -> None:
        """Start working in the background."""
        self._running = asyncio.create_task(self._run(), name=self.key)
        self._running.add_done_callback(lambda _: self.member.changed.set())

    def stop(self) -> None:
        """Let the task finish its batch and end."""
        if not self.stopping.is_set():
            self.stopping.set()
            timer = asyncio.get_running_loop().call_later(GRACE, self.cancel)
            self._running.add_done_callback(lambda _: timer.cancel())

    def cancel(self) -> None:
        """End the task now. What it has not committed is read again by its successor."""
        self.stopping.set()
        self._running.cancel()

    async def join(self) -> None:
        """Wait until the task has ended."""
        await asyncio.wait([self._running], timeout=GRACE)

    @property
    def has_ended(self) -> bool:
        """Whether it has finished, failed or stopped."""
        return self._running.done()

    def current_status(self) -> TaskStatus:
        """A copy of the status."""
        context = self.context
        behind_ms = context.behind_ms if self.status.state is State.RUNNING else None
        return replace(
            self.status,
            done=int(context.done),
            total=None if context.total is None else int(context.total),
            skipped={storable(str(reason)): int(count) for reason, count in dict(context.skipped).items()},
            behind_ms=None if behind_ms is None else max(int(behind_ms), 0),
        )

    async def note_changes(self, outcomes: list[Outcome]) -> None:
        """Store which rows have a dead letter as their last change, before the changes or letters are passed on."""
        if outcomes and self.dead_rows is not None:
            await self.member.confirm()
            await self.errors.persist(partial(self.dead_rows.note, outcomes))

    async def bind(self, kind: Kind, step: Step) -> Any:
        """The plugin of a step with its settings."""
        # Importing a large library would hold up the heartbeat.
        await asyncio.to_thread(plugins.find, kind, step.type, self.pipeline.directory)
        return plugins.bind(kind, step, self.pipeline.directory)

    async def transforms(self, steps: Sequence[Step], sink: Sink | None = None, fallback: int = 0) -> Transforms:
        """Construct transforms: `steps`, then a sink's condition, then the sink's own.

        `fallback` is the sink's number among the fallbacks, or 0 for the task's own sink.
        """
        made = chain.Chain(copy=copy_of(self.pipeline, sink), ends=ends_of(self.pipeline, sink))
        self.resources.callback(made.close)
        for step in (*steps, *(sink.transforms if sink else ())):
            made.steps.append(BoundStep(step.type, await self.bind("transform", step), step.when, step.settings))
        if sink and sink.when is not None:
            made.steps.insert(len(steps), BoundStep.of_condition(sink.when))
        return Transforms(made, self.errors, self.member.store, f"{self.pipeline.name}/{self.name}", fallback)

    async def prepare_queues(self) -> None:
        """Create the pipeline's queues and groups."""
        async with self.member.preparing:
            await queues.prepare(self.mq, self.pipeline)

    async def note_end(self) -> None:  # noqa: B027 - optional
        """Do what is due after the task has stopped or failed, while no other worker can have taken it."""

    async def _run(self) -> None:
        running_pipeline.set(self.pipeline.name)
        state, text = State.UNASSIGNED, None
        self._log(logging.INFO, "starts")
        try:
            async with self.resources:
                await self.open()
                await self.errors.persist(self.prepare_queues)
                self.dead_rows = DeadRows(self.member.store, self.pipeline.name, self.name)
                await self.errors.persist(self.dead_rows.load)
                await self.work()
            state = State.FINISHED
        except Stopped:
            await self.note_end()
        except (Exception, SystemExit, asyncio.CancelledError) as failure:
            if isinstance(failure, asyncio.CancelledError) and self._running.cancelling():
                raise
            if isinstance(failure, OMSRuntimeException) and failure.kind is ErrorKind.FENCED:
                self.fenced = True
            else:
                self.failure, state, text = failure, State.FAILED, describe(failure)
                await self.note_end()
        finally:
            self.status.state, self.status.error = state, text
            if text is not None:
                self._log(logging.ERROR, f"has failed: {text}")
            elif self.fenced:
                self._log(
                    logging.WARNING,
                    "was taken from this worker, because the worker missed its heartbeats or the store was restored",
                )
            else:
                self._log(logging.INFO, "has finished" if state is State.FINISHED else "has stopped")

    def _log(self, level: int, text: str) -> None:
        if self.member.assignable:  # `run` returns or raises the outcome instead
            logger.log(level, "%s %s", self.key, text)
