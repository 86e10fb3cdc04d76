"""The `dlt` source."""

from __future__ import annotations

import copy
import datetime
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated, Any

import msgspec
from dlt.common import json
from dlt.common.configuration.container import Container
from dlt.common.configuration.resolve import inject_section
from dlt.common.json import DECODERS
from dlt.common.pipeline import StateInjectableContext
from dlt.common.schema import Schema
from dlt.common.utils import map_nested_values_in_place
from dlt.extract import DltResource, DltSource, Incremental
from dlt.extract.pipe_iterator import PipeIterator
from dlt.extract.source import SourceInjectableContext, SourceSchemaInjectableContext

from openmessaging.connectors import plugins
from openmessaging.connectors.builtin.dlt.errors import classify
from openmessaging.connectors.interface import Checkpoint, ConnectException, Context
from openmessaging.records.record import Record

_PARTITION = "state"
_BATCH_RECORDS = 1000
_USUAL_MARKS = {chr(0xF026 + number): decode for number, decode in enumerate(DECODERS)}
_SHORT_NAMES = {
    "rest_api": "dlt.sources.rest_api:rest_api_source",
    "sql_database": "dlt.sources.sql_database:sql_database",
    "sql_table": "dlt.sources.sql_database:sql_table",
}


def extract(
    context: Context,
    *,
    source: str,
    arguments: dict[str, Any] | None = None,
    resources: list[str] | None = None,
    incremental: dict[str, str] | None = None,
    interval: Annotated[float, msgspec.Meta(gt=0)] | None = None,
) -> Iterator[list[Record] | Checkpoint]:
    """Runs a dlt source or resource. dlt's state is the offset, and is stored after each complete pass.

    Args:
        source: The dlt source to run. Use `rest_api`, `sql_database`, `sql_table`, or `module:function` for any other.
        arguments: The keyword arguments of the source's function.
        resources: The resources to read. By default, the source's own selection is read.
        incremental: For each resource without a cursor of its own, the field whose value grows, such as
            `{orders: updated_at}`.
        interval: The seconds between two passes. Without this setting, the source ends after one pass.
    """
    offset = context.offsets.get(_PARTITION) or {}
    while True:
        try:
            state = {"sources": map_nested_values_in_place(_typed, json.typed_loads(json.dumps(offset)))}
            # dlt keeps these contexts by thread, and this generator has a thread of its own.
            with Container().injectable_context(StateInjectableContext(state=state)):
                factory = plugins.load(_SHORT_NAMES.get(source, source), context.directory)
                made = factory(**copy.deepcopy(arguments or {}))
                yield from _records(_select(made, resources, incremental or {}))
        except Exception as error:
            raise classify(error, f"The dlt source {source}") from error
        # A cursor is the highest value seen, so in the middle of a pass it may be ahead of unread rows.
        offset = json.loads(json.typed_dumps(state["sources"]))
        yield Checkpoint(_PARTITION, offset)
        if interval is None:
            return
        deadline = time.monotonic() + interval
        while (left := deadline - time.monotonic()) > 0:
            time.sleep(min(left, 0.25))
            yield []


def _typed(value: Any) -> Any:
    """A value of an offset that may have been stored before DLT_JSON_TYPED_PUA_START gave dlt other marks for types."""
    if isinstance(value, str) and value[1:] and (decode := _USUAL_MARKS.get(value[0])):
        with suppress(ValueError, ArithmeticError):
            return decode(value[1:])
    return value


def _select(source: Any, resources: list[str] | None, cursors: dict[str, str]) -> Any:
    if isinstance(source, DltResource):
        source = DltSource(Schema("resource"), source.section or source.name, [source])
    if not isinstance(source, DltSource):
        raise ConnectException(f"it returned a {type(source).__name__}. Decorate it with dlt.source or dlt.resource")
    if unknown := {*(resources or ()), *cursors} - source.resources.keys():
        raise ConnectException(f"there is no resource {min(unknown)}. Choose from: {', '.join(source.resources)}")
    for name, cursor in cursors.items():
        source.resources[name].apply_hints(incremental=Incremental(cursor))
    return source.with_resources(*resources) if resources else source


def _records(source: Any) -> Iterator[list[Record]]:
    # Iterating over the source itself would not tell which resource a row is from.
    with (
        inject_section(source._get_config_section_context()),
        Container().injectable_context(SourceInjectableContext(source)),
        Container().injectable_context(SourceSchemaInjectableContext(source.schema)),
        PipeIterator.from_pipes(source.resources.selected_pipes) as pages,
    ):
        for page in pages:
            resource = source.resources[page.pipe.name]
            hints = {**resource._hints, **getattr(page.meta, "hints", {})}
            table = getattr(page.meta, "table_name", None) or hints.get("table_name") or resource.name
            if hasattr(page.meta, "hints") and not page.meta.create_table_variant:
                resource.merge_hints(page.meta.hints)  # they hold for the following pages too
            rows = _rows(page.item)
            for start in range(0, len(rows) or 1, _BATCH_RECORDS):
                yield [_record(row, table, hints) for row in rows[start : start + _BATCH_RECORDS]]


def _rows(item: Any) -> list[Any]:
    if isinstance(item, list):
        return [row for part in item for row in _rows(part)]
    if hasattr(item, "to_pylist"):  # Arrow
        return list(item.to_pylist())
    if hasattr(item, "iloc"):  # pandas
        return list(item.to_dict("records"))
    return [item.model_dump() if hasattr(item, "model_dump") else item]


def _record(row: Any, table: Any, hints: dict[str, Any]) -> Record:
    table, names, columns = (
        hint(row) if callable(hint) else hint for hint in (table, hints.get("primary_key"), hints.get("columns"))
    )
    names = [names] if isinstance(names, str) else names
    names = names or [name for name, column in (columns or {}).items() if column.get("primary_key")]
    data = _plain(row)
    key = {name: data[name] for name in names} if names and all(name in data for name in names) else None
    return Record(data, key, extensions={"table": table})


def _plain(value: Any) -> Any:
    """A value with the standard library's dates in place of subclasses, such as those of pendulum, which dlt uses."""
    if isinstance(value, dict):
        return {str(name): _plain(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    for kind in (datetime.datetime, datetime.date, datetime.time):
        if isinstance(value, kind):
            return kind.fromisoformat(value.isoformat())
    return value
