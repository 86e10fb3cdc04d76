"""Checks that a connector keeps the contract of `interface.py`, through the same calls as the worker makes.

Each takes a function, a class, an OMCI class or the name of a type, and raises AssertionError with the rule that was
broken. They start an event loop of their own; from a coroutine, call them with `asyncio.to_thread`.
"""

from __future__ import annotations

import asyncio
import copy
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import closing
from typing import Any

import msgspec

from openmessaging.connectors import plugins
from openmessaging.connectors.chain import Chain
from openmessaging.connectors.following.rows import Copy
from openmessaging.connectors.interface import Context
from openmessaging.connectors.pipeline import Kind
from openmessaging.connectors.step import Step
from openmessaging.connectors.worker.adapters import Item, Sink, Source
from openmessaging.records.record import Record
from openmessaging.system.logs import escape_for_terminal

RESTARTS = 10
"""The most offsets from which a source is resumed."""


def check_source(
    source: Any, settings: Mapping[str, Any] | None = None, *, limit: int = 1000, timeout: float = 60
) -> list[Record]:
    """Check that a source keeps the rules that the worker relies on. Its input must not change meanwhile.

    - Its offsets are JSON values.
    - When it resumes from an offset, it yields exactly the records after that offset.
    - It can be stopped at any point, and leaves no task or thread behind.
    - If it has `parallel = True`, two tasks together yield each record once.

    ```python
    def test_source():
        records = check_source("generate", {"count": 10})
        assert len(records) == 10
    ```

    Args:
        source: The source function, or its type as in a pipeline file.
        settings: The source's settings, as in a pipeline file. Default: none.
        limit: The number of records to read. For a source that never ends, this must not exceed the records that it
            has. Default: 1,000.
        timeout: The seconds that each pass over the input may take. Default: 60.

    Returns:
        The records that the source yielded.

    Raises:
        AssertionError: The source breaks a rule.
        InvalidPipeline: The type or the settings are invalid.
    """

    def read(context: Context, most: int) -> list[Item]:
        late = f"the source neither ended nor yielded {most} records. If it never ends, lower `limit`"
        return _run(_read(_bind("source", source, settings), context, most), timeout, late)

    read(Context(), 1)
    items = read(Context(), limit)
    records = _records(items)
    _require(records, "the source yielded no record. Give it some input")
    ended = len(records) < limit
    points = [index + 1 for index, item in enumerate(items) if item.offset is not None]
    _require(points, "no record has an offset, so every restart repeats all of them. Yield Record(data, offset=...)")
    for point in sorted({points[(len(points) - 1) * step // (RESTARTS - 1)] for step in range(RESTARTS)}):
        offsets, rest = _offsets(items[:point]), _records(items[point:])
        if ended or rest:
            again = _records(read(Context(offsets=offsets), len(rest) + ended))
            _require_same(rest, again, f"resumed from the offsets {offsets}", whole=ended)
    if ended and getattr(_bind("source", source, settings), "parallel", False):
        shares = [record for task in range(2) for record in _records(read(Context(task=task, tasks=2), limit))]
        one, two = (Counter(repr(record.data) for record in each) for each in (records, shares))
        _require(
            one == two,
            "two tasks together do not yield the same records as one task. Split the input by context.task and tasks",
        )
    return records


def check_transform(transform: Any, records: Iterable[Any], settings: Mapping[str, Any] | None = None) -> list[Record]:
    """Apply a transform to records as a pipeline would.

    ```python
    [record] = check_transform("cast", [{"n": "1"}], {"fields": {"n": "int64"}})
    assert record.data == {"n": 1}
    ```

    Args:
        transform: The transform's function or class, or its type as in a pipeline file.
        records: The records, or only their data. They are copied, so the transform cannot change them.
        settings: The transform's settings, as in a pipeline file. Default: none.

    Returns:
        The records that the transform returned, in order.

    Raises:
        InvalidPipeline: The type or the settings are invalid.
    """
    name = getattr(transform, "__name__", str(transform))
    with closing(Chain([Step(name, _bind("transform", transform, settings))], Copy())) as chain:
        return [made for record in _batch(records) for made in chain(record)]


def check_sink(
    sink: Any,
    records: Iterable[Any],
    settings: Mapping[str, Any] | None = None,
    *,
    count: Callable[[], int],
    idempotent: bool = False,
    timeout: float = 60,
) -> None:
    """Check a sink with each sequence of calls that a worker can make.

    - In a dry run, the sink is started and stopped. The target must not change.
    - As after an outage, one instance is started, stopped and started again, gets two batches, and is stopped.
    - As after a crash, a new instance gets the last batch again.

    The records must be in the target when `put` returns, and no task or thread may be left after `stop`.

    Args:
        sink: The sink's function or class, or its type as in a pipeline file.
        records: At least two different records, or only their data.
        settings: The sink's settings, as in a pipeline file. Default: none.
        count: A function that returns the number of records in the target, or 0 if the target does not exist yet.
        idempotent: Whether a repeated batch must leave no duplicates. Default: False.
        timeout: The seconds that may pass between each start and its stop. Default: 60.

    Raises:
        AssertionError: The sink breaks a rule.
        InvalidPipeline: The type or the settings are invalid.
        ValueError: There are fewer than two records.
    """
    batch = _batch(records)
    if len(batch) < 2:
        raise ValueError("check_sink needs at least two records")
    first, second = batch[: len(batch) // 2], batch[len(batch) // 2 :]
    before = count()

    def run(*batches: list[Record], dry_run: bool = False, outage: bool = False) -> list[int]:
        """The number of new records after each put, and after the stop."""

        async def put() -> list[int]:
            counts = []
            running = Sink(_bind("sink", sink, settings), Context(sink="sink", store_id="test", dry_run=dry_run))
            if outage:
                await running.start()
                await running.stop()
            async with running:
                for each in batches:
                    await running.put(copy.deepcopy(each))
                    counts.append(await asyncio.to_thread(count))
            return counts

        return [each - before for each in (*_run(put(), timeout, "the sink did not return"), count())]

    _require(run(dry_run=True) == [0], "a dry run changed the target. Look at context.dry_run in start()")
    for found, wanted in zip(run(first, second, outage=True), (len(first), len(batch), len(batch)), strict=True):
        rule = "They are acknowledged when put() returns, so write each record once, and flush before returning"
        _require(found == wanted, f"{wanted} records were put, but the target has {found}. {rule}")
    extra = run(second)[-1] - len(batch)
    _require(extra >= 0, "a restart lost records that were written before it. Append, do not overwrite")
    _require(not (idempotent and extra), f"a batch that was repeated after a restart left {extra} duplicates")


def _bind(kind: Kind, target: Any, settings: Mapping[str, Any] | None) -> Any:
    name = getattr(target, "__name__", kind)
    plugin = plugins.find(kind, target) if isinstance(target, str) else plugins.wrap(kind, name, target)
    return plugin.bind(settings or {})


def _batch(records: Iterable[Any]) -> list[Record]:
    """Copies of the records, with the positions that they would have in a queue."""
    batch = [copy.deepcopy(each if isinstance(each, Record) else Record(each)) for each in records]
    for offset, record in enumerate(batch):
        record.queue, record.partition, record.offset = record.queue or "test", "0", offset
    return batch


async def _read(function: Any, context: Context, limit: int) -> list[Item]:
    taken: list[Item] = []
    async with Source(function, context) as source:
        async for items in source:
            for item in items:
                taken.append(item)
                context.commit(_offsets([item]))
                limit -= isinstance(item, Record)
                if not limit:
                    return taken
    return taken


def _offsets(items: Sequence[Item]) -> dict[str, Any]:
    """The offsets after some items, as a restarted source gets them: a tuple has become a list."""
    offsets = {item.partition: item.offset for item in items if item.offset is not None}
    try:
        return msgspec.json.decode(msgspec.json.encode(offsets), type=dict[str, Any])
    except TypeError:
        raise AssertionError(f"the offsets {offsets} cannot be stored. Use JSON values") from None


def _records(items: Iterable[Item]) -> list[Record]:
    return [item for item in items if isinstance(item, Record)]


def _require_same(expected: list[Record], got: list[Record], when: str, *, whole: bool) -> None:
    """Compare by partition, since only the order within one is promised."""
    for partition in dict.fromkeys(record.partition for record in expected + got):
        wanted, found = (
            [repr(record.data) for record in each if record.partition == partition] + ["no more records"] * whole
            for each in (expected, got)
        )
        for one, other in zip(wanted, found, strict=False):
            rule = "A record's offset must lead to the record after it, by way of context.offsets"
            _require(one == other, f"{when}, the source yielded {other} instead of {one}. {rule}")
    _require(len(got) == len(expected), f"{when}, the source yielded {len(got)} records instead of {len(expected)}")


def _run[T](work: Coroutine[Any, Any, T], timeout: float, late: str) -> T:
    """Run a connector from its start to its stop, and check that it leaves nothing running."""

    async def main() -> T:
        try:
            async with asyncio.timeout(timeout) as deadline:
                result = await work
        except TimeoutError:
            _require(not deadline.expired(), f"within {timeout:g} s, {late}")
            raise
        if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            _, left = await asyncio.wait(tasks, timeout=timeout / 10)
            _require(not left, f"after the stop, tasks are still running: {[task.get_coro() for task in left]}")
        return result

    before = set(threading.enumerate())
    result = asyncio.run(main())
    # Libraries keep daemon threads for the life of the process, and those do not delay its exit.
    for thread in (each for each in set(threading.enumerate()) - before if not each.daemon):
        thread.join(timeout / 10)
        _require(not thread.is_alive(), f"after the stop, the thread {thread.name} is still running")
    return result


def _require(condition: object, message: str) -> None:
    __tracebackhide__ = True
    if not condition:
        raise AssertionError(escape_for_terminal(message))
