"""The index by key of the queues at a state URL. `sql/3/30_keys.sql` keeps it."""

from __future__ import annotations

import asyncpg

from openmessaging.drivers.keyed import Answer, KeyIndex, KeyRequest
from openmessaging.drivers.mapping import stored_deliveries
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.postgresql.codec import to_json, to_record
from openmessaging.drivers.postgresql.connection import Pool
from openmessaging.drivers.queues import no_queue
from openmessaging.model.errors import unsupported
from openmessaging.model.jobs.keys import KeyPage
from openmessaging.model.jobs.operations import NotePage


class PostgresKeyIndex(KeyIndex):
    """Answers requests with one statement."""

    def __init__(self, pool: Pool) -> None:
        super().__init__()
        self._pool = pool

    async def _answer(self, requests: list[KeyRequest]) -> list[Answer]:
        encoded = [(each.queue, each.partition, each.key.encode(), each.start, each.is_list) for each in requests]
        rows = await self._pool.call("read_keys", to_json(encoded))
        if not rows:
            raise unsupported("reading by key, in a schema of an earlier release,", next_step="Run `oms upgrade`")

        replies: list[list[asyncpg.Record]] = []
        for row in rows:
            if row["outcome"] is not None:
                replies.append([])
            replies[-1].append(row)

        answers = [_page(request, *reply) for request, reply in zip(requests, replies, strict=True)]
        behind = {request[:2] for request, answer in zip(requests, answers, strict=True) if answer is None}
        for queue, partition in behind:
            await self._pool.call("advance_key_index", queue, partition)
        return answers


def _page(request: KeyRequest, head: asyncpg.Record, *rows: asyncpg.Record) -> Answer:
    if head["outcome"] == "behind":
        return None
    if head["outcome"] == "missing":
        if head["total"] is not None:
            check_partition(request.queue, request.partition, head["total"])
        raise no_queue(request.queue)

    if request.is_list:
        offsets = {row["key"].decode(): row["message_offset"] for row in rows if row["key"] is not None}
        return NotePage(offsets, head["total"])

    whole = [row for row in rows if row["body"] is not None]
    places = [row["message_offset"] for row in whole]
    times = [row["stored_ms"] for row in whole]
    deliveries = stored_deliveries(request.queue, request.partition, list(map(to_record, whole)), places, times)
    return KeyPage(deliveries, len(whole) < len(rows))
