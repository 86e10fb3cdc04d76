"""Snapshots that are interrupted, taken again, or have wide rows."""

import json
from contextlib import closing

import pytest

from openmessaging.connectors.interface import Checkpoint
from tests import released
from tests.connectors.databases.capturing import TABLE, Capture, started, summary
from tests.connectors.databases.servers import MYSQL, POSTGRES, execute
from tests.connectors.databases.tasks import Task, rows, sql, write

COUNT = 1100
"""Rows enough for three batches."""


@pytest.fixture(params=[POSTGRES, MYSQL])
def url(request):
    return request.getfixturevalue(request.param)


def fill(url, columns, row):
    values = ", ".join(f"({row(number)})" for number in range(COUNT))
    execute(url, f"CREATE TABLE t ({columns})", f"INSERT INTO t VALUES {values}")


def interrupted(task):
    """The records of a run that ends at its first mark."""
    with task:
        return task.until(lambda _: any("after" in offset for offset in task.context.offsets.values()))


def until_row(task, id):
    with task:
        return task.until(lambda found: found and found[-1].data.get("id") == id)


def table(url):
    return sorted(rows(url), key=repr)


KEYS = {
    "text": ("varchar(20)", lambda n: f"'{['a', 'B', 'é', 'Z_', ' ', '%:'][n % 6]}{n}'"),
    "big": ("decimal(30, 2)", lambda n: f"{10**25 + n}.5"),
    "time": ("timestamp(6)", lambda n: f"'2001-02-03 04:05:06.{n:06}'"),
    "enum": ("enum('z', 'a', 'm')", lambda n: f"'{'zam'[n % 3]}'"),
    "bits": ("bit(2)", lambda n: f"b'{n % 4:02b}'"),
    "bytes": ("varbinary(4)", lambda n: f"x'{255 - n % 200:02x}00'"),
}


@pytest.mark.parametrize("kind", KEYS)
def test_a_snapshot_goes_on_in_the_order_of_the_database(url, kind):
    column, value = KEYS[kind]
    if url.startswith("postgres"):
        execute(url, "CREATE TYPE letter AS ENUM ('z', 'a', 'm')")
        column = {"enum": "letter", "bytes": "bytea"}.get(kind, column)
        if kind == "bytes":
            value = lambda n: f"'\\x{255 - n % 200:02x}00'"  # noqa: E731
    fill(url, f"id int, k {column} NOT NULL, PRIMARY KEY (k, id)", lambda n: f"{n}, {value(n)}")
    task = Capture(url)
    first, rest = interrupted(task), task.snapshot()
    assert 0 < len(first) < COUNT
    assert sorted(record.data["id"] for record in first + rest) == list(range(COUNT))


def test_rows_that_cross_the_mark_end_up_right(url, sqlite):
    fill(url, "id int PRIMARY KEY, n int", lambda n: f"{n}, 0")
    task = Capture(url)
    records = interrupted(task)
    moves = [f"UPDATE t SET id = {new} WHERE id = {old}" for old, new in ((1, 5000), (1000, -1), (900, 1), (2, 900))]
    execute(url, *moves, "DELETE FROM t WHERE id IN (3, 499, 901)", "UPDATE t SET n = 1 WHERE id IN (4, 902)")
    with task:
        records += task.until(lambda _: task.context.offsets[next(iter(snapshots(task)))]["rows"] > len(records))
        assert len(records) == task.context.done <= task.context.total
    execute(url, "UPDATE t SET id = -2 WHERE id = 5000", "UPDATE t SET id = 5001 WHERE id = 600")
    records += task.snapshot()
    assert len(records) < COUNT + 5
    assert task.context.total is None
    execute(url, "INSERT INTO t VALUES (9999, 0)")
    write(sqlite, records + until_row(task, 9999))
    assert table(sqlite) == table(url)


def snapshots(task):
    return [partition for partition in task.context.offsets if partition.startswith("snapshot:")]


@pytest.mark.parametrize("change", ["order", "column"])
def test_a_table_that_was_altered_is_read_from_its_start(url, change):
    fill(url, "id int PRIMARY KEY, n int", lambda n: f"{n}, 0")
    task = Capture(url)
    interrupted(task)
    retype = "ALTER id TYPE text" if task.is_postgres else "MODIFY id varchar(9)"
    execute(url, f"ALTER TABLE t {retype if change == 'order' else 'ADD m int DEFAULT 7'}")
    assert len(task.snapshot()) == COUNT


@pytest.mark.parametrize("columns", ["id float PRIMARY KEY", "id text, PRIMARY KEY (id(9))"])
def test_a_key_that_does_not_compare_as_it_sorts_is_read_from_its_start(mysql, columns):
    fill(mysql, columns, lambda n: f"{n}.1")
    task = Capture(mysql)
    task.run(600)
    assert len(task.snapshot()) == COUNT


OLD_RUN = """
import importlib, json, sys
from openmessaging.connectors.interface import Checkpoint, Context
url = sys.argv[1]
module = importlib.import_module("openmessaging.connectors.builtin." + sys.argv[2])
context = Context(pipeline=url.rpartition("/")[2])
for batch in module.changes(context, url=url, tables=["t"]):
    if batch and not isinstance(batch[0], Checkpoint):
        break
    context.commit({each.partition: each.offset for each in batch})
print(json.dumps(context.offsets))
"""


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_a_snapshot_that_the_last_release_left_half_done_goes_on(url, sqlite, key):
    execute(url, f"CREATE TABLE t (id int {key}, n int)", "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)")
    execute(sqlite, f"CREATE TABLE t (id int {key}, n int)", "INSERT INTO t VALUES (1, 1), (2, 2)")
    task = Capture(url)
    if task.is_postgres:
        execute(url, "ALTER TABLE t REPLICA IDENTITY FULL")
    module = "postgres" if task.is_postgres else "mysql"
    task.context.offsets = json.loads(released.run(released.released(released.SECOND), "-c", OLD_RUN, url, module))
    execute(url, "DELETE FROM t WHERE id = 1")
    records = task.snapshot()
    execute(url, "INSERT INTO t VALUES (9, 9)")
    write(sqlite, records + until_row(task, 9))
    assert table(sqlite) == table(url)


@pytest.mark.parametrize("initial", [True, False])
def test_one_table_is_copied_again_while_the_others_keep_their_place(url, initial):
    execute(url, *TABLE, "CREATE TABLE u (id int PRIMARY KEY)")
    task = Capture(url, ["t", "u"], snapshot=initial)
    task.snapshot()
    execute(url, "INSERT INTO u VALUES (7)", "INSERT INTO t VALUES (2, 2)", "DELETE FROM t WHERE id = 1")
    [partition] = [each for each in snapshots(task) if each.endswith(".t")]
    task.context.offsets[partition] = {"recopy": True}
    records = task.run(1) + task.snapshot()
    execute(url, "INSERT INTO t VALUES (9, 9)")
    assert summary(records + until_row(task, 9)) == [("truncate", None), ("create", 2), ("create", 7), ("create", 9)]


def test_a_table_that_is_listed_again_gets_a_warning(url, caplog):
    task = started(url)
    task.context.offsets[snapshots(task)[0]] = {}
    task.snapshot()
    assert "oms connect recopy" in caplog.text


def largest_batch(task, count):
    """The most bytes of text in one list of the source."""
    sizes, seen = [], 0
    with closing(task.source(task.context, **task.settings)) as batches:
        for batch in batches:
            task.context.commit({each.partition: each.offset for each in batch if isinstance(each, Checkpoint)})
            bodies = [each.data["body"] for each in batch if not isinstance(each, Checkpoint)]
            sizes.append(sum(map(len, bodies)))
            if (seen := seen + len(bodies)) == count:
                return max(sizes)
    raise AssertionError(seen)


@pytest.mark.parametrize("url", ["sqlite", POSTGRES, MYSQL], indirect=True)
def test_wide_rows_after_narrow_ones_come_in_small_batches(url):
    fill(url, f"id int PRIMARY KEY, body {'longtext' if url.startswith('mysql') else 'text'}", lambda n: f"{n}, ''")
    execute(url, f"UPDATE t SET body = '{'x' * 200_000}' WHERE id >= {COUNT - 30}")
    assert largest_batch(Task(sql.query, url, table="t"), COUNT) < 1_300_000
    if not url.startswith("sqlite"):
        assert largest_batch(Capture(url), COUNT) < 1_300_000


def test_names_that_are_key_words_or_have_signs(url):
    names = ["system_user", "collation", "manual", "delete_domain_id", "a:b %s"]
    quoted = [f'"{name}"' if url.startswith("postgres") else f"`{name}`" for name in names]
    columns = f"{', '.join(f'{each} int' for each in quoted)}, PRIMARY KEY ({', '.join(quoted)})"
    fill(url, columns, lambda n: ", ".join([str(n)] * len(names)))
    expected = [dict.fromkeys(names, n) for n in range(COUNT)]
    captured, polled = Capture(url), Task(sql.query, url, table="t", incrementing="collation", lag=0)
    assert [record.data for record in interrupted(captured) + captured.snapshot()] == expected
    assert [record.data for record in polled.run(7) + polled.run()] == expected
