from concurrent.futures import ThreadPoolExecutor
from datetime import date

import pytest

from openmessaging.connectors.interface import RetriableException
from tests.connectors.databases.capturing import OWN_SLOT, TABLE, Capture, fails, started, summary
from tests.connectors.databases.servers import MYSQL, POSTGRES, execute
from tests.connectors.databases.tasks import write


@pytest.fixture(params=[POSTGRES, MYSQL])
def url(request):
    return request.getfixturevalue(request.param)


def test_every_kind_of_change(url):
    task = started(url)
    execute(url, "BEGIN", "DELETE FROM t", "ROLLBACK", "CREATE TABLE u (id int)", "INSERT INTO u VALUES (1)")
    execute(url, "UPDATE t SET n = 2", "UPDATE t SET id = 2", "DELETE FROM t", "TRUNCATE u", "/* x */ truncate table t")
    with task:
        records = task.take(5)
        execute(url, "ALTER TABLE t ADD day date", "INSERT INTO t VALUES (3, 3, '2001-02-03')")
        [added] = task.take(1)
    assert summary(records) == [("update", 1), ("delete", 1), ("create", 2), ("delete", 2), ("truncate", None)]
    assert (added.key, added.data["day"], added.extensions["table"]) == ({"id": 3}, date(2001, 2, 3), "t")


def test_a_large_transaction_resumes_in_its_middle(url):
    task = started(url)
    execute(url, "INSERT INTO t VALUES " + ", ".join(f"({n}, 0)" for n in range(2, 2002)), "DELETE FROM t WHERE id = 1")
    records = task.run(700) + task.run(1300) + task.run(1)
    assert summary(records) == [*(("create", n) for n in range(2, 2002)), ("delete", 1)]


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_an_interrupted_snapshot_leaves_no_deleted_row(url, sqlite, key):
    execute(url, f"CREATE TABLE t (id int {key}, n int)", "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)")
    task = Capture(url)
    if task.is_postgres and not key:
        execute(url, "ALTER TABLE t REPLICA IDENTITY FULL")
    records = task.run(2)
    execute(url, "DELETE FROM t WHERE id = 1", "INSERT INTO t VALUES (4, 4)")
    with task:
        records += task.take(1)
        execute(url, "UPDATE t SET n = 0 WHERE id = 3", "INSERT INTO t VALUES (9, 9)")
        records += task.until(lambda found: ("create", 9) in summary(found))
    write(sqlite, records)
    assert sorted(execute(sqlite, "SELECT * FROM t")) == [(2, 2), (3, 0), (4, 4), (9, 9)]


def test_an_added_table_gets_its_own_snapshot(url):
    task = started(url)
    name = '"U 5%"' if task.is_postgres else "`U 5%`"
    execute(url, f"CREATE TABLE {name} (id int PRIMARY KEY)", f"INSERT INTO {name} VALUES (7)", "DELETE FROM t")
    task.settings["tables"] = ["t", "U 5%"]
    assert summary(task.snapshot()) == [("create", 7)]
    execute(url, f"TRUNCATE {name}")
    assert [(each.operation, each.extensions["table"]) for each in task.run(2)] == [
        ("delete", "t"),
        ("truncate", "U 5%"),
    ]


def test_a_preview_and_no_snapshot(url):
    execute(url, *TABLE)
    preview, task = Capture(url), Capture(url, snapshot=False)
    preview.context.dry_run = True
    assert summary(preview.run()) == [("create", 1)]
    if task.is_postgres:
        assert not execute(url, f"SELECT 1 {OWN_SLOT} UNION SELECT 1 FROM pg_publication")
    assert task.snapshot() == []
    execute(url, "DELETE FROM t")
    assert summary(task.run(1)) == [("delete", 1)]
    fails(Capture(url, ["missing"]), "no table 'missing'")


@pytest.mark.parametrize("system", [POSTGRES, MYSQL])
@pytest.mark.parametrize("end", [pytest.param("stop", marks=pytest.mark.soak), "kill"])
def test_a_restart_of_the_database(request, system, end):
    server, url = request.getfixturevalue(f"{system}_server"), request.getfixturevalue(system)
    task = started(url)
    task.confirm_every(0.5)  # PostgreSQL's shutdown waits for it
    execute(url, "INSERT INTO t VALUES (2, 2)")
    with task, ThreadPoolExecutor() as pool:
        task.take(1)
        ended = pool.submit(getattr(server, end))
        try:
            with pytest.raises(RetriableException):
                task.take(1)
        finally:
            ended.result()
            server.start()
    execute(url, "INSERT INTO t VALUES (3, 3)")
    assert summary(task.run(1)) == [("create", 3)]
