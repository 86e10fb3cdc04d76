import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest

from tests.connectors.databases.capturing import Capture
from tests.connectors.databases.servers import MYSQL, POSTGRES, execute
from tests.connectors.databases.tasks import rows, write


@pytest.fixture(params=[POSTGRES, MYSQL])
def url(request):
    return request.getfixturevalue(request.param)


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
