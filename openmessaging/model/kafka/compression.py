"""The four compressions of Kafka's batches.

Reading stops at a limit, whatever size the bytes claim. It takes exactly one whole frame, since a batch is passed on as
it came and not every client reads more.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from typing import Any

from openmessaging.model.compression import import_cramjam, import_lz4, import_zstandard
from openmessaging.model.kafka.errors import Error, KafkaError

NONE, GZIP, SNAPPY, LZ4, ZSTD = range(5)
MAX_DECODED_BYTES = 16 << 20
"""The limit of a batch's records after decompression."""
_GZIP_WINDOW = 31
_XERIAL = b"\x82SNAPPY\0"
"""The start of Java's framing of snappy: two versions follow, then blocks with their lengths. Others send one block."""
_ZSTD_INPUT_BYTES = 256
"""The input per call to zstd, which cannot limit its output. This much expands to 8 MiB at most."""
_INDEPENDENT_BLOCKS = 0x20
"""A flag of an lz4 frame, without which Java's client cannot read it."""
_PIECE_BYTES = 1 << 20


def compress(kind: int, data: bytes) -> bytes:
    """Compress records. Raises OMSUnsupportException for a missing package."""
    if kind == GZIP:
        return zlib.compress(data, wbits=_GZIP_WINDOW)
    if kind == SNAPPY:
        return bytes(import_cramjam().snappy.compress_raw(data))
    if kind == LZ4:
        return bytes(import_lz4().compress(data, block_linked=False, store_size=False))
    return bytes(import_zstandard().compress(data)) if kind == ZSTD else data


def decompress(kind: int, data: bytes) -> bytes:
    """Decompress records. Raises KafkaError, and OMSUnsupportException for a missing package."""
    if kind not in _READERS:
        raise KafkaError(Error.UNSUPPORTED_COMPRESSION_TYPE, f"the compression {kind} is not known")
    pieces, size = [], 0
    for piece in _READERS[kind](data):
        size += len(piece)
        _check_size(size)
        pieces.append(piece)
    return b"".join(pieces)


def _gzip(data: bytes) -> Iterator[bytes]:
    reader = zlib.decompressobj(_GZIP_WINDOW)
    try:
        yield reader.decompress(data, MAX_DECODED_BYTES + 1)
    except zlib.error as cause:
        raise _unreadable(cause) from cause
    _check_end(reader)


def _snappy(data: bytes) -> Iterator[bytes]:
    cramjam = import_cramjam()
    try:
        for block in _blocks(data) if data.startswith(_XERIAL) else (data,):
            _check_size(size := cramjam.snappy.decompress_raw_len(block))
            if not size:
                raise _unreadable("a block is empty")
            yield bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as cause:
        raise _unreadable(cause) from cause


def _blocks(data: bytes) -> Iterator[bytes]:
    end = 16
    while end < len(data):
        start = end + 4
        end = start + int.from_bytes(data[end:start])
        if end > len(data):
            raise _unreadable("a block ends early")
        yield data[start:end]


def _lz4(data: bytes) -> Iterator[bytes]:
    if not int.from_bytes(data[4:5]) & _INDEPENDENT_BLOCKS:
        raise _unreadable("it is not an lz4 frame of independent blocks")
    reader = import_lz4().LZ4FrameDecompressor()
    try:
        while not reader.eof and (piece := reader.decompress(data, _PIECE_BYTES)):
            data = b""
            yield piece
    except RuntimeError as cause:
        raise _unreadable(cause) from cause
    _check_end(reader)


def _zstd(data: bytes) -> Iterator[bytes]:
    zstandard = import_zstandard()
    reader = zstandard.ZstdDecompressor().decompressobj()
    try:
        for at in range(0, len(data), _ZSTD_INPUT_BYTES):
            yield reader.decompress(data[at : at + _ZSTD_INPUT_BYTES])
    except zstandard.ZstdError as cause:
        raise _unreadable(cause) from cause
    _check_end(reader)


_READERS = {GZIP: _gzip, SNAPPY: _snappy, LZ4: _lz4, ZSTD: _zstd}


def _check_end(reader: Any) -> None:
    if not reader.eof or reader.unused_data:
        raise _unreadable("it is not exactly one frame")


def _check_size(size: int) -> None:
    if size > MAX_DECODED_BYTES:
        reason = f"a batch decompresses to more than {MAX_DECODED_BYTES:,} bytes. Lower the producer's batch.size"
        raise KafkaError(Error.MESSAGE_TOO_LARGE, reason)


def _unreadable(cause: object) -> KafkaError:
    return KafkaError(Error.INVALID_RECORD, f"a batch cannot be decompressed: {cause}")
