"""Comments, escapes and quotes in CSV, what is skipped, its limits, and the way back from the sink."""

import csv
import gzip
import io
import json
import math
import zipfile
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from openmessaging.connectors.builtin.files import FileSink
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.records.digits import Number
from tests.connectors.builtin.files.reading import read
from tests.connectors.builtin.files.test_sink import write


@pytest.fixture
def table(tmp_path):
    def table(content, context=None, **settings):
        (tmp_path / "a.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
        return read(tmp_path / "a.csv", context, **settings)

    return table


@pytest.mark.parametrize("above", ["# exported\n# by x\n", '# a "title, with; marks, too\n\n#\n'])
def test_comments_above_the_header_are_detected(table, caplog, above):
    assert table(f"{above}a,b\n1,x\n") == [{"a": 1, "b": "x"}]
    assert "`comment" in caplog.text


def test_a_header_may_start_like_a_comment(table):
    assert table("# made today\n#id,b\n#1,x\n2,y\n") == [{"#id": "#1", "b": "x"}, {"#id": "2", "b": "y"}]


def test_comment_lines_stand_anywhere_but_in_quotes(table):
    content = 'a,b\n1,"x\n# kept"\n# it\'s "open\n2,#y\n3,z\n'
    with pytest.raises(ValueError, match=r"line 4.*`comment"):
        table(content)
    assert [row["b"] for row in table(content, comment="#")] == ["x\n# kept", "#y", "z"]


def test_backslash_escapes(table):
    content = 'a,b\n"say \\"hi\\"",\\N\nx\\,y,"\\\\N"\nline\\\nend,C:\\dir\\tab\\ \n'
    with pytest.raises(ConnectException, match=r"line 2.*`escape"):
        table(content)
    assert [tuple(row.values()) for row in table(content, escape="\\")] == [
        ('say "hi"', None),
        ("x,y", "\\N"),
        ("line\nend", "C:\\dir\tab\\"),
    ]


def test_spaces_inside_quotes_stay(table):
    assert table('a,b,c\n "x"" ", y ," 1 "\n') == [{"a": 'x" ', "b": "y", "c": 1}]


def test_skipped_rows_are_counted_once(table):
    content, context = "Title\na,b\n1,2\n\n,\na,b\n# note\n3,4\nTotal,6\n", Context()
    assert len(table(content, context, comment="#")) == 2
    assert table(content, context, comment="#") == []
    assert dict(context.skipped) == {
        "rows above the header": 1,
        "empty rows": 2,
        "repeated headers": 1,
        "comment lines": 1,
        "footer rows": 1,
    }
    assert len(table("a,b\n,\na,b\nTotal,1\n", verbatim=True)) == 3


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("," * 60_000, "line 1 has more than 50,000 fields"),
        ("a,b\n" + "1,2\n" * 300 + '"x"' + "," * 60_000, "line 302 has more than 50,000 fields"),
        ('a,b\n1,"' + ("x" * 100_000 + '","\n') * 170, "line 2: the row that starts here is longer than 16 MiB"),
    ],
    ids=["header", "row", "open quote"],
)
def test_limits(table, content, message):
    with pytest.raises(ConnectException, match=message):
        table(gzip.compress(content.encode(), 1))


def test_a_zip_archive_of_one_file_is_read(tmp_path):
    with zipfile.ZipFile(tmp_path / "a.csv.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a.csv", "a\n1\n")
    assert read(tmp_path) == [{"a": 1}]
    with zipfile.ZipFile(tmp_path / "a.csv.zip", "a") as archive:
        archive.writestr("b.csv", "a\n1\n")
    with pytest.raises(ConnectException, match=r"a\.csv\.zip is a ZIP archive of 2 files"):
        read(tmp_path)


TEXTS = st.text("a1 ,;|\t\"'=-+@#\r\n\\é.", max_size=4) | st.sampled_from(
    ["NA", "true", "Total", "2025-01-02", "Jan 5 2025", "nan", "sep=;"]
)
COLUMNS = st.sampled_from(
    [
        TEXTS,
        st.integers(-(1 << 63) + 1, 1 << 62),
        st.floats(),
        st.booleans(),
        st.dates(date(1000, 1, 1)),
        st.datetimes(datetime(1000, 1, 1), timezones=st.just(UTC)).map(lambda moment: moment.replace(fold=0)),
        st.integers(-9999, 9999).map(lambda number: Number(str(Decimal(number * 10).scaleb(-3)))),
    ]
)


@given(st.data(), st.sampled_from([{}, {"delimiter": ";", "decimal": ",", "bom": True}, {"delimiter": "\t"}]))
def test_what_the_sink_writes_comes_back(tmp_path_factory, data, settings):
    columns = data.draw(st.dictionaries(TEXTS.filter(bool), COLUMNS, min_size=1, max_size=3))
    row = st.fixed_dictionaries({name: st.none() | values for name, values in columns.items()})
    rows = data.draw(st.lists(row, min_size=1, max_size=4))
    write(path := tmp_path_factory.mktemp("csv"), rows, format="csv", **settings)
    assert repr([sorted(row.items()) for row in read(path)]) == repr([sorted(row.items()) for row in rows])


def test_text_is_no_formula_unless_asked_for(tmp_path):
    texts = ["=1+1", "+49 30", "-2+3", "@SUM(1,2)", "\tx", " =1", "'=1"]
    rows = [{"=text": text, "number": -5} for text in texts]
    for escape, mark in ((True, "'"), (False, "")):
        write(tmp_path / str(escape), rows, format="csv", escape_formulas=escape)
        content = next((tmp_path / str(escape)).glob("*.csv")).read_text()
        assert list(csv.reader(io.StringIO(content))) == [
            [f"{mark}=text", "number"],
            *([mark + text, "-5"] for text in texts),
        ]
        assert read(tmp_path / str(escape)) == rows


def test_csv_for_a_german_excel(tmp_path):
    write(tmp_path, [{"a": 1.5, "b": "ä"}], format="csv", delimiter=";", decimal=",", bom=True)
    assert next(tmp_path.glob("*.csv")).read_bytes() == "\ufeffa;b\r\n1,5;ä\r\n".encode()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"path": "out.XLSX"}, "cannot write workbooks"),
        ({"path": "out", "bom": True}, "format: csv"),
        ({"path": "out", "format": "csv", "decimal": ","}, "another delimiter"),
    ],
)
def test_the_sink_refuses(settings, message):
    with pytest.raises(ValueError, match=message):
        FileSink(**settings)


@pytest.mark.parametrize("format", ["json", "jsonl"])
def test_json_does_not_make_null_of_what_is_not_finite(tmp_path, format):
    write(tmp_path, [{"a": [math.nan, math.inf, -math.inf, None], "b": 1 << 70}, 1.5], format=format)
    content = next(tmp_path.glob("q*")).read_text()
    assert json.dumps(["NaN", "Infinity", "-Infinity", None], separators=",:") in content
    write(tmp_path / "alone", [-math.nan], format=format)
    assert read(tmp_path / "alone") == ["NaN"]
