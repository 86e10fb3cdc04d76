"""A column's type reaches the next query and sink: from `streaming.send`, from a window and from PostgreSQL."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import pytest

import openmessaging as oms
from openmessaging.records.inference import ZONED_TIME
from openmessaging.records.record import Field, FieldType, Record, Schema
from tests import released
from tests.connectors.builtin.files.test_sink import write
from tests.connectors.databases import tasks
from tests.connectors.databases.capturing import Capture
from tests.connectors.databases.servers import execute
from tests.connectors.lazy import LazyModule
from tests.model.odd_values import numpy_scalar
from tests.records.queues import publish, received

streaming, harness = LazyModule("openmessaging.streaming"), LazyModule("tests.streaming.windows.harness")
pa, pq = LazyModule("pyarrow"), LazyModule("pyarrow.parquet")

TOTAL = Decimal("12345678901234567.80")
COLUMNS = {  # the expression, and its type in DuckDB, Parquet and PostgreSQL
    "total": ("sum(amount)", "DECIMAL(38,2)", "decimal128(38, 2)", "numeric"),
    "n": ("sum(t)", "BIGINT", "int64", "bigint"),
    "small": ("1::smallint", "BIGINT", "int64", "bigint"),
    "no_price": ("null::decimal(12,2)", "DECIMAL(38,2)", "decimal128(12, 2)", "numeric(12,2)"),
    "no_day": ("null::date", "DATE", "date32[day]", "date"),
    "moment": ("to_timestamp(0)", "TIMESTAMP WITH TIME ZONE", "timestamp[us, tz=UTC]", "timestamp with time zone"),
    "prices": ("[1.50]", "DECIMAL(38,2)[]", "list<element: decimal128(3, 2)>", "numeric(3,2)[]"),
}
QUERY = f"select {', '.join(f'{each[0]} as {name}' for name, each in COLUMNS.items())} from q"


def run_window(mq, function=None, **options):
    definition = harness.define("q", size=1, **options)
    if function:
        definition.attach(function)
    with harness.opened(mq, definition) as job:
        harness.flush(job)


def types_of(mq, queue):
    return {row["column_name"]: row["column_type"] for row in streaming.sql(mq, f"describe {queue}").to_pylist()}


@pytest.fixture(params=["send", "window"])
def writer(request, mq):
    publish(mq, "q", [Record({"t": 7, "amount": TOTAL})])
    if request.param == "send":
        streaming.send(mq, "out", streaming.sql(mq, QUERY))
    else:
        run_window(mq, sql=QUERY)
    return request.param


def test_listeners_queries_and_parquet(mq, writer, tmp_path):
    body = harness.messages(mq, "out")[0].json()
    assert (body["total"], body["n"]) == (str(TOTAL) if writer == "send" else float(TOTAL), 7)
    (record,) = received(mq, "out")
    write(tmp_path / "lake", [record.data], schema=record.schema, format="parquet")
    table, types = pq.read_table(tmp_path / "lake"), types_of(mq, "out")
    assert [(types[name], str(table[name].type)) for name in COLUMNS] == [each[1:3] for each in COLUMNS.values()]
    assert table["total"][0].as_py() == streaming.sql(mq, "select total from out")[0][0].as_py() == TOTAL


@pytest.mark.system("postgres")
@pytest.mark.usefixtures("writer")
def test_sql_sink(mq, postgres):
    tasks.write(postgres, [Record(each.data, {"n": 7}, schema=each.schema) for each in received(mq, "out")], table="t")
    query = "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass"
    types = dict(execute(postgres, query))
    assert [types[name] for name in COLUMNS] == [each[3] for each in COLUMNS.values()]
    assert execute(postgres, "SELECT total FROM t") == [(TOTAL,)]


@pytest.mark.slow
@pytest.mark.usefixtures("writer")
def test_the_third_release_reads_them(tmp_path):
    query = "select (sum(total) > 1e16)::int + sum(n) + sum(prices[1] * 2)::int + count(no_day) as x from out"
    printed = released.oms(released.released(released.THIRD), "sql", query, "--csv", "--url", str(tmp_path / "store"))
    assert printed.split() == ["x", "11"]


def publish_column(mq, schema, *values):
    row = Schema(FieldType.STRUCT, (Field("v", schema),))
    publish(mq, "q", [Record({"t": 1, "v": each}, schema=row) for each in values])


@pytest.mark.parametrize(
    ("size", "amount", "column"),
    [
        ({}, "10", "NUMERIC"),
        ({}, "10.5", "NUMERIC"),
        ({"precision": "12", "scale": "2"}, "10.50", "NUMERIC(38, 2)"),
        ({"precision": "20", "scale": "0"}, "10", "BIGINT"),
    ],
)
def test_the_column_of_a_sum_holds_later_sums(mq, size, amount, column):
    publish_column(mq, Schema(FieldType.DECIMAL, parameters=size), Decimal(amount))
    run_window(mq, sql="select sum(v) as total, sum(t) as n from q")
    assert f'"total":{amount},"n":1'.encode() in harness.messages(mq, "out")[0].data
    dialect = LazyModule("sqlalchemy.dialects.postgresql").dialect()
    new_columns = LazyModule("openmessaging.connectors.builtin.sql.definition").new_columns
    made = new_columns(["total", "n"], received(mq, "out"), [], dialect)
    assert [str(each.type) for each in made] == [column, "BIGINT"]


UNSIGNED_WORK = {
    "query": {"sql": "select id, sum(rate) as rate from q group by id"},
    "table": {"function": lambda rows: rows.select(["id", "rate"])},
    "dicts": {"function": lambda rows: rows.select(["id", "rate"]).to_pylist()},
}


def publish_unsigned(mq, number, rate):
    """Publish a BIGINT UNSIGNED, beside a decimal of no declared size."""
    unsigned = Schema(FieldType.DECIMAL, parameters={"precision": "20", "scale": "0"})
    schema = Schema(FieldType.STRUCT, (Field("id", unsigned), Field("rate", Schema(FieldType.DECIMAL))))
    publish(mq, "q", [Record({"t": 1, "id": Decimal(number), "rate": Decimal(rate)}, schema=schema)])


@pytest.mark.system("mariadb")
@pytest.mark.parametrize("work", UNSIGNED_WORK)
@pytest.mark.parametrize(("number", "rate"), [(7, "1"), (2**64 - 1, "1.5")])
def test_an_unsigned_id_keeps_its_type_through_a_window(mq, mysql, work, number, rate):
    publish_unsigned(mq, number, rate)

    run_window(mq, **UNSIGNED_WORK[work])
    tasks.write(mysql, received(mq, "out"), table="t", key=["id"])

    types = dict(row[:2] for row in execute(mysql, "SHOW COLUMNS FROM t"))
    assert (types["id"], types["rate"]) == ("decimal(20,0)", "decimal(65,30)")
    assert execute(mysql, "SELECT id FROM t") == [(number,)]


def test_what_is_computed_from_an_unsigned_id_has_no_places(mq):
    publish_unsigned(mq, 2**64 - 1, "1.5")

    run_window(mq, sql="select id as customer, id * 100 as id, rate from q")

    sizes = {each.name: each.schema.parameters for each in received(mq, "out")[0].schema.fields}
    assert sizes["customer"] == sizes["id"] == {"precision": "38", "scale": "0"}


def test_a_decimal_without_places_is_no_integer(mq):
    query = f"select sum(1) as n, [n] as ns, 1::decimal(38,0) as d, [d] as ds, {10**30} as huge"
    with LazyModule("duckdb").connect() as database:
        for table in (streaming.sql(mq, query), database.sql(query)):
            streaming.send(mq, "q", table)
    expected = {"n": 1, "ns": [1], "d": "1", "ds": ["1"], "huge": 10**30}
    assert [each.json() for each in harness.messages(mq, "q")] == [expected] * 2


def test_a_product_may_have_more_digits_than_its_factors_declare(mq):
    publish_column(mq, Schema(FieldType.DECIMAL, parameters={"precision": "18", "scale": "8"}), Decimal("1000.5"))
    assert streaming.Scan(mq, "q").to_arrow()["v"].type == pa.decimal128(38, 8)
    run_window(mq, sql=(query := "select v * v as square from q"))
    for each in (query, "select square from out"):
        assert streaming.sql(mq, each)[0].to_pylist() == [Decimal("1001000.25")]


def test_narrow_numbers_maps_and_json_come_back_as_their_values_tell(mq):
    query = "select 100::tinyint as a, [{'n': 100000}] as b, 16777216::float as c, map {'k': 1} as m, 1.5 as d"
    streaming.send(mq, "q", streaming.sql(mq, query).append_column("j", pa.array(['{"k": 1}'], pa.json_())))
    (row,) = streaming.sql(mq, "select a * a, b[1].n * b[1].n, c + 1, m, j from q").to_pylist()
    assert list(row.values()) == [10**4, 10**10, 16777217, {"k": 1}, '{"k": 1}']


@pytest.mark.parametrize(("scale", "value"), [("-3", "12000"), ("5", "0.00012")])
def test_a_scale_may_lie_outside_the_precision(mq, scale, value):
    publish_column(mq, Schema(FieldType.DECIMAL, parameters={"precision": "2", "scale": scale}), Decimal(value))
    assert streaming.sql(mq, "select v from q")[0].to_pylist() == [Decimal(value)]


def test_json_is_text(mq):
    publish_column(mq, Schema(FieldType.JSON), {"a": 1}, None)
    found = streaming.sql(mq, "select coalesce(v, 'none') as doc, v->>'a' as a from q order by _offset")
    assert found.to_pydict() == {"doc": ['{"a":1}', "none"], "a": ["1", None]}


def test_zoned_times_are_not_compared_as_text(mq):
    publish_column(mq, ZONED_TIME, "10:00:00+05", "09:00:00+00")
    assert streaming.sql(mq, "select v from q order by v")[0].to_pylist() == ["10:00:00+05", "09:00:00+00"]


def test_a_window_counts_an_empty_body(mq):
    for body in ({"n": 1}, b""):
        mq.send("q", body)
    run_window(mq, time="_offset", sql="select count(*) as messages, sum(n) as n from q")
    assert received(mq, "out")[0].data["messages"] == 2


def test_results_without_a_type_and_with_one_are_one_column(mq, tmp_path):
    mq.send("out", b'{"total":0.10}')  # as 0.3.0 wrote it
    publish(mq, "q", [Record({"t": 7, "amount": Decimal("0.20")})])
    run_window(mq, sql="select sum(amount) as total from q")
    assert streaming.sql(mq, "select sum(total) from out")[0][0].as_py() == Decimal("0.30")
    for at, each in enumerate(received(mq, "out")):
        write(tmp_path / "lake", [each.data], at, schema=each.schema, format="parquet")
    assert pq.read_table(tmp_path / "lake")["total"].to_pylist() == [0.1, 0.2]


def test_only_a_row_that_does_not_tell_its_types_has_a_schema(mq):
    streaming.send(mq, "q", pa.table({"a": [None, 1, 1], "b": [["x"], [], ["x"]]}))
    assert [each.schema is not None for each in received(mq, "q")] == [True, True, False]


def test_a_field_that_has_only_been_null_gives_a_result_no_type(mq):
    mq.send("q", {"t": 1, "note": None, "more": {"x": None}})
    run_window(mq, sql="select max(note) as a, sum(note) as b, max(more.x) as c, count(*) as n from q")
    assert [each.name for each in received(mq, "out")[0].schema.fields] == ["window_start", "window_end", "n"]


@dataclass
class Result:
    value: object


@pytest.mark.parametrize("row", [dict, Result])
def test_a_function_may_return_the_scalars_of_arrow_and_numpy(mq, row):
    mq.send("q", {"t": 1})
    run_window(mq, lambda rows: row(value=[rows["t"][0], rows["t"], pa.scalar(TOTAL), {"n": numpy_scalar(2)}]))
    assert received(mq, "out")[0].data["value"] == [1, [1], TOTAL, {"n": 2}]


@pytest.mark.parametrize("row", [dict, Result])
def test_a_function_may_return_the_values_of_pandas(mq, row):
    pd = pytest.importorskip("pandas")
    mq.send("q", {"t": 1})
    series, day = pd.Series([1, 2]), pd.Timestamp("2026-01-01").as_unit("ns")
    values = [series.sum(), series.mean(), series.any(), series.unique(), pd.NA, pd.NaT, day, day.to_datetime64()]
    run_window(mq, lambda _: row(value=values))
    assert received(mq, "out")[0].data["value"] == [3, 1.5, True, [1, 2], None, None, *[datetime(2026, 1, 1)] * 2]


def test_nested_nanoseconds_are_refused_with_their_column(mq):
    fine = pa.array([[1]], pa.list_(pa.time64("ns")))
    with pytest.raises(oms.OMSMessageFormatException, match=r"laps: .* would lose data"):
        streaming.send(mq, "q", pa.table({"n": [1], "laps": fine}))
    mq.send("q", {"t": 1})
    with pytest.raises(oms.OMSMessageFormatException, match=r"laps: .* would lose data"):
        run_window(mq, lambda _: {"n": 1, "laps": fine[0]})


CAPTURED = [
    ("numeric(12,2)", "1.5", "2", "DECIMAL(38,2)"),
    ("numeric", "1.5", "0.125", "DECIMAL(38,3)"),
    ("numeric(60,2)", "1.5", "NULL", "DECIMAL(38,2)"),
    ("int2", "NULL", "NULL", "SMALLINT"),
    ("int4", "1", "2", "INTEGER"),
    ("int8", "1", "9007199254740993", "BIGINT"),
    ("real", "0.1", "'NaN'", "FLOAT"),
    ("timetz", "'01:02:03+05:30'", "NULL", "TIME WITH TIME ZONE"),
    ("int4[]", "'{}'", "'{1,NULL}'", "INTEGER[]"),
    ("numeric(5,1)[]", "'{1}'", "NULL", "DECIMAL(38,1)[]"),
    ("jsonb", "'[1]'", """'"x"'""", "VARCHAR"),
]


@pytest.mark.system("postgres")
def test_captured_columns_have_their_types(mq, postgres):
    columns = ", ".join(f"c{at} {each[0]}" for at, each in enumerate(CAPTURED))
    first, second = (f"INSERT INTO t VALUES ({n}, {', '.join(each[n] for each in CAPTURED)})" for n in (1, 2))
    execute(postgres, f"CREATE TABLE t (id int PRIMARY KEY, {columns})", first)
    capture = Capture(postgres)
    publish(mq, "t", capture.snapshot())
    execute(postgres, second)
    publish(mq, "t", capture.run(1))
    types = types_of(mq, "t")
    assert [types[f"c{at}"] for at in range(len(CAPTURED))] == [each[3] for each in CAPTURED]
    query = "select c0, c1, c5, c6::text = '0.1', c7::text, c8, c9, c10::text from t order by id"
    assert [tuple(row.values()) for row in streaming.sql(mq, query).to_pylist()] == execute(postgres, query)
