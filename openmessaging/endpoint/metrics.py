"""Prometheus metrics of a node. Most are read from the store at scrape time; only the rest are counted.

Cardinality is bounded: queues, groups and window jobs beyond the oldest `max_series` are summed as `(others)`.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Literal

from openmessaging.broker.maintenance import last_backup
from openmessaging.broker.maintenance.figures import GroupCounts, StoreFigures
from openmessaging.endpoint.book_metrics import BookMetrics, drop_family, drops_of
from openmessaging.endpoint.exposition import OTHERS, Counters, Family, Gauge, Histogram, labels, single, text
from openmessaging.endpoint.stored_windows import stored_windows
from openmessaging.endpoint.window_metrics import families as window_families
from openmessaging.endpoint.work_metrics import IdleTimes, WorkMetrics
from openmessaging.model.driver.accounting import DropReason
from openmessaging.model.jobs.types import JobCount
from openmessaging.system import SystemDisk
from openmessaging.system.machine import files_in_use, resident_bytes
from openmessaging.system.threads import in_thread
from openmessaging.wire import software

BROADCAST = "(broadcast)"
"""Label for broadcast groups, each of which lives only as long as its consumer."""
_OTHER_GROUPS = labels({"queue": OTHERS, "group": OTHERS})
_SLICE = 0.001
"""Seconds of collecting after which a scrape yields to the event loop."""


class Metrics:
    """The metrics registry of a node.

    Args:
        max_series: maximum number of queues, of groups, and of window jobs with their own labels.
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
        self.kafka_members: Callable[[], Iterable[tuple[str, str]]] = tuple
        """Returns the queue and the group of each consumer that has joined through Kafka's protocol."""
        self._idle_times = IdleTimes()
        self._figures: StoreFigures | None = None
        self._lock = threading.Lock()
        """Guards the groups' counters and labels: any thread may delete a group. Taken after the store's lock."""
        self._group_counters = Counters()
        self._books = BookMetrics(self._max_series)
        self._broadcast: dict[str, str] = {}
        """Labels of the broadcast groups, by queue."""
        self._path = ""

    def watch(self, figures: StoreFigures | None, path: str) -> None:
        """Report on a store, or with None on its disk alone. `path` is its directory; empty if it is in memory."""
        self._figures, self._path = figures, path
        self._group_counters = Counters()
        self._books = BookMetrics(self._max_series)
        self._broadcast = {}
        if figures is not None:
            figures.observe(self.syncs.observe, self._ending)

    async def text(self) -> str:
        """Render a scrape, in short slices so that clients are not blocked."""
        parts = await _in_slices(self._gathered())
        if (figures := self._figures) is not None:
            parts += await _in_slices(self._work(figures, await in_thread(figures.jobs.read)))
            windows = await stored_windows(figures, figures.queue_ids())
            parts += map(text, window_families(windows, self._max_series))
            parts.append(text(await in_thread(lambda: self._live_bytes(figures))))
        return "".join(parts)

    def _work(
        self, figures: StoreFigures, jobs: dict[tuple[str, str | None], list[JobCount]]
    ) -> Iterator[Family | None]:
        work = WorkMetrics(self._max_series, self._idle_times)
        for (queue, group), counts in jobs.items():
            work.add_jobs(queue, group, counts)

        kafka_members = Counter(self.kafka_members())
        for each in figures.services({queue for queue, _ in jobs}):
            group = BROADCAST if each.broadcast else each.group
            work.add_ready_age(each.queue, group, each.ready_age)
            work.add_consumers(each.queue, group, each.consumers + kafka_members[each.queue, each.group or ""])
            yield None
        yield from work.families()

    def _live_bytes(self, figures: StoreFigures) -> Family:
        live = Gauge("oms_store_live_bytes", "Bytes of the messages that are still needed, and why")
        for number, each in enumerate(figures.holders()):
            queue = each.queue if number < self._max_series else OTHERS
            live.add(labels({"queue": queue, "reason": each.reason}), each.live_bytes)
        return live.family()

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
            yield from _last_backup(self._path)
        if (figures := self._figures) is not None:
            yield self.syncs.family("oms_sync_seconds", "Time that a write of the log with its sync took")
            yield from _store(figures)
            yield from self._queues(figures)
            yield from self._groups(figures)

    def _errors(self) -> Family:
        family = Family("oms_errors_total", "counter", "Requests refused, by the code of the standard")
        for code, count in sorted(self.errors.items()):
            family.add(count, {"code": str(code)})
        return family

    def _queues(self, figures: StoreFigures) -> Iterator[Family | None]:
        queues = []
        for name in figures.queue_ids():
            if (queue := figures.queue(name)) is not None:
                queues.append(queue)
            yield None

        yield from self._books.queues(queues)
        yield from self._books.namespaces(figures.namespaces(queues))

    def _groups(self, figures: StoreFigures) -> Iterator[Family | None]:
        counters, queues = self._group_counters, figures.queue_ids()
        with self._lock:
            for name in self._broadcast.keys() - queues.keys():
                counters.drop(self._broadcast.pop(name))
        rows = [Gauge(*each, is_maximum=each[0].endswith("seconds")) for each in _GROUP]
        counted = 0

        def record(group: GroupCounts) -> str:
            nonlocal counted
            counted += not group.broadcast
            with self._lock:
                return self._count(counters, group, named=counted <= self._max_series)

        for label_set, backlog in figures.groups(record, _OTHER_GROUPS):
            for sums, value in zip(rows, backlog, strict=True):
                sums.add(label_set, value)
            yield None
        for sums in rows:
            yield sums.family()
        with self._lock:
            families = [Family(*each, list(counters.samples(index))) for index, each in enumerate(_GROUP_COUNTERS)]
            families.append(drop_family("oms_group_dropped_messages_total", counters, len(_GROUP_COUNTERS)))
        yield from families

    def _count(self, counters: Counters, group: GroupCounts, *, named: bool) -> str:
        """Record a group's counts, and return its labels."""
        if group.broadcast:
            label_set = self._broadcast.setdefault(group.queue, labels({"queue": group.queue, "group": BROADCAST}))
        else:
            label_set = labels({"queue": group.queue, "group": group.name}) if named else _OTHER_GROUPS

        counts = group.counts
        expired = counts.dropped.get(DropReason.EXPIRED, 0)
        totals = (expired, group.received, group.redelivered, counts.settled, counts.dead, counts.accepted)
        counters.count(group.id, label_set, (*totals, *drops_of(counts)), shared=group.broadcast or not named)
        return label_set

    def _ending(self, group: GroupCounts) -> None:
        """Record the final counts of a group about to be deleted."""
        counters = self._group_counters
        with self._lock:
            self._count(counters, group, named=not counters.is_shared(group.id))
            counters.end(group.id)


async def _in_slices(families: Iterable[Family | None]) -> list[str]:
    """Format families, and let the event loop run in between. None only marks a place at which it may."""
    parts = []
    began = time.perf_counter()
    for family in families:
        if family is not None:
            parts.append(text(family))
        if time.perf_counter() - began > _SLICE:
            await asyncio.sleep(0)
            began = time.perf_counter()
    return parts


def _last_backup(path: str) -> Iterable[Family]:
    time_ms = last_backup.time_ms(SystemDisk(), path)
    if time_ms is not None:
        help = "When the last backup of this node was completed"
        yield single("oms_last_backup_timestamp_seconds", "gauge", help, time_ms / 1000)


def _store(figures: StoreFigures) -> Iterable[Family]:
    store = figures.totals()
    yield single("oms_queues", "gauge", "Queues", store.queues)
    yield single("oms_groups", "gauge", "Consumer groups", store.groups)
    yield single(
        "oms_prepared_transactions", "gauge", "Prepared messages without a decision", store.prepared_transactions
    )
    yield single("oms_store_bytes", "gauge", "Bytes of the log", store.stored_bytes)
    yield single("oms_store_segments", "gauge", "Files of the log", store.segments)
    yield single("oms_store_written_bytes_total", "counter", "Bytes ever written to the log", store.written_bytes)
    yield single("oms_store_rewritten_bytes_total", "counter", "Bytes copied to free space", store.rewritten_bytes)
    yield single("oms_store_failed", "gauge", "1 when the log no longer accepts writes", int(store.failed))


_GROUP = (
    ("oms_group_lag_messages", "Messages not settled, those in flight included"),
    ("oms_group_in_flight_messages", "Messages delivered and not yet settled"),
    ("oms_group_retrying_messages", "Messages that wait for another attempt"),
    ("oms_group_oldest_message_age_seconds", "Age of the oldest message that is not settled"),
    ("oms_group_paused", "1 while the group is paused"),
    ("oms_group_rate_limit", "Messages per second that the group may receive; 0 without a limit"),
)
"""In the order of `Unsettled`."""
_GROUP_COUNTERS: tuple[tuple[str, Literal["counter"], str], ...] = (
    ("oms_group_expired_messages_total", "counter", "Messages that expired undelivered"),
    ("oms_group_received_messages_total", "counter", "Deliveries"),
    ("oms_group_redelivered_messages_total", "counter", "Deliveries that were not the first of their message"),
    ("oms_group_acknowledged_messages_total", "counter", "Messages acknowledged"),
    ("oms_group_dead_letters_total", "counter", "Messages that became dead letters"),
    ("oms_group_accepted_messages_total", "counter", "Messages that the group had to handle"),
)
"""The counts of the drops follow these."""


def _process() -> Iterable[Family]:
    """Process metrics, under the standard Prometheus names."""
    python = ".".join(map(str, sys.version_info[:3]))
    yield Family("oms_info", "gauge", "Versions", [("", labels({"software": software(), "python": python}), 1)])
    yield single("process_cpu_seconds_total", "counter", "CPU time, user and system", time.process_time())
    resident, files = resident_bytes(), files_in_use()
    if resident is None or files is None:  # not Linux
        return
    yield single("process_resident_memory_bytes", "gauge", "Memory that is resident", resident)
    yield single("process_open_fds", "gauge", "Open files and sockets", files)
