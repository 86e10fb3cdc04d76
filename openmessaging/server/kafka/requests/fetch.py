"""Fetch: the batches from an offset of each partition, once there are `min_bytes` or the wait is over.

Only durable messages are read, and with `read_committed` only those before the first open transaction.
There are no fetch sessions: clients then name all partitions each time.
"""

from __future__ import annotations

import asyncio
from functools import partial
from time import monotonic

from openmessaging.broker.queue import Partition
from openmessaging.broker.topics.reader import Budget
from openmessaging.drivers.embedded.sender import call_in
from openmessaging.model.kafka.errors import Error
from openmessaging.model.limits import READ_BYTES
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.serving.security.grants import Action
from openmessaging.system.loops import settle

_Ends = dict[Partition, tuple[int, int]]
_GATHER = 0.05
"""Seconds before a fetch that found too little reads again, instead of at each new message."""


async def handle(client: Client, request: m.FetchRequest) -> m.FetchResponse:
    """Read, and wait if there is too little."""
    if request.session_epoch > 0:
        return m.FetchResponse(error_code=Error.FETCH_SESSION_ID_NOT_FOUND)
    deadline, throttle = monotonic() + request.max_wait_ms / 1000, client.node.throttle
    while True:
        await throttle.acquire()
        budget = Budget(min(request.max_bytes, READ_BYTES))
        response, ends = _read(client, request, budget)
        throttle.charge(budget.batches, budget.bytes)
        left = deadline - monotonic()
        if not ends or budget.exhausted or budget.bytes >= request.min_bytes or left < 0.001:
            return response
        if budget.bytes:
            await client.wait(seconds=min(left, _GATHER))
        await _wait_for_more(client, ends, deadline - monotonic())


def _read(client: Client, request: m.FetchRequest, budget: Budget) -> tuple[m.FetchResponse, _Ends]:
    """The response as of now, and the ends of its partitions; none if one has failed."""
    response, ends, failed = m.FetchResponse(), {}, False
    for topic in request.topics:
        results: list[m.PartitionData] = []
        response.responses.append(m.FetchableTopicResponse(topic.topic, results))
        for wanted in topic.partitions:
            results.append(result := m.PartitionData(wanted.partition, high_watermark=-1))
            with client.reporting(result):
                partition = client.partition(topic.topic, wanted.partition, Action.BROWSE)
                client.adopt(partition.queue, topic.topic)
                ends[partition] = partition.visible, partition.high_watermark
                _read_partition(client, partition, wanted, result, budget, {} if request.isolation_level else None)
            failed = failed or bool(result.error_code)
    return response, {} if failed else ends


def _read_partition(
    client: Client,
    partition: Partition,
    wanted: m.FetchPartition,
    result: m.PartitionData,
    budget: Budget,
    aborted: dict[int, int] | None,
) -> None:
    if wanted.fetch_offset != partition.end and not client.listener.draining:
        fetch = client.topics.reader.fetch
        result.records = fetch(partition, wanted.fetch_offset, wanted.partition_max_bytes, budget, aborted)
    if aborted:
        result.aborted_transactions = [m.AbortedTransaction(aborted[first], first) for first in sorted(aborted)]
    result.last_stable_offset, result.high_watermark = partition.visible, partition.high_watermark
    result.log_start_offset = partition.start


async def _wait_for_more(client: Client, ends: _Ends, seconds: float) -> None:
    runner, loop = client.topics.runner, asyncio.get_running_loop()
    grown: asyncio.Future[None] = loop.create_future()
    wake = partial(call_in, loop, settle, grown, None, None)
    with runner.lock:
        if any((partition.visible, partition.high_watermark) != end for partition, end in ends.items()):
            return
        for partition in ends:
            runner.readers.add(partition.id, wake)
    try:
        await client.wait(grown, seconds=seconds)
    finally:
        with runner.lock:
            for partition in ends:
                runner.readers.forget(partition.id, wake)
