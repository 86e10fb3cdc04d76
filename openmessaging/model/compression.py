"""Compression of the records of a batch: zstd and lz4, from packages that are imported when first used.

Reading trusts no size that the bytes claim: output is taken in pieces and stops at the caller's limit.
"""

from __future__ import annotations

from typing import Any

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSUnsupportException, bad_argument

NONE, ZSTD, LZ4 = 0, 1, 2
KINDS: dict[str, int] = {"none": NONE, "zstd": ZSTD, "lz4": LZ4}
"""Compression bits of a batch by the name used in settings and in the header field `compression`."""
NAMES: dict[int, str] = {bits: name for name, bits in KINDS.items()}
"""Names by compression bits."""

ZSTD_WINDOW_BYTES = 8 << 20
"""Largest zstd window that readers accept; enough for every level up to 19."""
_PIECE_BYTES = 256 << 10


def kind_of(name: str) -> int:
    """The compression bits of a name (`none`, `zstd`, `lz4`); raises `Code.BAD_PARAMETER` for any other."""
    if name not in KINDS:
        raise bad_argument(
            f"unknown compression {name!r}", next_step=f"Use one of {', '.join(KINDS)}", field="compression"
        )
    return KINDS[name]


def compress(kind: int, data: bytes) -> bytes:
    """Compress as one frame that states its content size.

    Raises OMSUnsupportException for a missing package or an unknown kind.
    """
    if kind == ZSTD:
        result: bytes = import_zstandard().ZstdCompressor().compress(data)
    elif kind == LZ4:
        result = import_lz4().compress(data)
    else:
        raise _unknown(kind)
    return result


def decompress(kind: int, data: bytes, limit: int) -> bytes:
    """Decompress one frame to at most `limit` bytes, allocating little more than what comes out.

    Raises `Code.STORAGE_SERVICE_ERROR` for damaged data, a frame that ends early, or one that exceeds the limit;
    OMSUnsupportException for a missing package or an unknown kind.
    """
    if kind == ZSTD:
        return _decompress_zstd(data, limit)
    if kind == LZ4:
        return _decompress_lz4(data, limit)
    raise _unknown(kind)


def _decompress_zstd(data: bytes, limit: int) -> bytes:
    zstandard = import_zstandard()
    pieces, size = [], 0
    try:
        claimed = zstandard.frame_content_size(data)
        if claimed < 0:
            raise damaged("its zstd frame does not state its size")
        if claimed > limit:
            raise _too_long(limit)
        reader = zstandard.ZstdDecompressor(max_window_size=ZSTD_WINDOW_BYTES).stream_reader(data)
        while piece := reader.read(_PIECE_BYTES):
            pieces.append(piece)
            size += len(piece)
            if size > claimed:
                break
    except zstandard.ZstdError as cause:
        raise damaged(str(cause)) from cause
    if size != claimed:
        raise damaged("its zstd frame does not have the size it states")
    return b"".join(pieces)


def _decompress_lz4(data: bytes, limit: int) -> bytes:
    decompressor = import_lz4().LZ4FrameDecompressor()
    pieces, size = [], 0
    try:
        while not decompressor.eof:
            piece = decompressor.decompress(data, max_length=_PIECE_BYTES)
            data = b""
            pieces.append(piece)
            size += len(piece)
            if size > limit:
                raise _too_long(limit)
            if not piece and not decompressor.eof and decompressor.needs_input:
                raise damaged("its lz4 frame ends early")
    except (RuntimeError, EOFError) as cause:
        raise damaged(str(cause)) from cause
    return b"".join(pieces)


def import_zstandard() -> Any:
    """The library for zstd. Raises OMSUnsupportException."""
    try:
        import zstandard
    except ImportError as cause:
        raise _missing("zstd") from cause
    return zstandard


def import_lz4() -> Any:
    """The library for lz4 frames. Raises OMSUnsupportException."""
    try:
        import lz4.frame
    except ImportError as cause:
        raise _missing("lz4") from cause
    return lz4.frame


def import_cramjam() -> Any:
    """The library for snappy, which only Kafka's batches use. Raises OMSUnsupportException."""
    try:
        import cramjam
    except ImportError as cause:
        raise _missing("snappy") from cause
    return cramjam


def _missing(name: str) -> OMSUnsupportException:
    return OMSUnsupportException(
        Code.BAD_REQUEST,
        f"the package for {name} compression is not installed",
        next_step='Install it: pip install "openmessaging[compression]"',
        field="compression",
    )


def _unknown(kind: int) -> OMSUnsupportException:
    return OMSUnsupportException(
        Code.BAD_REQUEST,
        f"compression {kind} is not known here",
        next_step="Upgrade openmessaging",
        field="compression",
    )


def _too_long(limit: int) -> OMSRuntimeException:
    return damaged(f"it decompresses to more than {limit:,} bytes")


def damaged(what: str) -> OMSRuntimeException:
    """The error for a corrupt batch."""
    return OMSRuntimeException(
        Code.STORAGE_SERVICE_ERROR, f"damaged batch: {what}", next_step="Run `oms store verify`", kind=ErrorKind.DAMAGED
    )
