"""What users of Windows and macOS meet: their paths, streams, folders and event loop."""

import asyncio
import ntpath
import os
import posixpath
import socket
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from openmessaging import OMSRuntimeException
from openmessaging.app.asgi import served
from openmessaging.app.loader import load
from openmessaging.model.access_point import resolve
from openmessaging.runtime.positions import as_text
from openmessaging.server.config import Config, parse_toml
from tests.cli.conftest import ROOT, Oms
from tests.platforms import WINDOWS
from tests.waiting import PATIENCE

on_windows = pytest.mark.skipif(not WINDOWS, reason="only Windows has this")


@on_windows
@pytest.mark.parametrize("winerror", [64, 10054])
async def test_a_listener_outlives_a_reset_before_the_accept(winerror: int, monkeypatch: pytest.MonkeyPatch) -> None:
    accept, failures = asyncio.IocpProactor.accept, [OSError(22, "reset", None, winerror)]

    def failing_once(proactor: Any, listener: socket.socket) -> asyncio.Future[Any]:
        if not failures:
            return accept(proactor, listener)
        failed = asyncio.get_running_loop().create_future()
        failed.set_exception(failures.pop())
        return failed

    async def get(_: str) -> tuple[int, str, bytes]:
        return 200, "text/plain", b"alive"

    monkeypatch.setattr(asyncio.IocpProactor, "accept", failing_once)
    async with asyncio.timeout(PATIENCE), served(get, "127.0.0.1", 0) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        assert (await reader.read()).endswith(b"alive")
        writer.close()
    assert not failures


def test_every_listener_is_guarded_against_resets() -> None:
    for path in (ROOT / "openmessaging").rglob("*.py"):
        text = path.read_text("utf-8").replace("socket.create_server(", "")
        assert "keep_accepting()" in text or not (".create_server(" in text or ".start_server(" in text), path


SHOP = """
import openmessaging as oms
from openmessaging.app.run.pool import pool
pool.FORKS = False
app = oms.App("./store", tasks={"retry": oms.Backoff(max_delivery=1)})
@app.task
def welcome(): print("Łukasz")
"""


@pytest.mark.slow
def test_a_spawned_child_prints_utf8(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SHOP, "utf-8")
    options = {"cwd": tmp_path, "env": {**os.environ, "PYTHONIOENCODING": "cp1252"}, "timeout": PATIENCE}
    subprocess.check_call([sys.executable, "-c", "import shop; shop.welcome.enqueue()"], **options)
    printed = subprocess.check_output([sys.executable, "-m", "openmessaging.cli", "run", "shop", "--once"], **options)
    assert "Łukasz\n".encode() in printed


@pytest.mark.parametrize(
    ("platform", "url", "path"),
    [
        ("win32", "file:///Z:/a%20b", "Z:/a b"),
        ("win32", "oms:embedded:///Z:/a%20b", "Z:/a%20b"),
        ("linux", "file:///Z:/a%20b", "/Z:/a%20b"),
        ("linux", "oms:embedded:///Z:/x", "/Z:/x"),
    ],
)
def test_a_drive_in_a_url(platform: str, url: str, path: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        paths = ntpath if platform == "win32" else posixpath
        patch.setattr("openmessaging.model.access_point.splitdrive", paths.splitdrive)
        assert resolve(url).path == path


@on_windows
def test_without_streams_a_command_runs_but_consumes_nothing(tmp_path: Path) -> None:
    cli = Oms(tmp_path)
    command = [str(Path(sys.executable).with_name("pythonw.exe")), "-m", "openmessaging.cli"]
    no_handles = subprocess.STARTUPINFO(dwFlags=subprocess.STARTF_USESTDHANDLES)
    options = {"startupinfo": no_handles, "creationflags": subprocess.DETACHED_PROCESS, "timeout": PATIENCE}
    assert subprocess.call([*command, "send", "q", "pizza", "--json", "--url", cli.url], **options) == 0
    assert subprocess.call([*command, "receive", "q", "--group", "g", "--url", cli.url], **options) == 141
    assert "pizza" in cli("receive", "q", "--group", "g").stdout


def test_times_far_from_now(tmp_path: Path) -> None:
    cli = Oms(tmp_path / "store")
    cli("send", "q", "pizza")
    for start in ("1970-01-01", "1960-02-29"):
        assert "pizza" in cli("receive", "q", "--peek", "--from", start, "--until", "9999-01-01").stdout
    far = datetime.fromisoformat("9999-01-01")
    assert abs(int(as_text(far)[3:]) / 1000 - far.replace(tzinfo=UTC).timestamp()) <= 14 * 3600
    cli("backup", str(tmp_path / "backup"))
    failed = cli("restore", str(tmp_path / "backup"), "--store", str(tmp_path / "new"), "--to", "9999-01-01", code=1)
    assert "the backup ends" in failed.stderr


@pytest.mark.parametrize("name", [".DS_Store", "Thumbs.db"])
def test_a_folder_that_was_only_looked_at_is_empty(name: str, tmp_path: Path) -> None:
    cli, backup, new = Oms(tmp_path / "store"), tmp_path / "backup", tmp_path / "new"
    for folder in (backup, new):
        folder.mkdir()
        (folder / name).touch()
    cli("send", "q", "pizza")
    cli("backup", str(backup))
    cli("restore", str(backup), "--store", str(new))
    assert "pizza" in Oms(new)("receive", "q", "--peek").stdout


@pytest.mark.parametrize("path", [r".\shop.py", r"C:\my\shop.py", "C:/my/shop.py", "./shop.py"])
@pytest.mark.parametrize("name", ["", ":app"])
def test_a_path_in_place_of_a_module(path: str, name: str) -> None:
    with pytest.raises(OMSRuntimeException, match="is a path") as caught:
        load(path + name)
    assert f"`shop{name}`" in caught.value.next_step


def test_backslashes_that_were_read_as_escapes() -> None:
    with pytest.raises(OMSRuntimeException, match="single quotes"):
        parse_toml('[store]\npath = "C:\\Users\\me"\n', "c.toml", Config)
    with pytest.raises(OMSRuntimeException, match="backslash"):
        resolve(".\temp\new")
