"""A pipeline never makes the application's writes fail, and a start that fails leaves nothing behind."""

from contextlib import closing

import pytest

from openmessaging.connectors.interface import ConnectException, RetriableException
from tests.connectors.databases.capturing import TABLE, Capture, fails, summary
from tests.connectors.databases.postgres_tools import capturing, catch_up, db, left_behind, needs, recopy, version
from tests.connectors.databases.servers import execute
from tests.connectors.lazy import LazyModule
from tests.waiting import until

__all__ = ["db"]
psycopg2 = LazyModule("psycopg2")

FULL = "ALTER TABLE t REPLICA IDENTITY FULL"
GENERATED = "CREATE TABLE t (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (n * 2) STORED)"
KEYLESS = "CREATE TABLE t (id int NOT NULL, n int) PARTITION BY LIST (n)"
KEYED = "CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY LIST (id)"
PART = "CREATE TABLE part PARTITION OF t DEFAULT"
WRITES = "INSERT INTO t VALUES (7, 7)", "UPDATE t SET n = 8 WHERE id = 7", "DELETE FROM t WHERE id = 7"


def follow_advice(task, start):
    with pytest.raises(ConnectException, match=start) as caught:
        task.run()
    execute(task.settings["url"], start + str(caught.value).partition(start)[2])


@pytest.mark.parametrize(
    ("since", "statements", "message"),
    [
        (13, [KEYLESS, PART, FULL, "ALTER TABLE part REPLICA IDENTITY FULL"], "each new partition"),
        (13, [KEYED.replace("KEY", "KEY DEFERRABLE"), PART, FULL], "part has no replica identity"),
        (13, [KEYLESS, PART, FULL, "ALTER TABLE part ADD PRIMARY KEY (id)"], "ALTER TABLE part REPLICA IDENTITY FULL"),
        (13, [TABLE[0], "ALTER TABLE t REPLICA IDENTITY NOTHING"], "t has no replica identity"),
        (13, [TABLE[0], "ALTER TABLE t SET UNLOGGED"], "SET LOGGED"),
        (13, [KEYED, PART.replace("TABLE", "UNLOGGED TABLE")], "ALTER TABLE part SET LOGGED"),
        (18, [GENERATED.replace("STORED", "VIRTUAL"), FULL], "It is virtual"),
    ],
)
def test_what_cannot_be_captured_is_refused_and_left_alone(db, since, statements, message):
    needs(db, since, "That table")
    execute(db, *statements)
    fails(Capture(db), message)
    assert not left_behind(db)
    execute(db, *WRITES)


@pytest.mark.parametrize("when", ["before", "after"])
def test_a_generated_column_in_the_identity(db, caplog, when):
    task = capturing(db, GENERATED, *[FULL][: when == "before"])
    execute(db, FULL, *WRITES)
    assert task.run(2)[1].data == {"id": 7, "n": 8} | ({"twice": 16} if version(db) >= 18 else {})
    assert ("generated columns of public.t: twice" in caplog.text) == (version(db) < 18)


def test_a_generated_column_in_the_key(db):
    execute(db, GENERATED.replace(" PRIMARY KEY", "") + "; ALTER TABLE t ADD PRIMARY KEY (twice)", TABLE[1])
    task = Capture(db)
    if version(db) < 18:
        follow_advice(task, "ALTER TABLE")
    [row] = task.snapshot()
    assert row.key == ({"twice": 2} if version(db) >= 18 else None)
    execute(db, *WRITES)
    assert [record.operation for record in task.run(4)] == ["create", "delete"] * 2


def test_generated_columns_in_a_publication_that_exists(db):
    needs(db, 18, "publish_generated_columns")
    own = f"oms_{Capture(db).context.pipeline}"
    execute(db, GENERATED, FULL, "CREATE PUBLICATION theirs", f"CREATE PUBLICATION {own} FOR TABLE t")
    fails(Capture(db, publication="theirs"), 'ALTER PUBLICATION "theirs" SET .publish_generated_columns')
    Capture(db).snapshot()
    execute(db, *WRITES)


@pytest.mark.parametrize(
    ("statements", "message"),
    [
        (["CREATE PUBLICATION p FOR TABLE t (n)"], "Add it to the column list"),
        (["CREATE PUBLICATION p FOR TABLE t (id, n)", FULL], "FULL and a column list"),
        (["CREATE PUBLICATION p FOR TABLE t WHERE (n > 0)"], "row filter of t .* uses n"),
    ],
)
def test_lists_and_filters_that_refuse_writes_are_named(db, statements, message):
    needs(db, 15, "Column lists and row filters")
    execute(db, *TABLE, *statements)
    with pytest.raises(Exception, match="cannot update table"):
        execute(db, "UPDATE t SET n = 2")
    fails(Capture(db, publication="p"), message)


def test_lists_and_filters_hold_in_snapshot_and_stream(db):
    needs(db, 15, "Column lists and row filters")
    execute(db, *TABLE, "INSERT INTO t VALUES (2, 2)", "CREATE PUBLICATION p FOR TABLE t (id) WHERE (id % 2 = 0)")
    task = Capture(db, publication="p")
    records = task.snapshot()
    execute(db, "INSERT INTO t VALUES (3, 3), (4, 4)")
    assert [record.data for record in records + task.run(1)] == [{"id": 2}, {"id": 4}]


def test_the_owner_may_publish_a_partitioned_table_without_a_key(db, caplog):
    execute(db, KEYLESS, "CREATE TABLE part PARTITION OF t (PRIMARY KEY (id)) FOR VALUES IN (7, 8)")
    task = Capture(db)
    follow_advice(task, "ALTER TABLE")
    follow_advice(task, "CREATE PUBLICATION")
    task.confirm_every(0)
    task.snapshot()
    with task:
        execute(db, *WRITES, "CREATE TABLE bare PARTITION OF t FOR VALUES IN (1)")
        assert [record.data["n"] for record in catch_up(task)] == [7, 7, 8, 8]
        assert "ALTER TABLE bare REPLICA IDENTITY FULL" in caplog.text
    execute(db, "ALTER TABLE bare ADD PRIMARY KEY (id)", TABLE[1], "DELETE FROM t")
    fails(task, "ALTER TABLE bare REPLICA IDENTITY FULL")
    execute(db, "ALTER TABLE bare REPLICA IDENTITY FULL")
    fails(task, "does not say which row .* recopy NAME public.t")
    recopy(task, "public.t")
    assert summary(task.snapshot()) == [("truncate", None)]
    execute(db, *WRITES)
    assert len(task.run(4)) == 4


def test_a_partition_that_logs_only_its_key_gives_no_nulls(db):
    task = capturing(db, KEYED, PART, FULL)
    execute(db, *WRITES)
    assert [record.data for record in task.run(3)] == [{"id": 7, "n": 7}, {"id": 7, "n": 8}, {"id": 7}]


def test_partitions_and_the_name_that_they_are_published_under(db):
    execute(db, KEYED, PART, "CREATE PUBLICATION everything FOR ALL TABLES")
    fails(Capture(db, ["t", "part"]), "sends as those of t")
    task = Capture(db, publication="everything")
    follow_advice(task, "ALTER PUBLICATION")
    fails(Capture(db, ["part"], publication="everything"), "sends as those of t")
    task.snapshot()
    execute(db, TABLE[1])
    assert summary(task.run(1)) == [("create", 1)]


def test_tables_that_inherit_are_named(db, caplog):
    capturing(db, *TABLE, "CREATE TABLE child () INHERITS (t)")
    assert "such as child" in caplog.text
    execute(db, "UPDATE child SET n = 1")


def test_row_security_is_refused_before_anything_is_created(db):
    user = f"owner_{Capture(db).context.pipeline}"
    execute(db, *TABLE, f"CREATE USER {user} REPLICATION PASSWORD 'secret'", f"ALTER TABLE t OWNER TO {user}")
    execute(db, "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    fails(Capture(db.replace("postgres@", f"{user}:secret@")), "BYPASSRLS")
    assert not left_behind(db)


def test_a_new_slot_says_what_it_waits_for_and_can_be_stopped(db, caplog):
    execute(db, *TABLE)
    task = Capture(db)
    with closing(psycopg2.connect(db, application_name="billing")) as slow:
        slow.cursor().execute("INSERT INTO t VALUES (2, 2)")
        with task:
            task.until(lambda _: "waits for" in caplog.text)
        assert f"server process {slow.info.backend_pid} (user postgres" in caplog.text
        assert "application billing" in caplog.text
        until(lambda: left_behind(db), lambda found: not found)
        slow.commit()
    assert len(task.snapshot()) == 2


def test_the_wait_for_the_slot_of_a_snapshot_can_be_stopped(db, caplog):
    task = capturing(db, *TABLE)
    recopy(task, "public.t")
    with closing(psycopg2.connect(db)) as slow:
        slow.cursor().execute("INSERT INTO t VALUES (2, 2)")
        with task:
            assert not task.until(lambda _: "waits for" in caplog.text)
        slots = "SELECT 1 FROM pg_replication_slots WHERE temporary AND database = current_database()"
        until(lambda: execute(db, slots), lambda found: not found)
        slow.commit()
    assert [record.operation for record in task.snapshot()] == ["truncate", "create", "create"]


def test_row_security_that_comes_later_is_named(db):
    user = f"owner_{Capture(db).context.pipeline}"
    execute(db, *TABLE, f"CREATE USER {user} REPLICATION PASSWORD 'secret'", f"ALTER TABLE t OWNER TO {user}")
    execute(db, "ALTER TABLE t ADD big text, ALTER big SET STORAGE EXTERNAL", "UPDATE t SET big = repeat('x', 9000)")
    execute(db, "CREATE PUBLICATION p FOR TABLE t")
    task = Capture(db.replace("postgres@", f"{user}:secret@"), publication="p")
    task.snapshot()
    execute(db, "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", "UPDATE t SET n = 2")
    fails(task, "BYPASSRLS")


def test_a_start_that_is_cut_off_takes_its_tables_out_of_a_publication(db, caplog):
    execute(db, *TABLE, "CREATE PUBLICATION theirs")
    with closing(psycopg2.connect(db)) as slow, Capture(db, publication="theirs") as task:
        slow.cursor().execute("INSERT INTO t VALUES (2, 2)")
        task.until(lambda _: "waits for" in caplog.text)
        senders = "pg_stat_activity WHERE backend_type = 'walsender' AND datname = current_database()"
        execute(db, f"SELECT pg_terminate_backend(pid) FROM {senders}")
        with pytest.raises(RetriableException):
            task.take(1)
    assert not execute(db, "SELECT 1 FROM pg_publication_tables")
