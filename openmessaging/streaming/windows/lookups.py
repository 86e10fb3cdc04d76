"""The queues that a job looks values up in."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.records.inference import UNKNOWN
from openmessaging.records.record import Schema
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.consuming.reader import Reader
from openmessaging.streaming.fitting import parts_of
from openmessaging.streaming.rows import MESSAGE_COLUMNS
from openmessaging.streaming.scanning import Scan
from openmessaging.streaming.windows.definition import Definition

_CORRECT = "Replace or delete that row, or copy a captured table again; the job goes on from this window"


class Lookups:
    """Whole queues as Arrow tables, each read again when it has changed. `is_used`: whether the job reads a field."""

    def __init__(
        self, mq: AccessPoint, definition: Definition, registry: str | None, is_used: Callable[[str], bool]
    ) -> None:
        self._mq, self._definition, self._registry, self._is_used = mq, definition, registry, is_used
        self._versions: dict[str, object] = {}
        self._tables: dict[str, Any] = {}

    def current(self) -> dict[str, Any]:
        """The tables by name. Raises as `Scan`, and OMSRuntimeException 1418 if the columns of one are unknown."""
        for name in self._definition.tables:
            version = self._version(self._mq.full(name))
            if self._versions.get(name) != version:
                self._tables[name], self._versions[name] = self._read(name), version
        return self._tables

    def _version(self, queue: str) -> object:
        """A value that changes with a queue's messages. One that is made again may reach the same offsets."""
        driver = self._mq.get_driver()
        offsets, reader = driver.describe_queue(queue).offsets, Reader(driver, queue, 0)
        reader.check(offsets[0][1])
        return offsets, reader.history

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


def _is_mixed(schema: Schema) -> bool:
    return any(each.field_type == "json" and each is not UNKNOWN for each in parts_of(schema))


def _refuse(failure: OMSRuntimeException) -> None:
    failure.next_step = _CORRECT
    raise failure
