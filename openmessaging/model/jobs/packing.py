"""Compresses long lists of later steps, which repeat the same names and keys for each job of a workflow."""

from __future__ import annotations

import zlib

import msgspec
from msgspec.structs import replace

from openmessaging.model.jobs.call import WORKFLOWS_VERSION, Steps, TaskCall

PACK_FROM_BYTES = 128 << 10
"""Shorter steps stay readable, also for workers before 0.6.0. This is half of the smallest message of any system."""
MAX_UNPACKED_BYTES = 16 << 20
"""The jobs that so many bytes of steps begin still fit into the one write that ends the job before them."""

_encode = msgspec.json.Encoder().encode
_read_steps = msgspec.json.Decoder(Steps).decode


def is_worth_packing(document: bytes) -> bool:
    """Return whether JSON is long enough to be compressed, and short enough for `unpack`."""
    return PACK_FROM_BYTES < len(document) <= MAX_UNPACKED_BYTES


def unpack(packed: bytes) -> bytes:
    """Decompress JSON. Raises ValueError if it is damaged or too long."""
    decompressor = zlib.decompressobj()
    try:
        document = decompressor.decompress(packed, MAX_UNPACKED_BYTES)
    except zlib.error as cause:
        raise ValueError(f"its packed steps are damaged: {cause}") from cause

    if not decompressor.eof:
        raise ValueError(f"its packed steps are cut short, or longer than {MAX_UNPACKED_BYTES:,} bytes")
    return document


def write_call(call: TaskCall) -> bytes:
    """Encode a call for its message."""
    body = _encode(call)
    if len(body) <= PACK_FROM_BYTES or call.workflow is None:
        return body

    steps = _encode(call.then)
    if not is_worth_packing(steps):
        return body

    return _encode(replace(call, then=[], packed_then=zlib.compress(steps), version=WORKFLOWS_VERSION))


def with_steps(call: TaskCall) -> TaskCall:
    """Return a decoded call with all of its later steps in `then`. Raises ValueError if they cannot be read."""
    if not call.packed_then:
        return call

    return replace(call, then=_read_steps(unpack(call.packed_then)), packed_then=b"")
