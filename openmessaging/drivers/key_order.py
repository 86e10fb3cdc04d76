"""Per-key order within one consumer. Drivers import it from `consuming`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from openmessaging.drivers.consuming import Received


class KeyOrder:
    """Per-key ordering within one consumer: one message per key is in flight, and the rest queue behind it.

    The system must route all messages of a key to the same consumer of a group.
    """

    def __init__(self) -> None:
        self._queues: dict[str, deque[Received]] = {}
        self.waiting = 0
        """The number of queued messages."""

    def arrive(self, message: Received) -> bool:
        """Return True if the message can be delivered now; otherwise queue it."""
        key = message.record.message_key
        if key is None:
            return True
        queue = self._queues.get(key)
        if queue is None:
            self._queues[key] = deque()
            return True
        queue.append(message)
        self.waiting += 1
        return False

    def done(self, message: Received) -> Received | None:
        """Mark a message as settled and return the next one of its key, if any."""
        key = message.record.message_key
        queue = None if key is None else self._queues.get(key)
        if key is None or queue is None:
            return None
        if not queue:
            del self._queues[key]
            return None
        self.waiting -= 1
        return queue.popleft()

    def drop(self, gone: Callable[[Received], bool]) -> list[Received]:
        """Remove and return the queued messages that match `gone`. Keys with a message in flight stay blocked."""
        dropped: list[Received] = []
        for key, queue in self._queues.items():
            dropped += filter(gone, queue)
            self._queues[key] = deque(message for message in queue if not gone(message))
        self.waiting -= len(dropped)
        return dropped

    def clear(self) -> None:
        """Drop all queued messages, after the broker has taken them back."""
        self._queues.clear()
        self.waiting = 0
