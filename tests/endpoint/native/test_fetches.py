"""Waiting fetches, seen from a raw socket: what answers them, and what they cost the server."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import pytest

from openmessaging.broker.engine import Engine
from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.errors import Code, error
from openmessaging.model.message import Record
from openmessaging.model.spi import Delivery
from openmessaging.wire import Fetch, Frame, Hello, Kind, Send, SendItem, Settle, Verb, encode_frame
from openmessaging.wire.bodies import Step, decode_body
from tests.endpoint.native.test_connection import QUEUE, Raw
from tests.endpoint.native.test_signing_in import refresh
from tests.endpoint.security.helpers import add_user
from tests.servers import Serving, serving
from tests.waiting import ENDLESS, calls_of, until


def fetch_frame(request: int, wait: float = ENDLESS) -> bytes:
    return encode_frame(Kind.FETCH, request, Fetch(1, 1, 8 << 20, int(wait * 1000)).encoded())


class Consumer(Raw):
    """A member of the group `g` that can also send."""

    def __init__(self, server: Serving, name: str, token: str) -> None:
        super().__init__(server.port)
        self.send_frame(Kind.HELLO, 1, Hello("OMS", [1], "test", name, "", token))
        assert self.next().kind == Kind.WELCOME
        self.call(2, "subscribe", {"destination": QUEUE, "group": "g", "config": {}})
        assert self.next().kind == Kind.RESULT

        connection = next(each for each in server.server.state.connections if each.client == name)
        self.fetches = connection._requests.fetches

    def next(self) -> Frame:
        while (frame := super().next()).kind == Kind.DONE:
            pass
        return frame

    def assert_no_answer(self) -> None:
        """Wait until the server has handled all frames so far, and check that it has answered none."""
        self.send_frame(Kind.PING, 3, b"")
        assert self.next().kind == Kind.PONG

    def start_waiting(self, request: int) -> None:
        self.socket.sendall(fetch_frame(request) + encode_frame(Kind.PING, 3))
        assert self.next().kind == Kind.PONG

    def fetch(self, request: int, wait: float = ENDLESS) -> list[Delivery]:
        self.socket.sendall(fetch_frame(request, wait))
        return self.delivered(request)

    def delivered(self, request: int) -> list[Delivery]:
        frame = self.next()
        assert (frame.kind, frame.request) == (Kind.DELIVERED, request)
        return decode_body(frame.kind, frame.body).deliveries

    def send(self, body: bytes = b"x", count: int = 1) -> None:
        batch = encode([Record(body)] * count, shared=encode_shared({}), born_ms=1, producer_id=1, first_sequence=0)
        self.send_frame(Kind.SEND, 4, Send([SendItem(QUEUE, None, batch.head + batch.payload)]))
        assert self.next().kind == Kind.STORED


def pass_messages(sender: Consumer, receiver: Consumer, count: int) -> None:
    for request in range(100, 100 + count):
        receiver.start_waiting(request)
        sender.send()
        assert len(receiver.delivered(request)) == 1


@contextmanager
def without_background_commits(server: Serving) -> Iterator[None]:
    """Keep maintenance from writing, since a send that finds another writer is not delivered directly."""
    runner = server.server.state.driver.runner
    with mock.patch.object(runner, "commit_dirty"):
        until(lambda: runner.current_flush is None)
        yield


@pytest.fixture
def tokens(tmp_path) -> dict[str, str]:
    return {name: add_user(tmp_path / "users.json", name, "* *") for name in ("alice", "bob", "sender")}


@pytest.fixture
def server(tmp_path, tokens) -> Iterator[Serving]:
    security = {"users": str(tmp_path / "users.json")}
    with serving(f"oms:embedded://{tmp_path}/store", {"flush": "never"}, security=security) as running:
        yield running


@pytest.fixture
def clients(server, tokens) -> Iterator[list[Consumer]]:
    connected = [Consumer(server, name, token) for name, token in tokens.items()]
    yield connected
    for each in connected:
        each.socket.close()


@pytest.fixture
def write(server) -> Iterator[asyncio.Future]:
    """A future for which the writes of leases wait until it is done. Request it before `clients`."""
    future = server.loop.create_future()
    with mock.patch.object(EmbeddedDriver, "written", side_effect=lambda: None if future.done() else future):
        yield future


def test_a_delivery_needs_no_task_and_no_timer(server, clients):
    alice, _, sender = clients
    loop_class = type(server.loop)
    with calls_of(loop_class, "create_task") as tasks, calls_of(loop_class, "call_at") as timers:
        pass_messages(sender, alice, 200)

    assert tasks.call_count < 20, "only the node's periodic work"
    assert [each.args[2] for each in timers.call_args_list].count(alice.fetches._expire) == 1
    assert len(alice.fetches._deadlines) < 100, "answered fetches leave nothing that grows"


def test_a_lone_message_is_one_log_entry_and_needs_no_plan_from_the_first_on(server, clients):
    alice, _, sender = clients
    storage = server.server.state.driver.runner.storage
    with calls_of(Engine, "decide_receive") as plans, without_background_commits(server):
        before = storage.max_index()
        pass_messages(sender, alice, 5)

    assert (storage.max_index() - before, plans.call_count) == (5, 0)


def test_each_fetch_expires_at_its_own_time(clients):
    alice, _, sender = clients
    alice.start_waiting(10)
    short = range(100, 300)
    alice.socket.sendall(b"".join(fetch_frame(request, 0.01) for request in short))
    assert not any(alice.delivered(request) for request in short)

    sender.send()
    assert alice.delivered(10)


def test_a_reused_number_replaces_the_fetch_and_its_deadline(clients):
    alice, _, sender = clients
    alice.socket.sendall(fetch_frame(10, 0.01) + fetch_frame(10))
    assert alice.refused().code == Code.REQUEST_TIMEOUT
    assert alice.fetch(11, 0.02) == []

    sender.send()
    assert alice.delivered(10)


@pytest.mark.parametrize("count", [1, 2], ids=["direct", "woken"])
@pytest.mark.parametrize("ending", ["cancel", "disconnect", "revoke"])
def test_the_next_consumer_gets_the_message_when_a_fetch_has_ended(server, clients, tmp_path, ending, count):
    alice, bob, sender = clients
    alice.start_waiting(10)
    bob.start_waiting(10)

    if ending == "cancel":
        alice.send_frame(Kind.CANCEL, 10, b"")
        assert alice.refused().code == Code.REQUEST_TIMEOUT
    elif ending == "disconnect":
        alice.socket.close()
        until(lambda: not alice.fetches)
    else:
        add_user(tmp_path / "users.json", "alice", "look *")
        refresh(server)

    sender.send(count=count)
    [delivery] = bob.delivered(10)
    assert (delivery.base_offset, delivery.attempt) == (0, 1)
    if ending == "revoke":
        assert alice.refused().code == Code.FORBIDDEN


def test_a_released_message_goes_to_the_consumer_that_was_waiting(clients):
    alice, bob, sender = clients
    sender.send()
    [delivery] = alice.fetch(10)
    bob.start_waiting(10)

    release = Settle(1, [Step(Verb.RELEASE, delivery.lease_id, None)])
    alice.socket.sendall(encode_frame(Kind.SETTLE, 11, release.encoded()) + fetch_frame(12))
    assert bob.delivered(10)


def test_a_delivery_waits_for_its_lease_to_be_written_and_holds_back_further_fetches(server, write, clients):
    alice, bob, sender = clients
    sender.send(bytes(2 << 20))  # more than `unread_bytes`
    sender.send()
    for request in (10, 11, 12):
        alice.start_waiting(request)
    assert len(server.server.state.driver.runner.engine.leases) == 1

    alice.send_frame(Kind.CANCEL, 11, b"")
    assert alice.refused().code == Code.REQUEST_TIMEOUT

    server.loop.call_soon_threadsafe(write.set_result, None)
    assert [alice.delivered(request)[0].base_offset for request in (10, 12)] == [0, 1]
    assert bob.fetch(10, 0) == []


@pytest.mark.parametrize("is_cancelled", [True, False], ids=["cancelled", "write failed"])
def test_a_fetch_that_ends_during_the_write_releases_its_messages(server, write, clients, is_cancelled):
    alice, bob, sender = clients
    sender.send()
    alice.start_waiting(10)

    if is_cancelled:
        alice.send_frame(Kind.CANCEL, 10, b"")
        assert alice.refused().code == Code.REQUEST_TIMEOUT
        server.loop.call_soon_threadsafe(write.set_result, None)
    else:
        server.loop.call_soon_threadsafe(write.set_exception, error(Code.SERVICE_NOT_AVAILABLE, "deposed"))
        assert alice.refused().code == Code.SERVICE_NOT_AVAILABLE

    assert [each.attempt for each in bob.fetch(10)] == [1]
    alice.assert_no_answer()


def test_deleting_the_group_ends_its_fetches(clients):
    alice, bob, _ = clients
    alice.start_waiting(10)
    bob.call(10, "delete_group", QUEUE, "g")
    assert alice.refused().code == Code.DESTINATION_NOT_FOUND
