"""The file source: finding, resuming, following, and files that change."""

import json
import subprocess
import sys
import time
from itertools import islice
from types import SimpleNamespace

import pytest

from openmessaging.connectors.builtin.files import location, read_files, source, text
from openmessaging.connectors.builtin.files.formats import compress
from openmessaging.connectors.interface import ConnectException, Context
from openmessaging.connectors.testing import check_source
from tests.connectors.builtin.files.reading import read, records


def append(path, content):
    with path.open("a") as file:
        file.write(content)


def follower(path, **settings):
    """A function that returns the data of the next few listings."""
    context = Context()
    batches = read_files(context, path=str(path), follow=True, interval=1e-12, **settings)
    return lambda: [record.data for record in records(islice(batches, 20), context)]


def test_directories_and_globs(tmp_path):
    root = tmp_path / "data [1]"
    (root / "sub").mkdir(parents=True)
    for name, content in {"a.jsonl": "1\n\n2", "b.JSON": "[3, 4]", "sub/c.log": "x\n\ny\n", "_SUCCESS": "?"}.items():
        (root / name).write_text(content)
    assert [record.data for record in check_source("file", {"path": str(root)})] == [1, 2, 3, 4, "x", "", "y"]
    assert read(tmp_path / "**/*.jsonl") == [1, 2]
    with pytest.raises(ConnectException, match="no file at"):
        read(tmp_path / "*.csv")
    (root / "z.bin").touch()
    with pytest.raises(ConnectException, match="Set `format`"):
        read(root)


@pytest.mark.parametrize("changed", ["1\n9\n3\n", "1\n", "12\n3\n", "0\n1\n23\n"])
def test_a_changed_file_is_never_skipped(tmp_path, changed, caplog):
    path, context = tmp_path / "a.jsonl", Context()
    path.write_text("1\n23\n")
    read(path, context)
    path.write_text(changed)
    with pytest.raises(ConnectException, match="replaced or edited"):
        read(path, context)
    assert read(path, context, on_change="reread") == list(map(int, changed.split()))
    assert "again from the start" in caplog.text
    assert read(path, context) == []


def test_a_corrected_line_continues_the_file(tmp_path):
    path, context = tmp_path / "a.jsonl", Context()
    path.write_text("1\n{oops\n3\n")
    with pytest.raises(ValueError, match="line 2"):
        read(path, context)
    path.write_bytes(b"1\r\n2\r\n3\r\n")
    assert read(path, context) == [2, 3]


def test_a_finished_file_is_not_opened_again(tmp_path, monkeypatch):
    monkeypatch.setattr(location, "time", SimpleNamespace(time=lambda: time.time() + 3600))
    (tmp_path / "a.jsonl").write_text("1\n")
    read(tmp_path, context := Context())
    monkeypatch.delattr(location.Local, "open")
    assert read(tmp_path, context) == []


def test_following_waits_for_whole_lines_and_files(tmp_path):
    poll = follower(tmp_path, settle=1e6)
    assert poll() == []
    append(tmp_path / "a.jsonl", "1\n2")
    append(tmp_path / "b.json", "[1,")
    assert poll() == [1]
    append(tmp_path / "a.jsonl", "3\n")
    append(tmp_path / "0.jsonl", "4\n")
    assert poll() == [4, 23]


def test_following_a_csv(tmp_path):
    poll = follower(tmp_path, settle=0, wait_for_line_end=False)
    append(tmp_path / "a.csv", "a\n1")
    assert poll() == [{"a": 1}]
    append(tmp_path / "a.csv", "\n2\n")
    assert poll() == [{"a": 2}]


def test_following_a_large_file_through_its_rotation(tmp_path):
    path, poll = tmp_path / "a.log", follower(tmp_path, settle=0, on_change="reread")
    for line in ("a" * (1 << 20), "b", "c"):
        append(path, line + "\n")
        assert poll() == [line]
    path.write_text("d" * (2 << 20) + "\n")
    assert poll() == ["d" * (2 << 20)]


def test_a_rotated_log_that_never_rests_is_read(tmp_path, monkeypatch):
    now = 1e9  # so large that the interval vanishes in it
    monkeypatch.setattr(source, "time", SimpleNamespace(monotonic=lambda: now))
    path, poll = tmp_path / "a.log", follower(tmp_path, on_change="reread")
    path.write_text("1\n2\n3\n")
    assert len(poll()) == 3
    path.write_text("a\n")
    assert poll() == []
    now += 6
    append(path, "b\n")
    assert poll() == ["a", "b"]


@pytest.mark.parametrize("size", [1, 2, 3, 7, 1000])
def test_json_across_chunks(tmp_path, monkeypatch, size):
    monkeypatch.setattr(text, "_CHUNK_BYTES", size)
    values = [12345, -1.5e-30, 'é"],\\' * 9, {"a": [None, True]}, []]
    (tmp_path / "a.json").write_text(json.dumps(values, indent=1, ensure_ascii=False), "utf-8")
    (tmp_path / "b.json").write_text("\n".join(map(json.dumps, values)))
    assert read(tmp_path) == values * 2


@pytest.mark.parametrize("content", ["[1,\n2", "[1,\n]", "[1]\n[2]", '[\n{"a": }]'])
def test_broken_json(tmp_path, content):
    (tmp_path / "a.json").write_text(content)
    with pytest.raises(ConnectException, match="line 2"):
        read(tmp_path)


@pytest.mark.parametrize("compression", ["gzip", "bz2", "xz", "zstd", "lz4"])
def test_compressed_files_joined_and_cut_short(tmp_path, compression):
    content = compress(b"a\n1\n", compression) + compress(b"2\n" * 50, compression)
    (tmp_path / "a.csv").write_bytes(content)
    assert len(read(tmp_path)) == 51
    (tmp_path / "a.csv").write_bytes(content[:-5])
    with pytest.raises(ConnectException, match="is complete"):
        read(tmp_path)


def test_json_lines_need_no_heavy_library(tmp_path):
    program = """if True:
        import sys
        from openmessaging.connectors import Context, Record
        from openmessaging.connectors.builtin.files import FileSink, read_files
        sink = FileSink(path=sys.argv[1])
        sink.start(Context())
        sink.put([Record(1, offset=0)])
        assert list(read_files(Context(), path=sys.argv[1]))
        assert not {"pyarrow", "fsspec", "fastavro"} & set(sys.modules)
    """
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)


def test_a_file_that_grows_during_a_run_is_read_to_its_end(tmp_path, caplog):
    append(tmp_path / "a.jsonl", "1\n")
    append(tmp_path / "b.jsonl", "2\n")
    context, found = Context(), []
    for record in records(read_files(context, path=str(tmp_path)), context):
        found.append(record.data)
        if record.data == 2:
            append(tmp_path / "a.jsonl", "3\n")
    assert found == [1, 2, 3]
    assert "changed during the run" in caplog.text


def test_an_empty_file_is_refused_unless_it_has_lines(tmp_path):
    for name in ("a.jsonl", "a.csv"):
        (tmp_path / name).touch()
    assert read(tmp_path / "a.jsonl") == []
    with pytest.raises(ConnectException, match="is empty"):
        read(tmp_path / "a.csv")
