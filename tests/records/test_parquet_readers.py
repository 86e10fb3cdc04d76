"""Other programs read a folder of the file sink alike, also after a column was added."""

from decimal import Decimal
from uuid import UUID

import pytest

from openmessaging.connectors.interface import ConnectException
from openmessaging.records.inference import PLAIN, with_fields
from openmessaging.records.record import FieldType
from tests.connectors.builtin.files.reading import read
from tests.connectors.builtin.files.test_sink import write
from tests.connectors.lazy import LazyModule
from tests.records.hard_values import HARD, is_kept
from tests.streaming.spark.conftest import pyspark, spark_home, spark_session

__all__ = ["pyspark", "spark_home"]
duckdb, pa, pq = LazyModule("duckdb"), LazyModule("pyarrow"), LazyModule("pyarrow.parquet")

NAMES = "int64 int65 floats infinity money scales uuid dates local zones"
NAMES += " times zoned-time bytes text empty-text null-first lists"
ROWS = [
    {"id": at, "never": None, "json": {"a": [at]}} | {name: (HARD[name] * 2)[at] for name in NAMES.split()}
    for at in (0, 1)
]
ROWS[1]["added"] = {"price": Decimal("1.50"), "ids": [UUID(int=1)]}


@pytest.fixture
def folder(tmp_path):
    schema = with_fields(PLAIN[FieldType.STRUCT], {"json": PLAIN[FieldType.JSON]})
    for at, row in enumerate(ROWS):
        write(tmp_path / "lake", [row], at, format="parquet", schema=schema)
    return tmp_path / "lake"


def check(table):
    for sent, found in zip(ROWS, sorted(table.to_pylist(), key=lambda row: row["id"]), strict=True):
        assert {name: found[name] for name in ROWS[1] if not is_kept(sent.get(name), found[name])} == {}


def test_arrow_and_duckdb(folder):
    check(pq.read_table(folder))
    with duckdb.connect() as database:
        check(database.read_parquet(f"{folder}/*.parquet").to_arrow_table())


def test_pandas(folder):
    check(pa.Table.from_pandas(pytest.importorskip("pandas").read_parquet(folder)))


@pytest.mark.system("spark")
def test_spark(folder, spark_home):
    with spark_session(spark_home, "local[1]") as spark:
        check(spark.read.parquet(str(folder)).toArrow())


def test_a_folder_that_began_with_parquets_uuid_goes_on(tmp_path):
    one = UUID(int=1)
    row = {"id": one, "more": {"ids": [one]}}
    write(tmp_path, [row], format="parquet")
    ids = pa.array([one.bytes], pa.uuid())
    more = pa.StructArray.from_arrays([pa.ListArray.from_arrays([0, 1], ids)], ["ids"])
    pq.write_table(pa.table({"id": ids, "more": more}), next(tmp_path.glob("*.parquet")))
    write(tmp_path, [row | {"new": one}], 1, format="parquet")
    with pytest.raises(ValueError, match="column id is a string that is not a valid UUID"):
        write(tmp_path, [{"id": "x"}], 2, format="parquet")
    assert read(tmp_path) == [row | {"new": None}, row | {"new": str(one)}]


def test_no_file_is_widened_unless_all_can_be(tmp_path):
    for at, value in enumerate([2**53 + 1, 1]):
        write(tmp_path, [{"n": value}], at, format="parquet")
    with pytest.raises(ConnectException, match="column n does not fit float64"):
        write(tmp_path, [{"n": 1.5}], 2, format="parquet")
    assert repr(read(tmp_path)) == repr([{"n": 2**53 + 1}, {"n": 1}])


def test_an_empty_object_is_null_with_a_warning(tmp_path, caplog):
    write(tmp_path, [{"rows": [{"nothing": {}}]}], format="parquet")
    assert "rows.nothing has only empty objects" in caplog.text
