"""Excel workbooks, as openpyxl writes them and as other programs do."""

import zipfile
from datetime import date, datetime, time, timedelta
from decimal import Decimal

import pytest

from openmessaging.connectors.interface import ConnectException, Context
from tests.connectors.builtin.files.reading import read
from tests.connectors.lazy import LazyModule

openpyxl = LazyModule("openpyxl")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "a.xlsx"


def book(*rows):
    made = openpyxl.Workbook()
    for row in rows:
        made.active.append(row)
    return made


def packed(path, rows, strings="", before=""):
    """A workbook with prefixed names, absolute links and parts in unusual places."""
    link = '<Relationship Id="{0}" Type="http://purl.oclc.org/ooxml/officeDocument/relationships/{0}" Target="{1}"/>'
    parts = {
        "_rels/.rels": link.format("officeDocument", "/b/book.xml"),
        "b/_rels/book.xml.rels": link.format("worksheet", "../One.xml") + link.format("sharedStrings", "/s.xml"),
        "b/book.xml": '<x:sheets><x:sheet name="S" r:id="worksheet"/></x:sheets>',
        "one.xml": f'<x:dimension ref="A1"/><x:sheetData>{rows}</x:sheetData>',
        "s.xml": strings,
    }
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, compresslevel=4) as archive:
        for name, content in parts.items():
            archive.writestr(name, f'{before}<x:root xmlns:x="x" xmlns:r="r">{content}</x:root>')
    return path


HEADER = '<row><c t="inlineStr"><is><t>a</t></is></c></row>'


@pytest.mark.parametrize("form", ["1900", "1904", "iso"])
def test_cells_keep_their_types(path, form):
    row = {
        "whole": 7,
        "fraction": 1.234,
        "small": 1e-7,
        "digits": "007",
        "like a number": "1.10",
        "spaces": " x\n",
        "flag": True,
        "day": date(1904, 3, 1),
        "moment": datetime(2025, 1, 2, 3, 4, 5, 678000),
        "clock": time(23, 59, 59),
        "empty": None,
    }
    made = book(list(row), list(row.values()))
    made.epoch, made.iso_dates = datetime(1904, 1, 1) if form == "1904" else made.epoch, form == "iso"
    made.save(path)
    assert repr(read(path, decimal=",", date_format="%Y-%d-%m")) == repr([row])


@pytest.mark.parametrize(
    ("number", "code", "expected"),
    [
        (1067, "00000", "01067"),
        (1234567, "000\\-0000", "123-4567"),
        (0.125, "0.0%", 0.125),
        (5, '[Red]0.00 "days";\\-0 \\h', 5),
        (5, "0.00E+00", 5),
        (5, "#,##0.00 [$USD]", 5),
        (59, "[$-409]mmmm", date(1900, 2, 28)),
        (45000.5, "dd.mm.yyyy", datetime(2023, 3, 15, 12)),
        (timedelta(hours=27, minutes=30), "[h]:mm", "27:30:00"),
    ],
)
def test_number_formats(path, number, code, expected):
    made = book(["a"], [number])
    made.active["A2"].number_format = code
    made.save(path)
    assert repr(read(path)) == repr([{"a": expected}])


def test_the_settings_of_csv_apply(path, caplog):
    book(["Sales"], [], [None, "Zip", "Sum"], [None, 80331, 1.1], [], [None, 1067, "2,5"], [None, "Total", 3.6]).save(
        path
    )
    rows = read(path, context := Context(), columns={"zip": "string", "sum": "decimal"}, footer=1)
    assert rows == [{"zip": "80331", "sum": Decimal("1.1")}, {"zip": "1067", "sum": Decimal("2.5")}]
    assert dict(context.skipped) == {"rows above the header": 1, "empty rows": 1, "footer rows": 1}
    assert "header in row 3" in caplog.text


def test_the_sheet_is_chosen_unless_that_is_a_guess(path):
    made = book()
    for name in ("Lists", "2025"):
        made.create_sheet(name).append(["a"])
        made[name].append([name])
    made.save(path)
    with pytest.raises(ConnectException, match=r"a\.xlsx has several sheets.*'Lists', '2025'"):
        read(path)
    with pytest.raises(ConnectException, match="no sheet 'x'"):
        read(path, sheet="x")
    assert read(path, sheet="lists") == read(path, sheet=2) == [{"a": "Lists"}]
    made["Lists"].sheet_state = "hidden"
    made.save(path)
    assert read(path) == read(path, sheet=2025) == [{"a": "2025"}]


def test_merged_cells(path, caplog):
    made = book(["region", "n"], ["North", 1], [None, 2], [None, 3], ["South", 4])
    made.active.merge_cells("A2:A3")
    made.save(path)
    assert [row["region"] for row in read(path, fill_merged=True)] == ["North", "North", None, "South"]
    assert not caplog.text
    assert [row["region"] for row in read(path)] == ["North", None, None, "South"]
    assert "row 2: merged cells" in caplog.text


def test_formulas_give_their_stored_values_and_errors_are_bad_records(path):
    cells = ["<c><f>1+1</f><v>2</v></c>", '<c t="e"><v>#N/A</v></c>', '<c t="e"><f>1/0</f><v>#DIV/0!</v></c>']
    packed(path, HEADER + "".join(f"<row>{cell}</row>" for cell in cells))
    with pytest.raises(ValueError, match=r"sheet 'S', row 4, column a: '#DIV/0!' is a formula error.*`null_values`"):
        read(path)
    assert read(path, null_values=["#N/A", "#DIV/0!"]) == [{"a": 2}, {"a": None}, {"a": None}]
    book(["a"], ["=1+1"]).save(path)
    with pytest.raises(ValueError, match=r"row 2, column a.*without a stored value"):
        read(path)


def test_rich_text_without_its_phonetic_guide(path):
    strings = "<si/><si><r><t>東</t></r><r><t>京_x000D__x005F_x0041_</t></r><rPh><t>とう</t></rPh></si>"
    assert read(packed(path, HEADER + '<row><c t="s"><v>1</v></c></row>', strings)) == [{"a": "東京\r_x0041_"}]


def test_nothing_is_doubled_or_dropped_in_the_last_column(path):
    row = '<row><c t="inlineStr"><v>x</v><is><t>x</t></is></c><c t="{}"><v>{}</v></c></row>'
    assert read(packed(path, row.format("str", " ")), header=0, columns={"a": "string", "b": "string"}) == [
        {"a": "x", "b": " "}
    ]
    with pytest.raises(ValueError, match="column_2: '#REF!'"):
        read(packed(path, row.format("e", "#REF!")), header=0)


def test_a_workbook_that_was_saved_again_with_more_rows_goes_on(path):
    book(["a"], [1]).save(path)
    read(path, context := Context())
    book(["a", "b"], [1], [2, "x"]).save(path)
    assert read(path, context) == [{"a": 2, "b": "x"}]


@pytest.mark.parametrize(
    ("rows", "before", "message"),
    [
        (HEADER, '<!DOCTYPE x [<!ENTITY a "b">]>', "document type"),
        ("<a>" * 50_000, "", "no spreadsheet program writes"),
        ("<row>", "", "faulty XML"),
        ('<row><c r="1A"><v>1</v></c></row>', "", "damaged in row 1"),
        (None, "", "unpacks from"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_refused(path, rows, before, message):
    with pytest.raises(ConnectException, match=rf"a\.xlsx .*{message}"):
        read(packed(path, rows or " " * (65 << 20), before=before))


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.xls", b"\xd0\xcf\x11\xe0", "Save it as .xlsx"),
        ("a.xlsx", b"\xd0\xcf\x11\xe0", "has a password"),
        ("a.xlsx", b"a,b\n", "format: csv"),
        ("a.xlsx", b"PK\x03\x04", "is complete"),
    ],
)
def test_what_is_no_workbook(tmp_path, name, content, message):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(ConnectException, match=message):
        read(tmp_path / name)
