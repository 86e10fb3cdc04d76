"""One asynchronous shape for sources and sinks, however they are written (see `interface.py`)."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from queue import SimpleQueue
from time import monotonic
from typing import Any, Self

import msgspec

from openmessaging.connectors.interface import BadRecord, Checkpoint, ConnectException, Context
from openmessaging.records.record import Record

Item = Record | BadRecord | Checkpoint
STOP_TIMEOUT = 10.0
"""Seconds that a source or sink gets to stop."""
TIME_SLICE = 0.02
"""Seconds for which a user's code that never waits may keep the event loop."""
READ_AHEAD_BYTES = 4 << 20
"""About how much of a source's data waits for the next commit, however many items that is."""
_SAMPLE = 8
"""Of single records, one in so many is weighed."""


class Source:
    """Runs a source function as the worker does. It reads ahead, so that single records form batches.

    ```python
    async with Source(function, Context()) as source:
        async for items in source:
            print(items)
    ```

    Args:
        function: The source's generator function, with its settings bound.
        context: The context that the function gets.
    """

    def __init__(self, function: Callable[[Context], Any], context: Context) -> None:
        self.limit = 16
        """The number of items to read ahead. A longer list stays whole."""
        self._function = function
        self._context = context
        self._lists: deque[list[Any]] = deque()
        self._added = self._weight = 0
        self._filled = asyncio.Event()
        self._emptied = asyncio.Event()
        self._awaited = False
        self._interrupted = self._stopping = False

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        self._reader = asyncio.create_task(self._read())
        self._reader.add_done_callback(lambda _: self._filled.set())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._stopping = True
        self._reader.cancel()
        await asyncio.wait([self._reader], timeout=STOP_TIMEOUT)
        if not self._reader.cancel() and not self._reader.cancelled():
            self._reader.exception()  # of input that nobody asked for; asyncio would log it

    def interrupt(self) -> None:
        """End the iteration after the items that were read ahead. A source such as stdin cannot read those again."""
        self._interrupted = True
        self._filled.set()

    @property
    def has_ended(self) -> bool:
        """Whether the generator has returned or raised."""
        return self._reader.done()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Item]:
        """Return the next items, at least one. The source's exception follows everything that it has yielded."""
        lists = self._lists
        while True:
            self._filled.clear()
            self._awaited = True
            if lists:
                break
            if self._interrupted:
                raise StopAsyncIteration
            if self._reader.done():
                if self._reader.cancelled():
                    raise ConnectException("the source raised CancelledError")
                self._reader.result()
                raise StopAsyncIteration
            await self._filled.wait()
        self._awaited = False
        items = lists.popleft()
        while lists and len(items) + len(lists[0]) <= self.limit:
            items += lists.popleft()
        if not lists and not self._interrupted:
            self._emptied.set()
        return [item if type(item) is Record or isinstance(item, Item) else Record(item) for item in items]

    async def _read(self) -> None:
        generator = self._function(self._context)
        if isinstance(generator, AsyncIterator):
            await self._read_async(generator)
        elif isinstance(generator, Iterator):
            await self._read_plain(generator)
        else:
            if inspect.iscoroutine(generator):
                generator.close()
            raise ConnectException("the source is not a generator. Use `yield` for its records")

    async def _read_async(self, generator: AsyncIterator[Any]) -> None:
        since = monotonic()
        try:
            async for item in generator:
                if self._add(item):
                    await self._wait_for_room()
                elif monotonic() - since > TIME_SLICE:
                    await asyncio.sleep(0)
                    since = monotonic()
        finally:
            if hasattr(generator, "aclose"):
                await generator.aclose()

    async def _read_plain(self, generator: Iterator[Any]) -> None:
        thread = _Thread()
        try:
            while await thread.call(any, map(self._add, generator)):
                await self._wait_for_room()
        finally:
            await thread.finish(getattr(generator, "close", None))

    def _add(self, item: Any) -> bool:
        """Keep what the source has yielded, from any thread; return whether it must pause."""
        if self._stopping:
            return True
        if items := item.copy() if isinstance(item, list) else [item]:
            if len(items) > 1:  # a source that limits its lists by size ends one with its widest record
                self._weight += len(items) * max(_weight(items[0]), _weight(items[-1]))
            elif self._added % _SAMPLE == 0:
                self._weight += _SAMPLE * _weight(items[0])
            self._lists.append(items)
            self._added += len(items)
            if self._awaited:
                self._awaited = False
                self._loop.call_soon_threadsafe(self._filled.set)
        return self._added >= self.limit or self._weight >= READ_AHEAD_BYTES or self._interrupted

    async def _wait_for_room(self) -> None:
        if self._stopping:  # the source has swallowed its cancellation
            raise asyncio.CancelledError
        if self._lists or self._interrupted:
            self._emptied.clear()
            await self._emptied.wait()
        self._added = self._weight = 0


def _weight(value: Any, depth: int = 3) -> int:
    """About the bytes of the text in an item, as far as a quick look finds it."""
    if isinstance(value, str | bytes | msgspec.Raw):
        return len(value)
    if not depth:
        return 0
    if isinstance(value, Record):
        return _weight(value.data, depth)
    if isinstance(value, dict):
        return sum([_weight(each, depth - 1) + 8 for each in value.values()])
    if isinstance(value, list) and value:
        return len(value) * (_weight(value[0], depth - 1) + 8)
    return len(value.body) if isinstance(value, BadRecord) else 0


class Sink:
    """Runs a sink as the worker does, behind async methods. As a context manager, it starts and stops the sink.

    ```python
    async with Sink(MySink(), Context()) as sink:
        await sink.put([Record({"id": 1})])
    ```

    Args:
        sink: A sink function with its settings bound, or an object with a `put` method.
        context: The context that the sink's `start` method gets.
    """

    def __init__(self, sink: Any, context: Context) -> None:
        self._sink = sink
        self._context = context
        self._thread: _Thread | None = None

    async def start(self) -> None:
        """Start the sink. If that fails, it is stopped, to free what it has opened so far."""
        try:
            if hasattr(self._sink, "start"):
                await self._call(self._sink.start, self._context)
        except BaseException:
            with suppress(Exception):
                await self.stop()
            raise

    async def put(self, records: list[Record]) -> None:
        """Pass a batch of records to the sink, and return when it has written them."""
        await self._call(getattr(self._sink, "put", self._sink), records)

    async def stop(self) -> None:
        """Stop the sink and its thread.

        Raises:
            TimeoutError: The sink does not stop in time.
        """
        try:
            if hasattr(self._sink, "stop"):
                await asyncio.wait_for(self._call(self._sink.stop), STOP_TIMEOUT)
        finally:
            thread, self._thread = self._thread, None
            if thread is not None:
                await asyncio.wait_for(thread.finish(None), STOP_TIMEOUT)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _call(self, function: Callable[..., Any], *arguments: Any) -> None:
        if inspect.iscoroutinefunction(function):
            await function(*arguments)
            return
        self._thread = self._thread or _Thread()
        result = await self._thread.call(function, *arguments)
        if inspect.isawaitable(result):  # a decorator or `__call__` can hide a coroutine function
            await result
        elif inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise ConnectException("the sink is a generator, so it would write nothing. Remove its `yield`")


async def in_thread[T](function: Callable[[], T]) -> T:
    """Call a function of a connector in a thread that a cancellation, or the end of the process, does not wait for."""
    thread = _Thread()
    try:
        result: T = await thread.call(function)
        return result
    finally:
        thread.end()


class _Thread:
    """One thread for all calls of a connector, as SQLite needs. Unlike an executor's, it cannot delay process exit."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._thread = threading.Thread(
            target=copy_context().run, args=(self._work,), name="openmessaging-connector", daemon=True
        )
        self._thread.start()

    def call(self, function: Callable[..., Any], *arguments: Any) -> asyncio.Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self._calls.put((future, lambda: function(*arguments)))
        return asyncio.wrap_future(future)

    def end(self) -> None:
        self._calls.put(None)

    async def finish(self, last: Callable[[], Any] | None) -> None:
        done = self.call(last or (lambda: None))
        self.end()
        await done
        self._thread.join()

    def _work(self) -> None:
        for future, function in iter(self._calls.get, None):
            try:
                future.set_result(function())
            except (StopIteration, SystemExit) as failure:  # asyncio would hang on one and end with the other
                future.set_exception(RuntimeError(f"the connector raised {failure!r}"))
            except BaseException as failure:
                future.set_exception(failure)
            del future, function  # and the batch that they hold
