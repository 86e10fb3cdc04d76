"""`mysql_cdc` on the server that the tests share."""

import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from openmessaging.connectors.interface import Backlog, ConnectException
from openmessaging.connectors.recopy import RECOPY, SNAPSHOT
from tests.connectors.databases.capturing import TABLE, Capture, fails, mysql_cdc, started, summary
from tests.connectors.databases.servers import engine_of, execute
from tests.waiting import until

MARK = "INSERT INTO t (id) VALUES (99)"
AUDIT = "CREATE TABLE audit (n int) ENGINE=MyISAM"
WIDE = "ALTER TABLE t ADD body longtext"


def up_to_mark(task):
    """What the task reads of all changes so far."""
    execute(task.settings["url"], MARK)
    with task:
        return summary(task.until(lambda records: records and records[-1].data.get("id") == 99))[:-1]


def needs(url, variable):
    if not execute(url, f"SHOW VARIABLES LIKE '{variable}'"):
        pytest.skip(f"the server has no {variable}")


def lasting(url):
    """A statement that cannot be undone, so that the server logs the rows which are rolled back with it."""
    is_forbidden = execute(url, "SHOW VARIABLES WHERE variable_name = 'enforce_gtid_consistency' AND value = 'ON'")
    return "DO 0" if is_forbidden else "INSERT INTO audit VALUES (1)"


def copy_again(task, table="t"):
    name = f"{SNAPSHOT}{task.settings['url'].rpartition('/')[2]}.{table}"
    task.context.offsets = {**task.context.offsets, name: {RECOPY: True}}
    return summary(task.snapshot())


def session(url):
    return closing(engine_of(url).raw_connection())


def end_of_log(url):
    file, size, *_ = execute(url, "SHOW BINARY LOGS")[-1]
    return file, size


def xa(name, *statements):
    return f"XA START '{name}'", *statements, f"XA END '{name}'", f"XA PREPARE '{name}'"


def test_rows_that_were_rolled_back_never_arrive(mysql):
    task = started(mysql)
    add = "INSERT INTO t VALUES ({0}, {0})".format
    kept = lasting(mysql)
    execute(mysql, AUDIT, "BEGIN", add(2), "CREATE TEMPORARY TABLE scratch (n int)", kept, "ROLLBACK")
    execute(
        mysql,
        *("BEGIN", add(3), "SAVEPOINT `a ``b`", add(4), "SAVEPOINT inner_one", "DELETE FROM t", kept),
        *("ROLLBACK TO inner_one", add(5), "ROLLBACK TO `A ``B`", add(6)),
        *("SAVEPOINT again", add(7), "SAVEPOINT again", add(8), kept, "ROLLBACK TO SAVEPOINT again", "COMMIT"),
    )
    execute(mysql, "BEGIN", "SAVEPOINT first", add(9), kept, "ROLLBACK TO first", add(10), "COMMIT")
    assert up_to_mark(task) == [("create", 3), ("create", 6), ("create", 7), ("create", 10)]


@pytest.mark.parametrize("compression", [None, "binlog_transaction_compression"])
def test_a_transaction_too_large_to_hold_is_read_twice_in_little_memory(mysql, compression):
    task = started(mysql)
    if compression:
        needs(mysql, compression)
    add = "INSERT INTO t VALUES ({}, 0, repeat('x', 262144))".format
    rolled_back = [] if compression else ["SAVEPOINT a", "DELETE FROM t", lasting(mysql), "ROLLBACK TO a"]
    execute(mysql, WIDE, AUDIT)
    settings = [f"SET {compression} = ON"] if compression else []
    execute(mysql, *settings, "BEGIN", add(2), *rolled_back, *map(add, range(3, 162)), "COMMIT")
    found = summary(task.run(5))
    with task:
        tracemalloc.start()
        try:
            for _ in range(155):
                found += summary(task.take(1))
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert found == [("create", number) for number in range(2, 162)]
    assert peak < 16 << 20  # of 40 MiB


def test_a_compressed_log_of_mariadb(mysql):
    needs(mysql, "log_bin_compress")
    execute(mysql, "SET GLOBAL log_bin_compress = ON")
    try:
        task = started(mysql)
        execute(mysql, f"/* {'x' * 300} */ TRUNCATE t", WIDE, "INSERT INTO t VALUES (2, 2, repeat('x', 999))")
    finally:
        execute(mysql, "SET GLOBAL log_bin_compress = OFF")
    assert up_to_mark(task) == [("truncate", None), ("create", 2)]


def test_files_with_and_without_checksums(mysql):
    task = started(mysql)
    try:
        execute(mysql, "SET GLOBAL binlog_checksum = NONE", "INSERT INTO t VALUES (2, 2), (3, 3)")
        assert summary(task.run(1)) == [("create", 2)]
    finally:
        execute(mysql, "SET GLOBAL binlog_checksum = CRC32")
    assert up_to_mark(task) == [("create", 3)]


def test_a_transaction_resumes_in_its_middle_when_the_tables_have_changed(mysql):
    execute(mysql, *TABLE, "CREATE TABLE u (id int PRIMARY KEY)")
    task = Capture(mysql, ["t", "u"])
    task.snapshot()
    execute(mysql, "BEGIN", "INSERT INTO u VALUES (5), (6)", "INSERT INTO t VALUES (2, 2), (3, 3)", "COMMIT")
    assert summary(task.run(3)) == [("create", 5), ("create", 6), ("create", 2)]
    task.settings["tables"] = ["t"]
    assert up_to_mark(task) == [("create", 3)]


@pytest.mark.parametrize("read", [0, 1, 4])
def test_offsets_of_the_second_release_go_on(mysql, read):
    """It stored the start of a transaction, and the end of the event and the number of the last row that it read."""
    execute(mysql, *TABLE, "CREATE TABLE u (id int)")
    file, start = end_of_log(mysql)
    execute(mysql, "INSERT INTO u VALUES (7)", "CREATE TABLE other (id int)")
    snapshot_of_u = end_of_log(mysql)[1]
    execute(mysql, "BEGIN", "INSERT INTO t VALUES (2, 2), (3, 3), (4, 4)", "UPDATE t SET n = 0 WHERE id < 3", "COMMIT")
    events = execute(mysql, f"SHOW BINLOG EVENTS IN '{file}' FROM {snapshot_of_u}")
    ends = [events[number + 1][1] for number, event in enumerate(events) if event[2].startswith(("Write_", "Update_"))]
    event, row = {0: (0, 0), 1: (ends[0], 0), 4: (ends[1], 0)}[read]
    task, number, database = Capture(mysql, ["t", "u"]), int(file.rpartition(".")[2]) << 32, mysql.rpartition("/")[2]
    task.context.offsets = {
        "stream": {"server": 1, "file": file, "position": start, "event": event, "row": row},
        f"snapshot:{database}.t": {"since": number | start, "done": True},
        f"snapshot:{database}.u": {"since": number | snapshot_of_u, "done": True},
    }
    changes = [("create", 2), ("create", 3), ("create", 4), ("update", 1), ("update", 2)]
    assert summary(task.run(1)) + up_to_mark(task) == changes[read:]


def test_xa_transactions_arrive_when_they_commit(mysql):
    task = started(mysql)
    execute(mysql, *xa("no", "DELETE FROM t"), "XA ROLLBACK 'no'", *xa("yes", "UPDATE t SET n = 2"), "XA COMMIT 'yes'")
    execute(mysql, *xa("one", "INSERT INTO t VALUES (2, 2)")[:-1], "XA COMMIT 'one' ONE PHASE")
    with session(mysql) as slow, slow.cursor() as cursor:
        for statement in xa("slow", "INSERT INTO t VALUES (3, 3), (4, 4)"):
            cursor.execute(statement)
        try:
            execute(mysql, "FLUSH BINARY LOGS", "INSERT INTO t VALUES (5, 5)")
            assert summary(task.run(3)) == [("update", 1), ("create", 2), ("create", 5)]
        finally:
            cursor.execute("XA COMMIT 'slow'")
    assert summary(task.run(1)) + up_to_mark(task) == [("create", 3), ("create", 4)]
    assert "prepared" not in task.context.offsets["stream"]


@pytest.mark.parametrize(
    ("statements", "message"),
    [
        (["SET binlog_format = STATEMENT", "UPDATE t SET n = 2"], "binlog_format"),
        (["SET binlog_format = STATEMENT", "DELETE x FROM t x WHERE id = 0"], "binlog_format"),
        (["SET binlog_row_image = MINIMAL", "UPDATE t SET n = 2"], "binlog_row_image"),
    ],
)
def test_a_change_that_cannot_be_read_stops_the_task_until_its_table_is_copied_again(mysql, statements, message):
    task = started(mysql)
    execute(mysql, *statements)
    fails(task, rf"{message}.*oms connect recopy NAME \w+\.t`")
    assert copy_again(task) == [("truncate", None), ("create", 1)]
    assert up_to_mark(task) == []


def test_statements_on_other_tables_do_no_harm(mysql, caplog):
    task = started(mysql)
    execute(mysql, "CREATE TABLE u (id int, note varchar(9)) CHARSET utf8mb4")
    execute(mysql, "SET binlog_format = STATEMENT", "SET @n = 1", "REPLACE INTO u SELECT @n + rand(), 't' FROM t")
    assert up_to_mark(task) == []
    assert "logs statements" in caplog.text


@pytest.mark.parametrize(
    ("statements", "warning"),
    [
        (["ALTER TABLE t ADD kind int DEFAULT (n + 1)"], "has got a column with values"),
        (["ALTER TABLE t MODIFY n tinyint"], "was altered"),
        (["CREATE TABLE new LIKE t", "RENAME TABLE t TO old, new TO t"], "was replaced"),
        (["ALTER TABLE t ADD note text, ADD INDEX (n)", "CREATE TABLE IF NOT EXISTS t (id int)"], None),
    ],
)
def test_changes_without_rows_are_told(mysql, caplog, statements, warning):
    task = started(mysql)
    execute(mysql, *statements)
    assert up_to_mark(task) == []
    assert sum(task.context.skipped.values()) == bool(warning)
    assert not warning or (warning in caplog.text and "oms connect recopy" in caplog.text)


def test_new_values_in_a_table_without_a_key_stop_the_task(mysql):
    execute(mysql, "CREATE TABLE t (id int)")
    task = Capture(mysql)
    task.snapshot()
    execute(mysql, "ALTER TABLE t ADD n int DEFAULT (id + 1)")
    fails(task, "has no key.*recopy")


def test_a_table_that_is_created_anew_is_emptied(mysql, mysql_server, caplog):
    task = started(mysql)
    execute(mysql, "DROP TABLE t", "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY) SELECT 2 AS id")
    assert summary(task.run(1)) + summary(task.run(1)) == [("truncate", None), ("create", 2)]
    assert "was dropped" in caplog.text
    if mysql_server.is_mariadb:
        execute(mysql, "CREATE OR REPLACE TABLE t (id int PRIMARY KEY)", "SET STATEMENT sql_mode = '' FOR TRUNCATE t")
        assert summary(task.run(2)) == [("truncate", None)] * 2
    assert up_to_mark(task) == []


def test_an_alter_in_two_phases_counts_once(mysql):
    needs(mysql, "binlog_alter_two_phase")
    task = started(mysql)
    execute(mysql, "SET binlog_alter_two_phase = ON", "ALTER TABLE t ADD kind int DEFAULT (n + 1)")
    assert up_to_mark(task) == []
    assert sum(task.context.skipped.values()) == 1


def test_a_name_in_the_character_set_of_the_client(mysql):
    execute(mysql, "CREATE TABLE café (id int PRIMARY KEY)")
    task = Capture(mysql, ["café"])
    task.snapshot()
    execute(mysql + "?charset=latin1", "TRUNCATE café")
    assert summary(task.run(1)) == [("truncate", None)]


def test_a_snapshot_never_makes_a_writer_fail(mysql):
    """Locking `t` and waiting for `u` in one session would deadlock with this writer, which the server rolls back."""
    execute(mysql, *TABLE, "CREATE TABLE u (id int PRIMARY KEY)")
    task, waiting = Capture(mysql, ["t", "u"]), "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'LOCK%u%'"
    with ThreadPoolExecutor() as pool, session(mysql) as writer, writer.cursor() as cursor:
        cursor.execute("INSERT INTO u VALUES (5)")
        copied = pool.submit(task.snapshot)
        until(lambda: copied.done() or execute(mysql, waiting + " AND state LIKE 'Waiting%'"), bool)
        cursor.execute("INSERT INTO t VALUES (2, 2)")
        writer.commit()
    assert sorted(summary(copied.result()) + up_to_mark(task)) == [("create", 1), ("create", 2), ("create", 5)]


def test_how_far_the_source_is_behind(mysql):
    def backlog():
        return mysql_cdc.changes.backlog(task.context, **task.settings)

    assert mysql_cdc.changes.backlog(Capture(mysql).context, url=mysql, tables=["t"]) == Backlog()
    task = started(mysql)
    task.source = lambda context, **settings: mysql_cdc.changes(context, 0, **settings)
    execute(mysql, WIDE, "FLUSH BINARY LOGS", "SET timestamp = 1000000000", "UPDATE t SET body = repeat('x', 50000)")
    assert 50000 < backlog().behind_bytes < 55000
    with task:
        task.take(1)
        task.until(lambda _: task.context.behind_ms == 0 and backlog() == Backlog(behind_bytes=0))
    execute(mysql, "SET timestamp = 1000000000", "UPDATE t SET body = repeat('y', 2000000)")
    task.run(1)  # a batch of its own
    assert task.context.behind_ms > 10**11


def test_two_pipelines_with_one_server_id(mysql):
    first = started(mysql)
    second = Capture(mysql)
    with first, second:
        execute(mysql, "DELETE FROM t")
        first.take(1)
        second.until(lambda _: second.context.behind_ms == 0)
        with pytest.raises(ConnectException, match="its own server_id"):
            first.take(1)


def test_settings_and_rights_are_explained(mysql):
    execute(mysql, *TABLE, "CREATE USER reader IDENTIFIED BY 'secret'", "GRANT SELECT, LOCK TABLES ON * TO reader")
    task = Capture(mysql.replace("root@", "reader@"), password="secret")
    for right in ("REPLICATION CLIENT", "REPLICATION SLAVE"):
        fails(task, right)
        execute(mysql, f"GRANT {right} ON *.* TO reader")
    task.snapshot()
    execute(mysql, "FLUSH BINARY LOGS", "DELETE FROM t")
    assert summary(task.run(1)) == [("delete", 1)]
    execute(mysql, "CREATE VIEW v AS SELECT * FROM t")
    fails(Capture(mysql, ["v"]), "v is a view")
    fails(Capture(mysql, ["T"]), "spells the table 'T' as 't'")
    fails(Capture(mysql, ["u"]), "no table 'u'")
    execute(mysql, "SET GLOBAL binlog_row_metadata = MINIMAL")
    try:
        fails(task, "binlog_row_metadata=FULL")
    finally:
        execute(mysql, "SET GLOBAL binlog_row_metadata = FULL")
