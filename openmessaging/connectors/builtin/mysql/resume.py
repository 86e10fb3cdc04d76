"""Finding the position to resume at, after checking that the server's log is the one that was read so far."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from contextlib import closing
from itertools import islice
from typing import Any

import msgspec

from openmessaging.connectors.builtin.mysql.events import (
    BEGINNINGS,
    FIRST_POSITION,
    PREVIOUS_GTIDS,
    Unavailable,
    beginning_of,
)
from openmessaging.connectors.builtin.mysql.gtids import MariaDbGtids, MySqlGtids
from openmessaging.connectors.builtin.mysql.offsets import Offset, Position, place_of
from openmessaging.connectors.builtin.mysql.server import LAST_POSITION, Server
from openmessaging.connectors.builtin.mysql.transactions import anchor_of
from openmessaging.connectors.builtin.sql.cdc import copy_again, start_over
from openmessaging.connectors.builtin.sql.rows import Batch
from openmessaging.connectors.interface import Backlog, ConnectException
from openmessaging.system.logs import get_logger

log = get_logger(__name__)


def resume(server: Server, committed: Mapping[str, Any] | None) -> Generator[Batch, None, Offset]:
    """The offset from which to read: the end of the log at first. Yields nothing but empty batches."""
    if not committed:
        return msgspec.convert(identified(server, server.end()).stored(), Offset)
    offset = msgspec.convert(committed, Offset)
    is_same_server = _is_on(server, offset)
    if not offset.file:
        _check_gtids(server, offset)
        return offset if is_same_server else _fail_over(server, offset)
    # A clone of the server's disk has another uuid, and yet the same log.
    if offset.server == server.id and _has(server, offset):
        if not offset.created and server.leaves_out_positions:
            log.warning("Release 0.2.0 has missed the changes on this MariaDB. To get them, %s", start_over())
        offset = msgspec.structs.replace(offset, uuid=server.uuid, created=_created(server, offset.file))
        if offset.gtids is None or not server.has_gtids:
            offset.gtids = yield from _gtids_at(server, offset)
        return offset
    if is_same_server and not _is_purged(server, offset):
        raise went_back(server, offset)
    _check_gtids(server, offset)
    return _fail_over(server, offset)


def identified(server: Server, position: Position) -> Position:
    """A position of the server's log, with what identifies that."""
    gtids = _mariadb_gtids_at(server, position) if server.is_mariadb else position.gtids
    return msgspec.structs.replace(position, created=_created(server, position.file), gtids=gtids)


def snapshots_ahead(server: Server, offset: Offset, since: Mapping[str, Any]) -> dict[str, Position]:
    """The positions of the snapshots that have changes which the offset has not reached.

    Raises ConnectException if the server lacks changes that a snapshot has.
    """
    ahead, lost = {}, []
    known: dict[str, bool] = {}
    for table, stored in since.items():
        if not stored or offset.has_passed(position := offset.snapshot_position(stored)):
            continue
        if (key := repr(position)) not in known:
            known[key] = _has_snapshot(server, offset, position)
        ahead[table] = position
        lost += [] if known[key] else [table]
    if lost:
        raise ConnectException(
            f"The snapshot of {', '.join(lost)} has changes that are not in the binary log of {server.database.name} "
            f"(after a restore or a failover). To continue, {copy_again(*lost)}"
        )
    return ahead


def check_unchanged(server: Server, offset: Offset) -> None:
    """Raise ConnectException if the log was reset under a connection that reads it, which the server keeps quiet."""
    if offset.file and not _has(server, offset) and not _is_purged(server, offset):
        raise went_back(server, offset)


def went_back(server: Server, offset: Offset) -> ConnectException:
    """The error for a server whose log is no longer the one that was read."""
    return ConnectException(
        f"The binary log of {server.database.name} is not the one that the pipeline has read up to {offset.file}, "
        f"position {offset.position}: the server was restored or replaced, or its log was reset. "
        f"To continue, {start_over()}"
    )


def backlog_of(server: Server, committed: Mapping[str, Any] | None) -> Backlog:
    """The log after an offset. The server expires its files whatever a pipeline has read, so none is retained."""
    if not committed or not _is_on(server, offset := msgspec.convert(committed, Offset)):
        return Backlog()
    end = server.end()
    sizes = server.files() | {end.file: end.position}  # the size of an encrypted file includes a header
    if sizes.get(offset.file, -1) < offset.position:
        return Backlog()
    later = sum(size for file, size in sizes.items() if place_of(file, size) >= offset.place)
    return Backlog(behind_bytes=later - offset.position)


def _is_on(server: Server, position: Position) -> bool:
    return position.server == server.id and position.uuid in ("", server.uuid)


def _is_purged(server: Server, position: Position) -> bool:
    return position.place < place_of(next(iter(server.files())), 0)


def _created(server: Server, file: str) -> int:
    with closing(server.read(file, FIRST_POSITION)) as events:
        return next(events).timestamp


def _has(server: Server, position: Position) -> bool:
    """Whether the log has a position, and is the one in which that was noted."""
    if server.files().get(position.file, 0) < position.position:
        return False
    if position.created and _created(server, position.file) != position.created:
        return False
    if not isinstance(position, Offset) or not position.anchor or position.anchor[0] > LAST_POSITION:
        return True
    try:
        with closing(server.read(position.file, position.anchor[0])) as events:
            return anchor_of(islice(events, 1, None)) == position.anchor
    except Unavailable:
        return False


def _has_snapshot(server: Server, offset: Offset, position: Position) -> bool:
    if position.failovers == offset.failovers:
        return _has(server, position)
    if not position.gtids or offset.gtids is None:
        return False
    return server.gtids(offset.gtids).includes(position.gtids) or not _obstacle(server, position.gtids)


def _fail_over(server: Server, offset: Offset) -> Offset:
    log.warning("Continuing in the binary log of server %d after the GTIDs %s", server.id, offset.gtids)
    return msgspec.structs.replace(
        offset,
        server=server.id,
        uuid=server.uuid,
        file="",
        position=0,
        created=0,
        anchor=[],
        failovers=offset.failovers + 1,
        left=[*offset.left, list(offset.place)],
    )


def _check_gtids(server: Server, offset: Offset) -> None:
    """Raise ConnectException unless the server has every transaction that was read, and a log of all others."""
    if not offset.gtids or not server.has_gtids or offset.event:
        obstacle = "there are no GTIDs by which to find the position in another log"
    elif not (obstacle := _obstacle(server, offset.gtids)):
        for partial in offset.rows:
            obstacle = obstacle or _obstacle(server, f"{offset.gtids},{partial}")
    if obstacle:
        what = f"The binary log {offset.file}" if offset.file else "The position in the binary log"
        why = "expired or purged" if _is_on(server, offset) else f"{server.database.name} is another server"
        raise ConnectException(
            f"{what} of server {offset.server} is gone ({why}), and {obstacle}. To continue, {start_over()}"
        )


def _obstacle(server: Server, gtids: str) -> str:
    """The reason why the server cannot resume after some GTIDs; empty if it can."""
    lacking = f"this server lacks some of the transactions {gtids}. If it is still catching up, start again later"
    if server.is_mariadb != (":" not in gtids):
        return "MySQL and MariaDB have different GTIDs"
    if not server.is_mariadb:
        if not MySqlGtids(server.value("@@global.gtid_executed")).includes(gtids):
            return lacking
        is_kept = MySqlGtids(gtids).includes(server.value("@@global.gtid_purged"))
        return "" if is_kept else "this server's log no longer has all transactions since then"
    # MariaDB checks a position itself, but passes over the domains that it has never seen.
    logged, applied = (MariaDbGtids(server.value(f"@@global.gtid_{kind}_pos")) for kind in ("binlog", "slave"))
    if not all(each in logged or each in applied for each in MariaDbGtids(gtids).domains.values()):
        return lacking
    try:
        with closing(server.read_after(gtids)) as events:
            next(events, None)
    except Unavailable as cause:
        return f"this server cannot continue after {gtids}: {cause}"
    return ""


def _mariadb_gtids_at(server: Server, position: Position) -> str | None:
    if position.position > LAST_POSITION:
        return None
    found = server.value("BINLOG_GTID_POS(:file, :position)", file=position.file, position=position.position)
    return None if found is None else str(MariaDbGtids(found))


def _gtids_at(server: Server, offset: Offset) -> Generator[Batch, None, str | None]:
    """The GTIDs before an offset that was stored without them."""
    if server.is_mariadb:
        return _mariadb_gtids_at(server, offset)
    if not server.has_gtids:
        return None
    gtids = MySqlGtids(server.value("@@global.gtid_purged"))
    with closing(server.read(offset.file, FIRST_POSITION)) as events:
        for number, event in enumerate(events, 1):
            if event.type == PREVIOUS_GTIDS:
                gtids.add_encoded(event.body)
            elif number > 1 and place_of(event.file, event.end) > offset.place:
                break
            elif event.type in BEGINNINGS:
                if (gtid := beginning_of(event).gtid) is None:
                    return None
                gtids.add(gtid)
            if number % 1000 == 0:
                yield []
    return str(gtids)
