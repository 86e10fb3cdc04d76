"""gzip and zstd content encodings. Decompression is always bounded."""

from __future__ import annotations

import zlib
from typing import Any

from openmessaging.model.errors import Code, OMSRuntimeException, error

MIN_BYTES = 1024
"""Smaller responses are not compressed."""
INLINE_BYTES = 128 << 10
"""Smaller bodies are compressed in the event loop instead of a thread."""
_PIECE_BYTES = 256 << 10
_WINDOW_BYTES = 8 << 20


class UnsupportedMedia(OMSRuntimeException):
    """An unsupported content type or encoding: status 415, with `Code.BAD_REQUEST`."""


def decoded(encoding: str, data: bytes, limit: int) -> bytes:
    """Decompress a body.

    Raises OMSMessageFormatException (`Code.MESSAGE_BODY_TOO_LARGE`) beyond `limit` bytes, OMSRuntimeException
    (`Code.BAD_REQUEST`) for corrupt data, UnsupportedMedia for an unknown encoding.
    """
    names = [name.strip().lower() for name in encoding.split(",")]
    if names in (["identity"], [""]):
        return data
    if names in (["gzip"], ["x-gzip"]):
        return _gunzip(data, limit)
    if names == ["zstd"]:
        return _unzstd(data, limit)
    raise UnsupportedMedia(
        Code.BAD_REQUEST, f"content-encoding {encoding!r:.80}", next_step="Use gzip or zstd", field="content-encoding"
    )


def chosen(accept: str) -> str | None:
    """Choose a response encoding from Accept-Encoding; None: uncompressed."""
    weights: dict[str, float] = {}
    for part in accept.lower().split(","):
        name, _, parameters = part.partition(";")
        key, _, value = parameters.partition("=")
        try:
            weights[name.strip()] = float(value) if key.strip() == "q" else 1.0
        except ValueError:
            weights[name.strip()] = 0.0
    best = max(("zstd", "gzip") if _zstandard() is not None else ("gzip",), key=lambda name: weights.get(name, 0.0))
    return best if weights.get(best, 0.0) > 0 else None


def encoded(coding: str, data: bytes) -> bytes:
    """Compress data with an encoding returned by `chosen`."""
    if coding == "zstd":
        result: bytes = _zstandard().ZstdCompressor(level=3).compress(data)
        return result
    packer = zlib.compressobj(4, zlib.DEFLATED, 31)
    return packer.compress(data) + packer.flush()


def _gunzip(data: bytes, limit: int) -> bytes:
    unpacker = zlib.decompressobj(31)
    try:
        unpacked = unpacker.decompress(data, limit + 1)
    except zlib.error as cause:
        raise _damaged(f"gzip: {cause}") from cause
    if len(unpacked) > limit:
        raise _too_large(limit)
    if not unpacker.eof or unpacker.unused_data:
        raise _damaged("gzip: it is not one whole member")
    return unpacked


def _unzstd(data: bytes, limit: int) -> bytes:
    zstandard = _zstandard()
    if zstandard is None:
        step = 'Use gzip, or at the server: pip install "openmessaging[compression]"'
        raise UnsupportedMedia(Code.BAD_REQUEST, "zstd is not installed here", next_step=step, field="content-encoding")
    pieces: list[bytes] = []
    size = 0
    try:
        reader = zstandard.ZstdDecompressor(max_window_size=_WINDOW_BYTES).stream_reader(data)
        while piece := reader.read(_PIECE_BYTES):
            pieces.append(piece)
            size += len(piece)
            if size > limit:
                raise _too_large(limit)
    except zstandard.ZstdError as cause:
        raise _damaged(f"zstd: {cause}") from cause
    return b"".join(pieces)


def _zstandard() -> Any:
    try:
        import zstandard
    except ImportError:
        return None
    return zstandard


def _too_large(limit: int) -> OMSRuntimeException:
    return error(
        Code.MESSAGE_BODY_TOO_LARGE, f"the body of the request unpacks to more than {limit:,} bytes", field="body"
    )


def _damaged(what: str) -> OMSRuntimeException:
    return error(Code.BAD_REQUEST, f"the body cannot be unpacked: {what}", field="body")
