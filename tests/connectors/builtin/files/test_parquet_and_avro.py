"""Parquet and Avro as other programs write them: times, codecs, damage, and small files that unpack to much."""

import gzip
import io
from datetime import datetime, time

import pytest

from openmessaging.connectors.builtin.files import read_files
from openmessaging.connectors.interface import BadRecord, ConnectException, Context
from openmessaging.records.record import Record
from tests.connectors.builtin.files.reading import read, records
from tests.connectors.lazy import LazyModule

pa, pq, fastavro = LazyModule("pyarrow"), LazyModule("pyarrow.parquet"), LazyModule("fastavro")


@pytest.fixture
def parquet(tmp_path):
    def parquet(columns, **options):
        pq.write_table(pa.table(columns), tmp_path / "a.parquet", store_schema=False, **options)
        return tmp_path / "a.parquet"

    return parquet


def first(path):
    return next(records(read_files(context := Context(), path=str(path)), context))


def test_a_dataset_has_the_columns_of_its_folders(tmp_path):
    table = pa.table({"sold": [1, 2], "country": ["DE", "a=b/c"], "year": [2025, None]})
    pq.write_to_dataset(table, tmp_path, partition_cols=["country", "year"])
    assert read(tmp_path) == table.to_pylist()
    assert [field.schema.field_type for field in first(tmp_path).schema.fields] == ["int64", "string", "int64"]


def test_a_page_with_a_wrong_checksum_is_refused(parquet):
    options = {"compression": "none", "use_dictionary": False, "write_statistics": False, "write_page_checksum": True}
    path = parquet({"id": [1, 2], "amount": [1000, 2000]}, **options)
    path.write_bytes(path.read_bytes().replace((2000).to_bytes(8, "little"), (2001).to_bytes(8, "little")))
    with pytest.raises(ConnectException, match=r"row 1, column amount.*checksum"):
        read(path)


def test_int96_reaches_from_the_first_to_the_last_day(parquet):
    days = [datetime.min, None, datetime(9999, 12, 31, 0, 0, 0, 1)]
    path = parquet({"a": days, "b": [[{"c": day}] for day in days]}, use_deprecated_int96_timestamps=True)
    assert read(path) == [{"a": day, "b": [{"c": day}]} for day in days]


@pytest.mark.parametrize("form", ["plain", "int96", "nested", "nested int96", "time"])
def test_nanoseconds_are_cut_only_if_asked(parquet, form):
    column, expected = pa.array([1000, 2001], pa.timestamp("ns")), datetime(1970, 1, 1, 0, 0, 0, 2)
    if form == "time":
        column, expected = pa.array([1000, 2001], pa.time64("ns")), time(0, 0, 0, 2)
    if "nested" in form:
        column = pa.MapArray.from_arrays([0, 1, 2], ["k", "k"], pa.ListArray.from_arrays([0, 1, 2], column))
        expected = {"k": [expected]}
    path = parquet({"at": column}, use_deprecated_int96_timestamps="int96" in form)
    with pytest.raises(ConnectException, match=r"row 2, column at.*`nanoseconds: cut`"):
        read(path)
    assert read(path, nanoseconds="cut")[1] == {"at": expected}


def test_float16_is_a_number(parquet):
    record = first(parquet({"a": pa.array([1.5], pa.float32()).cast(pa.float16())}))
    assert (record.data, record.schema.fields[0].schema.field_type) == ({"a": 1.5}, "float32")


def test_a_value_that_python_lacks_is_one_bad_record(parquet):
    path = parquet({"day": pa.array([0, 3_000_000, 1], pa.date32())})
    items = [item for batch in read_files(Context(), path=str(path)) for item in batch][:3]
    assert list(map(type, items)) == [Record, BadRecord, Record]
    assert "row 2, column day" in str(items[1].error)


@pytest.mark.parametrize("nested", [False, True])
def test_wide_rows_make_small_batches_though_narrow_ones_come_first(parquet, nested):
    column = pa.DictionaryArray.from_arrays(pa.array([0] * 10 + [1] * 990, pa.int32()), ["", "x" * (512 << 10)])
    path = parquet({"a": pa.ListArray.from_arrays(list(range(1001)), column) if nested else column}, compression="zstd")
    before, batches = pa.total_allocated_bytes(), read_files(Context(), path=str(path))
    assert len(next(filter(None, batches))) <= 12
    assert pa.total_allocated_bytes() - before < 64 << 20


def test_a_row_that_unpacks_to_gigabytes_is_refused(parquet):
    items = pa.DictionaryArray.from_arrays(pa.array([0] * 5000, pa.int32()), ["x" * (512 << 10)])
    path = parquet({"a": pa.ListArray.from_arrays([0, 5000], items)}, compression="zstd", write_statistics=False)
    with pytest.raises(ConnectException, match=r"row 1, column a.*limit is 512 MiB"):
        read(path)


def long(number):
    fastavro.schemaless_writer(buffer := io.BytesIO(), "long", number)
    return buffer.getvalue()


def container(schema, codec, block, count=1):
    parts = (b"avro.schema", schema.encode(), b"avro.codec", codec.encode())
    header = b"Obj\x01" + long(2) + b"".join(long(len(part)) + part for part in parts) + b"\0"
    return header + b"s" * 16 + long(count) + long(len(block)) + block + b"s" * 16


def snappy(content):
    return pa.compress(content, "snappy", asbytes=True) + gzip.zlib.crc32(content).to_bytes(4, "big")


PACKERS = {
    "snappy": snappy,
    "zstandard": lambda content: pa.compress(content, "zstd", asbytes=True),
    "deflate": lambda content: gzip.zlib.compress(content, 1, -15),
}


@pytest.mark.parametrize("codec", PACKERS)
def test_avro_codecs_unpack_up_to_a_limit(tmp_path, codec):
    (tmp_path / "a.avro").write_bytes(container('"int"', codec, PACKERS[codec](long(7) * 99), 99))
    assert read(tmp_path) == [7] * 99
    (tmp_path / "a.avro").write_bytes(container('"bytes"', codec, PACKERS[codec](long(65 << 20) + bytes(65 << 20))))
    with pytest.raises(ConnectException, match="from record 1 on: a block has more than 64 MiB"):
        read(tmp_path)


@pytest.mark.parametrize("codec", ["null", "bzip2", "xz", "lz4"])
def test_avro_in_several_blocks_and_gzipped_as_a_whole(tmp_path, codec):
    inner = {"type": "record", "name": "B", "fields": [{"name": "x", "type": ["null", "double", "string"]}]}
    fields = [{"name": "a", "type": {"type": "map", "values": inner}}, {"name": "b", "type": "B"}]
    rows = [{"a": {"k": {"x": "y" * size}}, "b": {"x": 1.5}} for size in (1, 300_000, 2)]
    schema = {"type": "record", "name": "A", "namespace": "n", "fields": fields}
    fastavro.writer(buffer := io.BytesIO(), schema, rows, codec)
    (tmp_path / "a.avro.gz").write_bytes(gzip.compress(buffer.getvalue()))
    assert read(tmp_path) == rows


@pytest.mark.parametrize(("logical", "value"), [("uuid", bytes(range(16))), ("duration", b"\1\0\0\0" * 3)])
def test_a_fixed_value_has_the_type_that_its_record_declares(tmp_path, logical, value):
    schema = f'{{"type": "fixed", "name": "F", "size": {len(value)}, "logicalType": "{logical}"}}'
    (tmp_path / "a.avro").write_bytes(container(schema, "null", value))

    record = first(tmp_path)
    assert (record.schema.field_type, record.data) == ("bytes", value)


def test_a_fixed_uuid_stays_bytes_in_a_union_of_several_types(tmp_path):
    schema = '["string", {"type": "fixed", "name": "Id", "size": 16, "logicalType": "uuid"}]'
    second_branch, uuid = long(1), bytes(range(16))
    (tmp_path / "a.avro").write_bytes(container(schema, "null", second_branch + uuid))

    assert first(tmp_path).data == uuid


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (lambda: container('"int"', "snappy", snappy(b"\2")[:-1] + b"?"), "checksum"),
        (lambda: container('"int"', "deflate", b"\xff\xff"), "damaged"),
        (lambda: container('"int"', "brotli", b""), "codec 'brotli'"),
        (lambda: container('"int"', "null", b"\2")[:-3], "is complete"),
        (lambda: container('"int"', "null", b"\2", 2), "record 2"),
        (lambda: container('{"type": "array", "items": "null"}', "null", long(1 << 40) + b"\0"), "1,000,000 values"),
        (lambda: b"a,b\n1,2\n", "not an Avro"),
    ],
)
def test_avro_refused(tmp_path, content, message):
    (tmp_path / "a.avro").write_bytes(content())
    with pytest.raises(ConnectException, match=rf"a\.avro.*{message}"):
        read(tmp_path)
