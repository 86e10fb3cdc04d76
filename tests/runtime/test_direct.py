"""Sends and calls on the caller's thread, beside a producer in another thread's event loop."""

import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest
import trustme

import openmessaging as oms
from openmessaging.chaos.proxy import Proxy
from openmessaging.drivers.oms.blocking import POOL_SIZE
from openmessaging.drivers.oms.direct import RESERVED_FOR_SENDS
from openmessaging.endpoint.native.settings import Limits
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.model.errors import OMSRuntimeException, OMSSecurityException, OMSTimeOutException
from openmessaging.runtime.aio.primitives import call
from openmessaging.runtime.bridge import bridge_loop
from openmessaging.runtime.direct import NOT_DIRECT, call_direct, send_direct
from openmessaging.runtime.interceptor import ProducerInterceptor
from openmessaging.system.loops import block_on
from tests.drivers.embedded.processes import ROOT, holder
from tests.endpoint.security.helpers import add_user
from tests.server.cluster.nodes import Nodes
from tests.servers import memory, serving
from tests.waiting import ENDLESS, PATIENCE, until

QUEUE = "default://jobs"
unix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs forks, signals or Unix sockets")


def in_loop(function, *arguments):
    return block_on(bridge_loop(), call(function, *arguments))


@contextmanager
def stalled_loop():
    stalled = threading.Event()
    resumed = threading.Event()
    bridge_loop().call_soon_threadsafe(lambda: (stalled.set(), resumed.wait()))
    stalled.wait()
    try:
        yield
    finally:
        resumed.set()


class Client(ExitStack):
    def __init__(self, url, **attributes):
        super().__init__()
        self.access_point = oms.connect(url, {"OPERATION_TIMEOUT": PATIENCE * 1000, **attributes})
        self.callback(in_loop, self.access_point.close)
        self.producer = self.access_point.create_producer()
        in_loop(self.producer.start)

    @property
    def link(self):
        return self.producer._driver.inner._channel.link

    def send(self, body=b"job", queue=QUEUE, **fields):
        return send_direct(self.producer, [self.producer.create_message(queue, body, **fields)])

    def wait_for(self, offset):
        return call_direct(self.access_point, "read", QUEUE, 0, offset, 1, 60.0, wait=60.0)

    def stored(self):
        return in_loop(self.access_point.resource_manager().describe_queue, QUEUE).messages


@pytest.fixture
def threads():
    with ThreadPoolExecutor(100) as executor:
        yield executor


@pytest.fixture
def server():
    with serving(memory(), shutdown={"grace": 0.1}) as running:
        yield running


@pytest.fixture
def proxy(server):
    with Proxy("127.0.0.1", server.port) as running:
        yield running


@pytest.fixture
def client(proxy):
    """A client behind the proxy, which has sent one message on a blocking socket."""
    with Client(f"oms://127.0.0.1:{proxy.port}") as connected:
        assert connected.send()
        yield connected


@pytest.fixture(params=["memory", "owned", pytest.param("unix", marks=unix_only), "tcp", "server"])
def url(request, tmp_path):
    if request.param == "memory":
        yield memory()
    elif request.param == "owned":
        yield str(tmp_path)
    elif request.param == "server":
        yield request.getfixturevalue("server").url
    else:
        with holder(tmp_path, request.param):
            yield str(tmp_path)


def waiting_calls(server):
    return sum(each.busy for each in list(server.server.state.connections))


def test_sends_need_no_event_loop(url):
    with Client(url) as client:
        admin = client.access_point.resource_manager()
        in_loop(lambda: admin.create_queue(QUEUE, partitions=3))
        messages = [client.producer.create_message(QUEUE, b"job", partition=each) for each in (2, 1)]

        with stalled_loop():
            assert send_direct(client.producer, messages)
            assert send_direct(client.producer, [])
            assert client.send(properties={"task": "a"})
            assert client.send(bytes(1 << 20))
            assert client.send(key="customer")
            assert client.send(priority=9)
            assert client.send(delay=3600)

        assert [(each.partition, each.offset) for each in messages] == [(2, 0), (1, 0)]
        assert client.stored() == 6
        assert in_loop(admin.describe_queue, QUEUE).delayed == 1


def test_errors_are_those_of_send(url):
    with Client(url) as client:
        create = client.producer.create_message
        good = create(QUEUE, b"")
        for bad in (create(QUEUE, b"", partition=1), create(QUEUE, b"", qos=2), create("a/b", b""), "text"):
            for messages in ([bad], [good, bad]):
                with pytest.raises((OMSRuntimeException, TypeError)) as expected:
                    in_loop(client.producer.send, messages)
                with pytest.raises(expected.type) as caught:
                    send_direct(client.producer, messages)
                assert str(caught.value) == str(expected.value)

        assert client.stored() == 0


def test_interceptors_run_once_and_only_if_the_send_is_made(client):
    seen = []

    class Recorder(ProducerInterceptor):
        def pre_send(self, message, context):
            seen.append("before")

        def post_send(self, message, context):
            seen.append(message.offset)

        def on_error(self, message, context, error):
            seen.append(error.code)

    client.producer.add_interceptor(Recorder())
    assert client.send()
    with pytest.raises(OMSRuntimeException):
        client.send(partition=5)
    client.link.pool.close()
    assert not client.send()

    assert seen == ["before", 1, "before", 1418]


def test_nothing_is_done_where_it_is_not_possible():
    with Client(memory()) as client:
        assert call_direct(client.access_point, "list_namespaces") is NOT_DIRECT
        assert not in_loop(client.send)

        client.producer = client.access_point.create_producer(name="named")
        in_loop(client.producer.start)
        assert not client.send()

        client.producer = client.access_point.create_producer()
        assert not client.send()

    with serving(memory(), http={"listen": "127.0.0.1:0"}) as server, Client(server.http) as client:
        assert not client.send()


def test_tls_and_accounts(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    token = add_user(tmp_path / "users", "alice", "send default://jobs")
    sections = {"tls": {"certificate": str(tmp_path / "server.pem")}, "security": {"users": str(tmp_path / "users")}}

    with (
        serving(memory(), **sections) as server,
        Client(server.url, ACCOUNT_KEY=token, TLS_AUTHORITY=str(tmp_path / "ca.pem")) as client,
    ):
        assert client.send()
        connections = set(server.server.state.connections)
        in_loop(client.link.pool.heartbeat)

        with pytest.raises(OMSSecurityException, match="1403"):
            client.send(queue="other")
        assert server.server.state.connections == connections


def test_a_quota_of_connections_is_left_to_other_clients(tmp_path):
    token = add_user(tmp_path / "users", "alice", "send *", quota=Quota(connections=2))

    with (
        serving(memory(), security={"users": str(tmp_path / "users")}) as server,
        Client(server.url, ACCOUNT_KEY=token) as client,
    ):
        assert not client.send()
        Client(server.url, ACCOUNT_KEY=token).close()


def test_a_leader_that_hands_over_does_not_wait_for_idle_sockets(server, client, monkeypatch):
    monkeypatch.setattr("openmessaging.endpoint.native.connection._GOAWAY_WAIT", ENDLESS)

    server.run(server.server.dismiss(ENDLESS))


def test_a_send_whose_answer_is_lost_is_stored_once(server, proxy, client, threads):
    with Client(server.url) as observer:
        proxy.drops_responses = True
        sending = threads.submit(client.send)
        until(lambda: observer.stored() == 2)
        with stalled_loop():
            proxy.cut()
            proxy.drops_responses = False

        assert sending.result(PATIENCE)
        assert observer.stored() == 2


def test_a_first_attempt_that_arrives_after_the_resend_is_not_stored(client, threads):
    connection = client.link.pool._free[-1]
    to_server = connection.sock
    connection.sock, network = socket.socketpair()

    sending = threads.submit(client.send)
    with network:
        delayed = network.recv(1 << 16)
    assert sending.result(PATIENCE)

    with to_server, suppress(ConnectionError):
        to_server.sendall(delayed)
        to_server.recv(1 << 16)
    assert client.stored() == 2


def test_a_send_goes_on_when_the_owner_of_the_directory_is_killed(tmp_path, threads):
    with holder(tmp_path, "tcp") as owner, Client(str(tmp_path)) as client:
        assert client.send()
        with stalled_loop():
            owner.kill()
            owner.wait()
            sending = threads.submit(client.send)
            until(lambda: client.link.pool.is_busy)

        assert sending.result(PATIENCE)
        assert client.stored() == 2


def test_a_timeout_closes_the_socket(server, proxy, client):
    proxy.drops_responses = True
    client.producer._timeout = 0.05
    with pytest.raises(OMSTimeOutException, match="may have been stored"):
        client.send()

    until(lambda: server.server.connections == 1)


@unix_only
def test_the_answer_to_an_interrupted_call_reaches_no_later_request(server, client, threads):
    def press_ctrl_c():
        until(lambda: waiting_calls(server))
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        threads.submit(press_ctrl_c)
        with pytest.raises(KeyboardInterrupt):
            client.wait_for(1)
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert not client.link.pool.is_busy
    until(lambda: not waiting_calls(server))
    assert client.send()
    assert call_direct(client.access_point, "describe_queue", QUEUE).messages == 2


@unix_only
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_leaves_the_sockets_to_its_parent(proxy, client):
    child = os.fork()
    if child == 0:
        declined = False
        try:
            answers = [call_direct(client.access_point, "list_namespaces") for _ in range(2)]
            declined = answers == [NOT_DIRECT] * 2 and not client.send()
        finally:
            os._exit(0 if declined else 1)

    assert os.waitpid(child, 0)[1] == 0
    assert client.send()
    assert proxy.connections == 2


def test_the_sockets_are_bounded_and_idle_ones_are_closed(server, proxy, client, threads):
    proxy.hold()
    sends = [threads.submit(client.send) for _ in range(100)]
    until(lambda: sum(each.done() for each in sends) == 100 - POOL_SIZE)
    proxy.flow()

    assert sum(each.result(PATIENCE) for each in sends) == POOL_SIZE
    assert client.stored() == 1 + POOL_SIZE

    for _ in range(2):
        in_loop(client.link.pool.heartbeat)
    until(lambda: server.server.connections == 2)


def test_waiting_calls_leave_sockets_for_sends(server, client, threads):
    calls = [threads.submit(client.wait_for, 1) for _ in range(POOL_SIZE - RESERVED_FOR_SENDS)]
    until(lambda: waiting_calls(server) == len(calls))

    assert call_direct(client.access_point, "list_namespaces") is NOT_DIRECT
    assert client.send()
    assert [each.result(PATIENCE)[0].base_offset for each in calls] == [1] * len(calls)


def test_a_full_server_is_not_asked_again_for_each_send():
    with (
        serving(memory(), limits=Limits(max_connections=1)) as server,
        Proxy("127.0.0.1", server.port) as proxy,
        Client(f"oms://127.0.0.1:{proxy.port}") as client,
    ):
        assert not client.send()
        assert not client.send()
        assert proxy.connections == 2


@pytest.mark.slow
def test_waiting_and_idle_sockets_outlive_the_heartbeats(threads):
    with serving(memory(), limits=Limits(heartbeat=0.5)) as server, Client(server.url) as client:
        assert client.send()
        waiting = threads.submit(call_direct, client.access_point, "read", QUEUE, 0, 1, 1, 3.0, wait=3.0)
        until(lambda: waiting_calls(server))
        assert client.send(queue="other")
        connections = set(server.server.state.connections)

        # Once the read has ended, two sockets are idle, and the next heartbeat rightly closes one.
        def read_has_ended():
            still_open = set(server.server.state.connections)
            is_waiting = waiting_calls(server)
            assert still_open == connections or not is_waiting
            return not is_waiting

        until(read_has_ended)
        assert waiting.result(PATIENCE) == []


@pytest.mark.parametrize("ending", ["client", "server"])
def test_sockets_close_when_either_side_stops(server, client, threads, ending):
    waiting = threads.submit(client.wait_for, 1)
    until(lambda: waiting_calls(server))
    assert client.send(queue="other")

    if ending == "client":
        client.close()
    else:
        server.run(call(server.server.drain))

    assert waiting.result(PATIENCE) is NOT_DIRECT
    until(lambda: server.server.connections == (0 if ending == "client" else 1))
    assert not client.send()


def test_a_send_in_flight_outlives_the_access_point(proxy, client, threads):
    proxy.hold()
    sending = threads.submit(client.send)
    until(lambda: client.link.pool.is_busy)
    client.close()
    proxy.flow()

    assert sending.result(PATIENCE)


def test_a_waiting_thread_makes_the_client_look_for_a_new_leader(proxy, client, threads):
    link = client.link

    async def leave():
        link.abort()
        proxy.drops_requests = False

    proxy.drops_requests = True
    in_loop(link._timer.cancel)  # The heartbeat would end the connection too.
    in_loop(link.while_silent, leave)

    assert client.send()
    assert client.stored() == 2


@pytest.mark.slow
def test_no_send_is_lost_or_doubled_when_the_leader_changes(tmp_path, threads):
    stop = threading.Event()

    def keep_sending():
        sent = 0
        while not stop.is_set():
            if not client.send():
                in_loop(client.producer.send, QUEUE, b"job")
            sent += 1
        return sent

    with Nodes(tmp_path) as nodes:
        nodes.start("abc")
        nodes.leader()
        with Client(nodes.url) as client:
            senders = [threads.submit(keep_sending) for _ in range(4)]
            try:
                for _ in range(2):
                    nodes.transfer(nodes.follower())
                    until(client.send)
            finally:
                stop.set()

            assert 2 + sum(each.result(PATIENCE) for each in senders) == client.stored()


SENDER = """
import asyncio, sys
import openmessaging, openmessaging.runtime.direct

async def main():
    async with openmessaging.connect(sys.argv[1]) as access_point:
        await access_point.send("jobs", b"job")

asyncio.run(main())
print(*sys.modules)
"""


@pytest.mark.parametrize("url", ["tcp", "server"], indirect=True)
def test_a_sender_imports_neither_the_broker_nor_consumers(url):
    loaded = subprocess.check_output([sys.executable, "-c", SENDER, url], cwd=ROOT, text=True).split()

    unwanted = (
        "broker.entry",
        "storage.log",
        "endpoint",
        "filters",
        "runtime.threads",
        "runtime.aio.consuming.consumer",
    )
    assert [name for name in unwanted if f"openmessaging.{name}" in loaded] == []
