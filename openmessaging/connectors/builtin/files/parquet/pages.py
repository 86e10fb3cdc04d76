"""Estimates of the memory for a Parquet file's rows, from its page headers and before they are unpacked.

A file's own figures do not tell: a thousand rows may all refer to one long value of a dictionary.
"""

from __future__ import annotations

import struct
from typing import IO, Any, NamedTuple

import pyarrow as pa

_DICTIONARY_PAGE = 2
_FROM_DICTIONARY, _DELTA_BYTE_ARRAY = (2, 8), 7
_CODECS = {"SNAPPY": "snappy", "GZIP": "gzip", "BROTLI": "brotli", "ZSTD": "zstd", "LZ4": "lz4_raw"}
_SMALL_DICTIONARY, _LARGE_DICTIONARY = 2 << 10, 8 << 20
"""Between these sizes in bytes, the longest value of a dictionary is looked for."""
_VALUE_BYTES = 16
"""The largest overhead of one value, in bytes."""


class Weight(NamedTuple):
    """The memory that one column of a row group takes, in bytes."""

    pages: int
    """While it is read at all."""
    row: int
    """For each row of a batch."""
    total: int
    """For all of its rows, at most."""


class _Page(NamedTuple):
    """What the header of a page says."""

    is_dictionary: bool
    size: int
    """The bytes of the page after decompression."""
    stored: int
    """The bytes of the page in the file."""
    values: int
    encoding: int | None


def weigh(file: IO[bytes], chunk: Any, column: Any, rows: int) -> Weight:
    """The weight of a column chunk. Raises ValueError if a header is damaged."""
    starts = [start for start in (chunk.dictionary_page_offset, chunk.data_page_offset) if start]
    position = min(starts, default=0)
    end = position + chunk.total_compressed_size
    values_left = chunk.num_values
    has_variable_length = chunk.physical_type == "BYTE_ARRAY"
    is_in_list = column.max_repetition_level > 0

    dictionary = longest = largest_page = row = total = 0
    while values_left > 0 and position < end:
        file.seek(position)
        page = _read_header(file)
        position = file.tell() + page.stored

        if page.is_dictionary:
            dictionary = 2 * page.size  # the page, and the values made from it
            if has_variable_length:
                longest = _longest(file, chunk.compression, page.stored, page.size, page.values)
        elif page.values > 0:
            values_left -= page.values
            value_size = _value_size(page, longest) if has_variable_length else max(column.length, 0)
            unpacked = page.values * (value_size + _VALUE_BYTES)
            total += unpacked
            if is_in_list:
                largest_page = max(largest_page, page.size + 2 * page.values * _VALUE_BYTES)
                # The header does not say how many rows the items of lists belong to. Few pages have fewer than eight.
                row = max(row, unpacked // 8)
            else:
                largest_page = max(largest_page, page.size)
                row = max(row, value_size + _VALUE_BYTES)

    return Weight(dictionary + largest_page, max(row, total // max(rows, 1)), total)


def _read_header(file: IO[bytes]) -> _Page:
    """Read the header of the next page. The numbers are those of the fields of `PageHeader` in parquet.thrift."""
    header = _Thrift(file).struct()
    size = header.get(2, -1)
    stored = header.get(3, -1)
    details = header.get(5) or header.get(7) or header.get(8) or {}
    has_right_types = isinstance(size, int) and isinstance(stored, int) and isinstance(details, dict)
    if not has_right_types or min(size, stored) < 0:
        raise ValueError("the header of a page is not valid")

    is_version_2 = 8 in header
    encoding = details.get(4 if is_version_2 else 2)
    return _Page(header.get(1) == _DICTIONARY_PAGE, size, stored, details.get(1, 0), encoding)


def _value_size(page: _Page, longest_in_dictionary: int) -> int:
    """The bytes to allow for each value of a page whose values vary in length."""
    if page.encoding in _FROM_DICTIONARY:
        return longest_in_dictionary
    if page.encoding == _DELTA_BYTE_ARRAY:
        return page.size  # each value may repeat most of the one before
    return page.size // page.values


def _longest(file: IO[bytes], compression: str, stored: int, size: int, values: int) -> int:
    """The length of the longest value in the dictionary that follows, or a bound for it."""
    if size < _SMALL_DICTIONARY:
        return size
    if max(size, stored) > _LARGE_DICTIONARY:  # a writer stops at 1 MiB unless the values are long
        return min(size, 8 * size // max(values, 1))
    content, position, longest = file.read(stored), 0, 0
    try:
        if compression != "UNCOMPRESSED":
            content = pa.decompress(content, size, _CODECS[compression], asbytes=True)
        length_at = struct.Struct("<I").unpack_from
        for _ in range(values):
            (length,) = length_at(content, position)
            position += length + 4
            longest = max(longest, length)
    except KeyError, OSError, struct.error, pa.ArrowException:
        return size
    return min(longest, size)


class _Thrift:
    """Reads Thrift's compact protocol, as far as the header of a page needs it."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def struct(self, depth: int = 0) -> dict[int, Any]:
        fields, number = {}, 0
        while mark := self._byte():
            number = number + (mark >> 4) if mark >> 4 else self._integer()
            fields[number] = self._value(mark & 15, depth)
            if len(fields) > 100:
                raise ValueError("the header of a page is not valid")
        return fields

    def _value(self, kind: int, depth: int) -> Any:
        if kind in (4, 5, 6):
            return self._integer()
        if kind == 12 and depth < 8:
            return self.struct(depth + 1)
        if kind in (3, 7, 8):  # a byte, a double, or bytes after their number
            self._file.seek(self._unsigned() if kind == 8 else 1 if kind == 3 else 8, 1)
        elif kind not in (1, 2):  # true and false
            raise ValueError("the header of a page is not valid")
        return 0

    def _integer(self) -> int:
        number = self._unsigned()
        return (number >> 1) ^ -(number & 1)

    def _unsigned(self) -> int:
        number = 0
        for shift in range(0, 63, 7):
            number |= ((byte := self._byte()) & 127) << shift
            if byte < 128:
                return number
        raise ValueError("the header of a page is not valid")

    def _byte(self) -> int:
        if not (byte := self._file.read(1)):
            raise ValueError("the header of a page lies beyond the file's end")
        return byte[0]
