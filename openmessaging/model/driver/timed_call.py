"""The optional, richer form of a blocking driver's `send`, `commit` and `prepare`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

from openmessaging.model.spi import OutgoingBatch, Placement


class TimedCall(ABC):
    """A blocking driver's method that can also be called with a timeout. A plain method has no limit."""

    @abstractmethod
    def __call__(self, *arguments: Any) -> Any:
        """Call the method with the driver's own timeout."""

    @abstractmethod
    def within(self, timeout: float, *arguments: Any) -> Any:
        """Call the method. Raises OMSTimeOutException after `timeout` seconds."""

    def now(self, batch: OutgoingBatch, *_: Any) -> Placement | None:  # noqa: ARG002 - the default has no fast path
        """Store a lone batch by a fast path; or do nothing and return None."""
        return None
