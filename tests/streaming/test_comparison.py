"""Queries and windows apply the collations that changes note. The databases' tests compare with real servers."""

import secrets

import pytest

import openmessaging.blocking as oms
from openmessaging import streaming
from openmessaging.connectors.text_types import MySqlType, text_type_notes
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.records.inference import PLAIN
from openmessaging.records.record import Field, FieldType, Record, Schema
from tests.streaming.windows.harness import results
from tests.streaming.windows.test_changes import run, send

COLLATION = "utf8mb4_general_ci"
NOTES = text_type_notes({"name": MySqlType("text", COLLATION), "size": MySqlType("enum", COLLATION, ("S", "M", "L"))})
COLUMNS = {"id": FieldType.INT64, "t": FieldType.INT64, "name": FieldType.STRING, "size": FieldType.STRING}
SCHEMA = Schema(FieldType.STRUCT, tuple(Field(name, PLAIN[kind]) for name, kind in COLUMNS.items()))
ROWS = [(1, 0, "joe", "L"), (2, 0, "JÖE ", "S"), (3, 0, "ann", "M")]


def changes(rows, notes=NOTES):
    fields = {"timestamp": 1, "extensions": {"table": "t", **notes}, "operation": "create", "schema": SCHEMA}
    return [Record(dict(zip(COLUMNS, row, strict=True)), {"id": row[0]}, **fields) for row in rows]


@pytest.fixture
def mq():
    with oms.connect(f"memory://comparison-{secrets.token_hex(4)}") as mq:
        send(mq, *changes(ROWS), queue="q")
        send(mq, *changes(ROWS, {}), queue="plain")
        yield mq


def first_column(mq, query, *parameters):
    return streaming.sql(mq, query, parameters or None)[0].to_pylist()


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("select name, count(*) from q group by all order by all", ["ann", "JÖE "]),
        ("select name, grouping(name) from q group by rollup (name) order by 2, 1", ["ann", "JÖE ", None]),
        ("select NAME from q group by 1 having count(*) > 1", ["JÖE "]),
        ("select (select count(*) from q b where b.name = q.name) from q group by name order by 1", [1, 2]),
        ("select distinct on (name) id from q order by name, size", [3, 2]),
        ("select * exclude (t) replace (id * 2 as id) rename (size as s) from q order by s; -- end", [4, 6, 2]),
        ("select * from q a full join q b using (name) order by a.id", [1, 1, 2, 2, 3]),
        ("select id, row_number() over (partition by name order by size) n from q qualify n = 1 order by 1", [2, 3]),
        ("select min(name) filter (id > 1), max(name) from q", ["ann"]),
        ("select min(name) over (), count(*) over () from q limit 1", ["ann"]),
        ("select arg_min(id, name), sum(id)::decimal(9, 2), max(_time) - interval 1 day from q", [3]),
        ("select id from q where name.upper() = 'ann' and name in ['Ann']", [3]),
        ("select id from q where name ilike 'joe%' order by id", [1, 2]),
        ("select id, name as n from q where n = 'ANN'", [3]),
        ("select id from q semi join (values ('ANN')) v(name) using (name)", [3]),
        ("select id from q, unnest([id]) u(n) where name = 'ANN'", [3]),
        ("from (select id, name from q) join (select 'ANN' as name) using (name)", [3]),
        ("select count(*) from plain join q using (name) group by name order by 1", [1, 4]),
        ("select count(*) from plain a join q using (name) join plain b using (name)", [9]),
        ("from unnest((select list(id) from q where name = 'ANN')) u(id)", [3]),
        ("values ((select count(*) from q where name = 'ANN'))", [1]),
        ("select id from q where (if(name = 'ANN', '[1]', null) -> 0) is not null", [3]),
        ("select id from q where regexp_matches(name, 'nn', 'l') or regexp_matches(name, 'J', 'c')", [2, 3]),
        ("select regexp_replace(name, 'A', 'cl') from q where id = 3", ["clnn"]),
        ("select id, size, unnest(string_split(name, ',')) from q order by 2", [2, 3, 1]),
        ("select id * 1e-1, 1e3 from q where name = 'ANN'", [3 * 1e-1]),
        ("select id from changes(q) where name = 'ANN'", [3]),
        ("select id from q at (timestamp => now()) where name = 'ANN'", [3]),
        ("select id from q where name::text = 'joe'", [1]),
        ("select id from q join plain p using (id) where p.name = 'joe'", [1]),
        ("with q as (from plain) select id from q where name = 'joe'", [1]),
        ("select list_filter(['a', 'A'], lambda name: name = 'a') from q where name = 'ANN'", [["a"]]),
    ],
)
def test_syntax_of_duckdb_keeps_its_columns(mq, caplog, query, wanted):
    result = streaming.sql(mq, query)

    assert not caplog.messages
    assert result[0].to_pylist() == wanted
    mq.resource_manager().delete_queue("q")
    send(mq, *changes(ROWS, {}), queue="q")
    assert result.schema == streaming.sql(mq, query).schema


def test_parameters_and_copy(mq, tmp_path, caplog):
    query = "select id + ? from q where name = ? and name like ? and size in ?"
    assert first_column(mq, query, 10, "Joe", "j%", ["s"]) == [12]

    streaming.sql(mq, f"copy (select id from q order by size) to '{tmp_path / 'out.csv'}'")
    assert (tmp_path / "out.csv").read_text().split() == ["id", "2", "3", "1"]
    assert not caplog.messages


def test_a_join_with_a_file_of_prices(mq, tmp_path):
    (tmp_path / "prices.csv").write_text("name,price\nANN,0.25\n")

    assert first_column(mq, f"select sum(price) from q join '{tmp_path / 'prices.csv'}' using (name)") == [0.25]


def test_any_text_can_be_given_a_collation(mq):
    assert first_column(mq, "select count(*) from plain where name collate utf8mb4_0900_ai_ci = 'ÁNN'") == [1]


@pytest.mark.parametrize(
    ("query", "step"),
    [
        ("select name from q except select 'ANN'", "NOT EXISTS"),
        ("select string_agg(distinct name) from q", "SELECT DISTINCT"),
        ("select mode(name) from q", "ORDER BY with LIMIT"),
        ("pivot (select name from q) on name in ('ann')", "Write a SELECT"),
        ("select id from q where id < 0 and name = id + 1", "text only with text"),
    ],
)
def test_what_cannot_be_rewritten_is_warned_of(mq, caplog, query, step):
    streaming.sql(mq, query)

    [warning] = caplog.messages
    assert warning.startswith(f"q: 'name' has the collation {COLLATION}")
    assert step in warning


@pytest.mark.parametrize(
    "query",
    [
        "select mode() within group (order by name) from {} where id = 1",
        "select percentile_disc(0.5) within group (order by name) from {}",
        "select unnest(struct_pack(a := id, b := id)), name from {} order by 2",
    ],
)
def test_where_a_key_would_change_the_meaning_the_text_is_compared(mq, caplog, query):
    assert first_column(mq, query.format("q")) == first_column(mq, query.format("plain"))
    assert "is compared as text" in caplog.text


def test_a_position_within_text_ignores_case_and_warns_of_accents(mq, caplog):
    assert first_column(mq, "select id from q where instr(name, 'NN') = 2") == [3]
    assert "instr ignores the accents of 'name'" in caplog.text


def test_an_enum_that_is_compared_with_a_number_is_warned_of(mq, caplog):
    notes = text_type_notes({"size": MySqlType("enum", COLLATION, ("5", "1"))})
    send(mq, *changes([(1, 0, "", "5"), (2, 0, "", "1")], notes), queue="digits")

    assert first_column(mq, "select id from digits where size = 1") == [2]
    assert "not its position" in caplog.text


def test_a_faulty_query_gets_its_error_and_no_warning(mq, caplog):
    with pytest.raises(OMSRuntimeException, match="Did you mean name"):
        streaming.sql(mq, "select nme from q where name = 'a'")
    assert not caplog.messages


@pytest.mark.parametrize("windows", [1, 4])
@pytest.mark.parametrize("notes", [NOTES, {}], ids=["window", "lookup"])
def test_windows_and_lookups(mq, caplog, windows, notes):
    names = ["Ánn", "ann ", "中"]
    rows = [(3 * window + n, window * 1000, name, "S") for window in range(windows) for n, name in enumerate(names)]
    options = {"sql": 'select name, count(*) as n from "in" group by name having n > 1'}
    if not notes:
        options = {"sql": 'select count(*) as n from "in" join q using (name)', "tables": ["q"]}

    run(mq, *changes(rows, notes), **options)
    run(mq, ends=True, **options)

    assert [each["n"] for each in results(mq)] == [2] * windows
    assert "compared as text" not in caplog.text
