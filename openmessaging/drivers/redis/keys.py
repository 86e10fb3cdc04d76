"""The index by key of the queues at a state URL. `keys.lua` keeps it, and describes it."""

from __future__ import annotations

from collections import defaultdict
from functools import cache
from pathlib import Path
from typing import Any

from openmessaging.drivers.keyed import Answer, KeyIndex, KeyRequest
from openmessaging.drivers.partial import check_partition
from openmessaging.drivers.redis.catalog import MAX_AGE, Catalog, Queue
from openmessaging.drivers.redis.connection import Connection, script
from openmessaging.drivers.redis.node import Command
from openmessaging.drivers.redis.reader import deliveries_of
from openmessaging.model.jobs.keys import NOTES_TABLE, KeyPage
from openmessaging.model.jobs.operations import NotePage
from openmessaging.model.keys import bytes_of_key, key_of_bytes

STEP = 500
"""How many entries one call indexes, beyond those that it sends. That blocks the server for a few ms."""
_OFFSET_DIGITS = 16


@cache
def _text() -> str:
    return Path(__file__).with_suffix(".lua").read_text(encoding="utf-8")


def index_command(queue: Queue, stream: str, *requests: str | bytes, sent: int = 0) -> Command:
    """Return the call that advances a partition's index by a step and `sent` entries, and answers requests."""
    is_table = queue.keys.queue.endswith(NOTES_TABLE)
    return script(_text(), [stream, queue.keys.index(stream)], int(is_table), STEP + sent, *requests)


async def update_index(connection: Connection, queue: Queue, stream: str) -> None:
    """Add a partition's new entries to its index, and remove the deleted ones."""
    while True:
        ((status,),) = await connection.execute(index_command(queue, stream))
        if status not in (b"behind", b"sweeping"):
            return


class RedisKeyIndex(KeyIndex):
    """Answers the requests for queues with the same `Keys.prefix` in one pipeline."""

    def __init__(self, catalog: Catalog) -> None:
        super().__init__()
        self._catalog = catalog

    async def _answer(self, requests: list[KeyRequest]) -> list[Answer]:
        by_place: dict[tuple[str, int], list[KeyRequest]] = defaultdict(list)
        for request in requests:
            by_place[request.queue, request.partition].append(request)

        queues = []
        commands = []
        for (name, partition), asked in by_place.items():
            queue = await self._catalog.get(name, MAX_AGE)
            check_partition(name, partition, len(queue.streams))
            queues.append(queue)
            commands.append(index_command(queue, queue.streams[partition], *_arguments(asked)))

        replies = await self._catalog.connection.execute(*commands)

        answers: dict[KeyRequest, Answer] = {}
        for queue, asked, (status, *pages) in zip(queues, by_place.values(), replies, strict=True):
            if status == b"missing":
                await self._catalog.get(queue.keys.queue)  # It raises, unless only the stream was lost.
            if status != b"behind":
                answers |= {request: _page(queue, request, page) for request, page in zip(asked, pages, strict=True)}
        return [answers.get(request) for request in requests]


def _arguments(requests: list[KeyRequest]) -> list[str | bytes]:
    arguments: list[str | bytes] = []
    for request in requests:
        kind = "s" if request.is_list else "k"
        arguments += (kind, bytes_of_key(request.key), f"{request.start:0{_OFFSET_DIGITS}x}")
    return arguments


def _page(queue: Queue, request: KeyRequest, reply: list[Any]) -> KeyPage | NotePage:
    if not request.is_list:
        more, entries = reply
        return KeyPage(deliveries_of(queue, request.partition, entries), bool(more))

    total, listed = reply
    offsets = {request.key + key_of_bytes(each[_OFFSET_DIGITS:]): int(each[:_OFFSET_DIGITS], 16) for each in listed}
    return NotePage(offsets, total)
