"""Decides when an app that runs with `--once` has nothing more to do."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from openmessaging.model.spi import GroupInfo, Traits
from openmessaging.runtime.aio.consuming.push import PushConsumer
from openmessaging.tasks.worker.worker import Worker

logger = logging.getLogger("openmessaging.app")

ARRIVAL_SECONDS = 3.0
"""How long an idle app waits for messages that its system has not counted yet, or cannot tell from later retries."""


@dataclass(frozen=True)
class Backlog:
    """What is left for one consumer group, and the consumer that handles it in this process."""

    group: GroupInfo
    consumer: PushConsumer | Worker
    traits: Traits

    def progress(self) -> object:
        """Return a value that changes when messages are handled. Offsets stand still behind a job that waits."""
        if isinstance(self.consumer, Worker):
            return self.group.committed_offsets, self.consumer.ended_attempts

        received = 0 if self.traits.has_current_counts else self.consumer._received()
        return self.group.committed_offsets, received

    def is_being_handled(self) -> bool:
        """Return whether this process holds messages of the group, which run or are about to."""
        return self.consumer._has_messages()

    def has_messages_in_flight(self, quiet_seconds: float) -> bool:
        """Return whether messages are in flight that are worth waiting for, given the time since the app was busy."""
        if self.is_being_handled():
            return True

        may_be_later_retries = self.traits.counts_retries_in_flight and quiet_seconds > ARRIVAL_SECONDS
        return self.group.in_flight > 0 and not may_be_later_retries

    async def has_work(self, quiet_seconds: float) -> bool:
        """Return whether a message that is not in flight can start, given the time since the app was busy."""
        group, consumer = self.group, self.consumer
        if not self.traits.has_current_counts and quiet_seconds <= ARRIVAL_SECONDS:
            return True
        if group.paused or not group.lag:
            return False
        if not isinstance(consumer, Worker):
            return self._due() > 0
        if consumer.is_busy():
            return True
        if not consumer.may_have_blocked_jobs():
            return self._due() > 0

        # The rate limit of a group is waited for, and leaves a claim empty just as the limit of a task does.
        if self._due() and group.rate_limit and quiet_seconds < 1 / group.rate_limit:
            return True
        return await consumer.may_find_job()

    def log_waiting_jobs(self) -> None:
        """Say how many blocked jobs the run leaves, if any."""
        if self._due() and not self.group.paused:
            text = "%d job(s) of %s are left waiting for a limit or a debounce. Run a worker again later"
            logger.warning(text, self._due(), self.group.queue)

    def _due(self) -> int:
        return max(self.group.lag - self.group.in_flight - self.group.retrying, 0)


async def any_has_work(backlogs: list[Backlog], quiet_seconds: float) -> bool:
    """Return whether anything runs or can start. See `Backlog.has_work`."""
    if any(each.has_messages_in_flight(quiet_seconds) for each in backlogs):
        return True

    for backlog in backlogs:
        if await backlog.has_work(quiet_seconds):
            return True
    return False
