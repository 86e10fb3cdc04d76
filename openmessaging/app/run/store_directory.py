"""Notices that the directory of a running app's store has been deleted or replaced.

The store's owner goes on with the files that it has open, so nothing fails, but new senders never reach it.
"""

from __future__ import annotations

import os
from contextlib import suppress

from openmessaging.drivers.embedded.ownership import directory_of
from openmessaging.storage.lock import LOCK


class StoreDirectory:
    """Remembers the lock file of an open store, which is never removed. Other systems have no problems here."""

    def __init__(self, url: str) -> None:
        self._path = directory_of(url) or ""
        self._lock: os.stat_result | None = None
        if self._path:
            with suppress(OSError):
                self._lock = self._stat_lock()

    def problems(self) -> list[str]:
        """Say that the store is no longer the one that was opened, if that is so."""
        return [f"the store {self._path} has been deleted or replaced"] if self._is_replaced() else []

    def _is_replaced(self) -> bool:
        if self._lock is None:
            return False

        try:
            return not os.path.samestat(self._lock, self._stat_lock())
        except OSError as failure:
            return isinstance(failure, FileNotFoundError)

    def _stat_lock(self) -> os.stat_result:
        return os.stat(os.path.join(self._path, LOCK))
