"""SQL on queues, which DuckDB runs in this process."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Self

import duckdb
import pyarrow as pa

from openmessaging.model.conversion import shown
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException, error
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming.bounds import Bound, tables_of
from openmessaging.streaming.chunks import driver_of
from openmessaging.streaming.database import open_database
from openmessaging.streaming.rows import OFFSET, PARTITION, TIME
from openmessaging.streaming.scanning import Range, Scan

_ROWS = 50_000
_INTERRUPT_EVERY = 0.1
_LAST = (1 << 62) - 1
_TIME_ASCENDS = ("nats", "redis")
"""Beside our own store, the systems whose servers set the time. On Kafka the producers do, so an old time may follow
a new one; but it finds the first offset with a time all the same."""


class Query:
    """A running SQL query whose tables are queues and files. Use it in a `with` block, and iterate over it once.

    It yields `pyarrow.RecordBatch`, so the result need not fit in memory. Times are in UTC.

    Args:
        mq: a connection from `openmessaging.blocking.connect`.
        query: one statement in DuckDB's SQL. It may read and write whatever files this process may.
        parameters: values for its `?`, or for its `$name` as a mapping.
        tables: further tables by name: data frames, Arrow tables, or a `Scan` with settings of its own.
        memory_limit: what DuckDB may use before it spills to temporary files, such as `500MB`. None: 80 % of memory.
        infer_all: as for `Scan`.
        registry: as for `Scan`.
        on_unreadable: as for `Scan`.
        progress: as for `Scan`.

    Raises OMSRuntimeException 1418 for a query that DuckDB refuses, 1404 for an unknown table, and as `Scan`.
    """

    def __init__(
        self,
        mq: AccessPoint,
        query: str,
        parameters: Sequence[Any] | Mapping[str, Any] | None = None,
        *,
        tables: Mapping[str, Any] | None = None,
        memory_limit: str | None = None,
        infer_all: bool = False,
        registry: str | os.PathLike[str] | None = None,
        on_unreadable: Callable[[OMSRuntimeException], object] | None = None,
        progress: Callable[[int], object] | None = None,
    ) -> None:
        self._mq, self._driver = mq, driver_of(mq)
        if not isinstance(query, str):
            raise error(1418, f"query: {shown(query)} is not text", next_step="Write sql(mq, query)", field="query")
        given = dict(tables or {})
        self._scans = [each for each in given.values() if isinstance(each, Scan)]
        for scan in self._scans:
            scan._failure = None
        with ExitStack() as stack, self._explained():
            settings = {} if memory_limit is None else {"memory_limit": memory_limit}
            self._database = database = stack.enter_context(open_database(**settings))
            if len(database.extract_statements(query)) != 1:
                raise error(1418, "the query must be one statement", next_step="Join several with WITH", field="query")
            database.begin()  # so that now() is the same in a bound and in the query
            taken = {name.lower(): name for name in given}
            for name, uses in tables_of(query).items():
                if name in given or not self._is_queue(name):
                    continue
                if taken.setdefault(name.lower(), name) != name:
                    text = f"SQL cannot tell {name} from {taken[name.lower()]}"
                    raise error(1418, text, next_step="Give one of them another name in tables=", field="query")
                given[name] = scan = Scan(
                    mq, name, infer_all=infer_all, registry=registry, on_unreadable=on_unreadable, progress=progress
                )
                self._scans.append(scan)
                if not scan._is_compacted:  # there a later message decides about an earlier one
                    self._narrow(scan, uses)
            for name, table in given.items():
                database.register(name, table)
            self._thread = stack.enter_context(ThreadPoolExecutor(1, "openmessaging-sql"))
            self._reader = stack.enter_context(self._interruptible(self._execute, query, parameters))
            self.schema = self._reader.schema
            """The result's columns, as a `pyarrow.Schema`."""
            self._stack = stack.pop_all()

    def __iter__(self) -> Iterator[Any]:
        with self._explained():
            while (batch := self._interruptible(next, self._reader, None)) is not None:
                yield batch

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _execute(self, query: str, parameters: object) -> Any:
        result: Any = self._database.sql(query, params=parameters)  # None for a statement such as COPY
        return pa.table({}).to_reader() if result is None else result.to_arrow_reader(_ROWS)

    def _interruptible(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call DuckDB in another thread, since it ignores Ctrl-C while it computes a batch."""
        future = self._thread.submit(function, *arguments)
        try:
            return future.result()
        finally:
            while not future.done():
                self._database.interrupt()
                wait([future], _INTERRUPT_EVERY)

    def _is_queue(self, name: str) -> bool:
        try:
            full = self._mq.full(name)
        except OMSRuntimeException:
            return False
        with suppress(OMSDestinationException):
            return bool(self._driver.describe_queue(full))
        return False

    def _narrow(self, scan: Scan, uses: list[list[Bound]]) -> None:
        """Have a scan read only what one of its uses can need."""
        limits = [self._limits(bounds) for bounds in uses]
        ranges = []
        for partition in range(len(scan._ranges)):
            needed = [self._range(scan.queue, partition, each) for each in limits]
            needed = [(start, end) for start, end in needed if start < end] or [(0, 0)]
            ranges.append((min(start for start, _ in needed), max(end for _, end in needed)))
        scan._narrow(ranges)

    def _limits(self, bounds: list[Bound]) -> dict[str, Range]:
        """The lowest and highest value of each column; times in ms."""
        limits = dict.fromkeys((TIME, OFFSET, PARTITION), (0, _LAST))
        for column, is_lower, text in bounds:
            number = f"epoch_us(({text})::timestamptz) / 1000" if column == TIME else f"({text})::double"
            value = self._database.execute(f"select {number}").fetchall()[0][0]
            if value is not None and abs(value) < 1 << 53:
                low, high = limits[column]
                limits[column] = (max(low, math.floor(value)), high) if is_lower else (low, min(high, math.ceil(value)))
        return limits

    def _range(self, queue: str, partition: int, limits: dict[str, Range]) -> Range:
        if not limits[PARTITION][0] <= partition <= limits[PARTITION][1]:
            return 0, 0
        start, end = limits[OFFSET][0], limits[OFFSET][1] + 1
        earliest, latest = limits[TIME]
        ascends = self._mq.is_own or self._mq.system in _TIME_ASCENDS
        if earliest > 0 and (ascends or self._mq.system == "kafka"):
            start = max(start, self._driver.find_time(queue, partition, earliest))
        if latest < _LAST and ascends:
            end = min(end, self._driver.find_time(queue, partition, max(latest + 1, 0)))
        return start, end

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Translate DuckDB's errors. If reading a queue caused one, raise that cause instead."""
        try:
            yield
        except OMSRuntimeException:
            raise
        except (duckdb.Error, pa.ArrowException, OSError) as cause:
            for scan in self._scans:
                if scan._failure is not None:
                    raise scan._failure from None
            text = str(cause).strip()
            if isinstance(cause, duckdb.CatalogException) and "Table with name" in text:
                step = "See `oms queue list`. Write a name with . or - in double quotes, and a file's in single ones"
                raise error(1404, text.splitlines()[0].removeprefix("Catalog Error: "), next_step=step) from None
            step = (
                "`describe QUEUE` lists a queue's columns"
                if "Binder Error" in text
                else "Correct the query or its options"
            )
            if "Out of Memory" in text:
                text, step = text.splitlines()[0], "Raise the memory limit"
            raise error(1418, text, next_step=step, field="query") from None


def sql(
    mq: AccessPoint, query: str, parameters: Sequence[Any] | Mapping[str, Any] | None = None, **options: Any
) -> Any:
    """Run an SQL query on queues and files, and return its result as a `pyarrow.Table`. See `Query` for the options."""
    with Query(mq, query, parameters, **options) as running:
        return pa.Table.from_batches(running, running.schema)
