"""Administration of a running store's copies and table views."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from openmessaging.broker.draft import Draft
from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import EndCopy, Entry
from openmessaging.broker.replay import copies
from openmessaging.broker.replay.browser import Browser
from openmessaging.model.driver.replay import CopyInfo, TableView


class ReplayAdmin(Browser):
    """Copies and views; each change returns once it is durable."""

    def begin_copy(
        self, name: str, source: str, target: str, bounds: Sequence[tuple[int, int]], keep: bool
    ) -> CopyInfo:
        """Start a copy, or resume the one of that name. Raises as `copies.begin`."""
        return self._copying(
            name, lambda draft, engine: copies.begin(draft, engine, name, source, target, bounds, keep)
        )

    def advance_copy(self, name: str, max_messages: int) -> CopyInfo:
        """Copy about `max_messages` more. Raises as `copies.advance`."""
        return self._copying(
            name, lambda draft, engine: copies.advance(draft, engine, engine.contents, name, max_messages)
        )

    def list_copies(self) -> list[CopyInfo]:
        """Copies under way, and those that are remembered, by name."""
        return self.runner.read(lambda engine: [copy.info for _, copy in sorted(engine.copies.items())])

    def end_copy(self, name: str) -> None:
        """Delete the record of a queue copy. Raises `Code.DESTINATION_NOT_FOUND` if there is none."""

        def decide(engine: Engine, now_ms: int) -> Entry:
            copies.copy_named(engine, name)
            return Entry(now_ms, (EndCopy(name),))

        self.runner.change(decide)

    def open_view(self, destination: str) -> TableView:
        """Open a point-in-time view of a queue. Raises `Code.DESTINATION_NOT_FOUND`."""

        def look(engine: Engine) -> TableView:
            partitions = engine.queue(destination).partitions
            ends = {partition.id: partition.visible for partition in partitions}
            number = self.runner.views.open(ends, self.runner.clock.monotonic())
            return TableView(number, [(partition.start, partition.visible) for partition in partitions])

        return self.runner.read(look)

    def renew_view(self, view_id: int) -> None:
        """Keep a view alive. Raises `Code.BAD_PARAMETER` if it has expired."""
        with self.runner.lock:
            self.runner.views.renew(view_id, self.runner.clock.monotonic())

    def close_view(self, view_id: int) -> None:
        """Close a view."""
        with self.runner.lock:
            self.runner.views.close(view_id)

    def _copying(self, name: str, decide: Callable[[Draft, Engine], Entry]) -> CopyInfo:
        """Apply one step of a copy and return its progress, even if the step ended it."""
        runner, engine = self.runner, self.runner.engine

        def step() -> CopyInfo:
            now_ms = runner.tick_locked()
            copy = engine.copies.get(name)
            entry = decide(Draft(engine, engine.limits, now_ms), engine)
            if entry.operations:
                runner.stage_locked(entry, reserved=False)
            return (copy or engine.copies[name]).info

        info = runner.submit(step)
        assert info is not None
        runner.flush()  # in every flush mode
        return info
