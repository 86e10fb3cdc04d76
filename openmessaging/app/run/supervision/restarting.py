"""Decides when a worker can no longer do its work, so that it has to stop and be started again.

A consumer never subscribes anew to a deleted queue or group. A new start does, and also creates what the app declares.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NoReturn

from openmessaging.app.run.polling import QueuePoller
from openmessaging.app.run.providing import OWNERS, schedule_owners
from openmessaging.app.run.supervision import channel
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.runtime.state import NEEDS_RESTART, STOPPED_RECEIVING
from openmessaging.system import supervisor

if TYPE_CHECKING:
    from openmessaging.app.application import App

logger = logging.getLogger("openmessaging.app")


class RestartCheck:
    """Watches a running app, and sets `stop` once it has a problem that only a restart cures."""

    def __init__(self, app: App, stop: asyncio.Event) -> None:
        self._app = app
        self._running = app.running
        self._access_point = app.running.access_point
        self._directory = app.running.directory
        self._intervals = self._access_point.intervals
        self._stop = stop
        self._reason = ""
        self._schedules: set[str] = set()
        """The app's schedules that the store had at the last check."""

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch inside this block."""
        tasks = [supervisor.supervise("restart-check", self._watch_health)]
        if self._app.schedules:
            tasks.append(supervisor.supervise("schedule-check", self._watch_schedules))

        try:
            yield
        finally:
            for task in tasks:
                task.cancel()

    def raise_if_needed(self) -> None:
        """Raise `ErrorKind.UNAVAILABLE` if the app was stopped because it could no longer work."""
        if self._reason:
            text = f"the app has stopped because it could no longer work: {self._reason}"
            raise error(Code.SERVICE_NOT_AVAILABLE, text, next_step="Start it again, as `oms run` does by itself")

    async def _watch_health(self) -> None:
        # A single failure is reported for a while, so only a problem that lasts longer than that has come again.
        receiving = _Lasting(2 * self._intervals.recent)
        background = _Lasting(2 * supervisor.RECOVERED_AFTER)
        pause = self._intervals.retry

        problems: list[str] = []
        while not problems:
            await asyncio.sleep(pause)
            for problem in self._directory.problems():
                self._exit_at_once(problem)

            problems = receiving.update(self._broken_subscriptions(), pause)
            problems += background.update(supervisor.problems(), pause)
            if reason := self._running.restart_reason():
                problems.append(reason)

        self._give_up("; ".join(problems))

    async def _watch_schedules(self) -> None:
        """Notice an emptied store. Drivers subscribe to it again, so nothing fails, but no schedule would ever fire."""
        poller = QueuePoller(await self._access_point.get_driver(), self._access_point.full(OWNERS))
        while not await self._has_lost_schedules():
            await poller.wait_for_change(self._intervals.schedules)

        self._give_up("the store has lost the app's schedules")

    async def _has_lost_schedules(self) -> bool:
        try:
            owners = await schedule_owners(self._access_point)
        except OMSRuntimeException:  # The store is away, or does not let this app record its schedules.
            return False

        before = self._schedules
        self._schedules = {name for name, title in owners.items() if title == self._app.title}
        return bool(before) and before.isdisjoint(owners)

    def _give_up(self, reason: str) -> None:
        logger.error("%s needs a restart: %s", self._app.title, reason)
        self._reason = reason
        self._app._tell_supervisor(channel.Restart())
        self._stop.set()

    def _exit_at_once(self, reason: str) -> NoReturn:
        """End as in a crash, because closing the old store would write its snapshot into the new one."""
        logger.error("%s exits at once, because %s. Start it again", self._app.title, reason)
        self._app._tell_supervisor(channel.StoreReplaced())
        os._exit(1)

    def _broken_subscriptions(self) -> list[str]:
        broken = [each for each in self._app.health().reasons if each.endswith((NEEDS_RESTART, STOPPED_RECEIVING))]
        return [each.removesuffix(NEEDS_RESTART) for each in broken]


class _Lasting:
    """Holds problems back until there have been some for `patience` seconds without a break."""

    def __init__(self, patience: float) -> None:
        self._patience = patience
        self._seconds = 0.0

    def update(self, problems: list[str], elapsed: float) -> list[str]:
        if not problems:
            self._seconds = 0.0
            return []

        self._seconds += elapsed
        return problems if self._seconds >= self._patience else []
