"""File formats and compressions, and the suffixes that name them."""

from __future__ import annotations

import importlib
import io
import re
import zipfile
from contextlib import suppress
from dataclasses import dataclass
from typing import IO, Any, Literal, cast

from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.records.record import Record

Format = Literal["jsonl", "json", "text", "csv", "parquet", "avro", "xlsx"]
Compression = Literal["gzip", "bz2", "xz", "zstd", "lz4"]
Entry = tuple[bytes, Record | BadRecord]
"""What a reader yields: the bytes that stand for a record in the file's checksum, and the record."""

MAX_RECORD_BYTES = 16 << 20
HTML = re.compile(rb"\s*(?:<\?xml[^>]*>\s*)?<(?:!doctype html|html|head)[\s>]", re.IGNORECASE)
"""The start of a web page."""
NOT_DATA = (
    "is a web page, perhaps a sign-in or error page. Check the credentials, and that `path` is the download itself"
)


class Unreadable(ConnectException):
    """A refusal by code that does not know the file's name. The text goes on from the name: "is ...", "has ..."."""


@dataclass(frozen=True)
class Skipped:
    """Input that a reader passes over on purpose, as `Context.skip` counts it."""

    reason: str
    times: int = 1


EMPTY_ROW = Skipped("empty rows")

_FORMATS: dict[str, Format] = {
    "jsonl": "jsonl",
    "ndjson": "jsonl",
    "json": "json",
    "txt": "text",
    "log": "text",
    "csv": "csv",
    "tsv": "csv",
    "parquet": "parquet",
    "avro": "avro",
    "xlsx": "xlsx",
    "xlsm": "xlsx",
}
OTHER_SPREADSHEETS = ("xls", "xlsb", "ods")
_COMPRESSIONS = {  # suffix, module, first bytes
    "gzip": ("gz", "gzip", (b"\x1f\x8b",)),
    "bz2": ("bz2", "bz2", tuple(b"BZh%d1AY" % level for level in range(1, 10))),
    "xz": ("xz", "lzma", (b"\xfd7zXZ",)),
    "zstd": ("zst", "zstandard", (b"\x28\xb5\x2f\xfd",)),
    "lz4": ("lz4", "lz4.frame", (b"\x04\x22\x4d\x18",)),
}


def require(module: str, extra: str) -> Any:
    """Import an optional library, or raise ConnectException naming the extra that has it."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise ConnectException(f'{error}. Run: pip install "openmessaging[{extra}]"') from error


def format_of(name: str, *, table: bool = False) -> Format:
    """The format that one of a file's last two suffixes names. For a `table`, all text counts as CSV."""
    suffixes = name.lower().partition("?")[0].split(".")[1:]
    for suffix in reversed(suffixes[-2:]):
        if suffix in _FORMATS:
            return "csv" if table and _FORMATS[suffix] in ("jsonl", "json", "text") else _FORMATS[suffix]
        if suffix in OTHER_SPREADSHEETS and not table:  # many programs call their CSV so
            raise ConnectException(f"{name}: .{suffix} spreadsheets are not supported. Save it as .xlsx or CSV")
    if table:
        return "csv"
    raise ConnectException(
        f"{name}: the format cannot be inferred from the name. Set `format` to jsonl, json, text, csv, parquet, avro "
        "or xlsx, or leave the file out with a `path` such as data/*.csv"
    )


def named_format(name: str) -> Format | None:
    """The format that a name tells, if it tells one."""
    with suppress(ConnectException):
        return format_of(name.partition("?")[0].rpartition("/")[2])
    return None


def suffix_of(format: Format, compression: Compression | None) -> str:
    """The end of a file's name. Parquet and Avro are compressed inside."""
    suffix = ".txt" if format == "text" else f".{format}"
    return f"{suffix}.{_COMPRESSIONS[compression][0]}" if compression and format not in ("parquet", "avro") else suffix


def compress(content: bytes, compression: Compression | None) -> bytes:
    """Compress the content of a file."""
    return require(_COMPRESSIONS[compression][1], "compression").compress(content) if compression else content


def decompressed(file: IO[bytes]) -> IO[bytes]:
    """A file's content from its start, decompressed if its first bytes say so."""
    file.seek(0)
    start = file.read(8)
    file.seek(0)
    if start.startswith(b"PK\x03\x04"):
        return _unzipped(file)
    for name, (_, module, signs) in _COMPRESSIONS.items():
        if start.startswith(signs):
            library = require(module, "compression")
            if name == "zstd":
                return io.BufferedReader(_Zstandard(file, library.ZstdDecompressor()))
            return cast("IO[bytes]", library.open(file, "rb"))
    return file


def _unzipped(file: IO[bytes]) -> IO[bytes]:
    try:
        archive = zipfile.ZipFile(file)
    except zipfile.BadZipFile:
        raise EOFError("the end of the ZIP archive or spreadsheet is missing") from None
    members = [each for each in archive.infolist() if not each.is_dir() and not each.filename.startswith("__MACOSX/")]
    if {"[Content_Types].xml", "_rels/.rels", "mimetype"}.intersection(archive.namelist()):  # a workbook or the like
        file.seek(0)
        return file
    if len(members) != 1:
        raise Unreadable(
            f"is a ZIP archive of {len(members)} files, but only archives with one file are supported. Unpack it"
        )
    return open_member(archive, members[0])


def open_member(archive: zipfile.ZipFile, member: zipfile.ZipInfo) -> IO[bytes]:
    """A file in a ZIP archive. With methods other than Deflate, the library would unpack it without bounds."""
    if member.flag_bits & 1 or member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise Unreadable("is a ZIP archive with a password, or with a method other than Deflate. Unpack it")
    return archive.open(member)


class _Zstandard(io.RawIOBase):
    """A zstd stream that raises EOFError if it is cut short, which the library's own reader does not notice."""

    def __init__(self, file: IO[bytes], decompressor: Any) -> None:
        self._file, self._decompressor = file, decompressor
        self._frame = decompressor.decompressobj()
        self._ready = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (count := self._ready.readinto(buffer)):
            data = self._frame.unused_data or self._file.read(2048)
            if self._frame.eof:
                if not data:
                    break
                self._frame = self._decompressor.decompressobj()
            elif not data:
                raise EOFError("the compressed data is cut short")
            self._ready = io.BytesIO(self._frame.decompress(data))
        return count
