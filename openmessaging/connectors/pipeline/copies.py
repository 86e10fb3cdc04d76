"""Tells which sinks of a pipeline keep a copy of a table, and which only pass on events."""

from __future__ import annotations

import re
from typing import NamedTuple

from openmessaging.connectors.captured import INFERRED, MOVED, Inferred
from openmessaging.connectors.following.rows import Copy
from openmessaging.connectors.pipeline.definition import Pipeline, Sink, Step
from openmessaging.records.record import Record
from openmessaging.runtime.aio.consuming.consumer import matches

CDC = ("postgres_cdc", "mysql_cdc")
TABLE_SINKS = ("sql", "dlt")
_WITHOUT_OPERATIONS = ("http", "stdout", "null")
"""The sinks in whose output a delete looks like a row."""
_WITHOUT_KEYS = (*_WITHOUT_OPERATIONS, "file")
"""The sinks that write neither the key nor the headers of a record that has data."""
_ONE_FILE = re.compile(r"[^*?\[]*\w\.\w+")
"""Matches a path that has a file extension and no wildcard."""


class Ends(NamedTuple):
    """Where the records of a chain come from and go to."""

    source: str = ""
    """The type of the pipeline's source, if it has one."""
    passes_keys: bool = False
    """Whether the key and the headers of a record are written anywhere."""
    writes_tables: bool = False
    """Whether a sink makes columns of the key's fields."""
    has_one_layout: bool = False
    """Whether the source reads one query or one file, so that all records have the same columns."""
    source_names: tuple[str, ...] = ()
    """The words in the source's settings that may be the name of a table."""
    follows_transforms: bool = False
    """Whether the chain is a sink's, and its records have passed through transforms before the queue."""

    @property
    def checks_columns(self) -> bool:
        """Whether the names of all hidden columns are checked against the source's tables when the pipeline starts.

        This is false for a sink that follows other transforms, because those may have added or renamed columns.
        """
        return self.reads_tables and not self.follows_transforms

    @property
    def reads_tables(self) -> bool:
        """Whether the source is a database."""
        return self.source in (*CDC, "sql")


def ends_of(pipeline: Pipeline, sink: Sink | None = None) -> Ends:
    """Return the ends of a sink's chain, by default those of the chain before the queue."""
    types = set()
    pending = [sink] if sink else list(pipeline.sinks.values())
    while pending:
        each = pending.pop()
        types.add(each.type)
        pending += [each.fallback] if each.fallback else []

    passes_keys = sink is None or not types.issubset(_WITHOUT_KEYS)
    writes_tables = not types.isdisjoint(TABLE_SINKS)
    source = pipeline.source or Step("")
    follows_transforms = bool(sink and pipeline.transforms)  # they may add fields to only some records
    has_one_layout = _has_one_layout(source) and not follows_transforms
    return Ends(source.type, passes_keys, writes_tables, has_one_layout, _source_names(source), follows_transforms)


def _has_one_layout(source: Step) -> bool:
    reads_one_file = source.type == "file" and _ONE_FILE.fullmatch(str(source.settings.get("path")))
    return source.type == "sql" or bool(reads_one_file)


def _source_names(source: Step) -> tuple[str, ...]:
    if source.type == "queue":  # Debezium names its topics `server.schema.table`
        return (str(source.settings.get("queue")).rpartition(".")[2],)
    if source.type == "sql":
        return tuple(re.findall(r"\w+", str(source.settings.get("query") or "")))
    return ()


def copy_of(pipeline: Pipeline, sink: Sink | None = None) -> Copy | None:
    """Return the copy that a sink keeps, by default the one in the queue. A sink of events has none."""
    sinks = pipeline.sinks.values() if sink is None else [sink]
    key_fields = frozenset(name for each in sinks if each.type in TABLE_SINKS for name in _key_fields(each))

    steps = (*pipeline.transforms, *(sink.transforms if sink else ()))
    copied = [step.settings for step in steps if step.type == "header_from" and step.settings.get("part") != "key"]
    headers = frozenset(name for settings in copied for name in settings["fields"].values())
    if sink is None:
        return Copy(key_fields=key_fields, column_headers=headers)
    if _takes_events(pipeline, sink):
        return None

    return Copy(not merges_queues(pipeline, sink), _applies_deletes(sink), key_fields, headers)


def wants(pipeline: Pipeline, sink: Sink, record: Record) -> bool:
    """Return whether a record is for a sink. Only a delete that transforms have inferred may not be."""
    notes = record.extensions or {}
    if INFERRED not in notes or not record.operation:
        return True
    if _takes_events(pipeline, sink):
        return False
    if notes[INFERRED] == Inferred.POLL and not _applies_deletes(sink):
        return False

    # Queues are read in no order, so this delete could undo the write that its row has got through another one.
    is_read_elsewhere = MOVED in notes and reads(pipeline, notes[MOVED])
    return not (is_read_elsewhere and merges_queues(pipeline, sink) and not selects_queues(sink))


def reads(pipeline: Pipeline, queue: str) -> bool:
    """Return whether the sinks of a pipeline read a queue."""
    return any(each == queue or matches(each, queue) for each in pipeline.queues)


def rereads(source: Step) -> bool:
    """Return whether a source polls a table in a way that reads a changed row again."""
    given = {name for name, value in source.settings.items() if value}
    return source.type == "sql" and ("timestamp" in given or ("interval" in given and "incrementing" not in given))


def keeps_table(sink: Sink) -> bool:
    """Return whether a sink writes tables that have one row for each key."""
    return sink.type in TABLE_SINKS and sink.settings.get("mode") != "insert"


def merges_queues(pipeline: Pipeline, sink: Sink) -> bool:
    """Return whether a sink writes a row to the same target whichever queue it has."""
    template = str(sink.settings.get("table") or "{table}")
    has_no_table = pipeline.source is not None and bool(pipeline.source.settings.get("query"))
    names_queue = "{queue}" in template or (has_no_table and "{table}" in template)
    return _applies_deletes(sink) and not names_queue


def selects_queues(sink: Sink) -> bool:
    """Return whether a condition of a sink reads the queue of a record."""
    return any(_reads_part(text, "queue") for text in _conditions(sink))


def shares_table(pipeline: Pipeline, sink: Sink) -> bool:
    """Return whether a sink and another one divide the rows of one target table between them by columns."""
    if not keeps_table(sink) or not _selects_rows(sink) or any(step.type == "route" for step in sink.transforms):
        return False
    twins = [each for each in pipeline.sinks.values() if (each.type, each.settings) == (sink.type, sink.settings)]
    return sum(map(_selects_rows, twins)) > 1


def _key_fields(sink: Sink) -> list[str]:
    """Return the fields that a sink's settings name as the key of any table."""
    setting = sink.settings.get("key") or sink.settings.get("primary_key")
    keys = setting.values() if isinstance(setting, dict) else [setting]
    return [name for key in keys if isinstance(key, list) for name in key]


def _selects_rows(sink: Sink) -> bool:
    """Return whether a sink's conditions read columns, and leave open which table a row is from."""
    conditions = _conditions(sink)
    selects_tables = any(_reads_part(text, part) for text in conditions for part in ("extensions", "queue"))
    return not selects_tables and any(_reads_part(text, "data") for text in conditions)


def _conditions(sink: Sink) -> list[str]:
    filters = [step for step in sink.transforms if step.type == "filter"]
    texts = [sink.when, *(step.settings.get("keep") or step.settings.get("drop") for step in filters)]
    return [text for text in texts if text]


def _reads_part(text: str, part: str) -> bool:
    from openmessaging.connectors.expressions import reads_part

    return reads_part(text, part)


def _takes_events(pipeline: Pipeline, sink: Sink) -> bool:
    keeps_versions = sink.type in TABLE_SINKS and not keeps_table(sink)
    return sink.type in _WITHOUT_OPERATIONS or keeps_versions or shares_table(pipeline, sink)


def _applies_deletes(sink: Sink) -> bool:
    return sink.type in (*TABLE_SINKS, "queue")
