import secrets
import time

import duckdb
import pyarrow as pa
import pytest

import openmessaging.blocking as oms
from openmessaging.streaming import Scan, send, sql
from tests.streaming.conftest import column, fill
from tests.waiting import until


def test_queues_are_joined_with_one_another_and_with_files_and_frames(mq, tmp_path):
    fill(mq, "shop.orders", [{"user": 1, "item": "a"}, {"user": 2, "item": "b"}])
    fill(mq, "users", [{"id": 1, "name": "Ann"}, {"id": 2, "name": "Bob"}])
    (tmp_path / "items.csv").write_text("item,eur\na,3\nb,4\n")
    query = f"""select name, eur * rate as usd from "shop.orders" join users on id = user
        join '{tmp_path / "items.csv"}' using (item), rates where name = $name"""
    found = sql(mq, query, {"name": "Bob"}, tables={"rates": pa.table({"rate": [2]})})
    assert found.to_pylist() == [{"name": "Bob", "usd": 8}]


@pytest.mark.parametrize(
    ("query", "parameters"),
    [
        ("from t where n >= ?; -- all", [0]),
        ("select n, row(1, 2) from t where n >= $least and ';' <> '' -- all", {"least": 0}),
        ("from t", []),
    ],
)
def test_a_query_with_parameters_returns_a_large_result(mq, query, parameters):
    batch = pa.record_batch({"n": pa.arange(0, 20_000)})
    stream = pa.RecordBatchReader.from_batches(batch.schema, iter([batch] * 200))
    found = sql(mq, query, parameters, tables={"t": stream})
    assert found.select(["n"]) == pa.Table.from_batches([batch] * 200)


@pytest.mark.parametrize(
    ("query", "read"),
    [
        ("from q where _offset >= 90", 20),
        ("from q where (_offset between 10 and 19) and n > 0 and _partition = 1", 10),
        ("from q where 4 >= q._offset", 10),
        ("from q where _offset < 2.5", 8),
        ("from q where _offset < -1", 0),
        ("from q where _time > now() + interval 1 hour", 0),
        ("from q where _time < '2001-01-01'", 0),
        ("from q where _time < '1960-01-01'", 0),
        ("from q where _time > '2001-01-01' and _time <= now()", 200),
        ("from q where _offset >= 90 or n = 0", 200),
        ("from q where not _offset >= 90", 200),
        ("from q where _offset > n", 200),
        ("from q where _offset >= (select 90)", 200),
        ("from (select 99 - _offset as _offset from q) q where _offset >= 90", 200),
        ("from (select _offset, row_number() over (order by n) from q) where _offset >= 90", 200),
        ("with q as (select 5 as _offset) from q where _offset = 5", 0),
        ("select a.n, b.n from q a left join q b on a.n = b.n + 1 where a._offset >= 90", 400),
        ("select a.n, b.n from q a asof join q b on a.n > b.n where b._offset <= 3 and a._offset <= 50", 400),
        ("from q t(_offset, k, w, p, o) where _offset >= 190", 200),
    ],
)
def test_bounds_read_only_a_part_and_change_no_result(mq, query, read):
    mq.resource_manager().create_queue("q", 2)
    for partition in range(2):
        fill(mq, "q", [{"n": n} for n in range(100 * partition, 100 * partition + 100)], partition=partition)
    counts = []
    found = sql(mq, query, progress=counts.append)
    with duckdb.connect() as database:
        database.execute("set TimeZone = 'UTC'").register("q", Scan(mq, "q").to_arrow())
        expected = database.sql(query).to_arrow_table()
    assert sorted(map(repr, found.to_pylist())) == sorted(map(repr, expected.to_pylist()))
    assert sum(counts) <= read


def test_a_bound_on_time_finds_exactly_the_messages_of_that_time(mq):
    times = []
    while len(set(times)) < 3:
        mq.send("q", {"n": len(times)})
        times = column(Scan(mq, "q").to_arrow(), "_time")
    middle, counts = sorted(set(times))[1], []
    found = sql(mq, f"from q where _time = '{middle.isoformat()}'", progress=counts.append)
    assert column(found, "n") == [n for n, time in enumerate(times) if time == middle]
    assert sum(counts) == len(found)


def test_a_bound_does_not_bring_back_a_replaced_row(mq):
    mq.resource_manager().create_queue("prices", compact=True)
    fill(mq, "prices", [{"eur": 1}, {"eur": 2}], key="apple")
    assert sql(mq, "from prices where _offset <= 0").num_rows == 0


@pytest.mark.parametrize(
    ("query", "code", "text"),
    [
        ("from nothing", 1404, "nothing"),
        ("from mq", 1404, "mq"),
        ("selec 1", 1418, "syntax"),
        ("select m from q", 1418, '"m"'),
        ("select 1; select 2", 1418, "one statement"),
        ("", 1418, "one statement"),
        ("from 'nothing.csv'", 1418, "nothing.csv"),
        ("select sum(n) from bad", 1400, "offset 1 cannot be read"),
        ("from bad", 1400, "offset 1 cannot be read"),
    ],
)
def test_errors_are_ours(mq, query, code, text):
    fill(mq, "q", [{"n": 1}])
    fill(mq, "bad", [{"n": 1}, b"{"])
    with pytest.raises(oms.OMSRuntimeException, match=text) as raised:
        sql(mq, query)
    assert raised.value.code == code
    assert "Traceback" not in str(raised.value)
    assert mq.resource_manager().list_queues() == {"default://bad", "default://q"}


@pytest.mark.parametrize(
    "system",
    [
        *(pytest.param(name, marks=pytest.mark.system(name)) for name in ("kafka", "nats", "redis", "postgresql")),
        *(pytest.param(name, marks=[pytest.mark.system(name), pytest.mark.soak]) for name in ("pulsar", "rocketmq")),
    ],
)
def test_on_other_systems(request, system):
    server, queue = request.getfixturevalue(f"{system}_server"), f"q{secrets.token_hex(4)}"
    with oms.connect(server.url, server.attributes) as mq:
        mq.resource_manager().create_queue(queue, 2, retention="keep")
        send(mq, queue, pa.table({"n": range(300)}), key="n")
        recent = f"{queue} where _time > now() - interval 1 day"
        query = f"select count(distinct _key) as keys, sum(n)::int as n from {recent}"
        until(lambda: sql(mq, query).to_pylist(), lambda rows: rows == [{"keys": 300, "n": sum(range(300))}])
        assert sql(mq, f"from {queue} where _time > now() + interval 1 day").num_rows == 0

        mq.resource_manager().create_queue(queue := f"{queue}b", 1, retention="keep")
        for n in range(2):
            mq.send(queue, {"n": n})
            until(time.time, lambda now, sent=time.time(): now > sent + 0.005)  # noqa: B008
        times = until(lambda: sql(mq, f"select epoch_ms(_time) from {queue}")[0].to_pylist(), lambda it: len(it) == 2)
        assert times[0] < times[1]
        assert [each.get_header("storeTimestamp") for each in mq.resource_manager().browse(queue)] == times
