"""After an ALTER TABLE on MySQL or MariaDB, a copy has the database's rows, or says that it may not."""

import random
import subprocess
import sys
import time

import pytest

import openmessaging.blocking as oms
from openmessaging.connectors.captured import COLUMNS, UNLOGGED
from openmessaging.connectors.interface import Checkpoint, ConnectException, RetriableException
from openmessaging.connectors.manifest import MANIFESTS
from openmessaging.connectors.recopy import RECOPY, SNAPSHOT
from tests.connectors.databases.capturing import Capture
from tests.connectors.databases.servers import execute
from tests.connectors.databases.tasks import rows, write
from tests.connectors.lazy import LazyModule

capturing = LazyModule("tests.streaming.capturing")
windows = LazyModule("tests.streaming.windows.harness")
streaming = LazyModule("openmessaging.streaming")

TABLE = """CREATE TABLE t (id int {}, a int, b int unsigned, name varchar(10), price decimal(6,2),
    kind enum('x','y'), seen datetime, doc json, gap int, touched int NOT NULL DEFAULT 0) CHARSET utf8mb4"""
ROWS = "INSERT INTO t VALUES " + ", ".join(
    f"({n}, {n + 10}, {n + 20}, 'né {n}  ', {n}.25, 'y', '2020-01-02 03:04:05', '[{n}]', NULL, {n})" for n in range(4)
)
SWAP = "RENAME COLUMN a TO b, RENAME COLUMN b TO a"
# Each is one or more statements. The source reads them only when all have run.
FOLLOWED = {
    "longer varchar": "MODIFY name varchar(300)",
    "varchar to text": "MODIFY name text; MODIFY name longtext",
    "bigint": "MODIFY a bigint, MODIFY b bigint",
    "unsigned bigint": "MODIFY b bigint unsigned",
    "bigint key": "MODIFY id bigint NOT NULL",
    "wider decimal": "MODIFY price decimal(12,4)",
    "finer time": "MODIFY seen datetime(6)",
    "appended member": "MODIFY kind enum('x','y','z')",
    "inserted member": "MODIFY kind enum('z','y','x')",
    "comment": "MODIFY a int COMMENT 'not null, default 3', MODIFY doc json COMMENT 'x', COMMENT 'drop a'",
    "index": "ADD INDEX i (a), ADD CONSTRAINT u UNIQUE (b); DROP INDEX i",
    "default": "ALTER a SET DEFAULT 3, MODIFY seen datetime DEFAULT now() ON UPDATE now(); ALTER a DROP DEFAULT",
    "nullability": "MODIFY a int NOT NULL; MODIFY a int NULL",
    "order": "MODIFY price decimal(6,2) FIRST, CHANGE a a int AFTER name",
    "collation": "MODIFY name varchar(10) COLLATE utf8mb4_bin",
    "rebuild": "ENGINE=InnoDB, ALGORITHM=COPY",
    "drop": "DROP a",
    "rename": "RENAME COLUMN A TO `c ü`",
    "rename and widen": "CHANGE price cost decimal(9,3)",
    "rename json": "RENAME COLUMN doc TO body",
    "rename key": "RENAME COLUMN id TO nr",
    "case": "CHANGE name Name varchar(10)",
    "chain": "RENAME COLUMN a TO c; RENAME COLUMN c TO d",
    "there and back": "RENAME COLUMN id TO c; RENAME COLUMN c TO id",
    "swap": SWAP,
    "swap in steps": "RENAME COLUMN a TO c; RENAME COLUMN b TO a; RENAME COLUMN c TO b",
    "swap with key": "CHANGE id a int NOT NULL, CHANGE a id int",
    "rename and add": "RENAME COLUMN a TO c, ADD a int DEFAULT 7",
    "replace": "ADD c int DEFAULT 7; DROP a; RENAME COLUMN c TO a",
    "add null": "ADD c int, ADD d timestamp NULL, ADD e json DEFAULT NULL",
    "add numbers": """ADD (c int NOT NULL DEFAULT -1, d decimal(5,2) DEFAULT 1.5), ADD e bool DEFAULT TRUE,
        ADD f double DEFAULT 1e-3, ADD g bigint unsigned DEFAULT '7', ADD h bit DEFAULT b'1', ADD i float DEFAULT 2""",
    "add texts": r"""ADD c varchar(20) DEFAULT 'it''s é\n\\\_', ADD d char(4) DEFAULT 'a ' FIRST,
        ADD e enum('p','q') DEFAULT 'q', ADD f text DEFAULT ('x'), ADD g json DEFAULT ('[]')""",
    "add times": """ADD c date DEFAULT '2020-02-03', ADD d datetime(3) DEFAULT '2020-02-03 04:05:06.7',
        ADD e time(2) DEFAULT '01:02:03'""",
    "add implicit": """ADD c int NOT NULL, ADD d text NOT NULL, ADD e enum('p','q') NOT NULL, ADD f blob NOT NULL,
        ADD g decimal(4,1) NOT NULL, ADD h set('p') NOT NULL, ADD i time NOT NULL""",
    "add and change": "ADD c decimal(3,1) DEFAULT 1; ALTER c SET DEFAULT 2; CHANGE c d decimal(6,3) DEFAULT 3",
    # These are as Alembic writes them.
    "add_column": "ADD COLUMN c INTEGER NOT NULL DEFAULT '0'; ADD COLUMN d BOOL NOT NULL DEFAULT false",
    "alter_column": "CHANGE name title VARCHAR(10) NULL; MODIFY price NUMERIC(10, 2) NOT NULL COMMENT 'net'",
}
NEED_A_COPY = {
    "narrower decimal": "MODIFY price decimal(6,1)",
    "shorter varchar": "SET sql_mode = ''; MODIFY name varchar(3)",
    "narrower and wider": "MODIFY price decimal(6,0); MODIFY price decimal(6,2)",
    "varchar to char": "MODIFY name char(10)",
    "other type": "MODIFY seen date",
    "removed member": "SET sql_mode = ''; MODIFY kind enum('x','z')",
    "nulls to zeros": "SET sql_mode = ''; MODIFY gap int NOT NULL",
    "table's charset": "SET sql_mode = ''; DEFAULT CHARSET ascii; MODIFY name varchar(20)",
    "convert": "CONVERT TO CHARACTER SET latin1",
    "auto_increment": "MODIFY a int AUTO_INCREMENT UNIQUE",
    "expression": "ADD c int DEFAULT (a + 1)",
    "now": "ADD c datetime DEFAULT CURRENT_TIMESTAMP",
    "time zone": "SET time_zone = '+08:00'; ADD c timestamp NULL DEFAULT '2020-01-01 00:00:00'",
    "rounded default": "ADD c int DEFAULT 1.5",
    "client's charset": "SET NAMES latin1; ADD c varchar(5) DEFAULT 'é'",
    "generated": "ADD c int AS (a + 1) STORED",
    "drop and add": "DROP a; ADD a int",
    "drop and add at once": "DROP a, ADD a int",
    "other key": "DROP PRIMARY KEY, ADD PRIMARY KEY (a)",
    "not logged": "SET sql_log_bin = 0; ADD c int DEFAULT 1",
}
DJANGO = """
import sys, datetime, decimal, django, pymysql, sqlalchemy
from django.conf import settings

pymysql.install_as_MySQLdb()
url = sqlalchemy.make_url(sys.argv[1])
login = {"NAME": url.database, "USER": url.username, "PASSWORD": url.password or "", "HOST": url.host, "PORT": url.port}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.mysql", **login}})
django.setup()
from django.db import connection, migrations, models

state = migrations.state.ProjectState()
fields = [("id", models.IntegerField(primary_key=True)), ("a", models.IntegerField(null=True))]
fields += [("b", models.IntegerField(null=True)), ("name", models.CharField(max_length=10, null=True))]
migrations.CreateModel("t", fields, {"db_table": "t"}).state_forwards("shop", state)
added = [
    models.BooleanField(default=True),
    models.CharField(max_length=9, default="né'w"),
    models.TextField(blank=True),
    models.PositiveIntegerField(default=3),
    models.FloatField(default=0.1),
    models.DecimalField(max_digits=5, decimal_places=2, default=decimal.Decimal("1.5")),
    models.DateTimeField(auto_now_add=True),
    models.DateField(default=datetime.date(2020, 1, 2)),
    models.JSONField(default=dict),
    models.UUIDField(default="12345678123446788234567812345678"),
    models.IntegerField(db_default=4),
    models.ForeignKey("shop.t", models.CASCADE, null=True),
]
migration = migrations.Migration("second", "shop")
migration.operations = [
    migrations.AlterField("t", "id", models.BigIntegerField(primary_key=True)),
    *(migrations.AddField("t", f"new{number}", field) for number, field in enumerate(added)),
    migrations.AlterField("t", "name", models.CharField(max_length=50, default="", db_comment="x", db_index=True)),
    migrations.RenameField("t", "a", "amount"),
    migrations.RemoveField("t", "b"),
]
with connection.schema_editor() as editor:
    migration.apply(state, editor)
"""


@pytest.fixture
def mq(tmp_path):
    with oms.connect(tmp_path / "store", {"flush": "never"}) as opened:
        yield opened


class Copy:
    """A captured table. Each `read` is a new run of the source."""

    def __init__(self, url, key="PRIMARY KEY"):
        execute(url, TABLE.format(key), ROWS, "CREATE TABLE mark (id int)")
        self.url = url
        self.task = Capture(url, ["mark", "t"])
        self.records = self.task.snapshot()

    def alter(self, text):
        statements = [each if each.startswith("SET") else f"ALTER TABLE t {each}" for each in text.split("; ")]
        execute(self.url, *statements)

    def touch(self, row):
        execute(self.url, f"UPDATE t SET touched = touched + 10 WHERE touched % 10 = {row}")

    def read(self):
        execute(self.url, "INSERT INTO mark VALUES (1)")
        with self.task:
            self.records += self.task.until(lambda records: records and records[-1].extensions["table"] == "mark")[:-1]

    def migrate(self, text):
        """Leave one row as the snapshot had it, and change the others before and after a migration."""
        self.touch(1)
        self.alter(text)
        self.read()
        self.touch(2)
        execute(self.url, "DELETE FROM t WHERE touched = 3")
        self.read()

    def send(self, mq, **definition):
        offsets = self.task.context.offsets.items()
        noted = [
            Checkpoint(*each)
            for each in offsets
            if each[0].startswith((COLUMNS, SNAPSHOT, UNLOGGED)) and each[0].endswith(".t")
        ]
        capturing.pipe(mq, self.records + noted, **definition)
        self.records = []

    def check(self, mq, caplog):
        """Compare the queue with a new snapshot."""
        self.send(mq)
        found = capturing.rows(mq)
        assert not [text for text in caplog.messages if "recopy" in text or "next change" in text]
        assert not self.task.context.skipped

        with oms.connect(f"{mq.url}-{len(execute(self.url, 'SELECT * FROM mark'))}", {"flush": "never"}) as fresh:
            capturing.store(fresh, Capture(self.url).snapshot())
            assert found == capturing.rows(fresh)


def complaint(mq, caplog, query="select * from q"):
    caplog.clear()
    try:
        streaming.sql(mq, query)
    except oms.OMSRuntimeException as refusal:
        return caplog.text + str(refusal)
    return caplog.text


@pytest.mark.parametrize("kind", FOLLOWED)
def test_a_migration_is_followed(mysql, mq, caplog, kind):
    copy = Copy(mysql)
    copy.migrate(FOLLOWED[kind])
    copy.check(mq, caplog)


@pytest.mark.parametrize("kind", NEED_A_COPY)
def test_a_migration_that_changes_values_asks_for_a_copy(mysql, mq, caplog, kind):
    copy = Copy(mysql)
    copy.migrate(NEED_A_COPY[kind])
    copy.send(mq)
    assert copy.task.context.skipped
    assert "recopy" in complaint(mq, caplog)


@pytest.mark.parametrize(
    ("statement", "is_followed"),
    [
        ("ADD IF NOT EXISTS a int DEFAULT 5, DROP IF EXISTS z, MODIFY IF EXISTS y int", True),
        ("SET binlog_alter_two_phase = ON; " + SWAP + ", ALGORITHM=COPY", True),
        ("SET STATEMENT sql_mode = '' FOR ALTER TABLE t MODIFY gap int NOT NULL", False),
        ("SET sql_mode = 'EMPTY_STRING_IS_NULL'; ADD c varchar(3) DEFAULT ''", False),
        ("ADD c int DEFAULT 1, ALTER c SET DEFAULT 2", False),
        ("DROP a, ADD IF NOT EXISTS a int DEFAULT 5", False),
    ],
)
def test_the_syntax_of_mariadb(mysql, mysql_server, mq, caplog, statement, is_followed):
    if not mysql_server.is_mariadb:
        pytest.skip("needs MariaDB")
    copy = Copy(mysql)
    copy.migrate(statement)
    if is_followed:
        copy.check(mq, caplog)
    else:
        assert copy.task.context.skipped


def test_a_migration_of_django_is_followed(mysql, mq, caplog):
    copy = Copy(mysql)
    subprocess.run([sys.executable, "-c", DJANGO, mysql], check=True)
    copy.touch(1)
    copy.read()
    copy.check(mq, caplog)


@pytest.mark.parametrize("kind", ["add numbers", "add implicit", "bigint"])
def test_a_table_without_a_key(mysql, mq, caplog, kind):
    copy = Copy(mysql, key="")
    copy.migrate(FOLLOWED[kind])
    copy.check(mq, caplog)


def test_a_statement_that_a_restart_reads_again_counts_once(mysql, mq, caplog):
    copy = Copy(mysql)
    for _ in range(3):
        copy.alter(SWAP)
    [name] = [each for each in copy.task.context.offsets if each.startswith(COLUMNS) and each.endswith(".t")]
    with copy.task:
        copy.task.until(lambda _: len(copy.task.context.offsets[name].get("migrations", ())) == 2)
    copy.touch(1)
    copy.read()
    copy.check(mq, caplog)


def test_migrations_go_on_after_a_new_copy(mysql, mq, caplog):
    copy = Copy(mysql)
    copy.migrate(f"{SWAP}, RENAME COLUMN id TO nr")
    copy.check(mq, caplog)
    copy.task.context.commit({f"{SNAPSHOT}{mysql.rpartition('/')[2]}.t": {RECOPY: True}})
    copy.records += copy.task.snapshot()
    copy.migrate(SWAP)
    copy.check(mq, caplog)


def test_a_pipeline_of_an_earlier_release_does_not_judge_by_the_catalog_of_today(mysql):
    copy = Copy(mysql)
    context = copy.task.context
    context.offsets = {name: offset for name, offset in context.offsets.items() if not name.startswith(COLUMNS)}
    copy.migrate("MODIFY price decimal(6,1)")
    copy.migrate("MODIFY price decimal(9,1)")
    assert sum(context.skipped.values()) == 1


def test_a_row_keeps_its_message_key_so_that_compaction_removes_it(mysql, mq, caplog):
    mq.resource_manager().create_queue("q", 3, compact=True)
    copy = Copy(mysql)
    copy.migrate("RENAME COLUMN id TO nr")
    copy.check(mq, caplog)
    keys = streaming.sql(mq, "select _key from q order by nr")["_key"].to_pylist()
    assert keys == ['{"id":0}', '{"id":1}', '{"id":2}']


@pytest.mark.parametrize("kind", ["swap", "add numbers", "rename", "drop", "collation"])
def test_a_query_warns_until_a_change_tells_the_migration(mysql, mq, caplog, kind):
    copy = Copy(mysql)
    copy.alter(FOLLOWED[kind])
    copy.read()
    copy.send(mq)
    assert "next change" in complaint(mq, caplog)

    caplog.clear()
    copy.touch(1)
    copy.read()
    copy.check(mq, caplog)


def test_a_query_without_a_manifest_warns_too(mysql, mq, caplog):
    copy = Copy(mysql)
    copy.alter(SWAP)
    copy.read()
    copy.send(mq)
    mq.resource_manager().delete_queue(MANIFESTS)
    assert "next change" in complaint(mq, caplog)


def test_strict_mode_refuses_nulls_without_transactions_too(mysql):
    execute(mysql, "CREATE TABLE t (n int) ENGINE=MyISAM", "INSERT INTO t VALUES (1), (NULL)")
    with pytest.raises(Exception, match=r"Data truncated|Invalid use of NULL"):
        execute(mysql, "SET sql_mode = 'STRICT_TRANS_TABLES'", "ALTER TABLE t MODIFY n int NOT NULL")


def test_a_list_of_migrations_that_grows_too_long_asks_for_a_copy(mysql, caplog):
    copy = Copy(mysql)
    copy.migrate(f"ADD c varchar(6000) DEFAULT '{random.Random(1).randbytes(3000).hex()}'")
    assert "more often than its changes can tell" in caplog.text


@pytest.mark.parametrize(
    "transform",
    [
        {"type": "mask_field", "fields": ["a", "b"]},
        {"type": "mask_field", "fields": ["c"]},
        {"type": "filter", "keep": "data.a > `10`"},
        {"type": "hoist_field", "field": "row"},
    ],
)
def test_a_transform_of_a_migrated_column_asks_for_a_copy(mysql, mq, caplog, transform):
    copy = Copy(mysql)
    copy.migrate(f"{SWAP}, ADD c int DEFAULT 7")
    copy.send(mq, transforms=[transform])
    assert "transform" in complaint(mq, caplog, "select count(*) from q")


def test_a_transform_of_another_column_does_no_harm(mysql, mq, caplog):
    copy = Copy(mysql)
    copy.migrate(f"{SWAP}, ADD c int DEFAULT 7")
    copy.send(mq, transforms=[{"type": "mask_field", "fields": ["name"]}])
    found = streaming.sql(mq, "select a, b, c from q order by id").to_pylist()
    assert [tuple(row.values()) for row in found] == execute(mysql, "select a, b, c from t order by id")
    assert not caplog.messages


def test_other_sinks_warn_once(mysql, mq, caplog):
    copy = Copy(mysql)
    copy.migrate(FOLLOWED["rename json"])
    copy.send(mq, sink=lambda records: None)
    assert caplog.text.count("were renamed, added or dropped (body, doc)") == 1


def test_the_sql_sink_renames_and_fills_columns(mysql_server, url, caplog):
    copy = Copy(mysql_server.create_database())
    copy.migrate("RENAME COLUMN id TO nr, RENAME COLUMN a TO z; RENAME COLUMN z TO y")
    copy.migrate(FOLLOWED["add numbers"] + ", ADD j varchar(5) DEFAULT 'a''b', ADD k date DEFAULT '2020-01-02'")
    write(url, copy.records[:-1])
    write(url, copy.records[-1:])
    write(url, Capture(copy.url).snapshot(), table="fresh")
    assert capturing.ordered(rows(url)) == capturing.ordered(rows(url, "fresh"))
    assert not caplog.messages


@pytest.mark.parametrize(("kind", "table"), [("swap", "{table}"), ("replace", "{table}"), ("add numbers", "shared")])
def test_the_sql_sink_warns_of_what_it_does_not_follow(mysql, sqlite, caplog, kind, table):
    copy = Copy(mysql)
    copy.migrate(FOLLOWED[kind])
    write(sqlite, copy.records, table=table)
    assert "may lack columns that were renamed or added" in caplog.text


@pytest.mark.parametrize("is_repeat", [True, False], ids=["after a crash", "from a slower partition"])
def test_the_sql_sink_takes_changes_from_before_a_migration(mysql_server, url, caplog, is_repeat):
    copy = Copy(mysql_server.create_database())
    copy.migrate("RENAME COLUMN id TO nr, RENAME COLUMN a TO z, ADD c decimal(4,1) DEFAULT 7")
    copy.migrate("RENAME COLUMN z TO y, RENAME COLUMN c TO d")
    write(url, Capture(copy.url).snapshot(), table="fresh")

    if is_repeat:
        runs = [copy.records[start:] for start in (0, 0, 4, 5)]
    else:
        runs = [[each for each in copy.records if row in each.key.values()] for row in (2, 0, 1, 3)]
    for records in runs:
        write(url, records)
    assert capturing.ordered(rows(url)) == capturing.ordered(rows(url, "fresh"))
    assert not caplog.messages


def test_the_sql_sink_does_not_rename_the_columns_of_a_later_copy(mysql, sqlite):
    copy = Copy(mysql)
    copy.migrate("RENAME COLUMN a TO z")
    write(sqlite, copy.records)

    copy.alter("RENAME COLUMN z TO a")
    records = Capture(mysql).snapshot()
    for record in records:
        record.born = int(time.time() * 1000)
    write(sqlite, records)
    assert [row["a"] for row in rows(sqlite)] == [10, 11, 12]


def test_a_pipeline_that_sends_its_changes_again_leaves_the_sql_sink_right(mysql, mq, sqlite):
    mq.resource_manager().create_queue("q", 3)
    copy = Copy(mysql)
    copy.migrate("RENAME COLUMN id TO nr, RENAME COLUMN a TO z, ADD c int DEFAULT 7")
    for records in (copy.records, copy.records[4:]):
        capturing.pipe(mq, records, sink={"type": "sql", "url": sqlite})

    write(sqlite, Capture(mysql).snapshot(), table="fresh")
    assert capturing.ordered(rows(sqlite)) == capturing.ordered(rows(sqlite, "fresh"))


@pytest.mark.parametrize("statement", [SWAP, "ADD c int DEFAULT 7", "DROP a, ALGORITHM=COPY"])
def test_a_snapshot_does_not_lock_a_table_longer_than_it_must(mysql, mysql_server, statement):
    execute(mysql, TABLE.format("PRIMARY KEY"), ROWS)
    for name in ("done", "busy"):
        execute(mysql, f"CREATE TABLE {name} (id int PRIMARY KEY)", f"INSERT INTO {name} VALUES (1)")

    with Capture(mysql, ["done", "busy", "t"]) as task:
        task.take(2)
        execute(mysql, "SET lock_wait_timeout = 1", f"ALTER TABLE t {statement}")
        if not mysql_server.is_mariadb:
            execute(mysql, "SET lock_wait_timeout = 1", "ALTER TABLE done ADD n int")
        with pytest.raises(RetriableException, match="altered before the snapshot had reached it"):
            task.take(1)

    assert [each.data for each in task.snapshot()] == [each.data for each in Capture(mysql).snapshot()]


def test_a_snapshot_keeps_its_view_when_it_releases_a_lock(mysql):
    execute(mysql, TABLE.format("PRIMARY KEY AUTO_INCREMENT"), "CREATE TABLE done AS SELECT 1 AS id")
    execute(mysql, "INSERT INTO t (a) VALUES (1)")
    with Capture(mysql, ["done", "t"]) as task:
        task.take(1)
        execute(mysql, "UPDATE t SET a = 2", "INSERT INTO t (a) VALUES (3)")
        assert [each.data["a"] for each in task.take(3)] == [1, 2, 3]


def mask(*fields, **settings):
    return {"type": "mask_field", "fields": list(fields), **settings}


@pytest.mark.parametrize(
    "transforms",
    [
        [mask("name")],
        [{"type": "replace_field", "exclude": ["name"]}],
        [{"type": "change_case", "to": "pascal"}, mask("Name")],
        [{"type": "replace_field", "rename": {"name": "who"}}, mask("who")],
        [{"type": "hoist_field", "field": "row"}, mask("row.name")],
    ],
)
def test_a_rename_does_not_reveal_a_hidden_column(mysql, mq, transforms):
    copy = Copy(mysql)
    copy.migrate("RENAME COLUMN name TO c; RENAME COLUMN c TO title")
    with pytest.raises(ConnectException, match=r"'name' of .* was renamed to 'title'"):
        copy.send(mq, transforms=transforms)
    assert "né" not in str([each.json() for each in windows.messages(mq, "q")])


@pytest.mark.parametrize(
    "transforms",
    [
        [mask("name", "title")],
        [{"type": "replace_field", "rename": {"title": "name"}}, mask("name")],
        [mask("name"), {"type": "replace_field", "include": ["id", "name"]}],
    ],
)
def test_a_renamed_column_that_stays_hidden_stops_nothing(mysql, mq, transforms):
    copy = Copy(mysql)
    copy.migrate("RENAME COLUMN name TO title")
    copy.send(mq, transforms=transforms)
    sent = [each.json() for each in windows.messages(mq, "q")]
    assert len(sent) == 7
    assert "né" not in str(sent)


@pytest.mark.parametrize("transform", [{"type": "filter", "keep": "data.a != `12`"}, lambda record: record])
def test_a_rename_that_may_mislead_a_filter_or_function_is_logged(mysql, mq, caplog, transform):
    copy = Copy(mysql)
    copy.migrate("RENAME COLUMN a TO z")
    copy.send(mq, transforms=[transform])
    assert caplog.text.count("hides values or rows by the old name") == 1


@pytest.mark.parametrize("statement", ["RENAME COLUMN a TO z, RENAME COLUMN id TO nr", f"{SWAP}; CHANGE b z int"])
def test_an_open_window_follows_a_rename(mysql, mq, statement):
    mq.resource_manager().create_queue("q", 1, retention="keep")
    copy = Copy(mysql)
    copy.send(mq)
    with windows.opened(mq, windows.define("q", time="seen", size=60, sql="select sum(a)::int n from q")) as job:
        windows.catch_up(job)

    copy.migrate(statement)
    copy.send(mq)
    with windows.opened(mq, windows.define("q", time="seen", size=60, sql="select sum(z)::int n from q")) as job:
        windows.flush(job)
    assert [(each["n"],) for each in windows.results(mq)] == execute(mysql, "SELECT sum(z) FROM t")
    assert not windows.messages(mq, "out.late")


def test_the_lookup_of_a_running_window_follows_a_rename(mysql, mq):
    mq.resource_manager().create_queue("in", 1, retention="keep")
    copy = Copy(mysql)
    copy.send(mq)
    with windows.opened(mq, windows.define(size=1, tables=["q"], sql='select sum(a)::int n from "in", q')) as job:
        mq.send("in", {"t": 0})
        mq.send("in", {"t": 1_000})
        windows.catch_up(job)

        copy.migrate(f"{SWAP}, RENAME COLUMN id TO nr")
        copy.send(mq)
        windows.flush(job)
    assert [each["n"] for each in windows.results(mq)] == [10 + 11 + 12 + 13, 20 + 21 + 22]
