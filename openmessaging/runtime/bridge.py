"""Adapts an asyncio driver to the blocking API by running it in a background event loop.

All bridged drivers share one loop, which lives as long as the process. Each call costs two thread switches, which is
small next to a network round trip. The embedded store does not use the bridge.
"""

from __future__ import annotations

import asyncio
import atexit
import logging
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from functools import partial
from typing import Any, cast
from weakref import WeakSet

import msgspec

from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.blocking_spi import BlockingDriver
from openmessaging.model.driver.timed_call import TimedCall
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, error
from openmessaging.model.spi import (
    Done,
    Driver,
    DriverFactory,
    OutgoingBatch,
    Placement,
    Subscription,
    SubscriptionSpec,
)
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.deadline import Overdue, time_left
from openmessaging.runtime.packer import MAY_BE_STORED
from openmessaging.runtime.timeouts import open_bounded
from openmessaging.system import threads
from openmessaging.system.clock import waitable
from openmessaging.system.fork import at_fork
from openmessaging.system.greenlets import run_forever
from openmessaging.system.loops import loop_for_thread
from openmessaging.system.supervisor import SupervisedThread

logger = logging.getLogger("openmessaging.driver")
LAST = 3.0
"""Seconds to wait for pending acknowledgements at process exit."""
_starting = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None


def bridge_loop() -> asyncio.AbstractEventLoop:
    """The loop of the background thread, started on first use."""
    global _loop
    with _starting:
        if _loop is not None:
            return _loop
        loop = _loop = loop_for_thread()
    # Outside the lock: under gevent this lets others run, and a lock made before its patches would stop them all.
    SupervisedThread("bridge", partial(run_forever, loop)).start()
    return loop


def _forget_loop() -> None:
    """Reset in a forked child, which does not inherit the loop's thread."""
    global _loop
    _loop = None
    _held.clear()


at_fork(after_in_child=_forget_loop)


def open_bridged(factory: DriverFactory, access_point: AccessPoint, attributes: dict[str, Any]) -> BlockingDriver:
    """Open a driver with timeouts in the background loop; raises as `open_bounded`."""
    driver = _call(open_bounded, factory, access_point, attributes)
    return cast(BlockingDriver, BridgedDriver(driver, operation_timeout(attributes)))


class Timed(TimedCall):
    """A send method callable from any thread. Raises OMSTimeOutException after `timeout` seconds."""

    def __init__(self, method: Callable[..., Any], timeout: float) -> None:
        self._method = method
        self._timeout = timeout

    def __call__(self, *arguments: Any) -> Any:
        """Call the method with the default timeout."""
        return self.within(self._timeout, *arguments)

    def within(self, timeout: float, *arguments: Any) -> Any:
        """Call the method with the given timeout."""
        left = time_left()
        if left is not None and left < timeout:
            return _result(_start(self._method, *arguments), left)
        try:
            return _result(_start(self._method, *arguments), timeout)
        except Overdue:
            raise error(Code.REQUEST_TIMEOUT, f"no answer within {timeout:g} s", next_step=MAY_BE_STORED) from None


class Bridged:
    """A proxy that runs an object's methods in the background loop and blocks for their results."""

    def __init__(self, inner: Any) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.inner, name)
        if not callable(found):
            return found
        call = partial(_call, found)
        setattr(self, name, call)
        return call


class BridgedDriver(Bridged):
    """A driver over the bridge: a `BlockingDriver`."""

    in_process = False
    """Even an embedded store is a thread away."""
    deliver_direct = None

    def __init__(self, inner: Driver, timeout: float) -> None:
        super().__init__(inner)
        self.send = Timed(inner.send, timeout)
        self.commit = Timed(self._commit, timeout)
        self.prepare = Timed(inner.prepare, timeout)
        self._timeout = timeout
        self.capabilities = inner.capabilities
        self.max_body_bytes = inner.max_body_bytes

    def partition_count(self, destination: str) -> int:
        """Number of partitions of a queue. It is cached, so that a send with a key needs one round trip."""
        count: int = self.inner.recent_partition_count(destination) or _call(self.inner.partition_count, destination)
        return count

    async def _commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        inner = [
            msgspec.structs.replace(each, subscription=each.subscription.inner)
            if isinstance(each.subscription, Bridged)
            else each
            for each in settlements
        ]
        placements: list[Placement] = await self.inner.commit(batches, inner)
        return placements

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Submit a batch in order without waiting. `done` is called in the loop's thread within the timeout."""
        bridge_loop().call_soon_threadsafe(self._submit, self.inner.submit, batch, done)

    def ask(self, batch: OutgoingBatch, done: Done) -> None:
        """Send a request; as `submit`."""
        bridge_loop().call_soon_threadsafe(self._submit, self.inner.ask, batch, done)

    def _submit(self, submit: Callable[[OutgoingBatch, Done], object], batch: OutgoingBatch, done: Done) -> None:
        """Runs in the background loop."""
        answered = False

        def answer(placement: Placement | None, failure: BaseException | None) -> None:
            nonlocal answered
            if not answered:
                answered = True
                timer.cancel()
                done(placement, failure)

        late = error(Code.REQUEST_TIMEOUT, f"no answer within {self._timeout:g} s", next_step=MAY_BE_STORED)
        timer = bridge_loop().call_later(self._timeout, answer, None, late)
        try:
            submit(batch, answer)
        except Exception as failure:
            answer(None, failure)

    def subscribe(self, spec: SubscriptionSpec) -> Any:
        """Join a consumer group."""
        subscription: Subscription = _call(self.inner.subscribe, spec)
        return BridgedSubscription(subscription)


class BridgedSubscription(Bridged):
    """A subscription over the bridge."""

    def __init__(self, inner: Subscription) -> None:
        super().__init__(inner)
        _held.add(self)

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Have `callback` called in a thread, since it makes calls that wait for the background loop."""
        _call(self.inner.on_revoke, lambda partitions: threads.start(partial(callback, partitions)))

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:
        """Have `callback` called in a thread, as `on_revoke` does."""
        _call(self.inner.on_lost, lambda lease_ids: threads.start(partial(callback, lease_ids)))

    def close(self) -> None:
        """Close the subscription."""
        _held.discard(self)
        _call(self.inner.close)


_held: WeakSet[BridgedSubscription] = WeakSet()


@atexit.register
def _flush_the_rest() -> None:
    """At process exit, flush the acknowledgements of consumers that were not stopped."""
    done, late = wait([_start(each.inner.flush) for each in list(_held)], LAST)
    failures = [failure for each in done if (failure := each.exception()) is not None]
    if late or failures:
        why = failures[0] if failures else f"no answer within {LAST:g} s"
        logger.warning("acknowledgements may be lost, and their messages may be delivered again: %s", why)


def _start(function: Callable[..., Any], *arguments: Any) -> Future[Any]:
    return asyncio.run_coroutine_threadsafe(call(function, *arguments), bridge_loop())


def _call(function: Callable[..., Any], *arguments: Any) -> Any:
    return _result(_start(function, *arguments), time_left())


def _result(future: Future[Any], timeout: float | None) -> Any:
    """Wait for a call's result. Cancels the call and raises Overdue after `timeout` seconds."""
    try:
        return future.result(waitable(timeout))  # the thread waits anyway, so the loop needs no timer
    except TimeoutError:
        if future.done():  # just now, or with a TimeoutError of its own
            return future.result()
        future.cancel()
        raise Overdue from None
    except BaseException:
        future.cancel()
        raise
