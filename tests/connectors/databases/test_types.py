"""Every type and character set is written before and after a snapshot, and must arrive as the source has it."""

from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import product, zip_longest
from uuid import UUID

import pytest

from openmessaging.connectors.converters import plain
from openmessaging.connectors.interface import BadRecord
from tests.connectors.databases import samples
from tests.connectors.databases.capturing import Capture
from tests.connectors.databases.samples import texts
from tests.connectors.databases.servers import execute
from tests.connectors.databases.tasks import Task, rows, sql, write


class Table:
    """The table `t`, with a column for each type and a row for each of its values."""

    def __init__(self, url, types):
        self.url, self.types = url, {f"c{number}": name for number, name in enumerate(types)}
        self.columns = "id int PRIMARY KEY, n int, " + ", ".join(f"{name} {kind}" for name, kind in self.types.items())
        self._rows = [*zip_longest(*types.values(), fillvalue="NULL"), ["NULL"] * len(types)]
        execute(url, f"CREATE TABLE t ({self.columns})")

    def capture(self, *session):
        """Write the rows before and after a snapshot, check that all readings agree, and return what a sink gets."""
        count = len(self._rows)
        inserts = [f"INSERT INTO t VALUES ({number}, 0, {', '.join(row)})" for number, row in enumerate(self._rows)]
        execute(self.url, *session, *inserts)
        task = Capture(self.url)
        copied = task.snapshot()
        if task.is_postgres:
            execute(self.url, "ALTER TABLE t REPLICA IDENTITY FULL")
        execute(self.url, *session, "DELETE FROM t", *inserts, "UPDATE t SET n = 1")
        logged = task.run(3 * count)
        assert [record for record in copied + logged if isinstance(record, BadRecord)] == []
        assert {record.schema == copied[0].schema for record in logged} == {True}
        for records in (
            logged[:count],
            logged[count:-count],
            logged[-count:],
            Task(sql.query, self.url, table="t").run(),
        ):
            self.assert_same(*([record.data for record in each] for each in (copied, records)))
        converter = plain.JsonConverter()
        queued = [converter.decode(*converter.encode(record, "t"), "t") for record in logged[-count:]]
        self.assert_same(*([record.data for record in each] for each in (copied, queued)))
        return queued

    def assert_same(self, expected, found, but=()):
        expected, found = (sorted(each, key=lambda row: row["id"]) for each in (expected, found))
        # The representation also tells 1 from 1.0 and 1.5 from 1.50, and takes NaN for NaN.
        assert [
            (kind, f"{left[name]!r:.200}", f"{right[name]!r:.200}")
            for left, right in zip(expected, found, strict=True)
            for name, kind in self.types.items()
            if kind.strip() not in but and repr(left[name]) != repr(right[name])
        ] == []

    def assert_copied(self, copy, expression, but=()):
        """Compare with another table, using the server's own rendering of each value instead of our conversions."""
        listed = ", ".join(map(expression.format, self.types))
        both = (execute(self.url, f"SELECT id, {listed} FROM {name}") for name in ("t", copy))
        # A record does not keep the spacing of JSON.
        self.assert_same(
            *([dict(zip(["id", *self.types], row, strict=True)) for row in each] for each in both),
            but=("json", "json[]", *but),
        )


def test_every_type_of_postgres(postgres):
    listed = """SELECT typname FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace
        AND typtype IN ('b', 'r', 'm') AND typarray <> 0 AND typname NOT IN ('gtsvector', 'int2vector', 'oidvector')"""
    known = {name for (name,) in execute(postgres, listed)}
    types = {kind: values for kind, values in samples.POSTGRES.items() if kind.strip('"').partition("(")[0] in known}
    assert known == {kind.strip('"').partition("(")[0] for kind in types}, "add values for the server's new types"
    execute(postgres, *(statement for statement, _ in samples.POSTGRES_OWN.values()))
    types |= {kind: values for kind, (_, values) in samples.POSTGRES_OWN.items()}
    for kind, values in list(types.items()):
        items = f"ARRAY[{', '.join(f'{value}::{kind}' for value in [*values, 'NULL'])}]"
        types[f"{kind}[]"] = [items, "'{}'", *([] if kind in ("json", "jsonb") else [f"ARRAY[{items}, {items}]"])]
    table = Table(postgres, types)
    records = table.capture()
    execute(postgres, f"CREATE TABLE same ({table.columns})")
    for copy in ("same", "created"):
        write(postgres, records, table=copy)
        table.assert_same([record.data for record in records], rows(postgres, copy))
        # A new column for an array of documents holds one document.
        but = ["jsonb[]"] if copy == "created" else []
        table.assert_copied(copy, "CASE WHEN num_nulls({0}) = 0 THEN concat({0}) END", but)


def test_every_type_of_mysql(mysql, mysql_server):
    types = samples.MYSQL | (samples.MARIADB_ONLY if mysql_server.is_mariadb else samples.MYSQL_ONLY)
    version = tuple(map(int, execute(mysql, "SELECT version()")[0][0].split(".")[:2]))
    if version >= ((11, 7) if mysql_server.is_mariadb else (9, 0)):
        types |= samples.VECTOR
    added = execute(mysql, "SELECT plugin_name FROM information_schema.plugins WHERE plugin_type = 'DATA TYPE'")
    assert {name for (name,) in added} <= types.keys(), "add values for the server's new types"
    table = Table(mysql, types)
    records = table.capture()
    execute(mysql, f"CREATE TABLE same ({table.columns})")
    for copy in ("same", "created"):
        write(mysql, records, table=copy)
    written = [record.data for record in records]
    table.assert_same(written, rows(mysql, "same"))
    # A new column for a timestamp has no time zone, and one for a UUID is text.
    table.assert_same(
        *(
            [{name: _as_created(row[name]) for name in row} for row in each]
            for each in (written, rows(mysql, "created"))
        )
    )
    table.assert_copied("same", "HEX(CAST({} AS BINARY))")


def _as_created(value):
    return (
        value.replace(tzinfo=None) if isinstance(value, datetime) else str(value) if isinstance(value, UUID) else value
    )


def test_every_character_of_every_character_set(mysql, mysql_server):
    sets = execute(mysql, "SELECT character_set_name, maxlen FROM information_schema.character_sets")
    pairs = [bytes(each) for each in product(range(0x80, 0x100), range(0x30, 0x100))]
    triples = [bytes(each) for each in product([0x8F], range(0xA0, 0x100), range(0xA0, 0x100))]
    fours = [bytes(each) for each in product([0x81, 0x84, 0x85, 0x90, 0xE3, 0xFE], b"0129", b"\x81\x9a\xfe", b"056")]
    codes = ", ".join(
        f"(x'{code.hex()}')" for code in [*(bytes([byte]) for byte in range(256)), *pairs, *triples, *fours]
    )
    execute(mysql, "CREATE TABLE codes (code varbinary(4) PRIMARY KEY)", f"INSERT INTO codes VALUES {codes}")
    unicode = "".join(map(chr, [*range(0xD800), *range(0xE000, 0x10100), 0x1F600, 0x10FFFF]))
    execute(mysql, "CREATE TABLE unicode (text longtext)", f"INSERT INTO unicode VALUES (x'{unicode.encode().hex()}')")
    types = {}
    for name, longest in sets:
        if name == "binary":
            continue
        [(kept,)] = execute(mysql, f"SELECT CONVERT('zéÜäЖΩאبกあ中한აԱ' USING {name})")
        word = kept.replace("?", "")[-3:]
        # All that Unicode's characters become in it, and then all sequences of bytes that it accepts.
        types[f"mediumtext CHARSET {name}"] = [f"(SELECT CONVERT(text USING {name}) FROM unicode)"]
        if not name.startswith(("utf", "ucs")):
            accepted = f"SELECT GROUP_CONCAT(CONVERT(code USING {name})) FROM codes WHERE LENGTH(code) <= {longest}"
            if name == "ascii" and not mysql_server.is_mariadb:
                accepted += " AND code < x'80'"  # MySQL refuses the whole statement otherwise
            types[f"mediumtext CHARSET {name}"].append(f"({accepted})")
        types[f"char(4) CHARSET {name}"] = types[f"varchar(4) CHARSET {name}"] = texts(f"{word} ", "a\\\\", "")
        types[f"enum('a', '{word}') CHARSET {name}"] = ["1", "2"]
        types[f"set('a', '{word}') CHARSET {name}"] = ["2", "3"]
    records = Table(mysql, types).capture("SET sql_mode = '', group_concat_max_len = 1000000")
    assert unicode in records[0].data.values()


def test_every_collation_names_its_character_set(mysql, mysql_server):
    view = "collation_character_set_applicability" if mysql_server.is_mariadb else "collations"
    name = "full_collation_name" if mysql_server.is_mariadb else "collation_name"
    last = f"""SELECT {name} FROM information_schema.{view} WHERE character_set_name <> 'binary'
        AND id IN (SELECT MAX(id) FROM information_schema.{view} GROUP BY character_set_name)"""
    types = {f"varchar(3) COLLATE {collation}": texts("aé") for (collation,) in execute(mysql, last)}
    Table(mysql, types).capture("SET sql_mode = ''")


def test_the_times_of_tables_from_old_mariadb(mysql, mysql_server):
    if not mysql_server.is_mariadb:
        pytest.skip("only MariaDB can create them")
    execute(mysql, "SET GLOBAL mysql56_temporal_format = OFF")
    try:
        table = Table(mysql, {kind: values for each in range(7) for kind, values in samples.temporal(each).items()})
    finally:
        execute(mysql, "SET GLOBAL mysql56_temporal_format = DEFAULT")
    assert "mariadb-5.3" in execute(mysql, "SHOW CREATE TABLE t")[0][1]
    table.capture()


def test_the_python_types_of_mysql_values(mysql):
    expected = {
        "bigint unsigned": (str(2**64 - 1), Decimal(2**64 - 1)),
        "bit(10)": ("513", 513),
        "float(7, 2)": ("123.45", 123.45),
        "binary(3)": ("x'ff'", b"\xff\0\0"),
        "time(2)": ("'-100:00:01.25'", "-100:00:01.250000"),
        "timestamp NULL": ("'2001-02-03 04:00'", datetime(2001, 2, 3, 4, tzinfo=UTC)),
        "set('b', 'a')": ("'a,b'", "b,a"),
        "set('', 'a')": ("3", "a"),
        "enum('a')": ("'unknown'", ""),
        "enum('a') CHARSET binary": ("'a'", "a"),
        "char(3)": ("'a'", "a"),
        "json": ("JSON_OBJECT('price', 19.95)", {"price": 19.95}),
        "point": ("NULL", None),
    }
    table = Table(mysql, {kind: [text] for kind, (text, _) in expected.items()})
    row = table.capture("SET sql_mode = 'PAD_CHAR_TO_FULL_LENGTH'")[0].data
    assert repr([row[name] for name in table.types]) == repr([value for _, value in expected.values()])


def test_a_query_of_mysql_does_not_round_a_float(mysql):
    execute(mysql, "CREATE TABLE t (n float)", "INSERT INTO t VALUES (1234567.5)")
    assert [record.data for record in Task(sql.query, mysql, query="SELECT n FROM t").run()] == [{"n": 1234567.5}]


def test_what_mysql_has_and_a_record_lacks_is_reported(mysql, caplog):
    dates = texts("0000-00-00", "2024-02-30", "2024-00-00", "0000-01-01")
    table = Table(mysql, {"date": dates, "datetime(3)": dates, "timestamp NULL": dates[:1], "json": texts("null")})
    records = table.capture("SET sql_mode = 'ALLOW_INVALID_DATES'")
    assert {record.data[name] for record in records for name in table.types} == {None}
    for name in table.types:  # once each by the snapshot, the log and the sql source
        assert sum(f"t.{name} has" in each and "read as NULL" in each for each in caplog.messages) == 3


def test_what_postgres_has_and_a_record_lacks_is_reported(postgres, caplog):
    expected = {
        "date": ("-infinity", date.min),
        "timestamp": ("infinity", datetime.max),
        "timestamptz": ("infinity", datetime.max.replace(tzinfo=UTC)),
        "int[]": ("[0:1]={1,2}", [1, 2]),
        "jsonb": ("[0.12345678901234567890]", [0.12345678901234568]),
        "json": ("null", None),
    }
    table = Table(postgres, {kind: texts(text) for kind, (text, _) in expected.items()})
    row = table.capture()[0].data
    assert [row[name] for name in table.types] == [value for _, value in expected.values()]
    for name in table.types:
        assert sum(f"t.{name} has" in each for each in caplog.messages) >= 3


def test_what_nothing_can_stand_for_is_a_bad_record(postgres):
    values = {
        "time": ("24:00", "times end at"),
        "time[]": ("{24:00}", "times end at"),
        "date": ("0044-03-15 BC", "year is not between"),
        "timestamptz": ("10000-01-02", "year is not between"),
        "jsonb[]": ("{{1},{2}}", "several dimensions"),
        "json": ("1e400", "too large"),
    }
    Table(postgres, dict.fromkeys(values, ()))
    inserts = [f"INSERT INTO t (id, c{n}) VALUES ({n}, '{text}')" for n, (text, _) in enumerate(values.values())]
    execute(postgres, *inserts)
    task = Capture(postgres)
    copied = task.snapshot()
    execute(postgres, "TRUNCATE t", *inserts)
    for records in (copied, task.run(1 + len(values))[1:], Task(sql.query, postgres, table="t").run()):
        for record, (_, reason) in zip(records, values.values(), strict=True):
            assert reason in str(record.error)
