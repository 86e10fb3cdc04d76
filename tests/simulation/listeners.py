"""Simulation of listeners that raise any exception or kill their process at their first instruction.

Runs the real push consumer and broker in an event loop with simulated time. For each message the listener returns,
raises, is killed or is interrupted, either always or on the first attempts. Interceptors raise too. Invariants:

- an attempt counts if the listener was killed in it, and never if the listener was not called;
- each message is eventually handled, or dead-lettered after exactly the group's maximum of attempts;
- no worker is lost, and the consumer reports itself healthy.
"""

from __future__ import annotations

import asyncio
import builtins
import random
import selectors
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NoReturn

from openmessaging.broker.store import Store, StoreOptions, open_store
from openmessaging.drivers.embedded.aio import EmbeddedSubscription
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.drivers.interface import OWN_TRAITS
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import Backoff, GroupConfig, GroupInfo, OutgoingBatch, SubscriptionSpec
from openmessaging.runtime.aio.consuming.push import PushConsumer
from openmessaging.runtime.interceptor import ConsumerInterceptor, logger
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.suspects import GATE
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.simulation.seeds import main

ROOT, QUEUE, GROUP = "/store", "default://queue", "group"
MAX_DELIVERY = 3
ALWAYS = 1_000
HANG_TIMEOUT = 600.0
"""Simulated seconds after which a run counts as hung."""


class Unprintable(BaseException):
    """An exception whose `__str__` raises."""

    def __str__(self) -> str:
        raise SystemExit("no text")


def _raised() -> list[Callable[[], BaseException]]:
    """Return factories for the built-in exceptions and some awkward ones. KeyboardInterrupt is a separate case."""
    found: list[Callable[[], BaseException]] = [Unprintable, asyncio.CancelledError, lambda: ValueError("\udcff\0")]
    for kind in vars(builtins).values():
        if isinstance(kind, type) and issubclass(kind, BaseException) and kind is not KeyboardInterrupt:
            with suppress(TypeError):  # some require arguments
                kind()
                found.append(kind)
    return [*found, lambda: BaseExceptionGroup("several", [SystemExit(1), GeneratorExit()])]


RAISED = _raised()


class _Selector(selectors.DefaultSelector):
    """A selector that advances the simulated clock instead of waiting."""

    def __init__(self, clock: SimulatedClock) -> None:
        super().__init__()
        self._clock = clock

    def select(self, timeout: float | None = None) -> Any:
        found = super().select(0)
        if not found and timeout is None:
            raise AssertionError("deadlock: all tasks are waiting")
        self._clock.advance(max(timeout or 0.0, 0.0))
        return found


class _Subscription(EmbeddedSubscription):
    """A subscription without threads."""

    async def flush(self) -> None:
        self._blocking.flush()

    async def close(self) -> None:
        self._blocking.close()


class _AccessPoint:
    """A minimal access point and driver for a consumer."""

    is_own = True
    traits = OWN_TRAITS

    def __init__(self, store: Store) -> None:
        self.blocking = BlockingEmbeddedDriver(store, lambda: None)
        self.capabilities = self.blocking.capabilities

    async def get_driver(self) -> _AccessPoint:
        return self

    async def subscribe(self, spec: SubscriptionSpec) -> _Subscription:
        return _Subscription(self.blocking.subscribe(spec), self.blocking.runner)

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        return self.blocking.describe_group(queue, group)

    def full(self, queue: str) -> str:
        return queue

    def partition_count(self, queue: str) -> int:
        return self.blocking.partition_count(queue)

    def attach(self, _: object) -> None: ...

    detach = attach


class _Hooks(ConsumerInterceptor):
    """An interceptor whose post-receive and error hooks sometimes raise."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance

    def post_receive(self, *_: object) -> None:
        if self._chance.random() < 0.2:
            raise self._chance.choice(RAISED)()

    def on_error(self, *_: object) -> None:
        self.post_receive()


class ListenersRun:
    """One run of the listener simulation."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.clock = SimulatedClock()
        self.disk = SimulatedDisk(self.random)
        self.crashes = 0
        self._serial = self.random.random() < 0.7
        """Whether listeners run one at a time, which makes delivery counts exact."""
        self._behaviours: dict[bytes, tuple[str, int]] = {}
        """Per message: the listener's behaviour, and how often it fails before succeeding."""
        self._failed: Counter[bytes] = Counter()
        self._counted: Counter[bytes] = Counter()
        """Deliveries that must have been counted by now."""
        self._unwritten: Counter[bytes] = Counter()
        """Counted deliveries that are not written yet."""
        self._doubtful: Counter[bytes] = Counter()
        """Deliveries whose count may have been lost in a kill."""
        self._handled: set[bytes] = set()
        self._broken: list[str] = []
        self._loop: asyncio.AbstractEventLoop
        self._died: asyncio.Event
        self._store: Store

    def run(self) -> str:
        """Restart the process until all messages are settled; return the trace hash."""
        was_disabled, logger.disabled = logger.disabled, True
        try:
            self._open()
            self._send()
            while not self._run_process():
                self.crashes += 1
                self._open()
            self._check()
        finally:
            logger.disabled = was_disabled
        return self.disk.trace_hash()

    def _open(self) -> None:
        options = StoreOptions(segment_bytes=64 * 1024)
        self._store = open_store(ROOT, options, disk=self.disk, clock=self.clock, chance=self.random, background=False)

    def _send(self) -> None:
        number = 0
        while number < 8:
            records = []
            for _ in range(self.random.choice((1, 1, 3))):
                name = b"%d" % number
                behaviour = self.random.choice(("returns", "returns", "raises", "raises", "dies", "interrupted"))
                always = self._serial and self.random.random() < 0.4
                self._behaviours[name] = behaviour, ALWAYS if always else self.random.randrange(1, MAX_DELIVERY)
                records.append(Record(name))
                number += 1
            batch = encode(
                records, shared=encode_shared({}), born_ms=self.clock.now_ms(), producer_id=1, first_sequence=number
            )
            self._store.runner.send([OutgoingBatch(QUEUE, None, batch)])

    # ---- one process -------------------------------------------------------------------------------------------------

    def _run_process(self) -> bool:
        """Run one process; return whether it finished without being killed."""
        GATE.reset()  # Each process has its own.
        loop = self._loop = asyncio.SelectorEventLoop(_Selector(self.clock))
        loop.time = self.clock.monotonic  # type: ignore[method-assign] # the simulation's
        loop.set_exception_handler(lambda *_: None)
        self._died = asyncio.Event()
        try:
            return loop.run_until_complete(self._consume())
        except KeyboardInterrupt:
            self._die()
            return False
        except OMSRuntimeException:
            if not self._died.is_set():
                raise
            return False
        finally:
            self._close_loop(loop)
            GATE.reset()

    async def _consume(self) -> bool:
        access_point = _AccessPoint(self._store)
        # Messages in flight with a poison message are counted too, so concurrent runs need a high maximum.
        backoff = Backoff(initial=1.0, maximum=4.0, max_delivery=MAX_DELIVERY if self._serial else 1_000)
        consumer = PushConsumer(
            access_point,  # type: ignore[arg-type]
            Membership(GROUP, GroupConfig(invisible_time=10, backoff=backoff), False, False),
            concurrency=None if self._serial else 3,
            batch_size=1,
            prefetch=self.random.choice((0, 3, 32)),
            auto_ack=True,
            max_processing=900.0,
            grace=1.0,
        )
        consumer.add_interceptor(_Hooks(self.random))
        await consumer.bind_queue(QUEUE, self._listen)
        await consumer.start()
        deadline = self.clock.monotonic() + HANG_TIMEOUT
        while (info := access_point.blocking.describe_group(QUEUE, GROUP)).lag:
            assert self.clock.monotonic() < deadline, f"{info.lag} messages are never handled"
            if self.random.random() < 0.5:
                self._store.maintenance.work(full_round=False)
                self._unwritten.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(0.3):
                    await self._died.wait()
                    return False
        assert consumer.problems() == []
        [pump] = consumer._dispatchers.values()
        await asyncio.sleep(1.0)
        assert not any(queue.workers for queue in pump._worker_queues.values()), "a finished worker is still counted"
        await consumer.stop()
        return True

    async def _listen(self, message: Any, _: object) -> None:
        if self._died.is_set():
            await self._never()
        name, count = message.data, message.delivery_count
        behaviour, times = self._behaviours[name]
        least, most = self._counted[name] + 1, self._counted[name] + self._doubtful[name] + 1
        if count < least or (self._serial and count > most):
            self._broken.append(f"{name!r} is delivered for the {count}th time, not for the {least}th to {most}th")
        self._counted[name], self._doubtful[name] = count - 1, 0
        if self.random.random() < 0.3:
            await asyncio.sleep(self.random.choice((0.0, 0.05, 2.0)))
            if self._died.is_set():
                await self._never()
        if behaviour == "returns" or self._failed[name] >= times:
            self._handled.add(name)
            self._doubtful[name] += 1  # until its ack is written
            return
        self._failed[name] += 1
        self._counted[name] += 1
        if behaviour == "raises":
            self._unwritten[name] += 1
            raise self.random.choice(RAISED)()
        if behaviour == "interrupted":
            raise KeyboardInterrupt
        self._die()
        await self._never()

    async def _never(self) -> NoReturn:
        """Block forever, as code in a killed process."""
        await self._loop.create_future()
        raise AssertionError

    def _die(self) -> None:
        """Simulate SIGKILL. Written data and memory-mapped files survive."""
        self.disk.kill()
        self._counted -= self._unwritten
        self._doubtful += self._unwritten
        self._unwritten.clear()
        with self._store.runner.lock:
            self._store.runner.leave_locked(OMSRuntimeException(1503, "the process is dead"))
        self._died.set()

    def _close_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Cancel the remaining tasks of a process, which can no longer reach the disk."""
        while tasks := asyncio.all_tasks(loop):
            for task in tasks:
                task.cancel()
            with suppress(BaseException):
                loop.run_until_complete(asyncio.wait(tasks, timeout=1.0))
        loop.close()

    # ---- checks ------------------------------------------------------------------------------------------------------

    def _check(self) -> None:
        assert not self._broken, self._broken
        dead = {
            name for name, (behaviour, times) in self._behaviours.items() if behaviour != "returns" and times == ALWAYS
        }
        assert self._handled == self._behaviours.keys() - dead, "not all were handled that could be"
        driver = BlockingEmbeddedDriver(self._store, lambda: None)
        letters = queue_of(QUEUE, GROUP)
        count = driver.describe_queue(letters).messages if letters in driver.list_queues("default") else 0
        assert count == len(dead), f"{count} dead letters, not {len(dead)}"
        assert all(self._failed[name] >= MAX_DELIVERY for name in dead)


if __name__ == "__main__":
    sys.exit(main(ListenersRun))
