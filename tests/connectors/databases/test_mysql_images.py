"""Rows from the binary log of tables with hidden columns, changed definitions and other forms of events."""

import pytest

from openmessaging.connectors.interface import BadRecord
from tests.connectors.databases.capturing import Capture, fails, started
from tests.connectors.databases.servers import execute
from tests.connectors.databases.tasks import rows
from tests.connectors.lazy import LazyModule

images = LazyModule("openmessaging.connectors.builtin.mysql.images")
tablemap = LazyModule("openmessaging.connectors.builtin.mysql.tablemap")


@pytest.fixture
def mariadb(mysql, mysql_server):
    if not mysql_server.is_mariadb:
        pytest.skip("a feature of MariaDB")
    return mysql


@pytest.fixture
def oracle(mysql, mysql_server):
    if mysql_server.is_mariadb:
        pytest.skip("a feature of MySQL")
    return mysql


def follow(url, create, *statements, left_out=()):
    """The changes by statements to a table with one row, after checking that they lead to the table's rows."""
    execute(url, *create, "INSERT INTO t (id, n) VALUES (1, 1)")
    task = Capture(url)
    [first] = task.snapshot()
    execute(url, *statements, "INSERT INTO t (id, n) VALUES (99, 99)")
    with task:
        records = task.until(lambda found: found and found[-1].data["id"] == 99)
    copy = [first.data]
    for record in records:
        assert (record.schema, record.key_schema) == (first.schema, first.key_schema)
        if record.operation == "delete":
            copy.remove(record.data)
        elif record.operation == "update":
            copy = [record.data if record.key.items() <= row.items() else row for row in copy]
        else:
            copy.append(record.data)
    assert sorted(map(repr, copy)) == sorted(repr({name: row[name] for name in first.data}) for row in rows(url))
    assert first.data.keys() | set(left_out) == rows(url)[0].keys()
    return records[:-1]


CHANGES = "UPDATE t SET n = 2", "INSERT INTO t (id, n) VALUES (2, 3)", "DELETE FROM t WHERE id = 1"


@pytest.mark.parametrize(
    "columns",
    [
        "id int, a int INVISIBLE DEFAULT 7, n int",
        "id int NOT NULL UNIQUE, n int",
        "id int, n int, a varchar(9) DEFAULT 'abc', PRIMARY KEY (a(2), id)",
        "id int, n int, my_row_id int, row_start timestamp(6) NULL, row_end timestamp(6) NULL, `é``%` int",
    ],
)
def test_the_log_has_the_columns_and_key_of_the_snapshot(mysql, columns):
    follow(mysql, [f"CREATE TABLE t ({columns})"], *CHANGES)


@pytest.mark.parametrize("key", ["", ", PRIMARY KEY (n, id)"])
def test_generated_columns_are_right_or_are_said_to_be_left_out(mysql, key, caplog):
    generated = "v int AS (n + 1) VIRTUAL, s int AS (n + 2) STORED, t text AS (CONCAT(n, 'x')) VIRTUAL"
    records = follow(mysql, [f"CREATE TABLE t (id int, n int, {generated}, z int {key})"], *CHANGES, left_out="vst")
    assert ("v" in records[0].data) != ("(v, s, t) are not captured" in caplog.text)


def test_the_column_behind_a_long_unique_index_is_left_out(mariadb):
    follow(mariadb, ["CREATE TABLE t (id int, n int, url text, UNIQUE (url), DB_ROW_HASH_1 int)"], *CHANGES)


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
@pytest.mark.parametrize(
    "period", ["", ", a timestamp(6) AS ROW START, z timestamp(6) AS ROW END INVISIBLE, PERIOD FOR SYSTEM_TIME (a, z)"]
)
def test_the_history_of_a_versioned_table_is_left_out(mariadb, key, period):
    create = f"CREATE TABLE t (id int {key}, n int {period}) WITH SYSTEM VERSIONING"
    follow(
        mariadb,
        [create],
        *CHANGES,
        "REPLACE INTO t (id, n) VALUES (2, 4)",
        "UPDATE t SET id = 5",
        "DELETE HISTORY FROM t",
    )


@pytest.mark.parametrize(
    ("definition", "message"),
    [
        (
            "a bigint unsigned AS ROW START, z bigint unsigned AS ROW END, PERIOD FOR SYSTEM_TIME (a, z)) "
            "WITH SYSTEM VERSIONING",
            "versioned by transaction ids",
        ),
        ("a date, z date, PERIOD FOR p (a, z), PRIMARY KEY (id, p WITHOUT OVERLAPS))", "WITHOUT OVERLAPS"),
    ],
)
def test_a_table_that_cannot_be_followed_is_refused(mariadb, definition, message):
    execute(mariadb, f"CREATE TABLE t (id int, {definition}")
    fails(Capture(mariadb), message)


@pytest.mark.parametrize("shown", ["ON", "OFF"])
def test_a_generated_key_is_read_if_the_server_shows_it(oracle, shown):
    setting = "SET GLOBAL show_gipk_in_create_table_and_information_schema"
    create = "CREATE TABLE t (id int, n int, j json, KEY ((n + 1)), KEY ((CAST(j AS unsigned ARRAY))))"
    execute(oracle, f"{setting} = {shown}")
    try:
        records = follow(oracle, ["SET sql_generate_invisible_primary_key = ON", create], *CHANGES)
    finally:
        execute(oracle, f"{setting} = DEFAULT")
    assert records[0].key == ({"my_row_id": 1} if shown == "ON" else None)


def test_partial_updates_of_json_are_applied(oracle):
    document = '{"bb": [1, 2, 3, {"a b": "long enough", "é\\\\"": 1}], "c": "some text", "pad": "%s"}' % ("x" * 200)
    updates = [
        "JSON_SET(j, '$.c', 'other', '$.bb[0]', 19.95)",
        """JSON_REPLACE(j, '$.bb[last]."a b"', 'short', '$.bb[last-1]', null, '$.c[0]', 'x')""",
        """JSON_REMOVE(j, '$.bb[1]', '$.c', '$.bb[2]."é\\\\""')""",
        "JSON_SET(j, '$.a', JSON_ARRAY(1), '$.bb[9]', true, '$.bb[last-7]', 0)",
    ]
    create = "CREATE TABLE t (id int, n int, before_it json, j json, k json)"
    changes = [f"UPDATE t SET j = {update}, k = JSON_SET(k, '$.c', {number})" for number, update in enumerate(updates)]
    follow(
        oracle,
        [create],
        f"UPDATE t SET j = '{document}', k = j",
        "SET binlog_row_value_options = PARTIAL_JSON",
        *changes,
    )
    file = execute(oracle, "SHOW BINARY LOGS")[-1][0]
    assert "Update_rows_partial" in {event[2] for event in execute(oracle, f"SHOW BINLOG EVENTS IN '{file}'")}


def test_compressed_rows_are_read(mariadb):
    execute(mariadb, "SET GLOBAL log_bin_compress = ON")
    try:
        create = f"CREATE TABLE t (id int, n int, long_text varchar(999) DEFAULT '{'x' * 999}')"
        follow(mariadb, [create], *CHANGES)
    finally:
        execute(mariadb, "SET GLOBAL log_bin_compress = DEFAULT")


def test_older_changes_keep_the_types_and_the_key_that_they_had(mysql):
    columns = "id int PRIMARY KEY, paid varchar(9), doc text, kind enum('a', 'b'), gone date, size int unsigned"
    execute(mysql, f"CREATE TABLE t ({columns})")
    task = Capture(mysql)
    task.snapshot()
    execute(
        mysql,
        "INSERT INTO t VALUES (1, 'yes', 'no JSON', 'a', '2001-02-03', 4294967295)",
        "UPDATE t SET paid = '1', doc = '[]', size = 1",
        "ALTER TABLE t MODIFY paid int, MODIFY doc json, MODIFY kind enum('b', 'a'), DROP gone, MODIFY size int, "
        "DROP PRIMARY KEY, ADD PRIMARY KEY (paid)",
        "UPDATE t SET size = -1",
    )
    first, _, last = task.run(3)
    assert list(map(str, first.data.values())) == ["1", "yes", "no JSON", "a", "2001-02-03", "4294967295"]
    assert (first.key, last.key) == ({"id": 1}, {"paid": 1})
    assert last.data == {"id": 1, "paid": 1, "doc": [], "kind": "a", "size": -1}


def test_a_value_that_cannot_be_read_fails_only_its_row(mysql):
    task = started(mysql)
    half_a_character = "INSERT INTO t VALUES (2, 2, x'd800'), (3, 3, 'a')"
    execute(mysql, "ALTER TABLE t ADD word varchar(3) CHARSET ucs2", half_a_character)
    bad, good = task.run(2)
    assert isinstance(bad, BadRecord)
    assert "column 'word'" in str(bad.error)
    assert good.data["word"] == "a"


TABLE_MAP = bytes(8) + b"\x01d\0\x01t\0" + b"\x02\x03\x0f" + b"\x02\x09\x00" + b"\x03"
"""d.t, with an INT and a VARBINARY(9)."""
METADATA = b"\x01\x01\x00" + b"\x02\x01\x3f" + b"\x04\x04\x01a\x01b"
INSERT = bytes(8) + b"\x02\x03" + b"\x00" + b"\xff\xff\xff\xff" + b"\x02hi"


def test_a_description_that_is_cut_or_unknown_is_unreadable():
    whole = TABLE_MAP + METADATA
    assert [column.name for column in tablemap.parse(whole + b"\x63\x01x", False).columns] == ["a", "b"]
    for body in [*(whole[:size] for size in range(14, len(whole))), whole.replace(b"\x03\x0f", b"\x03\x63")]:
        with pytest.raises(tablemap.Unreadable, match=r"d\.t"):
            tablemap.parse(body, False)


def test_rows_that_are_cut_or_of_another_table_are_unreadable():
    decoder = images.RowDecoder(tablemap.parse(TABLE_MAP + METADATA, False), images.Definition(), {})
    assert decoder.changes(23, INSERT) == [(None, {"a": -1, "b": b"hi"})]
    for body in [*(INSERT[:size] for size in range(11, len(INSERT))), INSERT.replace(b"\x02\x03", b"\x03\x07")]:
        with pytest.raises(tablemap.Unreadable, match="unknown format"):
            decoder.changes(23, body)
