"""Reads text files: UTF-8 or UTF-16, with or without a byte order mark, with any line endings.

Archives, spreadsheets and legacy encodings are refused with an error that names the format.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any

from openmessaging.model.errors import OMSRuntimeException, bad_argument

_SIGNS = {
    b"\x1f\x8b": "gzip data: unpack it with gunzip first",
    b"PK\x03\x04": "a ZIP archive or a spreadsheet: unpack it, or save the sheet as text, first",
    b"\xd0\xcf\x11\xe0": "a document of Microsoft Office: save it as text first",
    b"\xfd7zXZ": "xz data: unpack it with unxz first",
    b"BZh9": "bzip2 data: unpack it with bunzip2 first",
    b"\x28\xb5\x2f\xfd": "zstd data: unpack it with unzstd first",
    b"%PDF-": "a PDF: save it as text first",
}
_MARKS = {
    b"\xef\xbb\xbf": "utf-8-sig",
    b"\xff\xfe\x00\x00": "utf-32",
    b"\x00\x00\xfe\xff": "utf-32",
    b"\xff\xfe": "utf-16",
    b"\xfe\xff": "utf-16",
}
"""Byte order marks, the longer ones first."""


def decoded(content: bytes, name: str) -> str:
    """Decode a whole file.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`), naming `name`, if it is not supported text.
    """
    encoding = detect_encoding(content[:4096], name) or "utf-8"
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as cause:
        raise _undecodable(cause, content, name) from cause
    return text.replace("\r\n", "\n").replace("\r", "\n")


def lines(stream: Any, name: str) -> Iterator[bytes]:
    """Yield a binary stream's lines as they arrive, as UTF-8 without line endings.

    Invalid UTF-8 passes through unchanged unless another encoding was detected. Raises OMSRuntimeException
    (`Code.BAD_PARAMETER`), naming `name`, if the first bytes are not text.
    """
    buffered = stream if hasattr(stream, "peek") else io.BufferedReader(stream)
    start = buffered.peek(4096)[:4096]
    encoding = detect_encoding(start, name)
    if encoding is None and b"\r" in start.rstrip(b"\r") and b"\n" not in start:
        encoding = "utf-8"  # lines that end as on old Macs, which the text layer knows
    if encoding is None:
        for line in buffered:
            yield line.removesuffix(b"\n").removesuffix(b"\r")
        return
    text = io.TextIOWrapper(buffered, encoding, errors="surrogateescape" if "8" in encoding else "strict")
    try:
        for line_ in text:
            yield line_.removesuffix("\n").encode(errors="surrogateescape")
    except UnicodeDecodeError as cause:
        raise bad_argument(f"{name} is damaged {encoding.upper()}", next_step="Save it as UTF-8") from cause
    finally:
        text.detach()  # else it would close the stream


def detect_encoding(start: bytes, name: str) -> str | None:
    """Detect the encoding from the first bytes; None for unmarked UTF-8 or anything unrecognized."""
    for sign, what in _SIGNS.items():
        if start.startswith(sign):
            reason, _, step = what.partition(": ")
            raise bad_argument(f"{name} is {reason}, not text", next_step=step[0].upper() + step[1:])
    for mark, encoding in _MARKS.items():
        if start.startswith(mark):
            return encoding
    pairs = start[: len(start) // 2 * 2]
    if len(pairs) >= 4 and 0 not in pairs[::2] and not any(pairs[1::2]):
        return "utf-16-le"
    if len(pairs) >= 4 and 0 not in pairs[1::2] and not any(pairs[::2]):
        return "utf-16-be"
    return None


def _undecodable(cause: UnicodeDecodeError, content: bytes, name: str) -> OMSRuntimeException:
    line = content.count(b"\n", 0, cause.start) + 1
    reason = f"{name}, line {line}: byte 0x{content[cause.start]:02x} is not {cause.encoding.upper()}"
    return bad_argument(reason, next_step="Save the file as UTF-8; it may be in an older encoding, as Windows-1252")
