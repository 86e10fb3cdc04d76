"""Whether a consumer group has members of release 0.5.0 or earlier.

Of what a member can choose, Kafka shows only its client id. So later releases add a mark to the id of the client that
joins the group. That client neither fetches nor produces, so quotas on bytes still find the id that the user has set.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from openmessaging.system.supervisor import detach

MARK = ",oms=0.6"
"""The end of a member's client id. A comma separates it, because some services read options from the id."""
_MAX_AGE = 60.0
"""Seconds for which an answer is used. A member does not hear of every change: a static member is replaced without a
rebalance, and with `group.protocol=consumer` only those members take part whose partitions move."""
_ANSWER_WITHIN = 10.0
"""Seconds for which a caller waits for an answer."""


class Census:
    """A cached look at a group's members. `read` returns their client ids, or none if that fails."""

    def __init__(self, read: Callable[[], Awaitable[list[str]]]) -> None:
        self._read = read
        self._now = asyncio.get_running_loop().time
        self._answer: asyncio.Task[bool] | None = None
        self._asked_at = 0.0
        self._has_rebalanced = False

    def note_rebalance(self) -> None:
        """Have the next question look at the group again. Any thread may call this."""
        self._has_rebalanced = True

    async def has_earlier_members(self) -> bool:
        """Whether a member lacks the mark, or that is unknown."""
        is_outdated = self._has_rebalanced or self._now() > self._asked_at + _MAX_AGE
        if self._answer is None or is_outdated:
            self._has_rebalanced = False
            self._answer = detach("kafka-census", self._find_unmarked())
            self._asked_at = self._now()

        answer = self._answer
        if not answer.done():
            left = self._asked_at + _ANSWER_WITHIN - self._now()
            await asyncio.wait([answer], timeout=max(left, 0.0))

        is_known = answer.done() and not answer.cancelled() and answer.exception() is None
        return answer.result() if is_known else True

    async def _find_unmarked(self) -> bool:
        client_ids = await self._read()
        return not client_ids or not all(MARK in each for each in client_ids)
