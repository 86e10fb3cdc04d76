"""Rates, backlog and latency of the last minutes, sampled once a second.

Samples are kept in ring buffers, so that the dashboard can draw its charts as soon as it opens.
"""

from __future__ import annotations

import asyncio
import time
from array import array
from collections import deque
from collections.abc import Callable, Sequence
from heapq import nlargest
from typing import Protocol

import msgspec

from openmessaging.broker.maintenance.statistics import QueueTotals
from openmessaging.endpoint.metrics import Metrics
from openmessaging.endpoint.native.server import Server
from openmessaging.endpoint.spi import Driver
from openmessaging.endpoint.timing import Timing
from openmessaging.system.loops import shielded
from openmessaging.system.supervisor import supervise

KEPT = 300
"""Samples in a ring: five minutes when they are a second apart."""
MAX_RINGS = 256
"""Maximum queues with a ring (12 KB each), first active first. A ring is dropped once its queue has been idle for the
ring's whole span. Charts of other queues start when they are opened."""
MAX_BUSY = 100
_FIELDS = 5

_SHARE = 20
"""Minimum pause after a sample, as a multiple of its duration. Caps sampling at 5 % of a core."""


class Latency(msgspec.Struct, frozen=True):
    """Latency percentiles of one sampling interval."""

    count: int
    p50_ms: float
    p99_ms: float


class LatencyWindow:
    """Computes percentiles from the growth of a cumulative histogram.

    Args:
        bounds: upper bounds of the buckets in seconds, without the final +Inf.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = bounds
        self._before = [0] * (len(bounds) + 1)

    def take(self, counts: Sequence[int]) -> Latency | None:
        """Return the latency since the last call, accurate to a bucket; None without observations."""
        now = list(counts)
        new = [after - before for after, before in zip(now, self._before, strict=True)]
        self._before = now
        total = sum(new)
        return (
            Latency(total, self._quantile_ms(0.5, new, total), self._quantile_ms(0.99, new, total)) if total else None
        )

    def _quantile_ms(self, share: float, new: list[int], total: int) -> float:
        """Return a quantile in ms, interpolated linearly within its bucket."""
        wanted = share * total
        low = 0.0
        for bound, counted in zip(self._bounds, new, strict=False):
            if counted >= wanted:
                low += (bound - low) * wanted / counted
                break
            wanted -= counted
            low = bound
        return round(low * 1000, 4)


class QueueRate(msgspec.Struct, frozen=True, rename="camel", gc=False):
    """Activity of one queue between two samples."""

    name: str
    """The queue's full name, such as `default://orders`."""
    stored: float
    """Messages stored per second."""
    settled: float
    """Messages settled per second, over all groups."""
    lag: int
    """Messages not settled, over all groups."""
    in_flight: int
    """Messages delivered and not yet settled."""


class Sample(msgspec.Struct, frozen=True, rename="camel", gc=False):
    """Activity of all queues between two samples."""

    at_ms: int
    """When it was taken, ms since the epoch."""
    stored: float
    """Messages stored per second."""
    settled: float
    """Messages settled per second, over all groups."""
    lag: int
    """Messages not settled, over all groups."""
    in_flight: int
    """Messages delivered and not yet settled."""
    connections: int
    """Clients of the native protocol."""
    send_p50_ms: float | None
    """Median latency of native-protocol sends, ms; None without sends."""
    send_p99_ms: float | None
    """The 99th percentile of the latency of native-protocol sends, in milliseconds."""
    busy: list[QueueRate] = []
    """Up to 100 active queues, busiest first. Only in the newest sample."""


class Series(msgspec.Struct, frozen=True, rename="camel"):
    """Samples of the last minutes as columns, the oldest first."""

    at_ms: list[int]
    """When each sample was taken, in milliseconds since the epoch."""
    stored: list[float]
    """Messages stored per second."""
    settled: list[float]
    """Messages settled per second, over all groups."""
    lag: list[int]
    """Messages not settled, over all groups."""
    in_flight: list[int]
    """Messages delivered and not yet settled."""
    connections: list[int]
    """The number of clients of the native protocol."""
    send_p50_ms: list[float | None]
    """The median latency of native-protocol sends in milliseconds, or null without sends."""
    send_p99_ms: list[float | None]
    """The 99th percentile of the latency of native-protocol sends, in milliseconds."""


class Rates:
    """Sample history, in total and per active queue. Does no I/O: times and counters are passed in."""

    def __init__(self) -> None:
        self._samples: deque[Sample] = deque(maxlen=KEPT)
        self._taken = 0
        self._before: dict[str, QueueTotals] = {}
        self._before_ms = 0
        self._rings: dict[str, array[float]] = {}  # per active sample: its number, then QueueRate's four values
        self.busy: list[QueueRate] = []
        """Active queues in the newest sample."""

    def take(self, now_ms: int, totals: Sequence[QueueTotals], connections: int, latency: Latency | None) -> Sample:
        """Add a sample. The first has no rates, because it has no baseline."""
        seconds = max(now_ms - self._before_ms, 1) / 1000
        self._taken += 1
        stored = settled = 0.0
        active: list[QueueRate] = []
        for each in totals:
            before = self._before.get(each.name)
            if before is None and self._taken > 1:
                before = QueueTotals(each.name, 0, 0, 0, 0, 0, 0)  # a new queue starts from zero
            if before is None or before == each:
                continue
            rate = QueueRate(
                each.name,
                round(max(each.stored - before.stored, 0) / seconds, 2),
                round(max(each.settled - before.settled, 0) / seconds, 2),
                each.lag,
                each.in_flight,
            )
            stored += rate.stored
            settled += rate.settled
            active.append(rate)
            self._note(rate)
        self._before = {each.name: each for each in totals}
        self._before_ms = now_ms
        self.busy = nlargest(MAX_BUSY, active, key=lambda rate: rate.stored + rate.settled)
        sample = Sample(
            now_ms,
            stored,
            settled,
            sum(each.lag for each in totals),
            sum(each.in_flight for each in totals),
            connections,
            None if latency is None else latency.p50_ms,
            None if latency is None else latency.p99_ms,
        )
        self._samples.append(sample)
        self._forget()
        return sample

    def newest(self, queue: str | None = None) -> Sample | None:
        """Return the newest sample of all queues or of one; None before the first."""
        if not self._samples:
            return None
        sample = self._samples[-1]
        if queue is None:
            return msgspec.structs.replace(sample, busy=self.busy)
        stored, settled, lag, in_flight = self._at(queue, [self._taken])[0]
        return msgspec.structs.replace(
            sample, stored=stored, settled=settled, lag=int(lag), in_flight=int(in_flight), busy=[]
        )

    def series(self, queue: str | None = None) -> Series:
        """Return the history of all queues or of one."""
        samples = list(self._samples)
        first = self._taken - len(samples) + 1
        rows: Sequence[tuple[float, float, float, float]]
        if queue is None:
            rows = [(each.stored, each.settled, each.lag, each.in_flight) for each in samples]
        else:
            rows = self._at(queue, range(first, self._taken + 1))
        return Series(
            [each.at_ms for each in samples],
            [row[0] for row in rows],
            [row[1] for row in rows],
            [int(row[2]) for row in rows],
            [int(row[3]) for row in rows],
            [each.connections for each in samples],
            [each.send_p50_ms for each in samples],
            [each.send_p99_ms for each in samples],
        )

    def _note(self, rate: QueueRate) -> None:
        ring = self._rings.get(rate.name)
        if ring is None:
            if len(self._rings) >= MAX_RINGS:
                return
            ring = self._rings[rate.name] = array("d")
        ring.extend((self._taken, rate.stored, rate.settled, rate.lag, rate.in_flight))
        if len(ring) > KEPT * _FIELDS:
            del ring[:_FIELDS]

    def _forget(self) -> None:
        """Drop the rings of deleted and long-idle queues."""
        oldest = self._taken - KEPT
        gone = [name for name, ring in self._rings.items() if ring[-_FIELDS] <= oldest or name not in self._before]
        for name in gone:
            del self._rings[name]

    def _at(self, queue: str, numbers: Sequence[int]) -> list[tuple[float, float, float, float]]:
        """Return a queue's stored, settled, lag and in-flight values for consecutive sample numbers. Idle samples have
        zero rates and repeat the other values."""
        ring = self._rings.get(queue)
        if ring is None:
            totals = self._before.get(queue)
            return [(0.0, 0.0, totals.lag if totals else 0, totals.in_flight if totals else 0)] * len(numbers)
        moves = {int(ring[at]): at for at in range(0, len(ring), _FIELDS)}
        before = [number for number in moves if number < numbers[0]]
        lag, in_flight = ring[3:5] if not before else ring[moves[before[-1]] + 3 : moves[before[-1]] + 5]
        rows: list[tuple[float, float, float, float]] = []
        for number in numbers:
            at = moves.get(number)
            if at is None:
                rows.append((0.0, 0.0, lag, in_flight))
                continue
            stored, settled, lag, in_flight = ring[at + 1 : at + _FIELDS]
            rows.append((stored, settled, lag, in_flight))
        return rows


class SampledNode(Protocol):
    """The parts of a node that the sampler reads."""

    @property
    def driver(self) -> Driver:
        """Source of the queue totals."""
        ...

    @property
    def server(self) -> Server:
        """Source of the connection count."""
        ...

    @property
    def metrics(self) -> Metrics:
        """Source of the send latency."""
        ...

    @property
    def timing(self) -> Timing:
        """Source of the interval."""
        ...


class RateSampler:
    """Samples a node periodically in the running event loop. `now_ms` is the wall clock."""

    def __init__(self, node: SampledNode, now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000) -> None:
        self.rates = Rates()
        self._node = node
        self._now_ms = now_ms
        self._sends = LatencyWindow(node.metrics.sends.bounds)
        self._next: asyncio.Future[bool] | None = None
        self._stopped = False
        self._task: asyncio.Task[None] | None = None
        self._pause = 0.0

    def start(self) -> None:
        """Take the first sample now."""
        self._sample()
        self._task = supervise("rate-sampler", self._run)

    def stop(self) -> None:
        """Stop sampling and wake all waiters."""
        if self._task is not None:
            self._task.cancel()
        self._stopped = True
        self._notify(False)

    async def next(self) -> bool:
        """Wait for the next sample; return False once stopped."""
        if self._stopped:
            return False
        if self._next is None:
            self._next = asyncio.get_running_loop().create_future()
        return await shielded(self._next)

    def _notify(self, sampled: bool) -> None:
        if self._next is not None:
            self._next.set_result(sampled)
            self._next = None

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._pause)
            self._sample()

    def _sample(self) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        totals = self._node.driver.totals()
        latency = self._sends.take(self._node.metrics.sends.counts())
        self.rates.take(self._now_ms(), totals, self._node.server.connections, latency)
        took = loop.time() - began
        self._pause = max(self._node.timing.sample - took, took * _SHARE)
        self._notify(True)
