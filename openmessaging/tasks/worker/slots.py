"""`AttemptSlots`: which of a worker's attempts have a slot, and which wait for something else without one."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.slots import Share
from openmessaging.tasks.worker.gathering import Gathering


class AttemptSlots:
    """The slots of one queue's attempts.

    `wake` has the worker use a slot that has become free, and `notify` only has its loop look again.
    """

    def __init__(
        self, share: Share, gathering: Gathering, wake: Callable[[], None], notify: Callable[[], None]
    ) -> None:
        self.taken: set[object] = set()
        """The attempts that have a slot."""
        self.aside: set[object] = set()
        """The attempts that wait for another run of their job, their turn, or the broker to take their next steps."""
        self.ending: dict[object, ReceivedMessage] = {}
        """The attempts that keep their slots only until the store has their outcomes, with their messages."""
        self._share = share
        self._gathering = gathering
        self._wake = wake
        self._notify = notify
        self._returning: deque[tuple[object, asyncio.Future[bool]]] = deque()

    def free(self, attempt: object) -> None:
        """Let the next job start. This does nothing if the attempt has no slot."""
        if attempt not in self.taken:
            return

        self.taken.remove(attempt)
        if self.ending.pop(attempt, None) is None:
            self._gathering.slot_freed()
        self._share.give()
        self._wake()

    def offer(self, attempt: object, message: ReceivedMessage) -> None:
        """Let the worker claim the next job for a slot while the outcome of its attempt is on its way to the store."""
        if attempt in self.taken and attempt not in self.ending:
            self.ending[attempt] = message
            self._gathering.slot_freed()
            self._notify()

    def set_aside(self, attempt: object) -> None:
        """Have the worker go on with other jobs, however long an attempt waits."""
        self.aside.add(attempt)
        self.free(attempt)
        self._wake()

    async def take_again(self, attempt: object) -> bool:
        """Wait until an attempt has a slot. Returns False if the worker starts no more jobs."""
        if attempt in self.taken:
            return True

        answer = asyncio.get_running_loop().create_future()
        self._returning.append((attempt, answer))
        self._wake()
        return bool(await answer)

    def serve_returning(self, *, may_start: bool) -> None:
        """Give free slots to the attempts that wait in `take_again`, or refuse them all unless jobs `may_start`."""
        while self._returning:
            attempt, answer = self._returning[0]
            is_wanted = may_start and not answer.cancelled()
            if is_wanted and not self._share.take():
                return

            self._returning.popleft()
            if is_wanted:
                self.aside.discard(attempt)
                self.taken.add(attempt)
            if not answer.cancelled():
                answer.set_result(is_wanted)

    def forget(self, attempt: object) -> None:
        """Forget an attempt that has ended."""
        self.aside.discard(attempt)
        self.free(attempt)
