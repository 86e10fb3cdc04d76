"""A database sink accepts the values that fit a column's type, and says why it refuses the others.

These tests need no server. Those in `test_sink_fit.py` use real ones.
"""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest

from tests.connectors.lazy import LazyModule

fits = LazyModule("openmessaging.connectors.builtin.sql.fit")

ID = "0190b2f4-7c1e-7000-8000-00000000002a"
NOON = datetime(2026, 5, 1, 12, 0, 0, 250_000)

# Each row has a type, a value that fits, what the driver gets for it, and a value that does not fit, with the reason.
POSTGRESQL = [
    ("smallint", "-32768", -32768, 32768, "outside -32768 to 32767"),
    ("numeric(5,2)", "999.99", Decimal("999.99"), 1000, "not below 1e3"),
    ("character varying(3)", "ab ", "ab ", "abc ", "4 characters"),
    ("character(3)", "ab ", "ab", "a ", "trailing spaces"),
    ("text", 12, "12", "a\0b", "NUL character"),
    ("name", "é" * 31, "é" * 31, "é" * 32, "64 bytes"),
    ("date", "-infinity", "-infinity", NOON, "time of day"),
    ("timestamp(2) with time zone", NOON, NOON.replace(tzinfo=UTC), "2026-05-01 12:00:00.255", "rounded"),
    ("time without time zone", "24:00:00", "24:00:00", time(12, tzinfo=UTC), "time zone would be lost"),
    ("interval day to minute", "1 day 02:30:00", "1 day 02:30:00", "02:30:15", "smaller units"),
    ("money", "$1,200.50", "$1,200.50", "1.005", "rounded to 2 places"),
    ("uuid", ID.upper(), ID, "42", "UUID"),
    ("jsonb", {"a": "\\u0000"}, '{"a": "\\\\u0000"}', {"a": "\0"}, "jsonb cannot hold"),
    ("integer[]", [[1, None], [3, 4]], '{{"1",NULL},{"3","4"}}', [1.5], "not an integer"),
    ("text[]", ['a"b', "c\\d"], '{"a\\"b","c\\\\d"}', ["\0"], "NUL character"),
]
MYSQL = [
    ("tinyint unsigned", 255, 255, -1, "outside 0 to 255"),
    ("bit(3)", 7, 7, 8, "outside 0 to 7"),
    ("year", 2026, 2026, 26, "outside 1901 to 2155"),
    ("double", 0.1, 0.1, float("inf"), "only finite numbers"),
    ("float(5,2)", 1.25, 1.25, 1.125, "rounded to 2 places"),
    ("decimal(4,1)", 12, Decimal(12), Decimal("NaN"), "not a finite number"),
    ("tinytext", "a ", "a ", "a" * 255 + " ", "256 bytes"),
    ("binary(2)", b"ab", b"ab", b"a", "padded with zeros"),
    ("enum('it''s','new')", "it's", "it's", "NEW", "not among the labels"),
    ("set('a','b')", "b,a", "b,a", "a,c", "not among the labels"),
    ("datetime", "2026-05-01T14:00:00+02:00", datetime(2026, 5, 1, 12), NOON, "rounded"),
    ("time", timedelta(hours=-100), "-100:00:00", 1230, "not hours:minutes:seconds"),
    ("json", [2**64 - 1], f"[{2**64 - 1}]", [2**64], "would be rounded"),
]
SQLITE = [
    ("INTEGER", "7", 7, "007", "not be the same text"),
    ("REAL", 2, 2.0, float("nan"), "would store NULL"),
    ("NUMERIC(30,20)", Decimal("0.25"), 0.25, Decimal("0.12345678901234567891"), "would be rounded"),
    ("DATE", date(2026, 5, 1), "2026-05-01", NOON, "time of day"),
    ("JSON", {"a": 1}, '{"a": 1}', 2**63, "outside"),
]
COLUMNS = [
    pytest.param(dialect, *row, id=f"{dialect} {row[0]}")
    for dialect, rows in {"postgresql": POSTGRESQL, "mysql": MYSQL, "sqlite": SQLITE}.items()
    for row in rows
]


@pytest.mark.parametrize(("dialect", "declared", "value", "prepared", "misfit", "reason"), COLUMNS)
def test_a_column_refuses_what_its_database_would_change(dialect, declared, value, prepared, misfit, reason):
    prepare = fits.fit(declared, dialect)
    assert prepare(value) == prepared

    with pytest.raises(ValueError, match=reason):
        prepare(misfit)
