import gzip
import json
import os
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path

import fastavro
import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from openmessaging import streaming
from openmessaging.connectors import BadRecord, ConnectException, Context, Record
from openmessaging.connectors.builtin.files import location, read_files
from openmessaging.connectors.builtin.files.parquet.writer import to_table
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.streaming.queries.files import file_table
from openmessaging.streaming.queries.output import write
from tests.streaming.conftest import fill
from tests.streaming.windows.harness import catch_up, define, messages, opened, results


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def save(name, content):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)


def rows(mq, query):
    return streaming.sql(mq, query).to_pylist()


def refusal(mq, query):
    with pytest.raises(OMSRuntimeException) as raised:
        rows(mq, query)
    assert raised.value.code == 1418
    return raised.value


def piped(path):
    items = [item for batch in read_files(Context(), path=path) for item in batch]
    if bad := [item for item in items if isinstance(item, BadRecord)]:
        raise ConnectException(bad[0].error)
    return [item.data for item in items if isinstance(item, Record)]


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.csv", "item;price;units\r\ntea;1.234,5;1.150\r\nrice;7,25;146\r\n;;\r\n"),
        ("a.csv", "name,version,zip,price\na,1.10,01234,12.50\nb,1.1,99999,3\n"),
        ("a.csv", "Sales\n\nday,n,ok\n31.01.2025,1,TRUE\n   \n01.02.2025,NA,FALSE\nTotal,1,\n"),
        ("a.csv", '\ufeff"id","note"\n"1",""\n"2","a\nb"\n'),
        ("a.csv", 'item,price\n"a, b","1,234.50"\n'),
        ("a.tsv", "at\tn\n2025-01-01T10:00:00+02:00\t0.12345678901234567890123\n".encode("utf-16")),
        ("a.csv.gz", gzip.compress(b"a,b\n1,\n", mtime=0)),
        ("a.jsonl", '{"n": 18446744073709551617, "d": "01-02-2025", "in": {"a": [1.5]}}\n\n'),
        ("a.json", '[{"a": 1, "b": "NaN"}, {"a": 2.5, "b": null}]'),
    ],
)
def test_the_values_and_warnings_are_those_of_a_pipeline(mq, caplog, name, content):
    save(name, content)
    expected, warnings = piped(name), caplog.messages
    caplog.clear()
    assert rows(mq, f"from '{name}'") == expected
    assert [each.partition(". In SQL")[0] for each in caplog.messages] == warnings


@pytest.mark.parametrize(
    ("content", "settings", "first"),
    [
        ("a,b\nx,01/02/2025\n", 'date_format: "%d/%m/%Y"', date(2025, 2, 1)),
        ("a;b\nx;1.150\n", 'decimal: ","', 1150),
        ("a,b\nx,1\nTotal,1\n", "footer: 1", 1),
        (b"a,b\nx,\x80\n", "encoding: cp1252", "€"),
        ("a,b\nx,1\n# so\ny,2\n", 'comment: "#", columns: {b: string}', "1"),
        ("b,2024,2025\nx,1,2\n", "header: 1", "x"),
        ("b,1\nx,y\n", "header: 1", "x"),
    ],
)
def test_a_refusal_is_that_of_a_pipeline_and_its_cure_works(mq, content, settings, first):
    save("a.csv", content)
    with pytest.raises(ConnectException) as expected:
        piped("a.csv")
    found = refusal(mq, "from 'a.csv'")
    assert str(expected.value).startswith(found.reason)
    assert "settings follow the name" in found.next_step
    assert rows(mq, f"select a.b from 'a.csv {{{settings}}}'")[0] == {"b": first}


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("a.csv {foter: 1}", "footer"),
        ("a.csv {footer: x}", "footer: expected"),
        ("a.csv {a: [}", "cannot be used"),
        ("a.csv {encoding: x}", "not known"),
        ("empty.csv", "is empty"),
        ("b.xlsx", "no file"),
        ("a.jsonl", "the column n "),
    ],
)
def test_wrong_use(mq, name, said):
    save("a.csv", "a\n1\n")
    save("empty.csv", "")
    save("a.jsonl", json.dumps({"n": 10**50}))
    assert said in refusal(mq, f"from '{name}'").reason


def test_sheets_avro_and_parquet(mq):
    book = openpyxl.Workbook()
    for sheet in (book.active, book.create_sheet("other")):
        sheet.append(["day", "text"])
        sheet.append([date(2025, 1, len(sheet.title) + book.index(sheet)), "2025-01-01"])
    book.save("a.xlsx")
    assert "several sheets" in refusal(mq, "from 'a.xlsx'").reason
    both = rows(mq, "from 'a.xlsx {sheet: 2}' union from 'a.xlsx {sheet: other}'")
    assert both == [{"day": date(2025, 1, 6), "text": "2025-01-01"}]
    row = {"price": Decimal("1.10"), "raw": b"\0", "text": "2025-01-01"}
    kinds = [{"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}, "bytes", "string"]
    fields = [{"name": name, "type": kind} for name, kind in zip(row, kinds, strict=True)]
    with open("a.avro", "wb") as file:
        fastavro.writer(file, {"type": "record", "name": "row", "fields": fields}, [row])
    assert rows(mq, "from 'a.avro'") == [row]
    row |= {"at": datetime(2025, 1, 1, tzinfo=UTC), "in": [{"n": 2**63 - 1}]}
    pq.write_table(pa.Table.from_pylist([row]), "a.parquet")
    assert rows(mq, "from 'a.parquet'") == piped("a.parquet") == [row]


@pytest.mark.parametrize(
    ("name", "content", "selection"),
    [
        ("a.csv", "day,clock,price\n2025-01-31,10:00:00,1.50\n", "*, a.day + clock as v"),
        ("a.csv", "x,1\ny,2\n", "*"),
        ("a.csv", "1,2,3,4,5,6,7,8,9,10,11\n" * 2, "*"),
        ("a.csv", "item,2025-01-01\nx,1\n", "*"),
        ("a.csv", ",n,N\n0,5,6\n", "*"),
        ("a.csv", "a,b\n", "*"),
        ("day=2025-01-01/n=1/a.csv", "b\n1\n", "b, day, n, filename"),
        ("a.jsonl", '{"d": "2025-01-01", "s": [{"t": "2025-01-01 10:00:00"}, null]}\n{}\n', "*"),
        ("a.jsonl", '{"m": 1}\n{"m": "x"}\n', "m, m ->> '$' as v, typeof(m) as t"),
        ("a.json", "[1, 2]", "*"),
        ("a.jsonl", "", "count(*)"),
    ],
)
def test_a_plain_file_has_the_columns_that_duckdb_gives_it(mq, name, content, selection):
    save(name, content)
    theirs = streaming.sql(mq, f"select {selection} from read_{'csv' if 'csv' in name else 'json'}('{name}') a")
    assert streaming.sql(mq, f"select {selection} from '{name}'") == theirs


def test_the_last_row_of_the_last_file_counts_for_the_types(mq):
    save("1.jsonl", '{"n": 1, "d": "2025-01-01"}\n' * 10_001)
    save("2.jsonl", '{"n": 0.5, "d": "soon", "new": true}\n')
    query = "with a as not materialized (from '?.jsonl') select sum(n) n, min(d) d, (select count(new) from a) c from a"
    assert rows(mq, query) == [{"n": 10_001.5, "d": "2025-01-01", "c": 1}]
    save("1.csv", "code\n1\n")
    save("2.csv", "code\n01\n")
    assert rows(mq, "from '*.csv'") == piped("*.csv") == [{"code": "1"}, {"code": "01"}]


def test_a_file_is_read_again_only_after_a_change(monkeypatch):
    monkeypatch.setattr(location, "_CLOCK_TICK", -1)
    save("a.csv", "n\n1\n")
    table = file_table("a.csv")
    assert file_table("a.csv", earlier=table) is table
    save("a.csv", "n\n22\n")
    assert pa.table(file_table("a.csv", earlier=table)).to_pylist() == [{"n": 22}]


def test_a_window_joins_a_file_as_it_is_when_the_window_closes(mq):
    save("stock.csv", "item;units\ntea;1.150\n")
    query = """select stock.units from q join 'stock.csv {decimal: ","}' using (item)"""
    fill(mq, "q", [{"t": 0, "item": "tea"}, {"t": 1000, "item": "tea"}])
    with opened(mq, define("q", size=1, idle=None, sql=query)) as job:
        catch_up(job)
        save("stock.csv", "item;units\ntea;2.150\n")
        fill(mq, "q", [{"t": 2000, "item": "tea"}])
        catch_up(job, 5)
    assert [each["units"] for each in results(mq)] == [1150, 2150]


PRICES = "id,price\n1,0.10\n2,0.20\n3,\n"


@pytest.mark.parametrize("content", [PRICES, "id;price\n1;0,10\n2;0,2\n", "id,price\n1,0.1\n2,0.2\n"])
def test_prices_have_the_type_and_sum_of_a_pipelines_parquet(mq, content):
    save("a.csv", content)
    records = [item for batch in read_files(Context(), path="a.csv") for item in batch if isinstance(item, Record)]
    pq.write_table(to_table([(records[0].schema, [each.data for each in records])]), "a.parquet")

    query = "select sum(price) from "
    assert rows(mq, query + "'a.csv'") == rows(mq, query + "'a.parquet'")


def test_prices_are_numbers_in_json_and_in_messages(mq):
    save("a.csv", PRICES)
    query = "select sum(price) as total, [{'p': max(price)}] as nested, sum(price)::decimal(9,2) as own from 'a.csv'"

    copied(mq, query, "out.jsonl")
    streaming.send(mq, "q", streaming.sql(mq, query))

    assert Path("out.jsonl").read_text() == '{"total":0.30,"nested":[{"p":0.2}],"own":"0.30"}\n'
    assert messages(mq, "q")[0].json() == {"total": 0.3, "nested": [{"p": 0.2}], "own": "0.30"}


@pytest.mark.parametrize(
    "expression",
    [
        " * ".join(["price"] * 20),
        f"price * {10**37}",
        "coalesce(price, 'inf')",
        "price / 3",
        "price // 0.03",
        "printf('%.1f', price)",
        "isnan(price)",
        "price = 0.1::double",
        "price > 0.095",
        "median(price) over ()",
        "quantile_cont(price, 0.33) over ()",
        "mad(price) over ()",
        "stddev(price) over ()",
    ],
)
def test_what_works_on_doubles_works_on_prices(mq, expression):
    save("a.csv", PRICES.replace("0.20", "0.25"))

    def values(table):
        return streaming.sql(mq, f"select {expression} from {table} where id > ? order by id;", [0])

    assert values("'a.csv'") == values("read_csv('a.csv')")


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("select sum(PRICE), max(price) from 'a.csv' where id < 3 and price > 0.05", [Decimal("0.30"), 0.2]),
        (
            "select sum(a.price) price from 'a.csv' join 'a.csv' b using (id) order by price desc limit 1",
            [Decimal("0.30")],
        ),
        ("select id > 0, sum(price) filter (id in (1, 2)) from 'a.csv' group by all", [True, Decimal("0.30")]),
        ("select sum(price) from (select price / 8 as price from 'a.csv')", [0.1 / 8 + 0.2 / 8]),
        ("select sum(price) as total, total * 2 from 'a.csv'", [0.1 + 0.2, (0.1 + 0.2) * 2]),
    ],
)
def test_only_a_plain_sum_of_prices_is_a_decimal(mq, query, expected):
    save("a.csv", PRICES)
    assert [column[0].as_py() for column in streaming.sql(mq, query).columns] == expected


def test_an_exact_sum_takes_parameters(mq):
    save("a.csv", PRICES)
    found = streaming.sql(mq, "select sum(price) from 'a.csv' where id between ? and ?", [1, 2])
    assert found.to_pylist() == [{"sum(price)": Decimal("0.30")}]


def test_a_copy_of_prices_cannot_overflow(mq):
    save("a.csv", PRICES)
    streaming.sql(mq, f"copy (select sum(price), max(price * {10**37}) from 'a.csv') to 'b.parquet'")
    assert pq.read_schema("b.parquet").types == [pa.float64()] * 2


@pytest.mark.parametrize("statement", ["describe {}", "summarize {}", "explain from {}", "copy {} to 'b.csv'"])
def test_other_statements_take_prices(mq, statement):
    save("a.csv", PRICES)
    streaming.sql(mq, statement.format("'a.csv'"))


@pytest.mark.parametrize(
    ("content", "settings"),
    [(PRICES, " {columns: {price: float64}}"), ("price\n123456.1234567890\n0.1234567891\n", "")],
)
def test_declared_floats_and_measurements_are_doubles(mq, content, settings):
    save("a.csv", content)
    assert streaming.sql(mq, f"select sum(price) from 'a.csv{settings}'")[0].type == pa.float64()


def test_what_is_left_to_duckdb(mq):
    save("a.csv", "v\n1.10\n1.1\n")
    os.mkfifo("pipe.csv")
    assert rows(mq, "select distinct v from read_csv('a.csv')") == [{"v": 1.1}]
    assert not any(map(file_table, ("pipe.csv", "main.json", "a.parquet", "memory://a.csv")))


def copied(mq, query, name):
    with streaming.Query(mq, query) as result, open(name, "wb") as file:
        write(result.schema, result, Path(name).suffix, file)
    return rows(mq, f"from '{name}'")


@pytest.mark.parametrize("name", ["a.csv", "a.jsonl", "a.parquet"])
@pytest.mark.parametrize(
    "query",
    [
        """select unnest(['=1+1', '''=1', '', null, ' a ', 'a"\r\n;b', 'NA', 't', 'Total']) as t""",
        "select '12' as a, '007' as b, 'true' as c, 1.125::double as d, -5 as e, true as f",
        "select unnest([1.5, 'inf'::double, null]) as a, date '2025-01-01' as b, timestamptz '2025-01-01' as c",
        "select 'a, b' as a, timestamp '2025-01-01 10:00:00.5' as b",
        "select 1",
        "select 1 as a where false",
    ],
)
def test_what_a_query_writes_it_reads_back(mq, query, name):
    assert copied(mq, query, name) == rows(mq, query)


def test_a_time_of_day_is_read_back(mq):
    assert copied(mq, "select time '10:00:00' as t", "a.csv") == [{"t": time(10)}]
    assert copied(mq, "from 'a.csv'", "a.parquet") == [{"t": time(10)}]


def test_a_row_of_nulls_looks_like_an_empty_row_and_is_not_dropped_in_silence(mq, caplog):
    assert copied(mq, "select unnest([1, null]) as n", "a.csv") == [{"n": 1}]
    assert "from 'FILE {verbatim: true}'" in caplog.text
    assert rows(mq, "from 'a.csv {verbatim: true}'") == [{"n": 1}, {"n": None}]


def export(columns):
    table = pa.table(columns)
    with open("a.csv", "wb") as file:
        write(table.schema, table.to_batches(), ".csv", file)
    return table.to_pylist()


@pytest.mark.parametrize("text", ["1,234.50", "1,5", "1,234", "Jan 5, 2025"])
@pytest.mark.parametrize("others", [{}, {"a, b": [1], "n": [2.5]}])
def test_text_with_a_comma_comes_back_as_text(mq, text, others):
    assert export(others | {"v": [text]}) == rows(mq, "from 'a.csv'")


def test_text_with_a_comma_that_the_header_cannot_announce_gets_a_warning(caplog):
    export({"v": [None] * 5_000 + ["1,234.50"] * 5_001})
    assert ["v has text that looks like a number" in each for each in caplog.messages] == [True]
