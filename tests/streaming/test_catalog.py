"""What the names of tables in a query stand for."""

from datetime import UTC, datetime

import pyarrow as pa
import pytest

import openmessaging.blocking as oms
from openmessaging.streaming import sql
from openmessaging.streaming.queries.names import named_tables
from tests.streaming.capturing import Table, store
from tests.streaming.conftest import fill

SECOND = datetime.fromtimestamp(2, UTC)


@pytest.fixture
def table(mq):
    table = Table(amount="int32")
    store(mq, table.insert(id=1, amount=10) + table.insert(id=2, amount=20))
    store(mq, table.update(id=1, amount=11) + table.delete(id=2, amount=20))
    return table


def row(mq, query, parameters=None, **options):
    return [each[0].as_py() for each in sql(mq, query, parameters, **options).columns]


@pytest.mark.parametrize(
    ("query", "parameters", "wanted"),
    [
        ("select sum(amount) from q", None, [11]),
        ("select count(*) from q where _offset < 2", None, [0]),
        ("select sum(t.amount) from q.public.t", None, [11]),
        ("select 'é', sum(q.amount) from q at (timestamp => '1970-01-01 01:00:02+01')", None, ["é", 30]),
        ("select sum(o.amount) from q as o AT (timestamp => now() - interval '5 min' -- ago\n)", None, [11]),
        ("select ?, sum(o.amount) from q at(timestamp => ?) o where id>?", [5, SECOND, 1], [5, 20]),
        ("select sum(b), $At from q o(a, b) at (timestamp => $At)", {"At": SECOND}, [30, SECOND]),
        ("select sum(amount) from o: q at (timestamp => $1)", [SECOND], [30]),
        ("select list(q._operation) from changes('q') where _offset > 1", None, [["update", "delete"]]),
        ("with q as (from changes(q)), changes(q) as (select 1) select count(*) from q, changes", None, [4]),
        ("select count(*) from q where _properties['connect.operation'] = 'create'", None, [2]),
        ("select count(*) from q where _properties[?] = 'create'", ["connect.operation"], [2]),
        (
            """select q.amount, old.amount, count(*) from q join q old at (timestamp => ?) using (id)
               join changes("q") c using (id) group by all""",
            [SECOND],
            [11, 10, 2],
        ),
    ],
)
def test_rows_earlier_rows_and_changes(mq, table, query, parameters, wanted):
    assert row(mq, query, parameters) == wanted


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("select _operation from q", r"changes\(QUEUE\)"),
        ("select q._operation from q", r"changes\(QUEUE\)"),
        ("select amuont from q", "Did you mean amount"),
        (
            "from q at (\ntimestamp => now()), changes(q) c where 1 +* 2)",
            r"LINE 2: timestamp => now\(\)\), changes\(q\) c",
        ),
        ("from q at (timestamp => 'soon')", "'soon'.* is not a valid time"),
        ("from q at (timestamp => null)", "it is null"),
        ("from q at (version => 1)", "only be read at a timestamp"),
        ("from changes(q, q)", "one queue"),
        ("from changes(", "one queue"),
        ("from q as", "syntax"),
        ("from changes(nothing)", "1404.*nothing"),
        ("from changes(given)", "need a queue"),
        ("from changes(compacted)", "does not keep its changes"),
    ],
)
def test_errors_are_in_the_users_words(mq, table, query, text):
    mq.resource_manager().create_queue("compacted", compact=True)
    with pytest.raises(oms.OMSRuntimeException, match=text) as raised:
        sql(mq, query, tables={"given": pa.table({"n": [1]})})
    assert "queue_" not in str(raised.value)


def test_copy_reads_changes_and_a_file_keeps_its_alias(mq, table, tmp_path):
    sql(mq, f"copy changes(q) to '{tmp_path}/all.csv'")
    sql(mq, f"copy q to '{tmp_path}/left.csv'")
    query = f"""select count(*), max("left".amount) from '{tmp_path}/all.csv', '{tmp_path}/left.csv'"""
    assert row(mq, query) == [4, 11]


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("select a, b from c, (d join e on [f, g]), h where i in (j, k) order by l, m", "c d e h"),
        ("select trim(a from 'b.csv'), c is distinct from 'd.csv', e.from, f as from, g from h", "h"),
        ("select distinct a from read_csv('b.csv') with ordinality, /* c, */ 'd''s.csv', e.csv", "d's.csv e.csv"),
        ("from (values (a), (b)), (select c, d) union select e, f", ""),
        ("pivot a on b, c", "a"),
        ("create table a as from b", "a b"),
    ],
)
def test_where_a_table_is_named(query, names):
    assert [each.name for each in named_tables(query)] == names.split()


@pytest.mark.parametrize(
    "query",
    [
        "select count(*) from t a join t b using (n)",
        "with c as not materialized (from t) select count(*) from c where n in (select n from c)",
    ],
)
def test_a_table_is_the_same_each_time_that_a_query_reads_it(mq, query):
    assert row(mq, query, tables={"t": pa.table({"n": [1]}).to_reader()}) == [1]
    mq.resource_manager().create_queue("t", compact=True)
    numbers = iter(range(100))

    def replace(_count):
        fill(mq, "t", [{"n": next(numbers)}], key="k")

    replace(0)
    assert row(mq, query, progress=replace) == [1]
