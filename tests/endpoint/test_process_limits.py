"""Idle connections and the store's descriptors."""

import logging
import socket

import pytest

from openmessaging import blocking
from openmessaging.endpoint.process_limits import RESERVE, SocketBudget, check_memory
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system import machine
from openmessaging.wire import Refusal
from tests.server.http.clients import CLIENT
from tests.servers import memory, serving
from tests.waiting import PATIENCE, until

resource = pytest.importorskip("resource", reason="Windows has no such limits")


def test_clients_leave_files_to_the_store(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "openmessaging.server")
    assert SocketBudget(None).enter()
    assert (SocketBudget(1024).limit, SocketBudget(256).limit) == (1024 - RESERVE, 128)
    sockets = SocketBudget(4)
    assert [sockets.enter() for _ in range(4)] == [True, True, False, False]
    assert len(caplog.records) == 1
    assert "this process may open 4 files. Raise that limit: `ulimit -n`" in caplog.text
    sockets.leave()
    assert sockets.enter()


def test_a_limit_of_files_that_is_raised_applies_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    sockets = SocketBudget(4)
    assert [sockets.enter() for _ in range(3)] == [True, True, False]
    monkeypatch.setattr("openmessaging.endpoint.process_limits.limit", lambda _: 6)
    assert [sockets.enter() for _ in range(2)] == [True, False]


@pytest.mark.parametrize("kind", ["oms", "http"])
def test_idle_connections_are_refused_when_there_is_no_room(kind: str) -> None:
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as server:
        server.server.state.sockets.limit = 2
        with blocking.connect(server.url) as access_point:
            access_point.resource_manager().create_queue("orders")
            port = server.port if kind == "oms" else server.node.http.port
            with socket.create_connection(("127.0.0.1", port), PATIENCE):
                until(lambda: server.node.sockets.taken == 2)
                assert "there is no room for more" in CLIENT.get(f"{server.http}/v1/queues").text
                with pytest.raises(OMSRuntimeException, match="there is no room for more"):
                    blocking.connect(server.url).startup()
            access_point.resource_manager().create_queue("more")


def test_the_descriptor_limit_is_raised() -> None:
    resource = pytest.importorskip("resource")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 512), hard))
        machine.allow_files(600)
        assert machine.limit("NOFILE") == 600
        machine.allow_files(1 << 40)
        assert machine.limit("NOFILE") == (None if hard == resource.RLIM_INFINITY else hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_low_memory_limit_is_logged(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    resource = pytest.importorskip("resource")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (200 << 20, resource.RLIM_INFINITY))
    check_memory()
    assert "this process may use 200 MiB of address space (ulimit -v), and needs 768 for large messages" in caplog.text
    refusal = Refusal.of(MemoryError())
    assert (refusal.code, refusal.reason) == (1502, "the server has no memory left for this")
