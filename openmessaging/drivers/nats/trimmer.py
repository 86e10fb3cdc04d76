"""`retention="consumed"`: consumers delete the messages that every group has acknowledged.

NATS' own `interest` retention would drop what is sent before the first group exists, and every delayed message.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Any

from openmessaging.drivers.nats.connection import Connection
from openmessaging.drivers.nats.layout import Stream
from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.system.supervisor import detach

logger = logging.getLogger("openmessaging")

KEPT_BYTES = 64 << 20
"""The size of the newest part of a stream, which stays for browsing and for new groups."""
INTERVAL = 30.0
"""Seconds between trims of a stream."""
_CLOSING = 2.0
"""Seconds that closing waits for a trim in progress."""


class Trimmer:
    """Trims the streams whose messages a connection acknowledges."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._loop = asyncio.get_running_loop()
        self._due: dict[str, float] = {}
        self._running: set[asyncio.Task[None]] = set()

    def consider(self, stream: Stream) -> None:
        """Trim a stream in the background, at most once per `INTERVAL`."""
        if stream.trimmed and self._due.get(stream.native, 0.0) <= self._loop.time():
            self._due[stream.native] = self._loop.time() + INTERVAL
            task = detach("nats-trim", self._try(stream))
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    async def _try(self, stream: Stream) -> None:
        try:
            await self._trim(stream)
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                self._due[stream.native] = float("inf")
                text = "%s keeps its consumed messages, because %s. Allow it, or set retention_age or retention_bytes"
                logger.warning(text, stream.queue, failure.reason)

    async def _trim(self, known: Stream) -> None:
        info = await self._connection.manage(known.queue, f"STREAM.INFO.{known.native}")
        stream, state = Stream.of(known.queue, info["config"]), info["state"]
        if not stream.trimmed or state["bytes"] <= KEPT_BYTES:
            return
        consumers = await self._connection.pages(stream.queue, f"CONSUMER.LIST.{stream.native}", "consumers")
        # A seek replaces consumers, and pages shift meanwhile.
        if len(consumers) == state["consumer_count"] and (first := first_needed(state, consumers)) > state["first_seq"]:
            wanted = {"seq": first, "filter": stream.filter(None)}
            await self._connection.manage(stream.queue, f"STREAM.PURGE.{stream.native}", wanted)

    async def close(self) -> None:
        """Wait briefly for the trims in progress, then cancel them."""
        if self._running:
            _, late = await asyncio.wait(self._running, timeout=_CLOSING)
            for task in late:
                task.cancel()


def first_needed(state: dict[str, Any], consumers: Sequence[dict[str, Any]]) -> int:
    """The sequence number below which a stream may be purged; `state` is older than `consumers`."""
    configs = [each["config"] for each in consumers]
    if not any(each.get("durable_name") and not each.get("inactive_threshold") for each in configs):
        return 0  # no group, or broadcasts only
    newest = -(-state["messages"] * KEPT_BYTES // state["bytes"])
    floors = [each["ack_floor"]["stream_seq"] for each in consumers if each["num_pending"] or each["num_ack_pending"]]
    return int(min([state["last_seq"] - newest, *floors])) + 1
