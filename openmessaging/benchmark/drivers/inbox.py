"""A buffer between a client's callbacks and a consumer."""

from __future__ import annotations

import asyncio


class Inbox[T]:
    """The received messages that one consumer has yet to take. It belongs to the event loop's thread."""

    def __init__(self) -> None:
        self._items: list[T] = []
        self._changed = asyncio.Event()
        self._failure: Exception | None = None

    def put(self, item: T) -> None:
        """Add a message."""
        self._items.append(item)
        self._changed.set()

    def fail(self, failure: Exception) -> None:
        """Fail the consumer, after it has taken the buffered messages."""
        self._failure = failure
        self._changed.set()

    async def take(self) -> list[T]:
        """Wait for a message, and return all that are buffered."""
        await self._changed.wait()
        if self._failure is None:
            self._changed.clear()
        elif not self._items:
            raise self._failure
        items, self._items = self._items, []
        return items
