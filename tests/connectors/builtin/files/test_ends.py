"""Where a followed line ends, which files are passed over, and files that cannot be read."""

import gzip
import io

import pytest

from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.lint import lint
from tests.connectors.builtin.files.following import Follower
from tests.connectors.builtin.files.reading import read
from tests.connectors.lazy import LazyModule

pa, pq, fastavro = LazyModule("pyarrow"), LazyModule("pyarrow.parquet"), LazyModule("fastavro")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    ("name", "content", "wanted"),
    [
        ("a.csv", 'id,v\r\n1,é\r\n250,"b\nc"\r\n', [{"id": 1, "v": "é"}, {"id": 250, "v": "b\nc"}]),
        ("a.jsonl", '1250\n{"a": "é"}\n', [1250, {"a": "é"}]),
        ("a.log", "ab\r\ncé\r\n", ["ab", "cé"]),
    ],
)
def test_a_writer_may_rest_at_any_byte(tmp_path, name, content, wanted, encoding):
    follower, found = Follower(tmp_path), []
    for byte in content.encode(encoding):
        follower.write(tmp_path / name, bytes([byte]))
        found += follower.poll()
    assert found == wanted
    assert follower.context.behind_ms == 0


def test_a_line_that_waits_is_reported(tmp_path, caplog):
    follower = Follower(tmp_path)
    follower.write(tmp_path / "a.log", "1\n2")
    assert follower.poll() + follower.poll() == ["1"]
    assert caplog.text.count("wait_for_line_end") == 1
    assert follower.context.skipped == {"last lines that wait for their end": 1}
    assert follower.context.behind_ms > 0
    (tmp_path / "a.log").unlink()
    follower.poll()
    assert "removed or renamed after record 1" in caplog.text


def test_skipped_rows_are_counted_once_however_often_their_file_is_parsed(tmp_path):
    follower = Follower(tmp_path)
    for content in ("id,v\n1,a\nid,v\n", "id,v\n", "2,b\nid,v\n3,c\n", "4,d\n"):
        follower.write(tmp_path / "a.csv", content)
        follower.poll()
        follower.restart()
    assert list(follower.context.skipped.values()) == [3]


def test_a_single_run_can_leave_a_line_for_the_next(tmp_path):
    path, context = tmp_path / "a.jsonl", Context()
    path.write_text("1\n12")
    assert read(path, context, wait_for_line_end=True) == [1]
    path.write_text("1\n1250\n")
    assert read(path, context, wait_for_line_end=True) == [1250]


def test_uploads_side_files_and_excluded_files_are_counted(tmp_path):
    names = ["a.log", "b.log.part", "a.log.md5", "a.log~", "up123.TMP", "~$c.xlsx", "old/d.log", "x/notes.md"]
    for name in names:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name)
    context = Context()
    assert read(tmp_path, context, exclude=["old", "*.md", tmp_path.name]) == ["a.log"]
    assert context.skipped == {"uploads and side files": 5, "excluded files": 2}
    assert read(tmp_path / "**/*.log", exclude="**/old/**") == ["a.log"]
    assert read(tmp_path / "*.part") == read(tmp_path / "b.log.part") == ["b.log.part"]
    with pytest.raises(ConnectException, match=r"apart from .*b\.log\.part"):
        read(tmp_path / "b*")


@pytest.mark.parametrize(("name", "content"), [("b.csv", b"v\nK\xf6ln\n"), ("b.bin", b"?"), ("b.json", b"[1,,2]")])
def test_a_bad_file_stops_the_run_or_is_set_aside(tmp_path, name, content, caplog):
    (tmp_path / name).write_bytes(content)
    (tmp_path / "c.jsonl").write_text("3\n")
    with pytest.raises(ConnectException, match="`on_error: skip`"):
        read(tmp_path)
    assert read(tmp_path, context := Context(), on_error="skip") == [3]
    assert context.skipped == {"files set aside": 1}
    assert name in caplog.text


def test_a_file_that_was_set_aside_goes_on_once_it_is_mended(tmp_path, caplog):
    follower, numbers = Follower(tmp_path, on_error="skip"), list(range(1500))
    follower.write(tmp_path / "a.json", f"{numbers}"[:-1] + ", oops, 1234567]")
    follower.write(tmp_path / "b.log", "b\n")
    first = follower.poll()
    follower.now += 1000
    assert follower.poll() == []
    assert caplog.text.count("set aside") == follower.context.skipped["files set aside"] == 1
    follower.write(tmp_path / "a.json", f"{numbers}", "wb")
    first.remove("b")
    assert first + follower.poll() == numbers


def whole(name):
    buffer = io.BytesIO()
    if name == "a.parquet":
        pq.write_table(pa.table({"id": [1]}), buffer)
    elif name == "a.avro":
        fastavro.writer(buffer, {"type": "record", "name": "r", "fields": [{"name": "id", "type": "int"}]}, [{"id": 1}])
    else:
        buffer.write(b'[{"id": 1}]' if name == "a.json" else gzip.compress(b"id\n1\n"))
    return buffer.getvalue()


@pytest.mark.parametrize("name", ["a.parquet", "a.avro", "a.json", "a.csv.gz"])
def test_an_upload_that_stalls_holds_up_nothing(tmp_path, name):
    follower, content, found = Follower(tmp_path), whole(name), []
    cuts = [0, 0, 1, 3, len(content) // 2, len(content) - 1, len(content)]
    for start, end in zip(cuts, cuts[1:]):  # noqa: B905, RUF007
        follower.write(tmp_path / name, content[start:end])
        follower.write(tmp_path / "b.log", "b\n")
        found += follower.poll()
    assert found == [*"bbbbbb", {"id": 1}]
    assert follower.context.skipped["incomplete files"]


def test_damage_is_named_for_what_it_is(tmp_path):
    content = bytearray(gzip.compress(b"1\n" * 100))
    content[-6] ^= 1
    (tmp_path / "a.jsonl.gz").write_bytes(content)
    with pytest.raises(ConnectException, match=r"cannot be unpacked.*CRC"):
        read(tmp_path)
    (tmp_path / "b.json").write_text("[" * 100_000)
    with pytest.raises(ConnectException, match="nested too deeply"):
        read(tmp_path / "b.json")


@pytest.mark.parametrize(
    ("settings", "message"), [({"encoding": "utf-9"}, "not known"), ({"exclude": ""}, "cannot match a file")]
)
def test_lint_finds_wrong_settings(settings, message):
    (fault,) = lint({"name": "files", "source": {"type": "file", "path": "in", **settings}})
    assert message in fault.message
