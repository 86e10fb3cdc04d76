"""A node treats all its listeners alike: a protocol that it has never heard of shows it."""

import asyncio
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from openmessaging import blocking as oms
from openmessaging.endpoint.listener import Listener
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.node import PROTOCOLS, Node
from tests.server.cluster.nodes import Nodes
from tests.server.http.clients import CLIENT
from tests.servers import config_of, memory, serving
from tests.waiting import PATIENCE, until, until_async

HTTP = {"listen": "127.0.0.1:0"}


class Toy(Listener):
    """Answers each line with the namespaces of the store, and notes what its node asks of it."""

    protocol = "toy"
    busy = False

    def __init__(self, node):
        self.node, self.store = node, node.driver
        self.steps, self.clients, self.server = [], set(), None

    @property
    def connections(self):
        return len(self.clients)

    async def start(self):
        self.server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.steps.append("start")

    async def _serve(self, reader, writer):
        if self.node.sockets.enter():
            self.clients.add(writer)
            while await reader.readline():
                writer.write(f"{await self.store.list_namespaces()}\n".encode())
            self.clients.remove(writer)
            self.node.sockets.leave()
        writer.close()

    def drain(self):
        self.steps.append("drain")

    async def dismiss(self, grace):
        self.steps.append("dismiss")

    async def switch_to(self, store):
        self.store = store
        self.steps.append("follow" if store.runner is None else "lead")

    async def close(self, grace):
        self.steps.append("close")
        if self.server is not None:
            self.server.close()

    def connect(self):
        return socket.create_connection(self.server.sockets[0].getsockname(), PATIENCE)


WITH_TOY = (*PROTOCOLS, lambda config, security: Toy)


def asked(client):
    client.sendall(b"\n")
    return client.recv(100)


def test_a_new_listener_is_started_counted_drained_and_closed():
    with serving(memory(), protocols=WITH_TOY, http=HTTP, shutdown={"grace": 1e6}) as running:
        toy = running.node.listener("toy")
        assert toy.steps == ["start"]
        with toy.connect() as client:
            assert asked(client) == b"['default']\n"
            assert '\noms_connections{protocol="toy"} 1\n' in CLIENT.get(f"{running.http}/metrics").text
            toy.busy = True
            draining = asyncio.run_coroutine_threadsafe(running.node.drain(), running.loop)
            until(lambda: "drain" in toy.steps)
            assert asked(client)
            assert not draining.done(), "it waits for the busy listener"
            toy.busy = False
            draining.result(PATIENCE)
        until(lambda: not toy.connections)
    assert list(dict.fromkeys(toy.steps)) == ["start", "drain", "close"]


def test_all_listeners_share_the_sockets():
    with serving(memory(), protocols=WITH_TOY, http=HTTP) as running:
        running.node.sockets.limit = 1
        toy = running.node.listener("toy")
        with toy.connect() as client:
            assert asked(client)
            assert "there is no room for more" in CLIENT.get(f"{running.http}/v1/queues").text
            with pytest.raises(OMSRuntimeException, match="there is no room for more"):
                oms.connect(running.url).startup()
        until(lambda: not toy.connections)


def test_all_listeners_share_the_read_throttle(monkeypatch):
    with serving(memory(), http=HTTP) as running, oms.connect(running.url) as mq:
        charged, take = [], running.node.throttle.take
        monkeypatch.setattr(running.node.throttle, "take", lambda found: charged.extend(found) or take(found))
        mq.send("q", b"x")
        CLIENT.post(f"{running.http}/v1/queues/q/groups/http/receive").raise_for_status()
        assert len(charged) == 1
        next(mq.receive("q", timeout=PATIENCE)).ack()
        assert len(charged) == 2


def test_a_new_listener_follows_the_leadership(tmp_path: Path):
    with Nodes(tmp_path, "ab", protocols=WITH_TOY) as nodes:
        nodes.start("ab")
        first, second = nodes.leader(), nodes.follower()
        old, new = (nodes[name].listener("toy") for name in (first, second))
        nodes.transfer(second)
        until(lambda: old.steps[-1] == "follow")
        assert (old.steps, new.steps) == (["start", "lead", "dismiss", "follow"], ["start", "lead"])
        with new.connect() as client:
            assert asked(client) == b"['default']\n"
        until(lambda: not new.connections)
        with pytest.raises(OMSRuntimeException) as refused:
            old.store.list_namespaces()
        assert refused.value.kind == "not_leader"
        assert not hasattr(old.store, "list_namespace"), "a misspelt name is no operation"


async def test_a_listener_that_cannot_start_closes_all():
    class Failing(Toy):
        async def start(self):
            raise OSError("the port is taken")

    node = Node(config_of(memory()), (lambda *_: Toy, lambda *_: Failing, *PROTOCOLS))
    with pytest.raises(OMSRuntimeException, match="cannot listen: the port is taken"):
        await node.start()
    assert [each.steps for each in node.listeners[:2]] == [["start", "drain", "close"], ["drain", "close"]]


async def test_http_consumers_get_no_more_and_may_settle_while_the_node_drains():
    node = Node(config_of(memory(), http=HTTP, shutdown={"grace": 1e6}))
    await node.start()
    queue = f"{node.http_url}/v1/queues/q"

    async def post(path, **document):
        return (await asyncio.to_thread(CLIENT.post, f"{queue}/{path}", json=document)).raise_for_status().json()

    try:
        _, connected = await asyncio.open_connection("127.0.0.1", node.http.port)
        await post("messages", text="held")
        (held,) = (await post("groups/g/receive", invisibleTime=3600))["messages"]
        waiting = asyncio.create_task(post("groups/g/receive", wait=50))
        await until_async(lambda: node.http.busy)
        draining = asyncio.create_task(node.drain())
        await until_async(lambda: node.http.app.stopping)
        await post("messages", text="stored, and not delivered")
        assert await waiting == await post("groups/g/receive") == {"messages": []}
        assert not draining.done()
        assert (await post("groups/g/ack", receipts=[held["receipt"]]))["settled"] == 1
        await asyncio.wait_for(draining, PATIENCE)
        connected.close()
    finally:
        await node.close()


def test_http_goes_on_after_a_transfer_that_failed(tmp_path: Path):
    with Nodes(tmp_path, "a") as nodes, ThreadPoolExecutor(1) as pool:
        nodes.start("a")
        node = nodes[nodes.leader()]
        queue = f"{node.http_url}/v1/queues/q"
        CLIENT.put(f"{queue}/groups/g", json={}).raise_for_status()
        waiting = pool.submit(CLIENT.post, f"{queue}/groups/g/receive", json={"wait": 50})
        until(lambda: node.http.app._polls)
        with pytest.raises(OMSRuntimeException):
            nodes.running["a"].run(node.transfer_leadership("nobody"))
        CLIENT.post(f"{queue}/messages", content=b"x").raise_for_status()
        assert waiting.result().json() == {"messages": []}, "it was ended for the transfer"
        assert len(CLIENT.post(f"{queue}/groups/g/receive", json={"wait": 50}).json()["messages"]) == 1


def test_a_server_without_http_imports_none_of_it():
    program = """
import sys
from openmessaging.server.config import Config, StoreSection
from openmessaging.server.node import check
check(Config(StoreSection(path="oms:memory:none")))
print(*sys.modules)
"""
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "openmessaging.endpoint.native.server" in loaded
    assert {"httptools", "openmessaging.server.http.app", "openmessaging.server.cluster.node"}.isdisjoint(loaded)


def test_a_unix_socket_is_refused_on_a_system_without_them(tmp_path, monkeypatch):
    monkeypatch.delattr(socket, "AF_UNIX", raising=False)
    with pytest.raises(OMSRuntimeException, match="no Unix sockets"):
        Node(config_of(memory(), listen={"unix": str(tmp_path / "socket")})).check()
