"""JSON for the properties of a message: printable ASCII, which every system can hold, and compressed if it is long.

The compressed form is `z`, then zlib in Base64.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from functools import lru_cache
from typing import Any

import msgspec

_COMPRESSED_FROM = 256
_MAX_BYTES = 4 << 20
_encode = msgspec.json.Encoder().encode


def pack(value: Any) -> str:
    """The text of a JSON value."""
    text = _encode(value).decode()
    return text if len(text) < _COMPRESSED_FROM and text.isascii() and "\x7f" not in text else _shortened(text)


def unpack(text: str) -> Any:
    """The inverse of `pack`. Raises ValueError."""
    try:
        return json.loads(zlib.decompressobj().decompress(b64decode(text[1:]), _MAX_BYTES) if text[:1] == "z" else text)
    except ValueError, TypeError, RecursionError, zlib.error:
        raise ValueError("a `connect.` property of the message is damaged") from None


@lru_cache(64)
def _shortened(text: str) -> str:
    raw = text.encode()
    if len(raw) > _MAX_BYTES:
        raise ValueError(f"the key, the schema or the description of the types has more than {_MAX_BYTES:,} bytes")
    return min(
        json.dumps(json.loads(raw), separators=(",", ":")), "z" + b64encode(zlib.compress(raw)).decode(), key=len
    )
