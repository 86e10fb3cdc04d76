"""The rows of a Parquet file, in batches of bounded size."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq

from openmessaging.connectors.builtin.files.formats import MAX_RECORD_BYTES, Entry, Unreadable, decompressed
from openmessaging.connectors.builtin.files.parquet.intervals import with_text
from openmessaging.connectors.builtin.files.parquet.pages import weigh
from openmessaging.connectors.interface import BadRecord, ConnectException
from openmessaging.records.arrow import from_arrow, in_microseconds, needs_parsing, to_values
from openmessaging.records.inference import NO_VALUES
from openmessaging.records.record import Record
from openmessaging.records.typed_json import dumps

_BATCH_ROWS, _BATCH_BYTES, _SLICE_BYTES = 1000, 16 << 20, 1 << 20
"""The limits of a batch that Arrow decodes, and of a slice that is converted to Python objects."""
_PAGES_BYTES, _PAGES_RATIO = 512 << 20, 8
"""The open pages of a row group may take so many bytes, or so many times its size in the file."""
_DAMAGE = re.compile("crc|thrift|corrupt|decompress|inflate|page|end of stream|decod|invalid", re.IGNORECASE)
"""Arrow raises OSError for damaged data, as the file's own stream does for an outage."""


def read_parquet(file: IO[bytes], name: str, *, cut: bool) -> Iterator[Entry]:
    """Yield a file's rows. With `cut`, times lose what is finer than a microsecond. Raises Unreadable too."""
    if decompressed(file) is not file:
        raise Unreadable("is compressed as a whole, so its parts cannot be found. Unpack it")
    reader = _Reader(file, name, cut)
    for group in range(reader.parquet.num_row_groups):
        yield from reader.rows(group)


class _Reader:
    def __init__(self, file: IO[bytes], name: str, cut: bool) -> None:
        self._file, self._name, self._cut = file, name, cut
        try:
            # In nanoseconds, INT96 overflows outside the years 1677 to 2262.
            self.parquet = self._open(coerce_int96_timestamp_unit="us")
        except (pa.ArrowException, OSError) as error:
            if not isinstance(error, pa.ArrowException) and not re.search("thrift|crypt", str(error), re.IGNORECASE):
                raise
            cure = "Check that the file is complete and not encrypted, or set `format`"
            raise Unreadable(f"cannot be read as Parquet: {_brief(error)}. {cure}") from None
        stored = self.parquet.schema_arrow
        if twice := [each for each in stored.names if len(stored.get_all_field_indices(each)) > 1]:
            raise Unreadable(f"has two columns named {twice[0]!r}. Write it again with one of them renamed")
        self._schema = from_arrow(pa.struct(stored), null=NO_VALUES)
        self._convert: Callable[[Any], Any] | None = None
        if any(marks := [column.converted_type == "INTERVAL" for column in self.parquet.schema]):
            self._schema, self._convert = with_text(self._schema, iter(marks))
        self._texts = [field.name for field in stored if field.type == pa.json_()]
        self._parsed = [field.name for field in stored if needs_parsing(field.type)]
        self._fine = [field.name for field in stored if in_microseconds(field.type) != field.type]
        self._int96: list[str] = []
        if not cut and any(column.physical_type == "INT96" for column in self.parquet.schema):
            self._exact = self._open(metadata=self.parquet.metadata)
            self._int96 = [field.name for field in self._exact.schema_arrow if field != stored.field(field.name)]
        self._done = 0
        """The number of rows read."""

    def _open(self, **options: Any) -> Any:
        return pq.ParquetFile(
            self._file, buffer_size=1 << 20, pre_buffer=False, page_checksum_verification=True, **options
        )

    def rows(self, group: int) -> Iterator[Entry]:
        size = self._batch_rows(group)
        exact = self._exact.iter_batches(size, [group], self._int96, use_threads=False) if self._int96 else None
        for batch in self._batches(group, size):
            if exact:
                self._check_int96(batch, next(exact))
            coarse = self._in_microseconds(batch) if self._fine else batch
            step = max(1, len(batch) * _SLICE_BYTES // max(batch.nbytes, 1))
            for start in range(0, len(batch), step):
                yield from self._entries(coarse.slice(start, step))

    def _batch_rows(self, index: int) -> int:
        """The batch size for a row group, in rows. Refuses one that cannot be read in bounded memory."""
        group, weights, stored = self.parquet.metadata.row_group(index), {}, 0
        for number in range(group.num_columns):
            chunk, column = group.column(number), self.parquet.schema.column(number)
            stored += chunk.total_compressed_size
            try:
                weights[chunk.path_in_schema] = weigh(self._file, chunk, column, group.num_rows)
            except ValueError as error:
                raise self._damaged(chunk.path_in_schema, error) from None
        needs = {name: weight.pages + weight.total // max(group.num_rows, 1) for name, weight in weights.items()}
        if sum(needs.values()) > max(_PAGES_BYTES, _PAGES_RATIO * stored):
            raise ConnectException(
                f"{self._place(0, max(needs, key=needs.__getitem__))}: the pages from here on take "
                f"{sum(needs.values()) >> 20:,} MiB when unpacked, and the limit is {_PAGES_BYTES >> 20} MiB. "
                "Write the file with smaller pages or row groups"
            )
        size = _BATCH_ROWS
        while size > 1 and sum(min(each.total, size * each.row) for each in weights.values()) > _BATCH_BYTES:
            size //= 2
        return size

    def _batches(self, group: int, size: int) -> Iterator[Any]:
        try:
            yield from self.parquet.iter_batches(size, [group], use_threads=False)
        except (pa.ArrowInvalid, OSError) as error:
            is_of_arrow = type(error) in (pa.ArrowInvalid, OSError) and not getattr(error, "errno", None)
            if not (is_of_arrow and _DAMAGE.search(str(error))):
                raise
            for name in self.parquet.schema_arrow.names:
                try:
                    for _ in self.parquet.iter_batches(size, [group], [name], use_threads=False):
                        pass
                except (pa.ArrowInvalid, OSError) as own:
                    raise self._damaged(name, own) from None
            raise

    def _damaged(self, column: str, error: Exception) -> ConnectException:
        cause = "its checksum does not match" if "CRC" in str(error) else _brief(error)
        return ConnectException(
            f"{self._place(0, column)}: a page in or after it is damaged ({cause}). Get the file again"
        )

    def _in_microseconds(self, batch: Any) -> Any:
        """Python has no nanoseconds. The cast raises if there are any, where a conversion would drop them."""
        import pyarrow.compute as pc

        for name in self._fine:
            column = batch[name]
            options = pc.CastOptions(in_microseconds(column.type), allow_time_truncate=self._cut)
            try:
                batch = batch.set_column(batch.schema.get_field_index(name), name, pc.cast(column, options=options))
            except pa.ArrowInvalid:
                for index in range(len(column)):
                    try:
                        pc.cast(column.take([index]), options=options)
                    except pa.ArrowInvalid:
                        raise self._too_fine(index, name) from None
                raise
        return batch

    def _check_int96(self, batch: Any, exact: Any) -> None:
        for name in self._int96:
            if not _same_times(batch[name], exact[name]):
                rows = range(len(batch))
                raise self._too_fine(
                    next(i for i in rows if not _same_times(batch[name].take([i]), exact[name].take([i]))), name
                )

    def _too_fine(self, index: int, column: str) -> ConnectException:
        return ConnectException(
            f"{self._place(index, column)}: the time has nanoseconds, and records keep microseconds. "
            "Set `nanoseconds: cut` to drop the last three digits"
        )

    def _entries(self, batch: Any) -> Iterator[Entry]:
        if len(batch) == 1 and batch.nbytes > MAX_RECORD_BYTES:
            sizes = {name: _own_bytes(column) for name, column in zip(batch.column_names, batch.columns, strict=True)}
            if sum(sizes.values()) > MAX_RECORD_BYTES:
                place = self._place(0, max(sizes, key=sizes.__getitem__))
                raise ConnectException(f"{place}: the row is longer than {MAX_RECORD_BYTES >> 20} MiB. Shorten it")
        try:
            rows = self._values(batch)
            parsed = {name: to_values(batch[name]) for name in self._parsed}
        except ValueError, OverflowError, KeyError:
            for index in range(len(batch)):
                yield self._entry(batch.slice(index, 1))
                self._done += 1
            return
        for at, row in enumerate(rows):  # a stored checksum is of JSON that is parsed only at the top, and to floats
            yield dumps(row)[0], self._record(row | {name: each[at] for name, each in parsed.items()})
        self._done += len(rows)

    def _values(self, batch: Any) -> list[dict[str, Any]]:
        rows: list[dict[str, Any]] = batch.to_pylist(maps_as_pydicts="strict")
        for name in set(self._texts).intersection(batch.column_names):
            for row in rows:
                row[name] = row[name] and json.loads(row[name])
        return rows

    def _entry(self, batch: Any) -> Entry:
        """One row, which is a bad record if Python has no value for a column, such as a day of the year 10000."""
        row: dict[str, Any] = {}
        fault, parsed = None, {}
        for name in batch.column_names:
            try:
                row |= self._values(batch.select([name]))[0]
                if name in self._parsed:
                    parsed[name] = to_values(batch[name])[0]
            except (ValueError, OverflowError, KeyError) as error:
                row[name] = batch[name].to_string(skip_new_lines=True).encode(errors="replace").decode()
                fault = fault or f"{self._place(0, name)}: the value cannot be read ({_brief(error)}). Correct it"
        raw = dumps(row)[0]
        return raw, BadRecord(raw, ValueError(fault)) if fault else self._record(row | parsed)

    def _record(self, row: dict[str, Any]) -> Record:
        """The record of a row whose bytes for the checksum have been taken."""
        return Record(self._convert(row) if self._convert else row, schema=self._schema)

    def _place(self, index: int, column: str) -> str:
        return f"{self._name}, row {self._done + index + 1}, column {column}"


def _brief(error: Exception) -> str:
    return " ".join(str(error).split())[:200].rstrip(".")


def _own_bytes(column: Any) -> int:
    return int((column.dictionary_decode() if pa.types.is_dictionary(column.type) else column).nbytes)


def _same_times(coarse: Any, exact: Any) -> bool:
    """Whether a column in microseconds equals itself in nanoseconds. Both products overflow alike."""
    import pyarrow.compute as pc

    if coarse.type == exact.type:
        return True
    if pa.types.is_timestamp(exact.type):
        return bool(pc.multiply(coarse.cast(pa.int64()), 1000).equals(exact.cast(pa.int64())))
    if pa.types.is_struct(exact.type):
        return all(map(_same_times, coarse.flatten(), exact.flatten(), strict=False))
    return _same_times(coarse.values, exact.values)
