"""The queues that a job looks values up in."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from openmessaging.connectors.captured import SNAPSHOT, Copied, table_of
from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.records.inference import UNKNOWN
from openmessaging.records.record import Schema
from openmessaging.runtime.positions import messages_of
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.streaming.capture.completeness import pending_copy
from openmessaging.streaming.capture.manifests import Manifests
from openmessaging.streaming.capture.waiting import PATIENCE, BacklogTimer, CopyPending, StallTimer, check_has_started
from openmessaging.streaming.fitting import parts_of
from openmessaging.streaming.rows import MESSAGE_COLUMNS
from openmessaging.streaming.scanning import Scan
from openmessaging.streaming.windows.definition import Definition

logger = logging.getLogger("openmessaging.app")
_CORRECT = "Replace or delete that row, or copy a captured table again; the job goes on from this window"


class Lookups:
    """Whole queues as Arrow tables, each read again when it has changed. `is_used`: whether the job reads a field."""

    def __init__(
        self, mq: AccessPoint, definition: Definition, registry: str | None, is_used: Callable[[str], bool]
    ) -> None:
        self._mq, self._definition, self._registry, self._is_used = mq, definition, registry, is_used
        self._versions: dict[str, object] = {}
        self._tables: dict[str, Any] = {}
        self._queues = {name: _Queue(mq.get_driver(), mq.full(name)) for name in definition.tables}
        self._expected_until: float | None = None
        self._overdue: set[tuple[str, str]] = set()
        """The queues and pipelines that the job has given up waiting for."""

    def expect_pipelines(self, now: float) -> None:
        """Wait a while for queues that nothing has used yet, since their pipelines may be starting with the job."""
        self._expected_until = now + PATIENCE

    def check_copies(self, now: float) -> None:
        """Raise CopyPending if a table is being copied or is catching up. `now` is monotonic, in seconds."""
        for queue in self._queues.values():
            queue.check_copy(now)
        if self._expected_until is not None:
            self._await_pipelines(has_time=now < self._expected_until)
        self._await_backlogs(now)

    def current(self) -> dict[str, Any]:
        """Return the tables by name.

        Raises CopyPending, as `Scan`, and OMSRuntimeException (`Code.BAD_PARAMETER`) if the columns of one are unknown.
        """
        for name, queue in self._queues.items():
            version = queue.version()
            if self._versions.get(name) == version:
                continue
            try:
                self._tables[name], self._versions[name] = self._read(name), version
            except CopyPending:
                queue.unfinished_version = version
                raise
        return self._tables

    def _await_pipelines(self, *, has_time: bool) -> None:
        unused = [self._mq.full(name) for name, queue in self._queues.items() if queue.is_unused()]
        if unused and has_time:
            raise CopyPending(unused[0], "", pending_copy())

        self._expected_until = None
        for name in unused:
            text = "window %s goes on with an empty table, since %s has no message and no pipeline has announced any"
            logger.warning(text, self._definition.name, name)

    def _await_backlogs(self, now: float) -> None:
        overdue = {(name, pipeline) for name, queue in self._queues.items() for pipeline in queue.backlog.check(now)}
        for name, pipeline in sorted(overdue - self._overdue):
            text = "window %s goes on, but %s may be out of date: its capture is stopped or behind. See `%s`"
            logger.warning(text, self._definition.name, self._mq.full(name), f"oms connect status {pipeline}")
        self._overdue = overdue

    def _read(self, name: str) -> Any:
        kind = self._definition.schemas.get(name)
        scan = Scan(
            self._mq,
            name,
            changes=False,
            schema=kind,
            infer_all=True,
            registry=self._registry,
            on_unreadable=_refuse,
            _is_used=self._is_used,
            _patience=None,
        )
        if len(scan._rows.names) == len(MESSAGE_COLUMNS):
            if name in self._tables:
                return self._tables[name].schema.empty_table()
            text = f"the columns of {scan.queue} are unknown, because it has no message"
            raise bad_argument(text, next_step="Declare them with schema=, or send one", field="schema")
        for field in () if kind else scan._rows.bodies.schema.fields:
            if _is_mixed(field.schema) and self._is_used(field.name):  # as JSON text it would match nothing
                text = f"{scan.queue} has a row whose field {field.name!r} is of another type than in the others"
                raise bad_argument(
                    text, next_step=f"{_CORRECT}. Or declare the field as Any in schema=", field="tables"
                )
        return scan.to_arrow()


class _Queue:
    """What a job can tell of a lookup queue without reading it whole."""

    def __init__(self, driver: BlockingDriver, name: str) -> None:
        self._driver = driver
        self._name = name
        self._manifests = Manifests(driver, name)
        self._timer = StallTimer()
        self.backlog = BacklogTimer(name, self._manifests)
        self.unfinished_version: object = None
        """The last version whose reading has found only a part of a copy."""

    def version(self) -> object:
        """Return a value that changes with its messages and manifests."""
        self._manifests.refresh()
        offsets = self._driver.describe_queue(self._name).offsets
        reader = Reader(self._driver, self._name, 0)
        reader.check(offsets[0][1])  # a queue that is made again may reach the same offsets
        return offsets, reader.history, self._manifests.valid, self._manifests.dead_letters, self._manifests.failed

    def is_unused(self) -> bool:
        """Return whether it has neither a manifest nor a message."""
        return not self._manifests.valid and not self._driver.describe_queue(self._name).messages

    def check_copy(self, now: float) -> None:
        """Raise CopyPending while a copy makes progress. Once it has stalled, the verdict of a reading decides."""
        self._manifests.refresh()
        check_has_started(self._name, self._manifests, self._timer, now)
        if copying := self._manifests.copying:
            is_stalled = self._timer.is_stalled(self._manifests.progress, now)
            if not is_stalled or self.version() == self.unfinished_version:
                problem = pending_copy(copying[0].pipeline)
                raise CopyPending(self._name, copying[0].table, problem, is_stalled=is_stalled)
        elif self._manifests.valid:
            self._timer = StallTimer()
        else:
            self._check_last_messages(now)

    def _check_last_messages(self, now: float) -> None:
        """Look for a copy whose source writes no manifest."""
        offsets = self._driver.describe_queue(self._name).offsets
        if self._timer.is_stalled(offsets, now):
            return

        for partition, (_, end) in enumerate(offsets):
            last = self._driver.read_before(self._name, partition, end)
            messages = messages_of([last]) if last else []
            properties = (messages[-1].record.properties if messages else None) or {}
            if properties.get(SNAPSHOT) == Copied.MORE:
                raise CopyPending(self._name, table_of(properties), pending_copy())


def _is_mixed(schema: Schema) -> bool:
    return any(each.field_type == "json" and each is not UNKNOWN for each in parts_of(schema))


def _refuse(failure: OMSRuntimeException) -> None:
    failure.next_step = _CORRECT
    raise failure
