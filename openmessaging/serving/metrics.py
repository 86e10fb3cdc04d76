"""Prometheus metrics of a node. Most are read from the broker's state at scrape time; only the rest are counted.

Cardinality is bounded: queues and groups beyond the oldest `max_series` are summed as `(others)`.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Literal

from openmessaging.broker.admin import describe_group
from openmessaging.broker.group import Group
from openmessaging.broker.maintenance.counters import Count, GroupCounters
from openmessaging.broker.queue import Queue
from openmessaging.broker.runner import Runner
from openmessaging.model.spi import GroupInfo
from openmessaging.serving.exposition import Counters, Family, Histogram, labels, single, text
from openmessaging.wire import software

OTHERS = "(others)"
BROADCAST = "(broadcast)"
"""Label for broadcast groups, each of which lives only as long as its consumer."""
_SLICE = 0.001
"""Seconds of collecting after which a scrape yields to the event loop."""


class Metrics:
    """The metrics registry of a node.

    Args:
        max_series: maximum number of queues, and of groups, with their own labels.
    """

    def __init__(self, max_series: int = 500) -> None:
        self._max_series = max_series
        self.sends = Histogram()
        """Send latency, from request to response, in seconds."""
        self.syncs = Histogram()
        """Duration of log writes with their sync, in seconds."""
        self.errors: Counter[int] = Counter()
        """Requests refused, by code."""
        self.gauges: list[Callable[[], Iterable[Family]]] = []
        """Additional collectors, called on each scrape."""
        self._runner: Runner | None = None
        self._group_counts = GroupCounters(self._ending)
        self._queue_counters, self._group_counters = Counters(), Counters()
        self._broadcast: dict[str, str] = {}
        """Labels of the broadcast groups, by queue."""
        self._path = ""

    def watch(self, runner: Runner | None, path: str) -> None:
        """Report on a store, or with None on its disk alone. `path` is its directory; empty if it is in memory."""
        self._runner, self._path = runner, path
        self._group_counts = GroupCounters(self._ending)
        self._queue_counters, self._group_counters = Counters(), Counters()
        self._broadcast = {}
        if runner is not None:
            runner.counters = self._group_counts
            runner.observe_flushes(self.syncs.observe)

    async def text(self) -> str:
        """Render a scrape, in short slices so that clients are not blocked."""
        parts: list[str] = []
        began = time.perf_counter()
        for family in self._gathered():
            if family is not None:
                parts.append(text(family))
            if time.perf_counter() - began > _SLICE:
                await asyncio.sleep(0)
                began = time.perf_counter()
        return "".join(parts)

    def _gathered(self) -> Iterator[Family | None]:
        """Yield all families, and None wherever the caller may pause."""
        yield from _process()
        yield self._errors()
        yield self.sends.family("oms_send_seconds", "Time until a request to store messages was answered")
        for more in list(self.gauges):
            yield from more()
        if self._path:
            free = shutil.disk_usage(self._path).free
            yield single("oms_store_disk_free_bytes", "gauge", "Bytes that are free on the disk of the store", free)
        if (runner := self._runner) is not None:
            yield self.syncs.family("oms_sync_seconds", "Time that a write of the log with its sync took")
            yield from self._store(runner)
            yield from self._queues(runner)
            yield from self._groups(runner)

    def _errors(self) -> Family:
        family = Family("oms_errors_total", "counter", "Requests refused, by the code of the standard")
        for code, count in sorted(self.errors.items()):
            family.add(count, {"code": str(code)})
        return family

    def _store(self, runner: Runner) -> Iterable[Family]:
        storage = runner.storage
        with runner.lock:
            engine = runner.engine
            counts = (len(engine.queues), len(engine.groups), len(engine.prepared.waiting))
            written = storage.max_position()
            stored = written - storage.min_position()
            segments = len(storage.segments())
        yield single("oms_queues", "gauge", "Queues", counts[0])
        yield single("oms_groups", "gauge", "Consumer groups", counts[1])
        yield single("oms_prepared_transactions", "gauge", "Prepared messages without a decision", counts[2])
        yield single("oms_store_bytes", "gauge", "Bytes of the log", stored)
        yield single("oms_store_segments", "gauge", "Files of the log", segments)
        yield single("oms_store_written_bytes_total", "counter", "Bytes ever written to the log", written)
        failed = int(runner.failure is not None)
        yield single("oms_store_failed", "gauge", "1 when the log no longer accepts writes", failed)

    def _queues(self, runner: Runner) -> Iterator[Family | None]:
        with runner.lock:
            queues = list(runner.engine.queues.values())
        rows = [
            _Sums("oms_queue_messages", "Messages that can be read"),
            _Sums("oms_queue_delayed_messages", "Messages that are not due yet"),
        ]
        counters = self._queue_counters
        counters.only({queue.id for queue in queues})
        for number, queue in enumerate(queues):
            named = number < self._max_series
            label_set = labels({"queue": queue.name if named else OTHERS})
            with runner.lock:
                *values, stored = _sizes(queue)
            for sums, value in zip(rows, values, strict=True):
                sums.add(label_set, value)
            counters.count(queue.id, label_set, (stored,), shared=not named)
            yield None
        for sums in rows:
            yield sums.family()
        help = "Messages ever stored, dead letters included"
        yield Family("oms_queue_stored_messages_total", "counter", help, list(counters.samples(0)))

    def _groups(self, runner: Runner) -> Iterator[Family | None]:
        by_group, contents, counters = self._group_counts.by_group, runner.contents, self._group_counters
        with runner.lock:
            groups = list(runner.engine.groups.values())
            for name in self._broadcast.keys() - runner.engine.queues.keys():
                counters.drop(self._broadcast.pop(name))
        rows = [_Sums(*each, worst=each[0].endswith("seconds")) for each in _GROUP]
        now_ms = runner.clock.now_ms()
        counted = 0
        for group in groups:
            counted += not group.config.broadcast
            with runner.lock:
                label_set, shared = self._labels(group, named=counted <= self._max_series)
                if group.id not in runner.engine.groups:
                    continue
                values = _group(describe_group(group, contents), now_ms)
                counters.count(group.id, label_set, _counts(group, by_group[group.id]), shared=shared)
            for sums, value in zip(rows, values, strict=True):
                sums.add(label_set, value)
            yield None
        for sums in rows:
            yield sums.family()
        with runner.lock:
            families = [Family(*each, list(counters.samples(index))) for index, each in enumerate(_GROUP_COUNTERS)]
        yield from families

    def _labels(self, group: Group, *, named: bool) -> tuple[str, bool]:
        """Return a group's labels, and whether they are shared."""
        name = group.queue.name
        if group.config.broadcast:
            return self._broadcast.setdefault(name, labels({"queue": name, "group": BROADCAST})), True
        if named:
            return labels({"queue": name, "group": group.name}), False
        return labels({"queue": OTHERS, "group": OTHERS}), True

    def _ending(self, group: Group, count: Count) -> None:
        """Record the final counts of a group about to be deleted. Called under the runner's lock."""
        label_set, shared = self._labels(group, named=not self._group_counters.is_shared(group.id))
        self._group_counters.count(group.id, label_set, _counts(group, count), shared=shared)
        self._group_counters.end(group.id)


def _sizes(queue: Queue) -> tuple[int, int, int]:
    stored = sum(partition.end for partition in queue.partitions)
    messages = sum(partition.visible - partition.start - partition.holes for partition in queue.partitions)
    return messages, sum(delayed.pending for delayed in queue.delayed_partitions.values()), stored


class _Sums:
    """A gauge that merges samples with equal labels: by sum, or by maximum with `worst`."""

    def __init__(self, name: str, help: str, *, worst: bool = False) -> None:
        self._family = Family(name, "gauge", help)
        self._worst = worst
        self._values: dict[str, float] = {}

    def add(self, label_set: str, value: float) -> None:
        before = self._values.get(label_set, 0)
        self._values[label_set] = max(before, value) if self._worst else before + value

    def family(self) -> Family:
        self._family.samples = [("", label_set, value) for label_set, value in self._values.items()]
        return self._family


_GROUP = (
    ("oms_group_lag_messages", "Messages not settled, those in flight included"),
    ("oms_group_in_flight_messages", "Messages delivered and not yet settled"),
    ("oms_group_retrying_messages", "Messages that wait for another attempt"),
    ("oms_group_oldest_message_age_seconds", "Age of the oldest message that is not settled"),
)
_GROUP_COUNTERS: tuple[tuple[str, Literal["counter"], str], ...] = (
    ("oms_group_expired_messages_total", "counter", "Messages that expired undelivered"),
    ("oms_group_received_messages_total", "counter", "Deliveries"),
    ("oms_group_redelivered_messages_total", "counter", "Deliveries that were not the first of their message"),
    ("oms_group_acknowledged_messages_total", "counter", "Messages acknowledged"),
    ("oms_group_dead_letters_total", "counter", "Messages that became dead letters"),
)


def _group(info: GroupInfo, now_ms: int) -> tuple[float, ...]:
    """Values in the order of `_GROUP`."""
    age = 0.0 if info.oldest_ms is None else max(now_ms - info.oldest_ms, 0) / 1000
    return info.lag, info.in_flight, info.retrying, age


def _counts(group: Group, count: Count) -> tuple[float, ...]:
    """Values in the order of `_GROUP_COUNTERS`."""
    return group.expired, count.received, count.redelivered, count.acknowledged, count.dead


def _process() -> Iterable[Family]:
    """Process metrics, under the standard Prometheus names."""
    python = ".".join(map(str, sys.version_info[:3]))
    yield Family("oms_info", "gauge", "Versions", [("", labels({"software": software(), "python": python}), 1)])
    yield single("process_cpu_seconds_total", "counter", "CPU time, user and system", time.process_time())
    try:
        with open("/proc/self/statm") as statm:
            resident = int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        files = len(os.listdir("/proc/self/fd"))
    except OSError:  # not Linux
        return
    yield single("process_resident_memory_bytes", "gauge", "Memory that is resident", resident)
    yield single("process_open_fds", "gauge", "Open files and sockets", files)
