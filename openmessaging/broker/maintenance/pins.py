"""Pins that protect data during long reads: backups block reclaiming, table views limit compaction."""

from __future__ import annotations

from openmessaging.model.errors import Code, error


class BackupPins:
    """A store's running backups. Each expires `SECONDS` after its last use. Not thread-safe."""

    SECONDS = 60.0

    def __init__(self) -> None:
        self._pins: dict[int, tuple[bytes, float]] = {}
        self._next = 1

    def begin(self, state: bytes, now: float) -> int:
        """Pin a state snapshot; return the pin's id."""
        number, self._next = self._next, self._next + 1
        self._pins[number] = state, now + self.SECONDS
        return number

    def set_state(self, number: int, state: bytes, now: float) -> None:
        """Replace the state of a pin. Raises as `use`."""
        self.use(number, now)
        self._pins[number] = state, now + self.SECONDS

    def use(self, number: int, now: float) -> bytes:
        """Renew a pin and return its state. Raises `Code.BAD_PARAMETER` if it has expired."""
        state, deadline = self._pins.get(number, (b"", 0.0))
        if deadline <= now:
            text = f"this backup has expired: it was not read for {self.SECONDS:g} s"
            raise error(Code.BAD_PARAMETER, text, next_step="Start the backup again", field="backup_id")
        self._pins[number] = state, now + self.SECONDS
        return state

    def end(self, number: int) -> None:
        """Release a pin. Idempotent."""
        self._pins.pop(number, None)

    def any(self, now: float) -> bool:
        """Whether any pin is active."""
        if self._pins:
            self._pins = {number: pin for number, pin in self._pins.items() if pin[1] > now}
        return bool(self._pins)


class Views:
    """A store's open table views. Each expires `SECONDS` after its last use. Not thread-safe."""

    SECONDS = 60.0

    def __init__(self) -> None:
        self._views: dict[int, tuple[dict[int, int], float]] = {}
        self._next = 1

    def open(self, ends: dict[int, int], now: float) -> int:
        """A view of partitions (by id) up to an offset each; returns its number."""
        number, self._next = self._next, self._next + 1
        self._views[number] = ends, now + self.SECONDS
        return number

    def renew(self, number: int, now: float) -> None:
        """Keep a view alive. Raises `Code.BAD_PARAMETER` if it has expired."""
        ends, deadline = self._views.get(number, ({}, 0.0))
        if deadline <= now:
            text = f"this table view has expired: it was not used for {Views.SECONDS:g} s"
            raise error(Code.BAD_PARAMETER, text, next_step="Read the table again", field="view")
        self._views[number] = ends, now + self.SECONDS

    def close(self, number: int) -> None:
        """Close a view. Idempotent."""
        self._views.pop(number, None)

    def earliest_end(self, partition_id: int, now: float) -> int | None:
        """The lowest end offset among a partition's open views; None without any."""
        for number in [number for number, (_, deadline) in self._views.items() if deadline <= now]:
            del self._views[number]
        return min((ends[partition_id] for ends, _ in self._views.values() if partition_id in ends), default=None)
