"""The metrics of a store's books and limits: where messages went, and how near each backlog is to being refused."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from openmessaging.broker.maintenance.figures import QueueFigures
from openmessaging.endpoint.exposition import OTHERS, Counters, Family, Gauge, labels, with_label
from openmessaging.model.driver.accounting import LOST_WORK, DropReason, MessageCounts
from openmessaging.model.spi import Backlog, NamespaceInfo

_QUEUE_COUNTERS = (
    ("oms_queue_stored_messages_total", "Messages ever stored, dead letters included"),
    ("oms_queue_accepted_messages_total", "Messages accepted, once for each group that gets them"),
    ("oms_queue_settled_messages_total", "Messages that a group has acknowledged"),
    ("oms_queue_dead_letters_total", "Messages that became dead letters"),
    ("oms_queue_refused_messages_total", "Messages that the queue's own limits have refused"),
)
"""The counts of the drops follow these."""


def drops_of(counts: MessageCounts) -> list[int]:
    """Return the drops in the order in which `drop_family` expects them."""
    return [counts.dropped.get(reason, 0) for reason in DropReason]


def drop_family(name: str, counters: Counters, first_index: int, always: frozenset[str] = frozenset()) -> Family:
    """Export drops by their reason. A reason without any is left out, unless it is in `always`."""
    family = Family(name, "counter", "Messages that have left without being settled")
    for index, reason in enumerate(DropReason, first_index):
        for _, label_set, count in counters.samples(index):
            if count or reason in always:
                family.samples.append(("", with_label(label_set, "reason", reason), count))
    return family


class BookMetrics:
    """Exports the queues and namespaces of one store. The oldest `max_series` of each have their own labels."""

    def __init__(self, max_series: int) -> None:
        self._max_series = max_series
        self._queue_counters = Counters()
        self._namespace_counters = Counters()

    def queues(self, queues: Sequence[QueueFigures]) -> Iterator[Family | None]:
        """Yield the families of all queues, and None wherever the caller may pause."""
        readable = Gauge("oms_queue_messages", "Messages that can be read")
        delayed = Gauge("oms_queue_delayed_messages", "Messages that are not due yet")
        waiting = Gauge("oms_queue_waiting_messages", "Messages that wait for a delivery, once for each group")
        in_flight = Gauge("oms_queue_in_flight_messages", "Messages that consumers hold")
        limits = _Limits("queue")

        counters = self._queue_counters
        counters.only({queue.id for queue in queues})
        for number, queue in enumerate(queues):
            is_named = number < self._max_series
            label_set = labels({"queue": queue.name if is_named else OTHERS})
            counts = queue.counts

            readable.add(label_set, queue.readable)
            delayed.add(label_set, queue.delayed)
            waiting.add(label_set, counts.waiting)
            in_flight.add(label_set, counts.in_flight)
            limits.add(label_set, queue.backlog, queue.config if is_named else {})

            totals = (queue.ever_stored, counts.accepted, counts.settled, counts.dead, queue.backlog.refused)
            counters.count(queue.id, label_set, (*totals, *drops_of(counts)), shared=not is_named)
            yield None

        for gauge in (readable, delayed, waiting, in_flight):
            yield gauge.family()
        yield from limits.families()
        for index, (name, help) in enumerate(_QUEUE_COUNTERS):
            yield Family(name, "counter", help, list(counters.samples(index)))

        # Prometheus sees no increase in the first sample of a series, so those that an alert needs begin at 0.
        yield drop_family("oms_queue_dropped_messages_total", counters, len(_QUEUE_COUNTERS), LOST_WORK)

    def namespaces(self, namespaces: Sequence[NamespaceInfo]) -> Iterator[Family]:
        """Yield the families of all namespaces. Their label is not `namespace`, which Kubernetes sets for a target."""
        limits = _Limits("namespace")
        counters = self._namespace_counters
        counters.only({namespace.name for namespace in namespaces})

        for number, namespace in enumerate(namespaces):
            assert namespace.backlog is not None
            is_named = number < self._max_series
            label_set = labels({"oms_namespace": namespace.name if is_named else OTHERS})
            limits.add(label_set, namespace.backlog, namespace.config if is_named else {})
            counters.count(namespace.name, label_set, (namespace.backlog.refused,), shared=not is_named)

        yield from limits.families()
        help = "Messages that the namespace's limits have refused"
        yield Family("oms_namespace_refused_messages_total", "counter", help, list(counters.samples(0)))


class _Limits:
    """The backlogs of queues or of namespaces, and the limits of those that have any."""

    def __init__(self, kind: str) -> None:
        self._messages = Gauge(f"oms_{kind}_backlog_messages", "Messages that count against max_backlog")
        self._bytes = Gauge(f"oms_{kind}_backlog_bytes", "Bytes that count against max_backlog_bytes")
        self._by_setting = {
            "max_backlog": Gauge(f"oms_{kind}_max_backlog_messages", "The setting max_backlog"),
            "max_backlog_bytes": Gauge(f"oms_{kind}_max_backlog_bytes", "The setting max_backlog_bytes"),
        }

    def add(self, label_set: str, backlog: Backlog, config: dict[str, Any]) -> None:
        self._messages.add(label_set, backlog.messages)
        self._bytes.add(label_set, backlog.bytes)
        for setting, gauge in self._by_setting.items():
            if config.get(setting) is not None:
                gauge.add(label_set, config[setting])

    def families(self) -> list[Family]:
        return [gauge.family() for gauge in (self._messages, self._bytes, *self._by_setting.values())]
