"""A natural join of queues gives what it gives on tables of their bodies."""

import duckdb
import pyarrow as pa
import pytest

from openmessaging import streaming
from openmessaging.model.errors import OMSRuntimeException
from tests.streaming.conftest import fill
from tests.streaming.windows.harness import define, flush, opened, results

TABLES = {
    "a": [{"id": 1, "t": 10}, {"id": 2, "t": 20}],
    "b": [{"ID": 2, "y": "é"}, {"ID": 3, "y": "c"}],
    "c": [{"y": "c", "z": 5}, {"y": "é", "z": 6}],
}


@pytest.fixture(autouse=True)
def _queues(mq):
    for name, bodies in TABLES.items():
        fill(mq, name, bodies)


@pytest.mark.parametrize(
    "query",
    [
        "select count(*), sum(t * 1.50), max(1e-3), max(interval 1 day + date '2026-01-01') from a natural join b",
        "select 1e-3, -1e2 as n, t * 1e0 from a natural join b where t > 1e-400 and t < 1e400 order by all",
        "select id, t, y from a NATURAL full outer join b order by all; -- natural",
        "select id from a natural anti join b",
        "select t, z from a natural join b natural join c",
        "select t, z from (from a natural join b) natural join (from b natural join c)",
        "select count(*) from a one natural join a other",
        "with l as (from a), r as (from l natural join b) select z from r natural join c",
        "with a as (from a where id > 1) select y from a natural join b",
        "select z from c where y in (select y from a natural join b)",
        "select t from (from a where t > ?) natural join (from b where id < ?) where id = ?",
    ],
)
def test_only_fields_are_matched(mq, caplog, query):
    parameters = [0, 9, 2] if "?" in query else None
    with duckdb.connect() as database:
        for name, bodies in TABLES.items():
            database.register(name, pa.Table.from_pylist(bodies))
        expected = database.sql(query, params=parameters).to_arrow_table().to_pylist()

    assert streaming.sql(mq, query, parameters).to_pylist() == expected != []
    assert not caplog.messages


def test_message_columns_can_be_selected_and_matched_on_purpose(mq):
    selected = streaming.sql(mq, "select a._offset as l, b._offset as r from a natural join b")
    matched = streaming.sql(mq, "select id from a natural join (select max(_offset) as _offset from a)")

    assert selected.to_pylist() == [{"l": 1, "r": 0}]
    assert matched.to_pylist() == [{"id": 2}]


def test_copy(mq, tmp_path):
    streaming.sql(mq, f"copy (select t from a natural join b) to '{tmp_path}/out.csv'")
    assert (tmp_path / "out.csv").read_text().split() == ["t", "20"]


def test_queues_without_a_shared_field_are_refused(mq):
    with pytest.raises(OMSRuntimeException, match="no field in common"):
        streaming.sql(mq, "from a natural join c")


@pytest.mark.parametrize(
    "query",
    [
        "select (select count(*) from a natural join (from b where b.y = c.y)) from c",
        "with recursive r as (select 1 as id union select id + 1 from r natural join a) from r",
        "create table joined as from a natural join b",
    ],
)
def test_a_join_that_cannot_be_rewritten_gets_a_warning(mq, caplog, query):
    streaming.sql(mq, query)
    assert "using (COLUMN)" in caplog.text


def test_a_window_joins_its_lookup_table(mq):
    with opened(mq, define("a", size=1, tables=["b"], sql="select t, y from a natural join b")) as job:
        flush(job)

    assert [(each["t"], each["y"]) for each in results(mq)] == [(20, "é")]
