import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest

from openmessaging.connectors.interface import BadRecord, ConnectException, RetriableException
from tests.connectors.databases.servers import MYSQL, POSTGRES, Postgres, execute
from tests.connectors.databases.tasks import Task, rows, write
from tests.connectors.lazy import LazyModule
from tests.waiting import until

psycopg2 = LazyModule("psycopg2")
mysql_cdc = LazyModule("openmessaging.connectors.builtin.mysql")
postgres_cdc = LazyModule("openmessaging.connectors.builtin.postgres")

TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t VALUES (1, 1)"
OWN_SLOT = "FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"


@pytest.fixture(params=[POSTGRES, MYSQL])
def url(request):
    return request.getfixturevalue(request.param)


class Capture(Task):
    def __init__(self, url, tables=("t",), **settings):
        self.is_postgres = url.startswith("postgres")
        super().__init__((postgres_cdc if self.is_postgres else mysql_cdc).changes, url, tables=tables, **settings)

    def __exit__(self, *_):
        super().__exit__()
        if self.is_postgres:
            until(lambda: execute(self.settings["url"], f"SELECT 1 {OWN_SLOT} AND active"), lambda active: not active)

    def confirm_every(self, seconds):
        if self.is_postgres:
            self.source = lambda context, **settings: postgres_cdc.changes(context, seconds, **settings)

    def snapshot(self):
        def done(_):
            return sum("done" in offset for offset in self.context.offsets.values()) == len(self.settings["tables"])

        with self:
            return self.until(done)


def started(url):
    execute(url, *TABLE)
    task = Capture(url)
    assert summary(task.snapshot()) == [("create", 1)]
    return task


def summary(records):
    return [(record.operation, record.data.get("id")) for record in records]


def fails(task, message):
    with pytest.raises(ConnectException, match=message) as caught:
        task.run()
    assert caught.type is ConnectException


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


COMMON_TYPES = [
    ("smallint", "-3", -3),
    ("decimal(30, 10)", "-12345678901234567890.0123456789", Decimal("-12345678901234567890.0123456789")),
    ("double precision", "0.30000000000000004", 0.1 + 0.2),
    ("text", "'é😀'", "é😀"),
    ("varchar(3)", "''", ""),
    ("date", "'2001-02-03'", date(2001, 2, 3)),
    ("int", "NULL", None),
]
UID = UUID("123e4567-e89b-12d3-a456-426655440000")
POSTGRES_TYPES = [
    ("boolean", "false", False),
    ("real", "0.1", 0.1),
    ("float8", "'Infinity'", float("inf")),
    ("numeric", "1.50", Decimal("1.50")),
    ("bytea", r"'\x00ff'", b"\0\xff"),
    ("time", "'04:05:06.5'", time(4, 5, 6, 500000)),
    ("timestamp", "'infinity'", datetime.max),
    ("timestamptz", "'2001-02-03 04:00+01'", datetime(2001, 2, 3, 3, tzinfo=UTC)),
    ("timestamptz", "'infinity'", datetime.max.replace(tzinfo=UTC)),
    ("inet", "'10.0.0.1'", "10.0.0.1"),
    ("char(2)", "'a'", "a "),
    ("text", "NULL", None),
    ("interval", "'1 month 2 days'", "1 mon 2 days"),
    ("uuid", f"'{UID}'", UID),
    ("uuid[]", f"'{{{UID}}}'", [UID]),
    ("jsonb", """'{"a": [1, null]}'""", {"a": [1, None]}),
    ("json", """'"text"'""", "text"),
    ("text[]", """ARRAY['a,"é', NULL, 'NULL']""", ['a,"é', None, "NULL"]),
    ("int[]", "'{{1,2},{3,4}}'", [[1, 2], [3, 4]]),
    ("bytea[]", r"ARRAY['\x00'::bytea]", [b"\0"]),
    ("int4range", "'[1,3)'", "[1,3)"),
    ("cidr", "'10.0.0.0/8'", "10.0.0.0/8"),
    ("mood", "'good'", "good"),
    ("mood[]", "'{good}'", "{good}"),
    ("positive", "5", 5),
]
MYSQL_TYPES = [
    ("bigint unsigned", str(2**64 - 1), 2**64 - 1),
    ("year", "2001", 2001),
    ("int", "-1", -1),
    ("tinyint unsigned", "255", 255),
    ("float", "1234567.5", 1234567.5),
    ("bit(10)", "513", 513),
    ("binary(3)", "x'ff'", b"\xff\0\0"),
    ("blob", "x'00ff'", b"\0\xff"),
    ("longblob", "x'ff'", b"\xff"),
    ("varchar(3) charset latin1", "'é€'", "é€"),
    ("time(2)", "'-100:00:01.25'", "-100:00:01.250000"),
    ("time(6)", "'-00:00:01.25'", "-00:00:01.250000"),
    ("datetime(6)", "'2001-02-03 04:05:06.999999'", datetime(2001, 2, 3, 4, 5, 6, 999999)),
    ("timestamp NULL", "'2001-02-03 04:00'", datetime(2001, 2, 3, 4, tzinfo=UTC)),
    ("enum('b', 'a')", "'a'", "a"),
    ("set('b', 'a')", "'a,b'", "b,a"),
    ("set('a')", "''", ""),
]


def test_types_agree_in_snapshot_stream_query_and_sink(url, sqlite):
    task, document = Capture(url), '{"a": ["é", 1.5, null, true, ""]}'
    if task.is_postgres:
        execute(url, "CREATE TYPE mood AS ENUM ('good')", "CREATE DOMAIN positive AS int")
        types = COMMON_TYPES + POSTGRES_TYPES
    elif "MariaDB" in execute(url, "SELECT version()")[0][0]:
        own = [("json", f"'{document}'", json.loads(document)), ("uuid", f"'{UID}'", UID), ("inet6", "'1::'", "1::")]
        types = COMMON_TYPES + MYSQL_TYPES + own
    else:
        types = [*COMMON_TYPES, *MYSQL_TYPES, ("json", f"'{document}'", json.loads(document))]
    columns = ", ".join(f"c{number} {kind}" for number, (kind, _, _) in enumerate(types))
    insert = f"INSERT INTO t VALUES (1, {', '.join(text for _, text, _ in types)})"
    expected = {"id": 1} | {f"c{number}": value for number, (_, _, value) in enumerate(types)}
    execute(url, *(f"CREATE TABLE {name} (id int PRIMARY KEY, {columns})" for name in ("t", "same")), insert)
    [copied] = task.snapshot()
    execute(url, "DELETE FROM t", insert)
    _, streamed = task.run(2)
    assert copied.data == expected
    assert streamed.data == expected
    assert copied.schema == streamed.schema
    assert rows(url) == [expected]
    for address, table in ((url, "same"), (url, "created"), (sqlite, "t")):
        write(address, [streamed], table=table)
    assert rows(url, "same") == [expected]
    if task.is_postgres:
        assert rows(url, "created") == [expected]


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_unchanged_large_values(postgres, sqlite, identity):
    task = started(postgres)
    execute(postgres, "ALTER TABLE t ADD big text", "ALTER TABLE t ALTER big SET STORAGE EXTERNAL")
    execute(postgres, f"ALTER TABLE t REPLICA IDENTITY {identity}", "UPDATE t SET big = repeat('x', 9000)")
    execute(postgres, "UPDATE t SET n = 2")
    assert [record.data["big"] for record in task.run(2)] == ["x" * 9000] * 2
    execute(postgres, "UPDATE t SET id = 2", "UPDATE t SET id = 3")
    write(sqlite, task.run(4))
    assert rows(sqlite) == rows(postgres)


def test_a_date_that_python_lacks_is_a_bad_record(postgres):
    execute(postgres, "CREATE TABLE t (day date PRIMARY KEY)", "INSERT INTO t VALUES ('0044-03-15 BC')")
    assert list(map(type, Capture(postgres).snapshot())) == [BadRecord]


def test_partitions_count_as_their_table(postgres):
    execute(postgres, TABLE[0] + " PARTITION BY RANGE (id)", "CREATE TABLE part PARTITION OF t DEFAULT", TABLE[1])
    task = Capture(postgres)
    assert summary(task.snapshot()) == [("create", 1)]
    execute(postgres, "UPDATE part SET n = 2")
    assert summary(task.run(1)) == [("update", 1)]


def test_the_slot_follows_committed_offsets_also_while_idle(postgres):
    def confirmed():
        return postgres_cdc.setup.parse_lsn(execute(postgres, f"SELECT confirmed_flush_lsn {OWN_SLOT}")[0][0])

    task = started(postgres)
    task.confirm_every(0)
    with task:
        [(end,)] = execute(postgres, "CREATE TABLE other AS SELECT 1", "SELECT pg_current_wal_flush_lsn()")
        task.until(lambda _: confirmed() >= postgres_cdc.setup.parse_lsn(end))
        execute(postgres, "DELETE FROM t")
        task.until(lambda _: any(hasattr(item, "data") for item in task.pending))
        for _ in range(10):
            next(task.batches)
    assert confirmed() <= postgres_cdc.setup.parse_lsn(task.context.offsets["stream"]["lsn"])
    assert summary(task.run(1)) == [("delete", 1)]


def test_transactions_arrive_in_commit_order(postgres):
    task = started(postgres)
    with closing(psycopg2.connect(postgres)) as slow:
        slow.cursor().execute("INSERT INTO t VALUES (2, 2)")
        execute(postgres, "INSERT INTO t VALUES (3, 3)")
        records = task.run(1)
        slow.commit()
    assert summary(records + task.run(1)) == [("create", 3), ("create", 2)]


@pytest.mark.parametrize("key", ["", "PRIMARY KEY DEFERRABLE"])
def test_a_table_without_replica_identity_is_left_alone(postgres, key):
    execute(postgres, f"CREATE TABLE t (id int {key}, n int)", TABLE[1])
    fails(Capture(postgres), "ALTER TABLE t REPLICA IDENTITY FULL")
    assert not execute(postgres, "UPDATE t SET n = 2", f"SELECT 1 {OWN_SLOT}")


def test_each_missing_right_comes_with_its_statement(postgres):
    execute(postgres, *TABLE, "CREATE USER reader PASSWORD 'secret'")
    task = Capture(postgres.replace("postgres@", "reader:secret@"))
    for start in ("ALTER ROLE", "GRANT SELECT", "CREATE PUBLICATION"):
        with pytest.raises(ConnectException, match=start) as caught:
            task.run()
        execute(postgres, start + str(caught.value).partition(start)[2])
    assert summary(task.snapshot()) == [("create", 1)]


@pytest.mark.system("postgres")
def test_wal_level_is_explained():
    server = Postgres()
    server.wal_level = "replica"
    with server:
        fails(Capture(server.url), "ALTER SYSTEM SET wal_level = logical")


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (f"SELECT pg_drop_replication_slot(slot_name) {OWN_SLOT}", "is gone"),
        (f"SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {OWN_SLOT}", "past the pipeline's"),
        (f"DROP TABLE t; {TABLE[0]}", "not in the publication"),
    ],
)
def test_lost_changes_are_explained(postgres, statement, message):
    task = started(postgres)
    execute(postgres, "DELETE FROM t", statement, TABLE[1])
    fails(task, message)
    assert summary(Capture(postgres).snapshot()) == [("create", 1)]


def test_a_slot_without_offsets_is_reported(postgres, caplog):
    started(postgres)
    assert "has no offsets" not in caplog.text
    assert summary(Capture(postgres).snapshot()) == [("create", 1)]
    assert "has no offsets" in caplog.text


def test_the_replica_role_turns_off_foreign_keys_in_the_target(postgres, postgres_server):
    target = postgres_server.create_database()
    for each in (postgres, target):
        execute(each, TABLE[0], "CREATE TABLE child (id int PRIMARY KEY REFERENCES t ON UPDATE CASCADE)")
    execute(postgres, TABLE[1], "INSERT INTO child VALUES (1)")
    task = Capture(postgres, ["child", "t"])
    records = task.snapshot()
    execute(postgres, "UPDATE t SET id = 2", "TRUNCATE t CASCADE", TABLE[1])
    write(target + "?options=-csession_replication_role=replica", records + task.run(7))
    assert (rows(target), rows(target, "child")) == (rows(postgres), [])


def test_an_invalidated_slot_is_explained(postgres):
    task = started(postgres)
    execute(postgres, "ALTER SYSTEM SET max_slot_wal_keep_size = 0", "SELECT pg_reload_conf()")
    try:
        statements = "SELECT pg_switch_wal()", "CHECKPOINT", f"SELECT wal_status {OWN_SLOT}"
        until(lambda: execute(postgres, *statements), lambda found: found == [("lost",)])
    finally:
        execute(postgres, "ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")
    fails(task, "max_slot_wal_keep_size")


@pytest.mark.parametrize(
    ("statements", "message"),
    [
        (["SET binlog_format = STATEMENT", "UPDATE t SET n = 2"], "binlog_format"),
        (["SET binlog_row_image = MINIMAL", "UPDATE t SET n = 2"], "binlog_row_image"),
        (["XA START 'a'", "DELETE FROM t", "XA END 'a'", "XA PREPARE 'a'", "XA ROLLBACK 'a'"], "XA transaction"),
    ],
)
def test_an_unreadable_binary_log_is_explained(mysql, statements, message):
    task = started(mysql)
    execute(mysql, *statements)
    fails(task, message)


def test_mysql_settings_rights_and_expired_logs_are_explained(mysql):
    execute(mysql, *TABLE, "CREATE USER reader IDENTIFIED BY 'secret'", "GRANT SELECT, LOCK TABLES ON * TO reader")
    task = Capture(mysql.replace("root@", "reader@"), password="secret")
    fails(task, "REPLICATION CLIENT")
    execute(mysql, "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader")
    task.snapshot()
    execute(mysql, "FLUSH BINARY LOGS", "DELETE FROM t")
    assert summary(task.run(1)) == [("delete", 1)]
    task.context.offsets["stream"]["file"] = "binlog.000000"
    fails(task, "is gone")
    execute(mysql, "SET GLOBAL binlog_row_metadata = MINIMAL")
    try:
        fails(task, "binlog_row_metadata=FULL")
    finally:
        execute(mysql, "SET GLOBAL binlog_row_metadata = FULL")
