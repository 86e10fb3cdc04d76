"""`oms connect verify` and `recopy`."""

import asyncio
import itertools
import json

import pytest

import openmessaging as oms
from openmessaging.connectors import Pipeline, recopy
from openmessaging.connectors.interface import ConnectException
from openmessaging.connectors.worker import Connect, State, Worker
from openmessaging.model.errors import OMSRuntimeException
from tests.cli.conftest import oms_cli  # noqa: F401 - a fixture
from tests.connectors.databases.capturing import TABLE
from tests.connectors.databases.servers import MYSQL, POSTGRES, execute, select
from tests.connectors.databases.tasks import Task, sql, write
from tests.connectors.lazy import LazyModule
from tests.waiting import until_async

comparing = LazyModule("openmessaging.connectors.builtin.verify.compare")
database = LazyModule("openmessaging.connectors.builtin.sql.database")
exact = LazyModule("openmessaging.connectors.builtin.verify.exact")


@pytest.fixture
def copy(tmp_path):
    return f"sqlite:///{tmp_path}/copy.db"


def definition(url, copy, tables=("t",), sink=(), **more):
    kind = {"postgresql": "postgres_cdc", "mysql": "mysql_cdc", "sqlite": "sql"}[url.partition(":")[0]]
    source = {"type": kind, "url": url, **({"table": tables[0]} if kind == "sql" else {"tables": list(tables)})}
    name = url.rpartition("/")[2].replace(".", "-")
    return {"name": name, "source": source, "sink": {"type": "sql", "url": copy, **dict(sink)}, **more}


def verify(pipeline, *tables, meanwhile=lambda: None, wait=0, **options):
    """Compare by a clock that only pauses advance."""
    now = 0

    def pause(seconds):
        nonlocal now
        now += seconds
        meanwhile()

    found = Pipeline.from_dict(pipeline)
    return comparing.verify(found, tables, wait=wait, limit=50, pause=pause, clock=lambda: now, **options)


def listed(verdict):
    return sorted(
        (each.kind, *each.key.values(), *((name, it.source, it.copy) for name, it in each.columns.items()))
        for table in verdict.tables
        for each in table.differences
    )


def copied(url, copy):
    write(copy, Task(sql.query, url, table="t").run())


def test_each_kind_of_difference_is_listed_whatever_the_collation(url, copy):
    execute(url, "CREATE TABLE t (k varchar(9), id int, n int, PRIMARY KEY (k, id))")
    execute(url, "INSERT INTO t VALUES ('a', 1, 1), ('B', 1, 2), ('é', 1, 3), ('c', 1, NULL)")
    copied(url, copy)
    assert verify(definition(url, copy)).equal
    execute(copy, "UPDATE t SET k = 'A' WHERE k = 'a'", "UPDATE t SET n = 0 WHERE k IN ('B', 'c')")
    verdict = verify(definition(url, copy))
    assert listed(verdict) == [
        ("changed", "B", "1", ("n", "2", "0")),
        ("changed", "c", "1", ("n", None, "0")),
        ("extra", "A", "1"),
        ("missing", "a", "1"),
    ]
    [table] = verdict.tables
    assert (verdict.equal, table.source_rows, table.missing, table.extra, table.changed) == (False, 4, 1, 1, 2)


def test_rows_without_a_key_are_counted(url, copy):
    execute(url, "CREATE TABLE t (id int, n int)", "INSERT INTO t VALUES (1, 1), (1, 1), (1, 1), (2, NULL)")
    copied(url, copy)
    assert verify(definition(url, copy)).equal
    execute(copy, "DELETE FROM t WHERE rowid < 3", "INSERT INTO t VALUES (2, NULL)")
    [table] = verify(definition(url, copy)).tables
    assert (table.missing, table.extra, table.changed) == (2, 1, 0)


def test_key_ranges_cover_every_row_once(url):
    execute(url, "CREATE TABLE t (k varchar(9), id int, PRIMARY KEY (k, id))")
    keys = [(k, n) for k in "aBcD" for n in range(3)] + [(None, 1), ("b", None)] * 2 * url.startswith("sqlite")
    execute(url, "INSERT INTO t VALUES " + ", ".join(map(str, keys)).replace("None", "NULL"))
    found = database.Database(url)
    with found.engine.connect() as connection:
        table = exact.ExactTable(found, database.reflect(connection, None, "t"), utc=True)
    read = [tuple(row.values()) for rows in table.scan(["k", "id"], 2) for row in rows]
    found.engine.dispose()
    assert sorted(read, key=repr) == sorted(keys, key=repr)


def test_absent_tables_and_columns_and_an_empty_source(sqlite, copy):
    execute(sqlite, *TABLE)
    verdict = verify(definition(sqlite, copy))
    assert (listed(verdict), verdict.notes) == ([("missing", "1")], ["The sink sink has no table t"])
    execute(copy, "CREATE TABLE t (ID int PRIMARY KEY, own text)", "INSERT INTO t VALUES (1, 'x')")
    assert verify(definition(sqlite, copy)).notes == ["t has no column n"]
    assert verify(definition(sqlite, copy), ignore=["n"]).equal
    execute(sqlite, "DELETE FROM t")
    assert listed(verify(definition(sqlite, copy))) == [("extra", "1")]


def test_a_key_that_the_other_side_cannot_look_up(url, copy):
    execute(url, *TABLE)
    execute(copy, "CREATE TABLE t (id text PRIMARY KEY, n int)", "INSERT INTO t VALUES ('1', 1), ('01', 1), ('x', 1)")
    assert listed(verify(definition(url, copy))) == [("extra", "01"), ("extra", "x")]


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_rows_in_transit_are_not_reported_while_the_copy_catches_up(sqlite, copy, key):
    for each in (sqlite, copy):
        execute(each, f"CREATE TABLE t (id int {key})")
    execute(sqlite, "INSERT INTO t VALUES " + ", ".join(f"({n})" for n in range(9)))
    late = iter(range(8))

    def arrive():
        for number in itertools.islice(late, 1):
            execute(copy, f"INSERT INTO t VALUES ({number})")

    assert listed(verify(definition(sqlite, copy), meanwhile=arrive, wait=1)) == [("missing", "8")]


def test_a_row_that_keeps_changing_differs_only_if_its_copy_stands_still(sqlite, copy):
    for each in (sqlite, copy):
        execute(each, *TABLE)
    execute(sqlite, count := "UPDATE t SET n = n + 1")
    verdict = verify(definition(sqlite, copy), meanwhile=lambda: [execute(it, count) for it in (sqlite, copy)], wait=2)
    assert (verdict.equal, verdict.tables[0].changing) == (True, 1)
    assert verify(definition(sqlite, copy), meanwhile=lambda: execute(sqlite, count), wait=2).tables[0].changed == 1


TYPES = {
    "postgresql": {
        "boolean": "true",
        "real": "0.1",
        "numeric": "1.50",
        "bytea": r"'\x00ff'",
        "time": "'04:05:06.5'",
        "timestamptz": "'2001-02-03 04:00+01'",
        "timestamp": "'2001-02-03'",
        "char(2)": "'a'",
        "interval": "'1 month'",
        "uuid": "'123e4567-e89b-12d3-a456-426655440000'",
        "jsonb": """'{"b": [1.10, null], "a": "é"}'""",
        "json": """'"1"'""",
        "text[]": """ARRAY['a,"\\é', NULL, 'NULL', '']""",
        "numeric[]": "'{{1.50},{2}}'",
        "bytea[]": r"ARRAY['\x00'::bytea]",
        "timestamptz[]": "'{2001-02-03 04:00+01}'",
    },
    "mysql": {
        "bigint unsigned": str(2**64 - 1),
        "float": "0.1",
        "float(7, 2)": "123.45",
        "bit(10)": "513",
        "blob": "x'00ff'",
        "time(2)": "'-100:00:01.25'",
        "timestamp NULL": "'2001-02-03 04:00'",
        "set('b', 'a')": "'a,b'",
        "json": """'{"b": [1.10, null], "a": "é"}'""",
    },
    "sqlite": {"boolean": "1", "datetime": "'2001-02-03T04:05:06'", "blob": "x'00ff'", "json": "'[1]'"},
}
COMMON = {"decimal(10, 2)": "1.1", "double precision": "0.30000000000000004", "date": "'2001-02-03'", "text": "'é😀 '"}


@pytest.mark.parametrize("target", ["sqlite", POSTGRES, MYSQL])
def test_a_right_copy_is_equal_in_any_database(request, url, target, copy):
    types = COMMON | TYPES[url.partition(":")[0]]
    columns = ", ".join(f"c{number} {kind}" for number, kind in enumerate(types))
    execute(url, f"CREATE TABLE t (id int PRIMARY KEY, {columns})", "INSERT INTO t (id) VALUES (0)")
    execute(url, f"INSERT INTO t VALUES (1, {', '.join(types.values())})")
    copy = copy if target == "sqlite" else request.getfixturevalue(f"{target}_server").create_database()
    copied(url, copy)
    verdict = verify(definition(url, copy))
    assert (listed(verdict), verdict.tables[0].copy_rows) == ([], 2)


def changed_columns(url, cases):
    """Of pairs of a type and a value at the source and in the copy, those that are not found to differ."""
    for side, name in enumerate("tu"):
        columns = ", ".join(f"c{number} {case[2 * side]}" for number, case in enumerate(cases))
        values = ", ".join(case[2 * side + 1] for case in cases)
        execute(url, f"CREATE TABLE {name} (id int PRIMARY KEY, {columns})", f"INSERT INTO {name} VALUES (1, {values})")
    [difference] = verify(definition(url, url, sink={"table": "u"})).tables[0].differences
    return [case for number, case in enumerate(cases) if f"c{number}" not in difference.columns]


def test_values_that_a_conversion_would_change_alike_differ_in_postgres(postgres):
    cases = [
        ("text", "'01234'", "int", "1234"),
        ("text", "'[1]'", "jsonb", "to_jsonb('[1]'::text)"),
        ("text", f"'{'AAAAAAAA-AAAA-AAAA-AAAA-' + 'A' * 12}'", "uuid", f"'{'a' * 32}'"),
        ("float8", "1234567.891", "real", "1234567.891"),
        ("bigint", "1152921504606847000", "float8", "1152921504606847000"),
        ("time", "'24:00'", "time", "'00:00'"),
        ("date", "'infinity'", "date", "'9999-12-31'"),
        ("float8", "'Infinity'", "float8", "'NaN'"),
        ("int[]", "'[0:1]={1,2}'", "int[]", "'{1,2}'"),
        ("jsonb[]", "ARRAY['[1]'::jsonb]", "jsonb[]", "'{{1}}'"),
        ("jsonb", "'0.12345678901234567890'", "jsonb", "'0.12345678901234568'"),
        ("jsonb", "'null'", "jsonb", "NULL"),
        ("jsonb", "'[true]'", "jsonb", "'[1]'"),
        ("text", f"'{'x' * 300}a'", "text", f"'{'x' * 300}b'"),
    ]
    assert changed_columns(postgres, cases) == []


def test_values_that_a_conversion_would_change_alike_differ_in_mysql(mysql):
    cases = [
        ("json", "JSON_OBJECT('price', 19.95)", "json", "JSON_OBJECT('price', '19.95')"),
        ("float(7, 2)", "123.45", "double", "123.44999694824219"),
        ("datetime(6)", "'2001-02-03 04:05:06.4'", "datetime", "'2001-02-03 04:05:06'"),
        ("enum('é') charset latin1", "'é'", "text", "''"),
        ("varchar(4) charset utf16", "'abcd'", "text", "'愀戀挀搀'"),
        ("text", "'a'", "text", "'A'"),
        ("text", "'a '", "text", "'a'"),
    ]
    assert changed_columns(mysql, cases) == []


def test_only_what_postgres_publishes_is_expected(postgres, copy):
    execute(postgres, *TABLE, "ALTER TABLE t ADD twice int GENERATED ALWAYS AS (2 * n) STORED")
    execute(postgres, "CREATE TABLE child () INHERITS (t)", "INSERT INTO child VALUES (2, 2)")
    execute(copy, *TABLE)
    pipeline = definition(postgres, copy)
    assert verify(pipeline).equal
    if int(execute(postgres, "SHOW server_version_num")[0][0]) >= 15_00_00:
        execute(postgres, f"CREATE PUBLICATION oms_{pipeline['name']} FOR TABLE ONLY t (id) WHERE (id % 2 = 1)")
        execute(postgres, "INSERT INTO t VALUES (4, 4)", "UPDATE t SET n = 5")
        assert verify(pipeline).equal


def test_transforms_are_applied(sqlite, copy):
    execute(sqlite, *TABLE, "INSERT INTO t VALUES (2, 2), (3, 3)")
    execute(copy, "CREATE TABLE t (id int PRIMARY KEY, m int, at int)", "INSERT INTO t VALUES (1, 1, 5), (3, 0, 5)")
    transforms = [
        {"type": "filter", "keep": "operation == 'truncate' || data.n != `2`"},
        {"type": "map", "expression": "{id: data.id, m: data.n}"},
        {"type": "insert_field", "expressions": {"at": "timestamp"}},
    ]
    verdict = verify(definition(sqlite, copy, transforms=transforms))
    assert listed(verdict) == [("changed", "3", ("m", "3", "0"))]
    assert "field at is not compared" in verdict.notes[0]
    execute(sqlite, "UPDATE t SET n = 300")
    verdict = verify(definition(sqlite, copy, transforms=[{"type": "cast", "fields": {"n": "int8"}}]))
    assert (verdict.equal, verdict.refused) == (False, {"t": 3})


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"transforms": [{"type": "filter", "drop": "operation == 'delete'"}]}, "filter depends on .* operation"),
        ({"transforms": [{"type": "timestamp_router"}]}, "timestamp_router depends"),
        ({"sink": {"type": "stdout"}}, "its type is stdout"),
        ({"source": {"type": "stdin"}}, "the source stdin"),
        ({}, "reads no table 'other'"),
    ],
)
def test_what_cannot_be_compared_is_refused_by_name(sqlite, copy, change, message):
    execute(sqlite, *TABLE)
    with pytest.raises(ConnectException, match=message):
        verify(definition(sqlite, copy) | change, "other")


def test_the_commands_find_and_mend_a_difference(oms_cli, sqlite, copy, tmp_path):  # noqa: F811
    execute(sqlite, *TABLE, "INSERT INTO t VALUES (2, 2)")
    (tmp_path / "p.json").write_text(json.dumps(definition(sqlite, copy)))
    file = str(tmp_path / "p.json")
    oms_cli("connect", "run", file)
    execute(sqlite, "DELETE FROM t WHERE id = 1", "UPDATE t SET n = 3")
    result = oms_cli("connect", "verify", file, "--wait", "0", code=4)
    assert "t: extra id=1\nt: changed id=2; n is '3' at the source, '2' in the copy\n" in result.stdout
    assert f"oms connect recopy {file} t" in result.stderr
    assert "Pass the pipeline's file" in oms_cli("connect", "verify", "test-db", code=1).stderr
    assert "Name one of t" in oms_cli("connect", "recopy", file, "other", "--yes", code=1).stderr
    oms_cli("connect", "recopy", file, code=2)
    assert oms_cli.json("connect", "recopy", "test-db", "t", "--yes")["tables"] == ["t"]
    oms_cli("connect", "run", file)
    assert oms_cli.json("connect", "verify", file)["equal"]


@pytest.mark.parametrize("url", [POSTGRES, MYSQL], indirect=True)
@pytest.mark.parametrize("tables", [["t"], None])
async def test_a_worker_copies_again(url, copy, tables, tmp_path):
    async def holds(name, expected):
        await until_async(lambda: asyncio.to_thread(select, copy, f"SELECT * FROM {name}"), expected.__eq__)

    execute(url, *TABLE, "CREATE TABLE u (id int PRIMARY KEY)", "INSERT INTO u VALUES (1)")
    pipeline, stop = Pipeline.from_dict(definition(url, copy, ["t", "u"])), asyncio.Event()
    async with oms.connect(str(tmp_path / "store")) as mq, asyncio.TaskGroup() as group:
        control = Connect(mq)
        await control.apply(pipeline)
        group.create_task(Worker(mq).run(stop))
        try:
            await holds("u", [(1,)])
            execute(copy, "UPDATE t SET id = 5", "UPDATE u SET id = 5")
            await control.recopy(pipeline.name, tables)
            await holds("t", [(1, 1)])
            await holds("u", [(5,)] if tables else [(1,)])
            execute(url, "UPDATE t SET n = 2")
            await holds("t", [(1, 2)])
            assert (await control.status(pipeline.name)).state is not State.PAUSED
        finally:
            stop.set()


OFFSETS = {"stream": {"lsn": "0/1"}} | {f"snapshot:{name}": {"since": 1} for name in ("eu.a", "us.a", "eu.b")}


def plan(tables, table="{schema}_{table}", ordered=True, outline=False):
    pipeline = Pipeline.from_dict(definition("postgresql://localhost/p", "${COPY}", sink={"table": table}))
    return recopy.plan(pipeline, OFFSETS, tables, ordered=ordered, outline=outline)[1]


def test_only_copying_everything_gives_up_the_log():
    assert plan(["b"]) == {"snapshot:eu.b": {"recopy": True}}
    assert plan(None, "merged") == {name: {"recopy": True} for name in OFFSETS} | {"stream": None}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"tables": ["a"]}, "Name one of eu.a, us.a"),
        ({"tables": ["b"], "table": "{schema}"}, "eu.a and eu.b share the table eu"),
        ({"tables": None, "table": "merged", "ordered": False}, "are not ordered"),
        ({"tables": ["b"], "outline": True}, "Pass the pipeline's file"),
    ],
)
def test_a_truncate_that_could_lose_rows_is_refused(arguments, message):
    with pytest.raises(OMSRuntimeException, match=message):
        plan(**arguments)


def test_verify_needs_the_rights_of_the_capture_and_all_rows(postgres, copy):
    if int(execute(postgres, "SHOW server_version_num")[0][0]) < 15_00_00:
        pytest.skip("column lists came with PostgreSQL 15")
    name = postgres.rpartition("/")[2]
    execute(postgres, *TABLE, "ALTER TABLE t ADD secret text", f"CREATE PUBLICATION oms_{name} FOR TABLE t (id, n)")
    execute(postgres, f"CREATE ROLE {name}_reader", f"GRANT SELECT (id, n) ON t TO {name}_reader")
    execute(copy, *TABLE)
    pipeline = definition(postgres, copy)
    pipeline["source"]["url"] += f"?options=-crole={name}_reader"
    assert verify(pipeline).equal
    execute(postgres, "ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    with pytest.raises(ConnectException, match="BYPASSRLS"):
        verify(pipeline)


def test_a_column_of_another_kind_is_named(sqlite, copy):
    execute(sqlite, "CREATE TABLE t (id int PRIMARY KEY, doc text)", "INSERT INTO t VALUES (1, '[1]')")
    execute(copy, "CREATE TABLE t (id bigint PRIMARY KEY, doc json)")
    copied(sqlite, copy)
    verdict = verify(definition(sqlite, copy))
    assert listed(verdict) == [("changed", "1", ("doc", "[1]", '"[1]"'))]
    assert "in doc (JSON), so" in verdict.notes[0]


@pytest.mark.parametrize("more", ["0", "1"])
def test_no_recopy_is_advised_for_what_no_copy_keeps(oms_cli, sqlite, copy, tmp_path, more):  # noqa: F811
    execute(sqlite, "CREATE TABLE t (id int PRIMARY KEY, doc json, n int)", "INSERT INTO t VALUES (1, 'null', 0)")
    copied(sqlite, copy)
    execute(copy, f"UPDATE t SET n = {more}")
    (tmp_path / "p.json").write_text(json.dumps(definition(sqlite, copy)))
    advice = oms_cli("connect", "verify", str(tmp_path / "p.json"), "--wait", "0", code=4).stderr
    assert ("--ignore doc" in advice, "recopy" in advice) == (True, more == "1")
