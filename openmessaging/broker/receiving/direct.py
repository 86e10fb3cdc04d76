"""Direct delivery from a sender to a waiting fetch: the message and its lease share one log entry.

Normally the fetch wakes, leases with a second entry (which a server also writes), and reads the batch back. Here one
write covers both and the bytes are still in memory. Used only for a single sender: with many, one receive for all their
messages is cheaper.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from openmessaging.broker.engine import Engine
from openmessaging.broker.entry import Entry, Lease
from openmessaging.broker.fast_path import MAX_ATTACHED
from openmessaging.broker.queue import Partition
from openmessaging.broker.runner import Runner
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Delivery, OutgoingBatch, Placement


class WaitingFetch:
    """The base class of a `Wake` that also accepts direct deliveries.

    Args:
        loop: the event loop whose senders may call `take`.
        max_messages: the fetch's limit.
        remote: as in `Lease`.
        holder: as in `Lease`.
    """

    __slots__ = ("holder", "is_waiting", "loop", "max_messages", "remote")

    def __init__(self, loop: object, max_messages: int, remote: bool, holder: int) -> None:
        self.loop = loop
        self.max_messages = max_messages
        self.remote = remote
        self.holder = holder
        self.is_waiting = True
        """False once it is woken or served. Its owner sets it again before each `Runner.receive`."""

    def __call__(self) -> None:
        """Wake the fetch, unless that was done before."""
        if self.is_waiting:
            self.is_waiting = False
            self.wake()

    def wake(self) -> None:
        """Arrange for another receive. It is called from any thread, and must not block or call into the store."""
        raise NotImplementedError

    def take(self, deliveries: list[Delivery]) -> None:
        """Accept messages that are stored with their lease. It must not block or raise."""
        raise NotImplementedError


def send(runner: Runner, outgoing: OutgoingBatch, loop: object) -> Placement | None:
    """Store a batch synchronously and deliver it to one waiting fetch per group on this loop.

    Does nothing and returns None where `Runner.send_now` does, and raises as it.
    """
    leased: _Leased = []
    try:
        placement = runner.send_now(outgoing, partial(_lease, runner, outgoing.batch.count, loop, leased))
    except BaseException as cause:
        _revoke(runner, leased, stored=not isinstance(cause, OMSRuntimeException))
        raise
    if placement is not None and leased:
        _deliver(leased, outgoing, placement)
    return placement


_Leased = list[tuple[WaitingFetch, Lease]]


def _lease(runner: Runner, count: int, loop: object, leased: _Leased, partition: Partition) -> list[Lease]:
    """Lease a partition's next messages to waiting fetches of groups without backlog, filter, key order or limits."""
    leases: list[Lease] = []
    queue, start, waiting = partition.queue, partition.end, runner.receivers.waiting
    if queue.priority_partitions or queue.config.get("filter"):
        return leases
    for group in queue.groups.values():
        config, fetches = group.config, waiting.get(group.id)
        if not fetches or config.order == "key" or config.filter or group.by_partition[partition.id].next != start:
            continue
        if group.throttle is not None or group.limits is not None:
            continue
        for fetch in fetches:
            if isinstance(fetch, WaitingFetch) and fetch.loop is loop and fetch.is_waiting:
                number = runner.engine.next_lease_id + len(leases)
                end = start + min(count, fetch.max_messages)
                deadline_ms = runner.clock.now_ms() + int(config.invisible_time * 1000)
                lease = Lease(number, group.id, partition.id, start, end, 1, deadline_ms, fetch.remote, fetch.holder)
                leases.append(lease)
                leased.append((fetch, lease))
                if len(fetches) == 1:
                    del waiting[group.id]
                else:
                    fetches.remove(fetch)
                break
        if len(leases) == MAX_ATTACHED:
            break
    return leases


def _deliver(leased: _Leased, outgoing: OutgoingBatch, placement: Placement) -> None:
    for fetch, lease in leased:
        delivery = Delivery(
            outgoing.destination,
            placement.partition,
            lease.start,
            placement.store_ms,
            outgoing.batch.head + outgoing.batch.payload,
            0,
            lease.end - lease.start,
            lease.lease_id,
            lease.attempt,
            lease.deadline_ms,
        )
        fetch.is_waiting = False
        fetch.take([delivery])


def _revoke(runner: Runner, leased: _Leased, *, stored: bool) -> None:
    """Undo the leases and wake their fetches. After an interruption (`stored`) the messages are released; after a log
    failure they may not be stored and are settled."""
    for fetch, lease in leased:
        with suppress(OMSRuntimeException):
            if stored:
                runner.update_lease(partial(_release, lease))
            elif runner.failure is not None:  # A refused entry made no lease, and another consumer may get its id.
                runner.ack(lease.group_id, lease.lease_id, None)
        with runner.lock:
            runner.receivers.forget(lease.group_id, fetch)
        fetch()


def _release(lease: Lease, engine: Engine, now_ms: int) -> Entry:
    return engine.decide_release(now_ms, lease.group_id, lease.lease_id, None)
