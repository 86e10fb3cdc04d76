"""Input that is easily taken for something else, and the advice that comes with a refusal."""

import struct

import pytest

from openmessaging.connectors.interface import ConnectException, Context
from tests.connectors.builtin.files.following import Follower
from tests.connectors.builtin.files.reading import read
from tests.connectors.builtin.files.test_sink import write
from tests.connectors.lazy import LazyModule

pa, pq = LazyModule("pyarrow"), LazyModule("pyarrow.parquet")


@pytest.mark.parametrize(
    ("other", "settings", "value", "warning"),
    [("19.99", {}, "1,2", "stays text"), ("19", {}, 1.2, "could be a list"), ("19", {"decimal": ","}, 1.2, "")],
)
def test_a_list_between_commas_is_no_number_in_silence(tmp_path, caplog, other, settings, value, warning):
    (tmp_path / "a.csv").write_text(f'p,tags\n{other},"1,2"\n{other},5\n')
    assert read(tmp_path, **settings)[0]["tags"] == value
    assert warning in caplog.text if warning else not caplog.text


def test_a_quote_that_joins_rows_of_a_tsv_gets_a_warning(tmp_path, caplog):
    (path := tmp_path / "a.tsv").write_text('id\tt\n1\t"two\nlines"\n2\tx\n')
    assert len(read(path)) == 2
    assert not caplog.text
    path.write_text('id\tt\n1\t"hello\n2\tworld\n3\tpipe 12"\n4\tx\n')
    assert len(read(path)) == 2
    assert "joins the lines 2 to 4" in caplog.text
    assert len(read(path, quote="")) == 4


def test_a_saved_web_page_is_no_csv(tmp_path):
    (tmp_path / "a.csv").write_text("\n<!DOCTYPE html>\n<html>\n</html>\n")
    with pytest.raises(ConnectException, match="is a web page"):
        read(tmp_path)


def test_the_advice_for_a_row_says_that_its_file_must_be_read_again(tmp_path):
    (tmp_path / "a.csv").write_text("a,b\n1,x\n")
    with pytest.raises(ValueError, match=r"dead letter.*--from-start"):
        read(tmp_path, columns={"b": "int64"})


@pytest.mark.parametrize(("format", "rows"), [("avro", [{"Order ID": 1}]), ("parquet", [{"a": 1}, {"a": "x"}])])
def test_the_advice_of_a_transform_says_what_becomes_of_the_queue(tmp_path, format, rows):
    with pytest.raises(ValueError, match=r"transform.*delete the sink's directory"):
        write(tmp_path, rows, format=format)


@pytest.mark.parametrize(("name", "warns"), [("big.json", True), ("big.jsonl.gz", True), ("v1.2", False)])
def test_a_path_that_looks_like_a_file_gets_a_warning_once(tmp_path, caplog, name, warns):
    for first in range(2):
        write(tmp_path / name, [{"a": 1}], first)
    assert caplog.text.count("is a directory") == warns


def test_a_parquet_interval_is_text(tmp_path):
    stored, kind = struct.pack("<III", 1, 2, 3500), pa.binary(12)
    schema = pa.schema({"raw": kind, "span": kind, "many": pa.list_(kind)})
    table = pa.Table.from_pylist([{"raw": stored, "span": stored, "many": [stored, None]}, {}], schema)
    pq.write_table(table, path := tmp_path / "a.parquet", store_schema=False)
    # Arrow writes no intervals, so the footer gets their `converted_type`: the field 6 after the name, with 21.
    content = path.read_bytes()
    for name in (b"\x18\x04span", b"\x18\x07element"):
        content = content.replace(name + b"\x00", name + b"\x25\x2a\x00", 1)
    path.write_bytes(content[:-8] + struct.pack("<I", struct.unpack("<I", content[-8:-4])[0] + 4) + b"PAR1")
    assert read(path) == [
        {"raw": stored, "span": "P1M2DT3.5S", "many": ["P1M2DT3.5S", None]},
        dict.fromkeys(schema.names),
    ]


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize("path", ["links", "links/app.log", "links/*.log"])
def test_a_log_behind_a_link_is_rotated_where_the_link_leads(tmp_path, path, follow):
    for name in ("links", "pods"):
        (tmp_path / name).mkdir()
    log, context = tmp_path / "pods/0.log", Context()
    (tmp_path / "links/app.log").symlink_to("../pods/0.log")
    follower = Follower(tmp_path / path)
    poll = follower.poll if follow else lambda: read(tmp_path / path, context)
    follower.write(tmp_path / "pods/other.log", "other\n")
    follower.write(log, "first\n")
    assert poll() == ["first"]
    for number in range(3):
        follower.write(log, f"last {number}\n")
        rotated = log.rename(tmp_path / f"pods/0.log.2026010{number + 1}-101010")
        follower.write(log, f"new {number}\n")
        assert poll() == [f"last {number}", f"new {number}"]
        follower.write(rotated, f"late {number}\n")
        assert poll() == [f"late {number}"]
