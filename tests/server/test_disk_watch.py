"""Detection of a stalled disk, and probe responses during the stall."""

import http.client
import json
import logging
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from openmessaging import blocking
from openmessaging.endpoint.timing import Timing
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.disk_watch import DiskWatch, ProbeResponder
from openmessaging.system import disk
from tests.servers import serving
from tests.waiting import PATIENCE, until


@contextmanager
def stalling(monkeypatch: pytest.MonkeyPatch, *names: str) -> Iterator[threading.Event]:
    """Calls to the disk that wait until this ends."""
    goes, reached = threading.Event(), threading.Event()

    def waiting(function: Callable[..., Any]) -> Callable[..., Any]:
        def wait(*arguments: Any) -> Any:
            reached.set()
            goes.wait()
            return function(*arguments)

        return wait

    with monkeypatch.context() as patch:
        for name in names:
            patch.setattr(disk, name, waiting(getattr(disk, name)))
        try:
            yield reached
        finally:
            goes.set()


def ask(port: int, path: str) -> tuple[int, Any]:
    """Status and body of a GET."""
    client = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    client.request("GET", path)
    response = client.getresponse()
    return response.status, json.loads(response.read())


def impatient_client(url: str) -> blocking.AccessPoint | None:
    """A client that waits half a second; None if this machine was too busy to connect in that time."""
    access_point = blocking.connect(url, {"OPERATION_TIMEOUT": 500})
    try:
        access_point.send("other", b"x")
    except OMSRuntimeException:
        access_point.close()
        return None
    return access_point


@pytest.mark.parametrize(("flush", "call"), [("never", "_pwrite"), ("always", "sync_file")])
def test_probes_are_answered_while_the_disk_stalls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, flush: str, call: str
) -> None:
    monkeypatch.setattr(disk, "_DSYNC", None)  # writes and syncs are calls of their own
    caplog.set_level(logging.INFO, "openmessaging.server")
    with (
        serving(f"oms:embedded://{tmp_path}/store", {"flush": flush}, http={"listen": "127.0.0.1:0"}) as server,
        blocking.connect(server.url, {"OPERATION_TIMEOUT": 120_000}) as access_point,
        access_point.create_producer() as producer,
        until(lambda: impatient_client(server.url)) as impatient,
    ):
        port = server.node.http.port
        producer.send(producer.create_message("orders", b"x"))
        with stalling(monkeypatch, call) as reached:
            server.node.timing.disk_stall = 0.3
            sending = producer.send_async(producer.create_message("orders", b"x"))
            assert reached.wait(PATIENCE)
            with pytest.raises(OMSRuntimeException, match="1410"):
                impatient.send("other", b"x")
            assert ask(port, "/healthz") == (200, {"live": True})
            until(lambda: "not ready: the disk has not answered for " in caplog.text)
            status, body = ask(port, "/readyz")
            assert (status, body["reasons"][0].startswith("the disk has not answered for ")) == (503, True)
            assert not sending.done()
        assert sending.result().offset == 1
        assert producer.send(producer.create_message("orders", b"x")).offset == 2


PROBLEMS = {"stalled": "the disk stands"}


@pytest.mark.parametrize(
    ("asked", "first", "last"),
    [
        ("GET /healthz", "HTTP/1.1 200 OK", '{"live":true}'),
        ("GET /healthz?from=monitor", "HTTP/1.1 200 OK", '{"live":true}'),
        ("HEAD /healthz", "HTTP/1.1 200 OK", ""),
        ("HEAD /readyz", "HTTP/1.1 503 Service Unavailable", ""),
        (
            "GET /readyz",
            "HTTP/1.1 503 Service Unavailable",
            '{"ready":false,"reasons":["the disk stands"]}',
        ),
        ("GET /v1/queues", "HTTP/1.1 503 Service Unavailable", None),
    ],
)
def test_probes_are_answered(asked: str, first: str, last: str | None) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.setblocking(False)
        responder = ProbeResponder([listening], None)
        with socket.create_connection(listening.getsockname(), PATIENCE) as client, client.makefile("rb") as answer:
            client.sendall(f"{asked} HTTP/1.1\r\nhost: x\r\n\r\n".encode())
            responder.answer(PATIENCE, PROBLEMS)
            lines = answer.read().decode().splitlines()
            assert lines[0] == first
            assert last in (None, lines[-1])
        responder.close()


def test_a_silent_client_blocks_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("openmessaging.server.disk_watch.MAX_CLIENTS", 2)
    before = threading.active_count()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        responder = ProbeResponder([listening], None)
        clients = [socket.create_connection(listening.getsockname(), PATIENCE) for _ in range(5)]
        for _ in clients:
            responder.answer(0.01, PROBLEMS)
        assert threading.active_count() <= before + 2, "others wait in line"
        for client in clients:
            client.close()
        responder.close()


def test_each_sample_tells_for_how_long_a_read_has_hung(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    answered, seconds = threading.Event(), []
    (tmp_path / "file").touch()
    monkeypatch.setattr(disk, "_pread", lambda *_: answered.wait(PATIENCE) and b"")
    reader = threading.Thread(target=disk.SystemDisk().open(str(tmp_path / "file")).read_at, args=(0, 1))
    watch = DiskWatch(dict, lambda: None, Timing())
    watch.on_sample = seconds.append
    reader.start()
    watch.start()
    try:
        until(lambda: any(seconds))
        answered.set()
        until(lambda: seconds[-1] == 0)
    finally:
        answered.set()
        reader.join()
        watch.stop()
