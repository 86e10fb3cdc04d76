"""CSV as people save it gives the right rows, or a message with the cause, the line and the cure."""

from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

from openmessaging.connectors.interface import ConnectException
from tests.connectors.builtin.files.reading import read

PLAIN = "day,price,units,zip,name\n2024-01-02,-1.5,1750,01234,Zoë\n2024-01-31,1234.25,7,99999,NA\n"
SEMICOLONS = PLAIN.replace(",", ";")
ROWS = [
    {"day": date(2024, 1, 2), "price": -1.5, "units": 1750, "zip": "01234", "name": "Zoë"},
    {"day": date(2024, 1, 31), "price": 1234.25, "units": 7, "zip": "99999", "name": "NA"},
]
COLUMNS = {"day": "date", "price": "float64", "units": "int64", "zip": "string", "name": "string"}


def dated(first, second):
    return PLAIN.replace("2024-01-02", first).replace("2024-01-31", second)


SAME = {
    "plain": PLAIN,
    "semicolons": SEMICOLONS,
    "tabs": PLAIN.replace(",", "\t"),
    "sep line": "sep=~\n" + PLAIN.replace(",", "~"),
    "decimal commas": SEMICOLONS.replace(".", ","),
    "thousands points": SEMICOLONS.replace(".", ",").replace("1750", "1.750").replace("1234,", "1.234,"),
    "thousands commas": PLAIN.replace("1750", '"1,750"'),
    "thousands spaces": PLAIN.replace("1750", "1\u202f750"),
    "bom": PLAIN.encode("utf-8-sig"),
    "utf-16": PLAIN.encode("utf-16"),
    "crlf": PLAIN.replace("\n", "\r\n"),
    "cr": PLAIN.replace("\n", "\r"),
    "title": '"Sales" of January\n' + PLAIN,
    "export details": "Sales,,,,\nExported,2024-02-01,,,\n,,,,\n" + PLAIN,
    "totals": PLAIN + "Total,1232.75,1757,,\n",
    "blank lines": PLAIN.replace("\n", "\n \n"),
    "padding": PLAIN.replace(",", " , "),
    "trailing delimiters": PLAIN.replace("\n", ",\n"),
    "repeated header": PLAIN.replace("Zoë\n", "Zoë\nday,price,units,zip,name\n"),
    "unicode minus": PLAIN.replace("-1.5", "\u22121.5"),
    "brackets": PLAIN.replace("-1.5", "(1.5)"),
    "day first": dated("02/01/2024", "31/01/2024"),
    "month first": dated("1/2/2024", "1/31/2024"),
    "month names": dated("2 Jan 2024", '"January 31, 2024"'),
}


@pytest.fixture
def table(tmp_path):
    def table(content, **settings):
        (tmp_path / "a.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
        return read(tmp_path / "a.csv", **settings)

    return table


@pytest.mark.parametrize("columns", [None, COLUMNS], ids=["inferred", "declared"])
@pytest.mark.parametrize("form", SAME)
def test_same_rows(table, form, columns):
    assert repr(table(SAME[form], columns=columns)) == repr(ROWS)


@pytest.mark.parametrize(
    ("content", "columns", "cause", "cure", "last"),
    [
        ("a\n01/02/2024\n", None, "line 2.*ambiguous", {"date_format": "%d/%m/%Y"}, date(2024, 2, 1)),
        ("a\n1/2/2024 1:05 PM\n", None, "line 2", {"date_format": "%m/%d/%Y"}, datetime(2024, 1, 2, 13, 5)),
        ("a\n1/2/24\n", {"a": "date"}, "line 2", {"date_format": "%m/%d/%y"}, date(2024, 1, 2)),
        ("a\n45355.5\n", {"a": "datetime"}, "line 2", {"date_format": "excel"}, datetime(2024, 3, 4, 12)),
        ("a;b\n1.234;x\n", None, "line 2.*ambiguous", {"decimal": ","}, 1234),
        ("a;b\n66.000;x\n", {"a": "int64"}, "line 2.*ambiguous", {"decimal": "."}, 66),
        ("a,b\n1.750,x\n", {"a": "int64"}, "line 2", {"decimal": ","}, 1750),
        ("a\nZoë\n".encode("cp1252"), None, "line 2.*not UTF-8", {"encoding": "cp1252"}, "Zoë"),
        ("a,b\nShell,1\nTotal,2\n", None, "line 3", {"footer": 0}, "Total"),
        ("a,b\nx,1\ny,1\nz,1\n,3\n", None, "line 5", {"footer": 1}, "z"),
        ("a,b\n1,2\nPage 1\n", None, "line 3", {"footer": 1}, 1),
        ("a,2024\n1,2\n", None, "line 1", {"header": 1}, 1),
        ("1,2\n", {"a": "int64"}, "line 1.*lacks a", {"header": 0}, 1),
        ('a,b\n"x,1\ny,2\n', None, "line 2.*quotes", {"quote": ""}, "y"),
        ("a\n-\n", {"a": "int64"}, "line 2", {"null_values": ["-"]}, None),
    ],
)
def test_the_setting_that_the_message_names_cures(table, content, columns, cause, cure, last):
    with pytest.raises((ConnectException, ValueError), match=f"{cause}.*`{next(iter(cure))}"):
        table(content, columns=columns)
    assert table(content, columns=columns, **cure)[-1]["a"] == last


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"PK\x03\x04", "spreadsheet"),
        ("", "is empty"),
        ("a,a\n1,2\n", "two columns are named"),
        ("a,b\n1,2\n3\n4,5\n", "line 3: expected 2 fields, found 1"),
        ("a,b\n1,\n1,750,\n4,\n", "line 3: expected 2 fields, found 3"),
        ("a,b\n1,x,\n2,y,\n3,z,z\n", "row numbers"),
        ("a\n13/01/2024\n01/13/2024\n", "line 3.*not written like"),
        ("a;b\n1,5;x\n1.5;y\n", "line 3.*not written like"),
    ],
)
def test_refused(table, content, message):
    with pytest.raises((ConnectException, ValueError), match=message):
        table(content)


@pytest.mark.parametrize(
    ("text", "declared", "value"),
    [
        ("+491701234567", None, "+491701234567"),
        ("9" * 20, None, "9" * 20),
        ("12345678901234567.89", None, Decimal("12345678901234567.89")),
        ("TRUE", None, True),
        ("no", None, "no"),
        ('"x\r\ny"', None, "x\r\ny"),
        ("007", "int32", 7),
        ("1.10", "decimal", Decimal("1.10")),
        ("12:30 am", "time", time(0, 30)),
        ("2024-01-02T03:04:00Z", "datetime", datetime(2024, 1, 2, 3, 4, tzinfo=UTC)),
    ],
)
def test_values(table, text, declared, value):
    assert repr(table(f"a,b\n{text},x\n", columns=declared and {"a": declared})[0]["a"]) == repr(value)


def test_the_last_row_settles_the_first(table):
    assert table("a\n" + "01/02/2024\n" * 1500 + "13/02/2024\n")[0] == {"a": date(2024, 2, 1)}


def test_declared_columns_in_any_case_and_order_and_others_stay(table):
    rows = table("Note, B ,Order Id\nx,1,2\n", columns={"order_id": "int64", "b": "string"})
    assert repr(rows) == repr([{"order_id": 2, "b": "1", "Note": "x"}])


def test_what_is_skipped_or_left_as_text_is_logged(table, caplog):
    table("Title\na,b\n1,1\n2,#DIV/0!\n3,3\nTotal,4\n")
    for part in ("header in line 2", "totals in line 6", "line 4, column b"):
        assert part in caplog.text


@pytest.mark.parametrize(("first", "second", "kept"), [(0, 1, False), ('"1"', '"2"', False), (1, 7, True)])
def test_row_numbers_of_pandas_and_r_are_skipped_unless_they_say_more(table, first, second, kept):
    rows = table(f",a\n{first},x\n{second},y\n", columns={"a": "string"})
    assert rows[1] == ({"a": "y", "column_1": second} if kept else {"a": "y"})


def test_a_short_year_is_refused_with_a_format_that_reads_it(table):
    content, columns, cure = "a\n01/31/01 12:47 AM\n", {"a": "datetime"}, "%m/%d/%y %I:%M %p"
    with pytest.raises(ValueError, match=f"two-digit year.*{cure}"):
        table(content, columns=columns)
    assert table(content, columns=columns, date_format=cure) == [{"a": datetime(2001, 1, 31, 0, 47)}]
