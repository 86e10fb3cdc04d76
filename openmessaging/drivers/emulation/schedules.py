"""Emulated schedules: they are kept in the shared state, and the connected clients send their messages.

The rules are those of the broker. Sending an occurrence and advancing to the next are one commit of `commits.py`, so
only one of the clients that find it due sends it.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from openmessaging.broker.draft import Limits
from openmessaging.broker.timers import schedules as rules
from openmessaging.broker.timers.timetable import Schedule
from openmessaging.drivers.emulation.backup import Backup
from openmessaging.drivers.emulation.commits import Commits
from openmessaging.drivers.emulation.layer import Layer, native_of
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.occurrences import OccurrenceSender
from openmessaging.drivers.emulation.replica import View, encoded
from openmessaging.drivers.emulation.state import SharedState, logger, shared_state, state_obstacle
from openmessaging.model.driver.schedule import ScheduleInfo, ScheduleSpec
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.jobs.call import TASK
from openmessaging.model.spi import (
    Capability,
    Driver,
    OutgoingBatch,
    Subscription,
    SubscriptionSpec,
    missing_capability,
)
from openmessaging.system.supervisor import detach, supervise

_PREFIX = "schedule/"
_AT_ONCE = 100
"""Maximum late messages that one commit sends."""
_LOOK_EVERY, _LOOK_FOR_QUEUE_EVERY = 1.0, 5.0
_OVERDUE_MS = 30_000
"""The lateness from which a schedule is reported as having no sender."""
_NO_SENDER = "it is overdue, and no client sends it. Run a worker with tasks or schedules, or one with emulate=schedule"


class Kept(msgspec.Struct, frozen=True, array_like=True):
    """A schedule in the shared state."""

    schedule: Schedule
    commit_id: str = ""
    """The commit of its last messages."""
    problem: str | None = None
    """The error of the last send."""


_kept = msgspec.msgpack.Decoder(Kept).decode


class ScheduleLayer(Layer):
    """The scheduler of a client. It starts sending due messages with the first change of a schedule.

    If `adds` has SCHEDULE, as after `emulate=`, it also starts with the first subscription.
    """

    provides = frozenset((Capability.SCHEDULE,))

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        self._is_built_in = inner.clients_send_schedules
        if self._is_built_in:
            self.emulated = inner.emulated

        sender = inner
        if self._is_built_in and Capability.UNIQUE in self.native.capabilities:
            sender = OccurrenceSender(inner, frozenset()).as_driver()

        external = inner.state_driver
        self._state: SharedState = shared_state(self.native) if external is None else external.schedules
        self._backup = Backup(self._state, _PREFIX)
        self._commits = Commits(self._state, "occurrence", sender)
        self._timer: asyncio.Task[None] | None = None
        self._follower: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._firing: dict[str, asyncio.Task[None]] = {}
        self._retry_ms: dict[str, int] = {}
        """For each schedule that this client failed to send, the time of its next try."""

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it provides one
        """Return why the system cannot hold schedules."""
        return state_obstacle(native_of(inner))

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group."""
        subscription = await self.inner.subscribe(spec)
        if self.adds:
            self.start()
        return subscription

    async def create_schedule(self, spec: ScheduleSpec, replace: bool) -> ScheduleInfo:
        """Create a schedule, or with `replace` change the one of its name.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND`, `Code.MESSAGE_BODY_TOO_LARGE` or
        `Code.BAD_PARAMETER`.
        """
        rules.check_spec(spec)
        needs_priority = "priority" in (spec.record.headers or {}) and not self._job_store_has_priority(spec)
        if needs_priority and Capability.PRIORITY not in self.capabilities:
            raise missing_capability(Capability.PRIORITY, "priority")
        await partitions_of(self.inner, spec.queue)
        drawn = random.SystemRandom().random()  # It identifies the messages, so a seed must not repeat it.

        def decide(view: View) -> Kept:
            if self._is_built_in:
                self._backup.mark(view)

            found = self._find(view, spec.name)
            count = 0 if found else len(view.scan(_PREFIX))
            if not rules.is_new(spec, found.schedule if found else None, replace, count, Limits().max_schedules):
                assert found is not None
                return found
            return _put(view, Kept(rules.begun(spec, view.now_ms, drawn)))

        return _info(await self._change(spec.name, decide))

    async def list_schedules(self) -> list[ScheduleInfo]:
        """Describe all schedules, sorted by name."""
        stored = await self._state.scan(_PREFIX, fresh=True)
        return [self._describe(_kept(data)) for _, data in sorted(stored.items())]

    async def read_schedule(self, name: str) -> ScheduleSpec:
        """Return a schedule's definition, with its message. Raises `Code.DESTINATION_NOT_FOUND`."""
        data = (await self._state.scan(_PREFIX + name, fresh=True)).get(_PREFIX + name)
        if data is None:
            raise rules.no_schedule(name)
        return _kept(data).schedule.spec

    async def pause_schedule(self, name: str, paused: bool) -> ScheduleInfo:
        """Pause a schedule, or resume it with the next occurrence from now. Raises `Code.DESTINATION_NOT_FOUND`."""

        def decide(view: View) -> Kept:
            found = self._named(view, name)
            return _put(view, Kept(rules.toggled(found.schedule, view.now_ms, paused), found.commit_id))

        return _info(await self._change(name, decide))

    async def delete_schedule(self, name: str) -> None:
        """Delete a schedule, but not the messages it has sent. Raises `Code.DESTINATION_NOT_FOUND`."""

        def decide(view: View) -> Kept:
            found = self._named(view, name)
            view.delete(_PREFIX + name)
            return found

        await self._change(name, decide)

    async def close(self) -> None:
        """Stop sending, and close the driver below."""
        try:
            await self.stop()
        finally:
            await self.inner.close()

    async def stop(self) -> None:
        """Stop sending, after the occurrences that are committed."""
        tasks = [task for task in (*self._firing.values(), self._timer, self._follower) if task is not None]
        for task in tasks:
            task.cancel()

        await asyncio.gather(*tasks, return_exceptions=True)
        await self._commits.close()

    def _job_store_has_priority(self, spec: ScheduleSpec) -> bool:
        """Return whether a schedule sends jobs to a broker that has priorities for jobs, but not for messages."""
        is_task = TASK in (spec.record.properties or {})
        return is_task and Capability.PRIORITY not in self.native.capabilities and self.native.job_table is not None

    def _describe(self, kept: Kept) -> ScheduleInfo:
        schedule = kept.schedule
        is_overdue = not schedule.paused and 0 < schedule.next_ms < self._state.now_ms() - _OVERDUE_MS
        if is_overdue and kept.problem is None and self._timer is None:
            return schedule.info(_NO_SENDER)
        return _info(kept)

    def _find(self, view: View, name: str) -> Kept | None:
        data = view.get(_PREFIX + name)
        return None if data is None else _kept(data)

    def _named(self, view: View, name: str) -> Kept:
        found = self._find(view, name)
        if found is None:
            raise rules.no_schedule(name)
        if found.problem is None:  # a failing schedule must stay easy to pause or delete
            self._commits.require_sent(view, found.commit_id)
        return found

    async def _change(self, name: str, decide: Callable[[View], Kept]) -> Kept:
        kept = await self._commits.update(decide)
        self._retry_ms.pop(name, None)
        self.start()
        self._wake.set()
        return kept

    def start(self) -> None:
        """Send due messages from now on."""
        if self._timer is None:
            self._timer = supervise("cron-timer", self._run)
            self._commits.watch()

    async def _run(self) -> None:
        known: dict[bytes, Schedule] = {}
        while True:
            self._wake.clear()
            try:
                found = (await self._backup.scan()).values()
            except OMSRuntimeException as failure:
                logger.debug("the schedules cannot be read now: %s", failure)
            else:
                known = {data: known.get(data) or _kept(data).schedule for data in found}

            uses_schedules = bool(known) or not self.adds
            if uses_schedules and self._follower is None:
                self._follower = supervise("state-follower", self._state.follow)

            pause = _LOOK_EVERY if self._state.exists else _LOOK_FOR_QUEUE_EVERY
            for schedule in known.values():
                name = schedule.spec.name
                if schedule.paused or not schedule.next_ms or name in self._firing:
                    continue
                left = (max(schedule.next_ms, self._retry_ms.get(name, 0)) - self._state.now_ms()) / 1000
                if left > 0:
                    pause = min(pause, left)
                else:
                    self._firing[name] = detach("cron-send", self._fire(schedule.spec))
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._wake.wait()

    async def _fire(self, spec: ScheduleSpec) -> None:
        try:
            await self._commits.run(partial(self._occur, spec, await partitions_of(self.inner, spec.queue)))
            self._retry_ms.pop(spec.name, None)
        except Exception as failure:
            logger.warning("the schedule %s cannot send, and is tried again: %s", spec.name, failure)
            self._retry_ms[spec.name] = self._state.now_ms() + rules.RETRY_MS
            with suppress(OMSRuntimeException):
                await self._state.update(partial(self._report, spec.name, str(failure)))
        finally:
            del self._firing[spec.name]
            self._wake.set()

    def _occur(self, spec: ScheduleSpec, partitions: int, view: View, commit_id: str) -> list[OutgoingBatch]:
        found = self._find(view, spec.name)
        if found is None or found.schedule.spec.queue != spec.queue:
            return []
        if found.schedule.paused or not 0 < found.schedule.next_ms <= view.now_ms:
            return []
        self._commits.require_sent(view, found.commit_id)
        batch, advanced = rules.occurrences(found.schedule, view.now_ms, _AT_ONCE)
        _put(view, Kept(advanced, commit_id))

        outgoing = rules.addressed(found.schedule.spec, batch, partitions)
        if self._job_store_has_priority(found.schedule.spec):
            outgoing.priority = None  # The header stays, and emulated priorities leave the job in its queue.
        return [outgoing]

    def _report(self, name: str, problem: str, view: View) -> None:
        if (found := self._find(view, name)) is not None:
            _put(view, msgspec.structs.replace(found, problem=problem))


def start_scheduler(driver: Any) -> None:
    """Have a driver with `clients_send_schedules` send them, through its emulations if it has any."""
    if isinstance(driver, ScheduleLayer):
        driver.start()
    elif hasattr(type(driver), "scheduler"):  # It is a `SchedulingDriver`, or `AppSchedules`.
        driver.scheduler().start()
    else:  # It is another layer, or the wrapper that applies the timeout.
        start_scheduler(driver.inner)


def _put(view: View, kept: Kept) -> Kept:
    view.put(_PREFIX + kept.schedule.spec.name, encoded(kept))
    return kept


def _info(kept: Kept) -> ScheduleInfo:
    return kept.schedule.info(kept.problem)
