"""The stores that a supervisor owns in the place of its workers."""

from __future__ import annotations

import threading
from collections.abc import Hashable
from typing import Any

import msgspec

from openmessaging.broker.options import StoreOptions
from openmessaging.drivers.embedded.factory import SharedStore


class KeptStores:
    """Keeps each store open while a worker uses it. Thread-safe; the methods block."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._stores: dict[str, tuple[SharedStore, set[Hashable]]] = {}

    def keep(self, worker: Hashable, directory: str, options: dict[str, Any]) -> None:
        """Add a user to a store, and own it unless another process does. Raises as `open_store`."""
        wanted = msgspec.convert(options, StoreOptions)
        with self._lock:
            shared, workers = self._stores.setdefault(directory, (SharedStore(directory, wanted), set()))
            workers.add(worker)
            if len(workers) == 1 and wanted != shared.options:  # the successor of a killed worker has newer code
                shared.close()
            if shared.store is None:
                shared.options = wanted
                shared.own()

    def release(self, worker: Hashable, directory: str | None = None) -> None:
        """Remove a user from a store (None: from all), which closes after the last."""
        with self._lock:
            for key, (shared, workers) in list(self._stores.items()):
                if directory in (key, None):
                    workers.discard(worker)
                    if not workers:
                        del self._stores[key]
                        shared.close()
