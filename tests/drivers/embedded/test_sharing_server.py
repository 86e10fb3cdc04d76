"""Sharing a store costs nothing until a client connects, and ends with its owner."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
import sys
import threading
import time

import pytest

from openmessaging import blocking
from openmessaging.drivers.embedded import driver, endpoint
from openmessaging.drivers.embedded.endpoint import read_endpoint
from openmessaging.drivers.embedded.sharing_client import open_client
from openmessaging.model.access_point import parse
from tests.drivers.embedded.processes import ROOT, holder
from tests.waiting import until

LONE = """
import sys
from openmessaging import blocking
with blocking.connect("oms:embedded://" + sys.argv[1]) as access_point, access_point.create_producer() as producer:
    producer.send(producer.create_message("queue", b"x"))
    print([name for name in sys.modules if name.startswith(("openmessaging.serv", "openmessaging.drivers.oms"))])
"""


def test_a_lone_owner_loads_no_server(tmp_path):
    outcome = subprocess.run(
        [sys.executable, "-c", LONE, tmp_path], capture_output=True, text=True, cwd=ROOT, check=True
    )
    assert outcome.stdout == "[]\n"


def hosts():
    return {thread for thread in threading.enumerate() if thread.name == "openmessaging-sharing"}


def test_its_thread_sleeps(tmp_path):
    others = set(threading.enumerate())
    before = hosts()
    one = driver.open_blocking(parse(f"oms:embedded://{tmp_path}"), {})
    # Maintenance starts a thread of its own, which is listed before it has an id.
    ids = until(lambda: [each.ident for each in set(threading.enumerate()) - others], all)
    clocks = [time.pthread_getcpuclockid(each) for each in ids]
    assert clocks
    used = sum(map(time.clock_gettime, clocks))
    time.sleep(0.3)  # nothing happens: that is what is measured
    assert sum(map(time.clock_gettime, clocks)) - used < 0.05
    one.close()
    until(lambda: hosts() <= before)


def connections(tmp_path):
    return driver._stores[str(tmp_path)].server.clients


def test_clients_come_and_go(tmp_path):
    one = driver.open_blocking(parse(f"oms:embedded://{tmp_path}"), {})

    async def visit():
        async def never():
            return False

        async def nothing():
            pass

        visitor = await open_client(str(tmp_path), never, nothing, 30.0)
        assert connections(tmp_path) == 1
        assert await visitor.list_queues("default") == []
        await visitor.close()

    assert connections(tmp_path) == 0
    asyncio.run(visit())
    until(lambda: connections(tmp_path) == 0)
    one.close()


@pytest.mark.parametrize("proof", [bytes(64), pytest.param(b"", marks=pytest.mark.slow)], ids=["wrong", "none"])
def test_who_does_not_prove_it_does_not_come_in(tmp_path, monkeypatch, proof):
    monkeypatch.setattr(endpoint, "TRANSPORT", "tcp")
    with (
        contextlib.closing(driver.open_blocking(parse(f"oms:embedded://{tmp_path}"), {})),
        socket.create_connection(("127.0.0.1", read_endpoint(str(tmp_path)).port), 60) as stranger,
    ):
        if proof:
            stranger.sendall(proof)
            assert len(stranger.recv(64)) == 64
        with contextlib.suppress(ConnectionResetError):
            assert stranger.recv(1) == b"", "hung up on"
        assert connections(tmp_path) == 0


def test_without_any_endpoint_the_store_opens_all_the_same(tmp_path, monkeypatch, caplog):
    def refuse(*_):
        raise OSError("no sockets here")

    monkeypatch.setattr("openmessaging.drivers.embedded.factory.open_endpoint", refuse)
    with blocking.connect(f"oms:embedded://{tmp_path}") as access_point, access_point.create_producer() as producer:
        producer.send(producer.create_message("queue", b"x"))
    assert "no sockets here" in caplog.text


def test_an_owner_that_closes_waits_for_what_is_being_stored(tmp_path):
    """Sends under way are answered or go again: none is lost, none is stored twice."""

    async def work(process):
        from openmessaging.drivers.embedded import EmbeddedFactory

        factory = EmbeddedFactory()
        visitor = await factory.open(parse(f"oms:embedded://{tmp_path}"), {})
        assert await visitor.partition_count("default://queue") == 1
        process.stdin.close()
        await visitor.create_queue("default://other", 1, {})
        assert "default://other" in await visitor.list_queues("default")
        await visitor.close()

    with holder(tmp_path) as process:
        asyncio.run(work(process))
