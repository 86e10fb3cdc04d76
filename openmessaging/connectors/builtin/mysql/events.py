"""The events of the binary log, from the packets in which a server sends them.

Source: "Binlog Event" in MySQL's description of its protocol, and "Replication Protocol" in MariaDB's.
"""

from __future__ import annotations

import io
import struct
import zlib
from collections.abc import Generator, Iterable, Iterator
from compression import zstd
from contextlib import closing
from typing import NamedTuple
from uuid import UUID

from pymysql.charset import charset_by_id

from openmessaging.connectors.builtin.mysql.gtids import Gtid

FIRST_POSITION = 4
"""The position of the first event in a file."""
FORMAT_DESCRIPTION, XID, TABLE_MAP, INCIDENT, HEARTBEAT, PREVIOUS_GTIDS, XA_PREPARE = 15, 16, 19, 26, 27, 35, 38
_QUERY, _ROTATE, _LOAD_DATA, _GTID, _ANONYMOUS_GTID, _PAYLOAD, _TAGGED_GTID = 2, 4, 18, 33, 34, 40, 42
_MARIADB_GTID, _START_ENCRYPTION, _COMPRESSED_QUERY = 162, 164, 165
SKIPPED = -1
"""Not of the log: it stands for an event on the way to a position, so that a reader never waits long."""
QUERIES = frozenset({_QUERY, _LOAD_DATA, _COMPRESSED_QUERY})
BEGINNINGS = frozenset({_GTID, _ANONYMOUS_GTID, _TAGGED_GTID, _MARIADB_GTID})
"""One of these starts each transaction, also on a server that does not use GTIDs."""
_HARMLESS = frozenset(
    {3, 5, 9, 11, 13, 14, 17, 28, 29, 36, 37, 160, 161, 163, FORMAT_DESCRIPTION, HEARTBEAT, PREVIOUS_GTIDS, SKIPPED}
)
"""The server's own bookkeeping, the text of statements whose rows follow, and the variables and files of others."""
_ARTIFICIAL, _IGNORABLE = 0x20, 0x80
_HEADER = struct.Struct("<IBIIIH")
_WRAP = 1 << 32
_STATUS_SIZES = {0: 4, 1: 8, 3: 4}
"""The status variables of fixed size that precede a statement's character set: flags, sql_mode, auto_increment."""
_NO_BACKSLASH_ESCAPES = 1 << 20
_STRICT_MODES = 1 << 21 | 1 << 22
_FOREIGN_MODES = 1 << 9 | 1 << 12 | 1 << 32
"""ORACLE, MAXDB and MariaDB's EMPTY_STRING_IS_NULL."""
_UCA1400_UTF8 = range(2048, 2560)
"""The ids of MariaDB's uca1400 collations for utf8mb3 and utf8mb4. PyMySQL does not know them."""
_STATEMENT_BYTES = 1 << 20
"""The number of bytes that are read of a statement. Only the values of an INSERT are longer."""


class Unavailable(Exception):
    """The log cannot be read from where it was asked for. The text says why."""


class Event(NamedTuple):
    """An event and its place in the log. Those of a compressed transaction share one place."""

    type: int
    timestamp: int
    """Seconds since the epoch."""
    server: int
    flags: int
    body: bytes
    """Without the common header and the checksum."""
    file: str
    start: int
    end: int

    @property
    def fingerprint(self) -> int:
        """A number that tells the event from one that another log has in its place."""
        return zlib.crc32(self.body, self.timestamp)

    @property
    def is_harmless(self) -> bool:
        """Whether it is known to change no table."""
        return self.type in _HARMLESS or bool(self.flags & _IGNORABLE)


class Beginning(NamedTuple):
    """The content of a transaction's first event."""

    gtid: Gtid | None
    is_open: bool = False
    """Whether the transaction lasts until a commit even without a BEGIN. Otherwise it is one statement."""
    is_void: bool = False
    """Whether it is the start or the rollback of an ALTER that MariaDB logs in two phases."""


class Query(NamedTuple):
    """A statement, and what is needed to understand it."""

    text: str
    database: str = ""
    backslash_escapes: bool = True
    is_strict: bool = True
    """Whether its session refuses values that do not fit, instead of changing them."""
    is_plain: bool = True
    """Whether types and literals have their usual meaning in its session."""
    is_utf8: bool = True


def parse(packets: Iterable[bytes]) -> Iterator[Event]:
    """The events in the packets of a dump, each of which has one byte before its event.

    Positions are counted, since those in the headers wrap at 4 GiB, and MariaDB 11.4 leaves most of them 0.
    """
    file, position, trailer = "", 0, 0
    for packet in packets:
        try:
            timestamp, kind, server, size, stated, flags = _HEADER.unpack_from(packet, 1)
            if size != len(packet) - 1:
                raise ValueError("a wrong size")
            start = position
            if kind in (_ROTATE, HEARTBEAT):
                # The server makes these up, with or without a checksum whatever the file has.
                body = packet[20:-4] if _has_checksum(packet) else packet[20:]
                if kind == _ROTATE:
                    position, file = int.from_bytes(body[:8], "little"), body[8:].decode()
                else:
                    end = _unwrap(stated, position) if body.endswith(file.encode()) else position
                    yield Event(kind, timestamp, server, flags, b"", file, end, end)
                continue
            if kind == _START_ENCRYPTION:  # sent out of its place, if at all
                continue
            if kind == FORMAT_DESCRIPTION:  # also sent first when a dump starts in the middle of a file
                trailer = 4 if packet[-5] == 1 else 0
                position += size if position == FIRST_POSITION else 0
            else:
                if trailer and not _has_checksum(packet):
                    raise ValueError("a wrong checksum")
                position += 0 if flags & _ARTIFICIAL else size
                if stated and stated != position:
                    position = _unwrap(stated, position)
                start = position - size
            body = packet[20 : len(packet) - trailer]
            if kind == _PAYLOAD:
                yield from _unpack(body, file, start, position)
            else:
                yield Event(kind, timestamp, server, flags, body, file, start, position)
        except (ValueError, IndexError, EOFError, struct.error, zstd.ZstdError) as cause:
            raise Unavailable(f"{file} has a damaged event near position {position} ({cause})") from None


def skip_to(events: Generator[Event], file: str, position: int) -> Generator[Event]:
    """Make the events from the start of a file look like those from a position in it. Raises Unavailable."""
    reached = 0
    with closing(events):
        for event in events:
            if event.file != file or event.end > position or event.type == HEARTBEAT:
                if reached != position:
                    raise Unavailable(f"no event of {file} starts at {position}")
                yield event
                yield from events
            else:
                reached, kind = event.end, event.type if event.type == FORMAT_DESCRIPTION else SKIPPED
                yield event._replace(type=kind, start=position, end=position)


def beginning_of(event: Event) -> Beginning:
    """Read one of `BEGINNINGS`."""
    body = event.body
    if event.type == _MARIADB_GTID:
        number, domain, flags = struct.unpack_from("<QIB", body)
        is_single, has_commit_id, is_xa = flags & 1, flags & 2, flags & 0xC0
        more = b"" if is_xa else body[21:22] if has_commit_id else body[13:14]
        return Beginning(Gtid(f"{domain}-{event.server}", number), not is_single, bool(more and more[0] & 0x0A))
    if event.type == _GTID:
        text = body[1:17].hex()  # several times as fast as UUID
        source = f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"
        return Beginning(Gtid(source, int.from_bytes(body[17:25], "little")))
    if event.type == _TAGGED_GTID:
        # Three numbers of a header, then each field after its id: flags, the UUID's bytes, a signed number, the tag.
        stream = io.BytesIO(body)
        numbers = [_varint(stream) for _ in range(26)]
        uuid, tag = UUID(bytes=bytes(numbers[6:22])), stream.read(numbers[25]).decode()
        return Beginning(Gtid(f"{uuid}:{tag}" if tag else str(uuid), numbers[23] >> 1))
    return Beginning(None)


def query_of(event: Event) -> Query:
    """Read one of `QUERIES`."""
    body = event.body
    status = 26 if event.type == _LOAD_DATA else 13
    database = status + int.from_bytes(body[11:13], "little")
    start = database + body[8] + 1
    text = body[start : start + _STATEMENT_BYTES]
    if text == b"BEGIN":
        return Query("BEGIN")
    if event.type == _COMPRESSED_QUERY:
        text = zlib.decompressobj().decompress(text[1 + (text[0] & 7) :], _STATEMENT_BYTES)
    # A variable does not say its size, and each version adds some. The two that matter come before all of those.
    mode = 0
    while status < database and (body[status] in _STATUS_SIZES or body[status] == 6):
        if body[status] == 1:
            mode = int.from_bytes(body[status + 1 : status + 9], "little")
        status += 1 + (_STATUS_SIZES.get(body[status]) or 1 + body[status + 1])
    collation = int.from_bytes(body[status + 1 : status + 3], "little") if body[status] == 4 else 0
    name = body[database : start - 1].decode(errors="replace")
    return Query(
        _decode(text, collation),
        name,
        backslash_escapes=not mode & _NO_BACKSLASH_ESCAPES,
        is_strict=bool(mode & _STRICT_MODES),
        is_plain=not mode & _FOREIGN_MODES,
        is_utf8=_is_utf8(collation),
    )


def _is_utf8(collation: int) -> bool:
    if collation in _UCA1400_UTF8:
        return True

    try:
        return bool(charset_by_id(collation).encoding == "utf8")
    except LookupError:
        return False


def _decode(text: bytes, collation: int) -> str:
    # What the server words itself, such as DROP TABLE, is UTF-8 whatever the client's character set.
    try:
        return text.decode()
    except UnicodeDecodeError:
        try:
            return text.decode(charset_by_id(collation).encoding, "replace")
        except LookupError:
            return text.decode(errors="replace")


def _has_checksum(packet: bytes) -> bool:
    return zlib.crc32(memoryview(packet)[1:]) == 0x2144DF1C  # what any bytes followed by their CRC-32 give


def _unwrap(stated: int, near: int) -> int:
    """The position closest to `near` whose low 32 bits are `stated`."""
    return stated + max(0, (near - stated + _WRAP // 2) // _WRAP) * _WRAP


def _unpack(body: bytes, file: str, start: int, end: int) -> Iterator[Event]:
    """The events of a compressed transaction, of which one at a time is in memory."""
    packed, fields = io.BytesIO(body), {}
    while field := _packed_integer(packed):
        fields[field] = _packed_integer(io.BytesIO(packed.read(_packed_integer(packed))))
    algorithm, left = fields.get(2), fields.get(3) or fields.get(1, 0)
    if algorithm not in (0, 255):
        raise ValueError(f"the unknown compression {algorithm}")
    with zstd.ZstdFile(packed) if algorithm == 0 else packed as stream:
        while left > 0:
            timestamp, kind, server, size, _, flags = _HEADER.unpack(stream.read(_HEADER.size))
            if not _HEADER.size <= size <= left:
                raise ValueError("a wrong size")
            left -= size
            yield Event(kind, timestamp, server, flags, stream.read(size - _HEADER.size), file, start, end)


def _packed_integer(stream: io.BytesIO) -> int:
    first = stream.read(1)[0]
    return first if first < 251 else int.from_bytes(stream.read({252: 2, 253: 3}.get(first, 8)), "little")


def _varint(stream: io.BytesIO) -> int:
    """An integer of MySQL's serialization library: the low ones of its first byte count the bytes that follow."""
    first = stream.read(1)
    more = (first[0] ^ (first[0] + 1)).bit_length() - 1
    return int.from_bytes(first + stream.read(more), "little") >> min(more + 1, 8)
