"""Text lines, JSON Lines and JSON arrays, read as streams and written whole."""

from __future__ import annotations

import codecs
import json
import math
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from io import BytesIO
from itertools import chain, islice
from typing import IO, Any

import msgspec

from openmessaging.connectors.builtin.files.formats import MAX_RECORD_BYTES, Entry
from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.records import digits, typed_json
from openmessaging.records.record import Record
from openmessaging.system.text import detect_encoding

_CHUNK_BYTES = 1 << 18
_NOT_SPACE = re.compile(r"[^ \t\r\n]")
_UNFINISHED = re.compile(r"[\w.+\\-]{0,6}")
"""The end of JSON that was cut off in the middle of a word, a number or an escape."""
_NOT_FINITE = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
_ENCODER = msgspec.json.Encoder(enc_hook=digits.as_json)
_RAW = msgspec.json.Decoder(msgspec.Raw)
SET_ENCODING = "Set `encoding` (cp1252 for Western Windows), or save the file as UTF-8"


class Text:
    """A binary stream as chunks or lines of UTF-8. Invalid UTF-8 passes through, to be reported with its line.

    Args:
        growing: whether the stream may end in the middle of a line, which is then left out.
    """

    def __init__(
        self, read: Callable[[int], bytes], name: str, encoding: str | None = None, *, growing: bool = False
    ) -> None:
        self._read, self.name, self.encoding, self.growing = read, name, encoding, growing
        self.line = 0
        """The number of lines read."""
        self.rest = b""
        """What follows the last line end."""
        self.hole = 0
        """The zero bytes before the text. A writer leaves them when it goes on in a file that was truncated."""

    def chunks(self) -> Iterator[bytes]:
        """Yield the content, without a byte order mark."""
        chunk = self._read(_CHUNK_BYTES)
        if not self.line:
            if chunk.startswith(bytes(4)):
                while chunk and not chunk.lstrip(b"\0"):
                    self.hole += len(chunk)
                    chunk = self._read(_CHUNK_BYTES)
                self.hole += len(chunk) - len(chunk := chunk.lstrip(b"\0"))
            if chunk.startswith((b"PAR1\x15", b"Obj\x01")):
                raise ConnectException(
                    f"{self.name} is not text. Set `format: {'avro' if chunk < b'P' else 'parquet'}`"
                )
            try:
                self.encoding = detect_encoding(chunk[:4096], self.name) or self.encoding
            except OMSRuntimeException as error:
                raise ConnectException(f"{error.reason}. {error.next_step}") from None
        if codecs.lookup(self.encoding or "utf-8").name.startswith("utf-8"):
            self.encoding = None
            yield chunk.removeprefix(codecs.BOM_UTF8)
            yield from iter(lambda: self._read(_CHUNK_BYTES), b"")
            return
        decoder = codecs.getincrementaldecoder(str(self.encoding))()
        try:
            while chunk:
                yield decoder.decode(chunk).encode()
                chunk = self._read(_CHUNK_BYTES)
            decoder.decode(b"", final=not self.growing)
        except UnicodeDecodeError as error:
            line = self.line + error.object.count(b"\n", 0, error.start) + 1
            raise ConnectException(f"{self.name}, line {line} is not {self.encoding}. {SET_ENCODING}") from None

    def lines(self) -> Iterator[bytes]:
        """Yield the lines with their ends: LF, CRLF or CR."""
        for chunk in self.chunks():
            chunk = self.rest + chunk
            # `readlines` is several times faster, but knows only LF.
            lines = chunk.splitlines(keepends=True) if b"\r" in chunk else BytesIO(chunk).readlines()
            self.rest = lines.pop() if lines and not lines[-1].endswith(b"\n") else b""
            for line in lines:
                self.line += 1
                yield line
            if len(self.rest) > MAX_RECORD_BYTES:
                raise ConnectException(
                    f"{self.name}, line {self.line + 1} is longer than {MAX_RECORD_BYTES >> 20} MiB. "
                    "If the file is one JSON array, set `format: json`"
                )
        if self.rest and (not self.growing or self.rest.endswith(b"\r")):
            self.line += 1
            yield self.rest


def ends_line(stream: IO[bytes], position: int, encoding: str | None) -> bool:
    """Whether a position in a file of text is just behind a line end."""
    stream.seek(0)
    start = stream.read(4096)
    with suppress(OMSRuntimeException):  # it is reported when the file is read
        encoding = detect_encoding(start, "") or encoding
    name = codecs.lookup(encoding or "utf-8").name.removesuffix("-sig")
    if name in ("utf-16", "utf-32"):
        name += "-be" if start.startswith((codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)) else "-le"
    ends = ("\n".encode(name), "\r".encode(name))
    if position % len(ends[0]):
        return False
    stream.seek(position - len(ends[0]))
    return stream.read(len(ends[0])) in ends


def read_lines(text: Text, *, as_json: bool, raw: bool = False) -> Iterator[Entry]:
    """A record for each line. JSON Lines may have blank lines; with `raw` they are only validated."""
    entries = _entries(text, as_json=as_json, raw=raw)
    # Stored checksums include the hole.
    first = ((bytes(min(text.hole, MAX_RECORD_BYTES)) + line, item) for line, item in islice(entries, 1))
    return chain(first, entries)


def _entries(text: Text, *, as_json: bool, raw: bool) -> Iterator[Entry]:
    decode: Callable[[bytes], Any] = bytes.decode
    if as_json:
        decode = _validated if raw else typed_json.parse
    for line in text.lines():
        line = line.rstrip(b"\r\n")
        try:
            yield line, Record(decode(line))
        except UnicodeError:
            yield line, BadRecord(line, ValueError(f"{text.name}, line {text.line} is not UTF-8. {SET_ENCODING}"))
        except (msgspec.DecodeError, RecursionError) as error:
            if line.strip():
                reason = f"{text.name}, line {text.line}: {error}. Correct the line, or set `format`"
                yield line, BadRecord(line, ValueError(f"{reason} if this is not JSON Lines"))


def _validated(line: bytes) -> msgspec.Raw:
    if not line.isascii():
        line.decode()  # msgspec checks only the strings that it builds
    return _RAW.decode(line)


def read_json(text: Text) -> Iterator[Entry]:
    """Yield the items of a JSON array, or else each of the values that follow one another."""
    scanner = _Scanner(text)
    if not scanner.take("["):
        while scanner.peek():
            yield scanner.value()
        return
    if not scanner.take("]"):
        yield scanner.value()
        while scanner.take(","):
            yield scanner.value()
        if not scanner.take("]"):
            raise scanner.error("Expecting ',' or ']'", cut=scanner.is_at_end())
    if scanner.peek():
        raise scanner.error("There is extra data after the array")


class _Scanner:
    """A window on JSON text that holds little more than the next value."""

    def __init__(self, text: Text) -> None:
        self._name = text.name
        self._chunks = codecs.iterdecode(text.chunks(), "utf-8", "surrogateescape")
        self._decode = json.JSONDecoder().raw_decode
        self._decode_long = json.JSONDecoder(parse_float=digits.long_number).raw_decode
        self._window, self._position, self._line = "", 0, 1

    def _extend(self) -> bool:
        if chunk := next(self._chunks, ""):
            self._line += self._window.count("\n", 0, self._position)
            self._window, self._position = self._window[self._position :] + chunk, 0
        return bool(chunk)

    def peek(self) -> str:
        while not (found := _NOT_SPACE.search(self._window, self._position)):
            self._position = len(self._window)
            if not self._extend():
                return ""
        self._position = found.start()
        return found[0]

    def is_at_end(self) -> bool:
        return bool(_UNFINISHED.fullmatch(self._window, self._position)) and not self._extend()

    def take(self, mark: str) -> bool:
        found = self.peek() == mark
        self._position += found
        return found

    def value(self) -> Entry:
        self.peek()
        while True:
            try:
                value, end = self._decode(self._window, self._position)
            except json.JSONDecodeError as error:
                cut = error.pos > len(self._window) - 16 or error.msg.startswith("Unterminated")
                if cut and len(self._window) - self._position > MAX_RECORD_BYTES:
                    raise self.error(f"A value is longer than {MAX_RECORD_BYTES >> 20} MiB") from None
                if not (cut and self._extend()):
                    self._position = error.pos
                    ends = error.msg.startswith("Unterminated") or _UNFINISHED.fullmatch(self._window, error.pos)
                    failure = self.error(error.msg, cut=cut and bool(ends))
                    raise failure from failure.__cause__
            except RecursionError:
                raise self.error("A value is nested too deeply") from None
            else:
                if end < len(self._window) - 2 or not self._extend():  # a number may go on in the next chunk
                    break
        try:
            raw = self._window[self._position : end].encode()
        except UnicodeError:
            raise self.error("The value is not UTF-8", SET_ENCODING) from None
        if digits.may_be_rounded(raw, value):
            value = self._decode_long(self._window, self._position)[0]
        self._position = end
        return raw, Record(value)

    def error(
        self, reason: str, next_step: str = "Correct the JSON, or set `format`", *, cut: bool = False
    ) -> ConnectException:
        line = self._line + self._window.count("\n", 0, self._position)
        error = ConnectException(f"{self._name}, line {line}: {reason}. {next_step}")
        if cut:
            error = ConnectException(f"{self._name}, line {line}: the JSON ends early. Check that the file is complete")
            error.__cause__ = EOFError()
        return error


def encode_lines(values: Iterable[Any], *, as_json: bool) -> bytes:
    """A line of JSON for each value. Without `as_json`, text and bytes are written as they are."""
    if as_json:
        return _json_lines(list(values))
    lines = [
        value.encode() if isinstance(value, str) else value if isinstance(value, bytes) else _json_lines([value])[:-1]
        for value in values
    ]
    return b"\n".join([*lines, b""])


def _json_lines(values: list[Any]) -> bytes:
    """NaN and the infinities are written as text, where the encoder would write null."""
    content = _ENCODER.encode_lines(values)
    if b"null" not in content:
        return content
    with suppress(OverflowError):  # MessagePack shows such floats many times faster than a walk does
        if not _NOT_FINITE.search(msgspec.msgpack.encode(values, enc_hook=float)):
            return content
    return _ENCODER.encode_lines(map(_finite, values))


def _finite(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _finite(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_finite, value))
    return json.dumps(value) if isinstance(value, float) and not math.isfinite(value) else value
