"""`KeyedReads` for a system that answers many requests in one round trip, from an index that follows its queues."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import NamedTuple, cast

from openmessaging.model.jobs.keys import KeyPage
from openmessaging.model.jobs.operations import NotePage
from openmessaging.system.batching import Batcher

_REQUEST_BYTES = 4_096
"""What a request counts for in a batch, so that one has at most 256."""


class KeyRequest(NamedTuple):
    """A call of `read_key` or `list_keys`."""

    queue: str
    partition: int
    key: str
    """The key to read, or the subject to list."""
    start: int
    """The lowest offset of interest."""
    is_list: bool


Answer = KeyPage | NotePage | None
"""The page for a request, or None if the index has not caught up with its queue yet."""


class KeyIndex(ABC):
    """Makes one call at a time, with all the requests that have come meanwhile.

    A request never joins a call that is under way, so its answer has every send that was confirmed before it.
    """

    def __init__(self) -> None:
        self._batcher = Batcher(self._answer)

    async def read_key(self, queue: str, partition: int, key: str, start: int) -> KeyPage:
        """See `KeyedReads.read_key`."""
        request = KeyRequest(queue, partition, key, max(start, 0), is_list=False)
        return cast(KeyPage, await self._ask(request))

    async def list_keys(self, queue: str, partition: int, subject: str, after: int) -> NotePage:
        """See `KeyedReads.list_keys`."""
        request = KeyRequest(queue, partition, subject, max(after + 1, 0), is_list=True)
        return cast(NotePage, await self._ask(request))

    async def _ask(self, request: KeyRequest) -> KeyPage | NotePage:
        while True:
            page = await self._batcher.submit(request, _REQUEST_BYTES)
            if page is not None:
                return page

    @abstractmethod
    async def _answer(self, requests: list[KeyRequest]) -> list[Answer]:
        """Answer each request. An index that is behind its queue must advance by a step."""
