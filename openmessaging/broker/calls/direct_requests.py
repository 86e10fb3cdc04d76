"""Direct delivery of a request to an idle service, logged afterwards.

Normally a message is encoded, written, leased, read, decoded and settled, in three entries. An at-most-once request
needs none of that if a service is idle: it is delivered at once and later stored as already settled (`DeliverDirect`),
`BULK` at a time or within a second. Disabled with `flush=always`, where a message is on disk before it is visible.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING

import msgspec

from openmessaging.broker.draft import Draft, batches
from openmessaging.broker.entry import AnyOperation, DeliverDirect, Expiring
from openmessaging.model.batch import ATTRIBUTES_AT, EXPIRES
from openmessaging.model.driver.rpc import DirectRequest, RequestSink
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Backoff, GroupConfig, OutgoingBatch, Placement

if TYPE_CHECKING:
    from openmessaging.broker.calls.mailboxes import Mailboxes
    from openmessaging.broker.group import Group
    from openmessaging.broker.queue import Partition, Queue
    from openmessaging.broker.runner import Runner

_PLAIN = GroupConfig()
BULK = 256
"""Requests logged together."""
BULK_BYTES = 1 << 20
"""The same in bytes of bodies."""


def is_plain(config: GroupConfig) -> bool:
    """Whether a group's settings allow delivery without inspecting messages."""
    plain = msgspec.structs.replace(
        config, start=_PLAIN.start, invisible_time=_PLAIN.invisible_time, backoff=Backoff(), broadcast=_PLAIN.broadcast
    )
    return plain == _PLAIN


class DirectRequests:
    """Direct request delivery for one store."""

    def __init__(self, runner: Runner, mailboxes: Mailboxes) -> None:
        self._runner = runner
        self._mailboxes = mailboxes
        self._kept: list[tuple[tuple[str, int, int], DirectRequest]] = []
        """Requests delivered but not yet logged, with queue, partition and group."""
        self._bytes = 0
        self._turn = 0
        self._plain: tuple[GroupConfig | None, bool] = None, False
        """The last result of `is_plain`, cached."""

    def give(self, request: DirectRequest) -> bool:
        """Choose a request's partition and deliver it to an idle service.

        False if it must be sent normally: there are other groups, rules that inspect it, a pause, a rate limit, a
        backlog, or no idle service.
        """
        runner = self._runner
        sinks = self._mailboxes.sinks(request.destination)
        if not sinks or runner.durable:
            return False
        with runner.lock:
            found = self._find(sinks, request)
            if found is None:
                return False
            group, worker = found
            assert request.partition is not None
            self._kept.append(((request.destination, request.partition, group.id), request))
            self._bytes += len(request.record.data)
            full = len(self._kept) >= BULK or self._bytes >= BULK_BYTES
        worker(request)  # outside the lock: the handler may run at once
        if full:
            self.record()
        return True

    def pass_on(self, outgoing: OutgoingBatch) -> Placement | None:
        """As `give` for a remote request; None if not delivered. It is logged first, because the client resends it if
        this process is killed."""
        runner = self._runner
        sinks = self._mailboxes.sinks(outgoing.destination)
        if not sinks or runner.durable or outgoing.priority is not None:
            return None
        request = DirectRequest.of(outgoing)
        if request is None:
            return None
        plain = OutgoingBatch(outgoing.destination, outgoing.partition, outgoing.batch)  # `Expiring` replaces `timing`
        given: list[tuple[int, int, Callable[[DirectRequest], object]]] = []

        def attach(partition: Partition) -> list[AnyOperation] | None:
            request.partition = outgoing.partition = plain.partition = partition.number  # one turn of the round robin
            found = self._find(sinks, request)
            if found is None:
                return None
            group, worker = found
            start, end = partition.end, partition.end + 1
            given.append((partition.number, start, worker))
            operations: list[AnyOperation] = [DeliverDirect(group.id, partition.id, start, end)]
            if outgoing.batch.head[ATTRIBUTES_AT] & EXPIRES:
                operations.append(Expiring(partition.id, end))
            return operations

        try:
            placement = runner.send_now(plain, attach)
        except OMSRuntimeException:  # as in `record`
            placement = None
        for number, offset, worker in given:
            worker(request)
            return placement or Placement(number, offset, runner.clock.now_ms(), runner.durability)
        return None

    def _find(
        self, sinks: list[tuple[str, RequestSink]], request: DirectRequest
    ) -> tuple[Group, Callable[[DirectRequest], object]] | None:
        """An idle worker and its group, if the request is the group's next message."""
        runner = self._runner
        queue = runner.engine.queues.get(request.destination)
        if queue is None or len(queue.groups) != 1 or runner.closed or runner.failure is not None:
            return None
        (group,) = queue.groups.values()
        if not self._is_next(queue, group, request):
            return None
        self._turn += 1
        for at in range(len(sinks)):
            name, sink = sinks[(self._turn + at) % len(sinks)]
            worker = sink.offer() if name == group.name else None
            if worker is not None:
                return group, worker
        return None

    def _is_next(self, queue: Queue, group: Group, request: DirectRequest) -> bool:
        """Choose the request's partition, and check that it would be the group's next message."""
        if queue.priority_partitions or queue.compact or queue.config.get("filter"):
            return False
        if group.throttle is not None or group.limits is not None:
            return False
        config = group.config
        if config is not self._plain[0]:
            self._plain = config, is_plain(config)
        number = request.partition
        if number is None:
            number = request.partition = queue.next_partition() if queue.count > 1 else 0
        if not self._plain[1] or queue.topic is not None or not 0 <= number < queue.count:
            return False
        cursor = group.cursors[number]
        return cursor.next == cursor.partition.end and not len(cursor.waiting)

    def record(self) -> None:
        """Store the requests that went straight to a service. They are dropped if the disk has failed or is full."""
        if not self._kept:
            return
        runner = self._runner
        with runner.lock, suppress(OMSRuntimeException):
            kept, self._kept, self._bytes = self._kept, [], 0
            now_ms = runner.clock.now_ms()
            draft = Draft(runner.engine, runner.engine.limits, now_ms)
            for (name, number, group_id), run in groupby(sorted(kept, key=itemgetter(0)), itemgetter(0)):
                queue = runner.engine.queues.get(name)
                if queue is None or number >= queue.count:
                    continue
                partition = queue.partitions[number]
                start = draft.end(partition)
                for batch in batches([request.whole() for _, request in run], now_ms):
                    draft.put(partition.id, batch)
                draft.operations.append(DeliverDirect(group_id, partition.id, start, draft.end(partition)))
            if draft.operations:
                runner.stage_locked(draft.entry())
