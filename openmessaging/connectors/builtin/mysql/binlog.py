"""The stream of changes: batches, checkpoints, and a watch on the server while it lasts."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

from openmessaging.connectors.builtin.mysql.changes import Changes
from openmessaging.connectors.builtin.mysql.events import BEGINNINGS, FORMAT_DESCRIPTION, HEARTBEAT, XID, Event
from openmessaging.connectors.builtin.mysql.offsets import Offset, place_of
from openmessaging.connectors.builtin.mysql.resume import check_unchanged, went_back
from openmessaging.connectors.builtin.mysql.server import HEARTBEAT_INTERVAL, Server
from openmessaging.connectors.builtin.sql.cdc import STREAM
from openmessaging.connectors.builtin.sql.rows import BATCH, BATCH_BYTES, Batch
from openmessaging.connectors.interface import Checkpoint, Context, RetriableException
from openmessaging.connectors.manifest import CaughtUp

CHECK_INTERVAL = 5.0
"""Seconds between checks of the server, and between the checkpoints that keep the offset in a log that exists while
only other tables change."""


def follow(context: Context, server: Server, replica_id: int, changes: Changes, interval: float) -> Iterator[Batch]:
    """Yield the changes in the binary log without end.

    A batch is yielded when it is full, at a heartbeat, or after half the time between heartbeats. Every `interval`
    seconds the server is checked, and the position is stored even if no captured table has changed.
    """
    offset = changes.offset  # `changes` moves it
    if offset.file:
        events = server.read(offset.file, offset.position, replica_id)
    else:
        events = server.read_after(offset.gtids or "", replica_id)

    batch: Batch = []
    size = 0
    has_records = False
    yielded_at = checked_at = time.monotonic()
    checkpoint = changes.checkpoint()
    backlog_end = server.end().place
    is_catching_up = True

    with closing(events):
        for event in events:
            if event.type == HEARTBEAT:
                context.behind_ms = 0
            elif event.type == XID or event.type in BEGINNINGS:
                context.behind_ms = max(0, int((time.time() - event.timestamp) * 1000))
            elif event.type == FORMAT_DESCRIPTION:
                _check_new_file(server, offset, event)

            for records, record_bytes in changes.read(event):
                batch += records
                size += record_bytes
                has_records = has_records or bool(records)
                if len(batch) >= BATCH or size >= BATCH_BYTES or time.monotonic() - yielded_at >= HEARTBEAT_INTERVAL:
                    yield batch
                    batch = []
                    size = 0
                    yielded_at = time.monotonic()

            now = time.monotonic()
            if now - yielded_at < HEARTBEAT_INTERVAL / 2 and event.type != HEARTBEAT:
                continue

            is_check_due = now - checked_at >= interval
            if has_records or is_check_due:
                checkpoint = _add_checkpoint(batch, changes, checkpoint)
            if is_catching_up and offset.place >= backlog_end:
                batch.append(CaughtUp(STREAM, changes.checkpoint()))
                is_catching_up = False

            yield batch
            batch = []
            size = 0
            has_records = False
            yielded_at = time.monotonic()

            if is_check_due:
                checked_at = now
                _check_server(server, offset, is_idle=event.type == HEARTBEAT)

    raise RetriableException(f"{server.database.name} ended the binary log stream")


def _add_checkpoint(batch: Batch, changes: Changes, previous: Any) -> Any:
    """Append the current position to a batch, unless it is still the `previous` one. Returns the position."""
    checkpoint = changes.checkpoint()
    if checkpoint != previous:
        batch.append(Checkpoint(STREAM, checkpoint))
    return checkpoint


def _check_new_file(server: Server, offset: Offset, event: Event) -> None:
    """At the first event of a log file, raise ConnectException unless the log continues the one that was read."""
    if not offset.file:
        return
    if place_of(event.file, 0) > offset.place:
        check_unchanged(server, offset)
    elif (event.file, event.start, event.timestamp) != (offset.file, offset.position, offset.created):
        raise went_back(server, offset)


def _check_server(server: Server, offset: Offset, *, is_idle: bool) -> None:
    """Check the server, and also its log if the stream is idle although the log does not end at the offset."""
    server.check_replica()
    if is_idle and server.end().place != offset.place:
        check_unchanged(server, offset)
