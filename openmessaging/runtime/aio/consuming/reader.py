"""Reading by offset, for everything that keeps a position between two reads."""

from __future__ import annotations

from openmessaging.model.errors import Code, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.spi import Delivery
from openmessaging.runtime.aio.primitives import Driver


class Reader:
    """Reads one partition, and has the store check that the offsets which it has passed still mean the same.

    If they do not, each call raises an error that `is_stale` knows, and the caller starts again with a new reader or
    stops. Other systems, and servers up to 0.3.0, are read without the check.
    """

    def __init__(self, driver: Driver, queue: str, partition: int, history: str = "") -> None:
        self._driver, self.queue, self.partition = driver, queue, partition
        self.history = history
        """See `Page.history`."""
        self.first = 0
        """The partition's first offset at the last checked read."""
        self.partitions = 0
        """The number of the queue's partitions and priority partitions then."""
        self.is_checked = True
        """False once the system is known to have no check."""

    async def read(self, offset: int, max_messages: int, wait: float = 0.0) -> list[Delivery]:
        """As `Driver.read`."""
        found = await self._page(offset, max_messages, wait) if self.is_checked else None
        if found is None:
            found = await self._driver.read(self.queue, self.partition, offset, max_messages, wait)
        return found

    async def check(self, offset: int) -> None:
        """Do the check alone, and from now on rely on all offsets before this one."""
        if self.is_checked:
            await self._page(offset, 0, 0.0)

    async def commit(self, group: str, offset: int) -> bool:
        """Move a group to an offset in one step with the check. Returns False where the system has no check."""
        try:
            if self.history:
                await self._driver.seek_group(self.queue, group, f"read:{self.partition}:{offset}:{self.history}")
        except OMSRuntimeException as failure:
            if failure.code != Code.BAD_PARAMETER or failure.field:
                raise
            return False  # a node of an earlier release leads now
        return bool(self.history)

    async def _page(self, offset: int, max_messages: int, wait: float) -> list[Delivery] | None:
        page = None  # also what a driver returns that has inherited the empty method of `Driver`
        try:
            page = await self._driver.read_page(self.queue, self.partition, offset, max_messages, wait, self.history)
        except OMSRuntimeException as failure:
            if not isinstance(failure, OMSUnsupportException) and failure.field != "operation":
                raise
        if page is None:
            self.is_checked = bool(self.history)  # in a rolling upgrade, the next leader may have the check again
            return None
        self.history, self.first, self.partitions = page.history, page.first, page.partitions
        return page.deliveries
