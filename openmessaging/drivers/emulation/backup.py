"""A client's copy of some keys of the shared state, from which it restores them after the system has lost its data.

A marker is a key with a random name that nobody deletes. So a missing marker tells a loss from a deliberate deletion.
"""

from __future__ import annotations

from functools import partial

from openmessaging.drivers.emulation.replica import Replica, View
from openmessaging.drivers.emulation.state import SharedState, logger


class Backup:
    """The keys under a prefix, as this client last read them. Nothing is restored unless some client called `mark`."""

    def __init__(self, state: SharedState, prefix: str) -> None:
        self._state = state
        self._prefix = prefix
        self._marker_prefix = f"marker-{prefix}"
        self._marker: str | None = None
        self._last_view = View(Replica(), 0)
        """It follows its replica until that is replaced, so it also has the changes since the last `scan`."""

    def mark(self, view: View) -> None:
        """Add a marker to the state, unless it has one."""
        if not view.scan(self._marker_prefix):
            view.put(self._marker_prefix + self._state.new_id().hex(), b"")

    async def scan(self) -> dict[str, bytes]:
        """Return the values under the prefix, after restoring them if they were lost. Raises the system's errors."""
        view = await self._state.view()
        while self._marker is not None and view.get(self._marker) is None:
            await self._restore(self._marker)
            view = await self._state.view()

        self._marker = min(view.scan(self._marker_prefix), default=None)
        self._last_view = view
        return view.scan(self._prefix)

    async def _restore(self, marker: str) -> None:
        def put_if_lost(key: str, value: bytes, view: View) -> bool:
            is_lost = view.get(marker) is None and view.get(key) is None
            if is_lost:
                view.put(key, value)
            return is_lost

        for key, value in self._last_view.scan(self._prefix).items():  # Together they may not fit into one update.
            if await self._state.update(partial(put_if_lost, key, value)):
                logger.warning("%s has lost its data: %s is restored", self._state.queue, key)

        # The marker comes last, so that another client takes over if this one dies.
        await self._state.update(partial(put_if_lost, marker, b""))
