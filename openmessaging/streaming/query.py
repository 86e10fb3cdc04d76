"""SQL on queues, which DuckDB runs in this process."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from difflib import get_close_matches
from functools import partial
from typing import Any, Self

import duckdb
import pyarrow as pa

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.streaming.chunks import driver_of
from openmessaging.streaming.columns import noting_numbers, read_as
from openmessaging.streaming.queries.catalog import Catalog
from openmessaging.streaming.queries.database import missing_extension, open_database
from openmessaging.streaming.queries.names import as_written
from openmessaging.streaming.queries.results import arrow_reader
from openmessaging.streaming.queries.syntax import edited, reads_device, tokens_of
from openmessaging.streaming.rows import OPERATION, UNLIKE_SAMPLE, listed
from openmessaging.streaming.scanning import Scan

_ROWS = 50_000
_DUE_TO_SAMPLE = re.compile(f"{UNLIKE_SAMPLE}|Binder Error(?!.*GROUP BY)|Malformed JSON|natural join have no field")
_NO_COLUMN = re.compile(r'(?:Referenced column|have a column named) "(.+?)"')
_INTERRUPT_EVERY = 0.1


class Query:
    """A running SQL query whose tables are queues and files.

    Use it in a `with` block, and iterate over it once. It yields `pyarrow.RecordBatch` objects, so the result does not
    have to fit in memory. Times are in UTC.

    ```python
    with Query(mq, "select * from orders") as query:
        for batch in query:
            print(batch.num_rows)
    ```

    A queue of captured changes is read as the current rows of its table. `orders at (timestamp => '2025-03-01')` gives
    the rows at that time. `changes(orders)` gives one row for each change, with the column `_operation`.

    Args:
        mq: A connection from `openmessaging.blocking.connect`.
        query: One statement in DuckDB's SQL. It can read and write any file that this process can.
        parameters: A sequence of values for the `?` placeholders, or a mapping for the `$name` placeholders.
        tables: Additional tables by name. Each is a data frame, an Arrow table, or a `Scan` with its own settings.
        memory_limit: How much memory DuckDB may use before it spills to temporary files, such as `"500MB"`. Default: 80
            % of the machine's memory.
        infer_all: Whether to infer the columns from all messages instead of a sample. Default: False.
        registry: The URL of the schema registry. Default: the store's own registry.
        on_unreadable: A function that is called with the error for each unreadable body. That message is then skipped.
            By default, the error is raised.
        progress: A function that is called with the number of messages in each batch that is read.

    Raises:
        OMSRuntimeException: DuckDB rejects the query (`ErrorKind.BAD_ARGUMENT`), or a queue cannot be read (see
            `Scan`).
        OMSDestinationException: The query names an unknown table (`ErrorKind.NOT_FOUND`).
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
        driver_of(mq)
        if not isinstance(query, str):
            raise bad_argument(
                f"query: {shown(query)} is not a string", next_step="Write sql(mq, query)", field="query"
            )
        self._query = query
        self._given = given = dict(tables or {})
        self._settings = {} if memory_limit is None else {"memory_limit": memory_limit}
        self._mq, self._parameters, self._infer_all = mq, parameters, infer_all
        on_unreadable = _once_each(on_unreadable) if callable(on_unreadable) else on_unreadable
        self._scan_of = partial(
            Scan, mq, registry=registry, on_unreadable=on_unreadable, progress=progress, _warned=set()
        )
        # A stream would be empty the second time, and COPY may have written a part.
        words = {each.word for each in tokens_of(query)}
        has_device = reads_device(query)
        has_stream = not all(isinstance(each, Scan) or hasattr(each, "shape") for each in given.values())
        self._may_repeat = not (has_stream or has_device or "copy" in words)
        self._first: Any = None
        self._stack = ExitStack()
        try:
            self._start()
        except OMSRuntimeException as failure:
            if not self._starts_again(failure):
                raise

    def __iter__(self) -> Iterator[Any]:
        batch, self._first = self._first, None
        with self._explained():
            if batch is not None:
                yield batch
            while (batch := self._interruptible(next, self._reader, None)) is not None:
                yield batch

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _start(self) -> None:
        self._scans = [each for each in self._given.values() if isinstance(each, Scan)]
        for scan in self._scans:
            scan._failure = None
        self._is_sampled = False
        with ExitStack() as stack, self._explained():
            self._database = database = stack.enter_context(open_database(**self._settings))
            scan_of = partial(self._scan_of, infer_all=self._infer_all)
            catalog = Catalog(self._mq, database, self._query, self._parameters, self._given, scan_of)
            self._scans += catalog.scans.values()
            self._is_sampled = bool(catalog.scans) and not self._infer_all
            self._thread = stack.enter_context(ThreadPoolExecutor(1, "openmessaging-sql"))
            statement = self._interruptible(catalog.load)
            statement, sums = self._interruptible(catalog.with_exact_sums, statement)
            reader = self._interruptible(self._execute, statement, catalog.parameters, stack)
            self._reader = read_as(reader, noting_numbers(reader.schema, sums))
            self.schema = self._reader.schema
            """The result's columns, as a `pyarrow.Schema`."""
            # Until the caller has seen the columns, they can still change.
            self._first = self._interruptible(next, self._reader, None) if self._is_sampled else None
            self._stack = stack.pop_all()

    def _starts_again(self, failure: OMSRuntimeException) -> bool:
        """Start again with the columns of all messages, if a failure may be due to a sample of them."""
        if not (self._may_repeat and self._is_sampled and _DUE_TO_SAMPLE.search(failure.reason)):
            return False

        self._stack.close()
        self._infer_all = True
        try:
            self._start()
        except OMSRuntimeException as second:
            raise second from None
        return True

    def _execute(self, query: str, parameters: object, stack: ExitStack) -> Any:
        database, statement = self._database, self._database.extract_statements(query)[0]
        if duckdb.__version__.startswith("1.") and statement.named_parameters and statement.type.name == "SELECT":
            # With parameters, `sql` holds the GIL while it reads the whole result, and deadlocks with our scans.
            semicolons = [(each.start, each.end, "") for each in tokens_of(query) if each.text == ";"]
            source = f"from ({edited(query, semicolons)}\n)"  # it may end in a comment
            empty = database.sql(f"{source} limit 0", params=parameters)
            run = partial(database.execute, parameters=parameters)
            return stack.enter_context(arrow_reader(empty, _ROWS, lambda columns: run(f"{source} select {columns}")))
        result: Any = database.sql(query, params=parameters)  # None for a statement such as COPY
        return pa.table({}).to_reader() if result is None else stack.enter_context(arrow_reader(result, _ROWS))

    def _interruptible(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call DuckDB in another thread, since it ignores Ctrl-C while it computes a batch."""
        future = self._thread.submit(function, *arguments)
        try:
            while not future.done():  # on Windows, Ctrl-C does not end a wait
                wait([future], _INTERRUPT_EVERY)
            return future.result()
        finally:
            while not future.done():
                self._database.interrupt()
                wait([future], _INTERRUPT_EVERY)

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
            if missing := missing_extension(cause):
                raise bad_argument(missing[0], next_step=missing[1], field="query") from None
            text = as_written(str(cause).strip(), self._query)
            if isinstance(cause, duckdb.CatalogException) and "Table with name" in text:
                step = "See `oms queue list`. Write a name with . or - in double quotes, and a file's in single ones"
                reason = text.splitlines()[0].removeprefix("Catalog Error: ").removesuffix("!")
                raise error(Code.DESTINATION_NOT_FOUND, reason, next_step=step) from None
            step = self._about_columns(text) if "Binder Error" in text else "Correct the query or its options"
            if "Out of Memory" in text:
                text, step = text.splitlines()[0], "Raise the memory limit"
            raise bad_argument(text, next_step=step, field="query") from None

    def _about_columns(self, text: str) -> str:
        """The next step after an error in binding. DuckDB cannot suggest the columns that were left out as unused."""
        if not self._scans or not (found := _NO_COLUMN.search(text)):
            return "`describe QUEUE` lists a queue's columns"
        if found[1].lower() == OPERATION:
            return f"Only captured changes have {OPERATION}, not their table's rows: write `from changes(QUEUE)`"
        step = "; ".join(dict.fromkeys(f"{each.queue} has {listed(each._rows.names)}" for each in self._scans))
        if close := get_close_matches(found[1], [name for each in self._scans for name in each._rows.names], 1):
            return f"Did you mean {close[0]}? {step}"
        return step if self._infer_all else f"{step}. For a rare field, use infer_all=True or --infer-all"


def _once_each(report: Callable[[OMSRuntimeException], object]) -> Callable[[OMSRuntimeException], object]:
    """A callback that passes over the errors which a query meets again at its second start."""
    seen: set[int] = set()

    def once(failure: OMSRuntimeException) -> None:
        if (key := hash(failure.reason)) not in seen:
            seen.add(key)
            report(failure)

    return once


def sql(
    mq: AccessPoint, query: str, parameters: Sequence[Any] | Mapping[str, Any] | None = None, **options: Any
) -> Any:
    """Run an SQL query on queues and files, and return the whole result.

    ```python
    with openmessaging.blocking.connect("./data") as mq:
        table = sql(mq, "select count(*) from orders where total > ?", [100])
        print(table.to_pylist())
    ```

    Args:
        mq: A connection from `openmessaging.blocking.connect`.
        query: One statement in DuckDB's SQL. It can read and write any file that this process can.
        parameters: A sequence of values for the `?` placeholders, or a mapping for the `$name` placeholders.
        **options: The keyword arguments of `Query`.

    Returns:
        A `pyarrow.Table`. For a result that may not fit in memory, use `Query` instead.

    Raises:
        OMSRuntimeException: DuckDB rejects the query (`ErrorKind.BAD_ARGUMENT`), or a queue cannot be read (see
            `Scan`).
        OMSDestinationException: The query names an unknown table (`ErrorKind.NOT_FOUND`).
    """
    with Query(mq, query, parameters, **options) as running:
        try:
            batches = list(running)
        except OMSRuntimeException as failure:
            if not running._starts_again(failure):
                raise
            batches = list(running)
        return pa.Table.from_batches(batches, running.schema)
