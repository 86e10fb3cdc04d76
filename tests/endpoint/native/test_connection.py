"""Native-protocol connections, tested from a raw socket."""

import contextlib
import socket
import time
from collections.abc import Iterator

import msgspec
import pytest

from openmessaging import blocking
from openmessaging.endpoint.native.settings import Limits
from openmessaging.model.batch import encode, encode_own, encode_shared
from openmessaging.model.message import Record
from openmessaging.transport.connection import SILENT_HEARTBEATS
from openmessaging.wire import (
    KIND_NAMES,
    Fetch,
    Frame,
    FrameReader,
    Hello,
    Kind,
    Refusal,
    Send,
    SendItem,
    Settle,
    Settled,
    Welcome,
    encode_frame,
)
from openmessaging.wire.bodies import Body, Step, decode_body
from tests.servers import Serving, memory, serving
from tests.waiting import PATIENCE, until

QUEUE = "default://orders"


class Raw:
    """A raw protocol client."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE)
        self.reader = FrameReader(1 << 30)
        self.frames: list[Frame] = []

    def send_frame(self, kind: int, request: int, body: Body | bytes) -> None:
        self.socket.sendall(encode_frame(kind, request, body if isinstance(body, bytes) else body.encoded()))

    def call(self, request: int, operation: str, *arguments: object) -> None:
        self.send_frame(Kind.CALL, request, msgspec.msgpack.encode([operation, arguments]))

    def next(self) -> Frame | None:
        """The next frame but for PING; None when the server has hung up."""
        while True:
            while not self.frames:
                try:
                    data = self.socket.recv(1 << 16)
                except ConnectionResetError:
                    data = b""
                if not data:
                    return None
                self.frames = self.reader.feed(data)
            frame = self.frames.pop(0)
            if frame.kind != Kind.PING:
                return frame

    def hello(self, channel: str = "") -> Welcome:
        self.send_frame(Kind.HELLO, 1, Hello("OMS", [1], "test", "by hand", channel=channel))
        frame = self.next()
        assert frame is not None
        assert frame.kind == Kind.WELCOME
        return decode_body(frame.kind, frame.body)

    def refused(self) -> Refusal:
        frame = self.next()
        assert frame is not None
        assert frame.kind == Kind.ERROR, KIND_NAMES[frame.kind]
        return decode_body(frame.kind, frame.body)


@pytest.fixture
def server(tmp_path) -> Iterator[Serving]:
    with serving(f"oms:embedded://{tmp_path}/store", {"flush": "never"}) as running:
        yield running


@pytest.fixture
def raw(server: Serving) -> Iterator[Raw]:
    raw = Raw(server.port)
    yield raw
    raw.socket.close()


def test_server_information(raw: Raw) -> None:
    before = int(time.time() * 1000)
    welcome = raw.hello()
    assert (welcome.version, welcome.max_body_bytes) == (1, 4 << 20)
    assert "key-order" in welcome.capabilities
    assert before <= welcome.now_ms <= time.time() * 1000 + 1


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "bytes, the limits are"),
        (encode_frame(Kind.PING, 1), "the first frame is not HELLO"),
        (encode_frame(Kind.HELLO, 1, b"\xc1"), "the body of a HELLO frame"),
        (encode_frame(Kind.HELLO, 1, Hello("MQTT", [1], "", "").encoded()), "this is the native protocol"),
        (encode_frame(Kind.HELLO, 1, Hello("OMS", [9], "", "").encoded()), "protocol versions"),
        ((64 << 20).to_bytes(4, "big"), "67,108,864 bytes"),
    ],
)
def test_a_protocol_error_is_reported_and_disconnects(raw: Raw, data: bytes, reason: str) -> None:
    raw.socket.sendall(data)
    assert reason in raw.refused().reason
    assert raw.next() is None


def test_a_forged_length_after_hello_ends_the_connection_and_no_other(server: Serving, raw: Raw) -> None:
    raw.hello()
    raw.socket.sendall((1 << 31).to_bytes(4, "big"))
    assert "2,147,483,648 bytes" in raw.refused().reason
    assert raw.next() is None
    with blocking.connect(server.url) as access_point, access_point.create_producer() as producer:
        assert producer.send(producer.create_message("orders", b"x")).offset == 0


def test_bytes_that_are_no_batch_are_refused_and_nothing_is_stored(server: Serving, raw: Raw) -> None:
    raw.hello()
    with blocking.connect(server.url) as access_point, access_point.create_producer() as producer:
        producer.send(producer.create_message("orders", b"x" * 100))
        good = access_point.get_driver().read(QUEUE, 0, 0, 1)[0].data
        for number, bad in enumerate((b"", b"\0" * 20, good[:-1], good + b"x", good[:-1] + b"?")):
            raw.send_frame(Kind.SEND, number + 2, Send([SendItem(QUEUE, 0, bad)]))
            refusal = raw.refused()
            assert (refusal.code, refusal.field) == (1418, "batch")
        assert access_point.resource_manager().describe_queue("orders").messages == 1


def test_late_sends_on_a_replaced_connection_are_not_duplicated(server: Serving, raw: Raw) -> None:
    before = raw.hello("one client").now_ms
    batch = encode([Record(b"x", None)], shared=encode_shared({}), born_ms=before, producer_id=1, first_sequence=0)
    item = SendItem(QUEUE, None, batch.head + batch.payload)
    again = Raw(server.port)
    again.hello("one client")
    again.send_frame(Kind.SEND, 2, Send([item], since_ms=before))
    stored = again.next()
    assert stored is not None
    assert stored.kind == Kind.STORED
    with contextlib.suppress(OSError):  # it was hung up on
        raw.send_frame(Kind.SEND, 2, Send([item]))
    assert raw.next() is None
    with blocking.connect(server.url) as access_point:
        assert access_point.resource_manager().describe_queue("orders").messages == 1


def test_invalid_requests_leave_the_connection_open(raw: Raw) -> None:
    raw.hello()
    raw.call(2, "describe_queue", "default://missing")
    assert raw.refused().code == 1404
    raw.call(3, "describe_queue")
    assert raw.refused().code == 1418
    raw.call(4, "rm -rf")
    assert raw.refused().code == 1418
    raw.call(5, "subscribe", 7)
    assert raw.refused().code == 1418
    raw.send_frame(Kind.FETCH, 6, Fetch(99, 1, 1, 0))
    assert raw.refused().field == "subscription"
    raw.send_frame(Kind.SETTLE, 7, Settle(99, [Step(0, 1, None)]))
    assert raw.refused().field == "subscription"
    raw.send_frame(Kind.PING, 8, b"")
    pong = raw.next()
    assert pong is not None
    assert (pong.kind, pong.request) == (Kind.PONG, 8)


def test_steps_of_a_settle_fail_one_by_one(raw: Raw) -> None:
    raw.hello()
    raw.call(2, "subscribe", {"destination": QUEUE, "group": "g", "config": {}})
    frame = raw.next()
    assert frame is not None
    assert frame.kind == Kind.RESULT
    raw.send_frame(Kind.SETTLE, 3, Settle(1, [Step(0, 5, None), Step(9, 5, None), Step(4, 5, None)]))
    frame = raw.next()
    assert frame is not None
    settled: Settled = decode_body(Kind.SETTLED, frame.body)
    assert [(place, refusal.code) for place, refusal in settled.failures] == [(0, 1418), (1, 1418), (2, 1418)]


def test_settlements_that_all_were_done_are_confirmed_together(server: Serving, raw: Raw) -> None:
    with blocking.connect(server.url) as access_point, access_point.create_producer() as producer:
        producer.send([producer.create_message("orders", b"x") for _ in range(2)])
    raw.hello()
    raw.call(2, "subscribe", {"destination": QUEUE, "group": "g", "config": {}})
    assert raw.next() is not None
    raw.send_frame(Kind.FETCH, 3, Fetch(1, 10, 1 << 20, 1000))
    frame = raw.next()
    assert frame is not None
    [delivery] = decode_body(Kind.DELIVERED, frame.body).deliveries
    steps = [Settle(1, [Step(0, delivery.lease_id, [offset])]).encoded() for offset in range(2)]
    raw.socket.sendall(encode_frame(Kind.SETTLE, 4, steps[0]) + encode_frame(Kind.SETTLE, 5, steps[1]))
    frame = raw.next()
    assert frame is not None
    assert (frame.request, decode_body(Kind.DONE, frame.body).requests) == (0, [4, 5])


def test_a_frame_in_pieces_delays_nobody(server: Serving, raw: Raw) -> None:
    raw.hello()
    raw.socket.sendall(encode_frame(Kind.CALL, 2, bytes(1000))[:500])  # and nothing more
    with blocking.connect(server.url) as access_point, access_point.create_producer() as producer:
        for _ in range(20):
            producer.send(producer.create_message("orders", b"x"))


def test_silence_before_hello_ends(tmp_path) -> None:
    with serving(f"oms:embedded://{tmp_path}/store", limits=Limits(handshake=0.05)) as server:
        raw = Raw(server.port)
        assert "no HELLO" in raw.refused().reason
        assert raw.next() is None


def test_heartbeats_drop_a_silent_client() -> None:
    with serving(memory(), limits=Limits(heartbeat=0.02, handshake=PATIENCE)) as server:
        silent = Raw(server.port)
        silent.hello()
        assert silent.next() is None


def test_heartbeats_keep_a_client_that_speaks_between_them() -> None:
    async def beat() -> None:
        for each in server.server.state.connections:
            each._timer.cancel()
            each._beat()

    with serving(memory(), limits=Limits(heartbeat=1000.0, handshake=PATIENCE)) as server:
        silent, alive = Raw(server.port), Raw(server.port)
        silent.hello()
        alive.hello()
        for _ in range(2 * SILENT_HEARTBEATS):
            server.run(beat())
            alive.call(2, "list_namespaces")
            assert alive.next().kind == Kind.RESULT
        assert silent.next() is None
        alive.socket.close()


def test_connections_are_limited(tmp_path) -> None:
    with serving(f"oms:embedded://{tmp_path}/store", limits=Limits(max_connections=1, handshake=PATIENCE)) as server:
        first = Raw(server.port)
        first.hello()
        second = Raw(server.port)
        second.send_frame(Kind.HELLO, 1, Hello("OMS", [1], "test", "by hand"))
        assert second.refused().code == 1503
        assert second.next() is None


def test_a_client_that_does_not_read_is_given_no_leases_and_holds_up_nobody(tmp_path) -> None:
    with (
        serving(f"oms:embedded://{tmp_path}/store", {"flush": "never"}) as server,
        blocking.connect(server.url) as access_point,
        access_point.create_producer() as producer,
    ):
        for _ in range(20):
            producer.send([producer.create_message("orders", bytes(100_000)) for _ in range(10)])
        # From now on, so that the producer is not held to them.
        server.server.state.limits = Limits(unread_bytes=64 << 10, heartbeat=0.5, stuck=0.3, handshake=PATIENCE)
        stuck = Raw(server.port)
        stuck.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        stuck.hello()
        stuck.call(2, "subscribe", {"destination": QUEUE, "group": "g", "config": {}})
        for request in range(20):
            stuck.send_frame(Kind.FETCH, 10 + request, Fetch(1, 10, 1 << 20, 10_000))
        until(lambda: producer.send(producer.create_message("other", b"x")) and server.server.connections == 1)
        info = access_point.resource_manager().describe_group("orders", "g")
        assert info.in_flight < 200, "leases are for who reads"


@pytest.mark.parametrize(
    ("properties", "headers", "code"), [({"p": "x" * 70_000}, {}, 1411), ({}, {"h": "x" * 70_000}, 1412)]
)
def test_properties_and_headers_have_limits_too(raw: Raw, properties: dict, headers: dict, code: int) -> None:
    raw.hello()
    record = Record(b"x", None, properties or None, headers or None)
    batch = encode([record], shared=encode_shared({}), born_ms=1, producer_id=1, first_sequence=0)
    raw.send_frame(Kind.SEND, 2, Send([SendItem(QUEUE, None, batch.head + batch.payload)]))
    assert raw.refused().code == code
    raw.send_frame(Kind.PING, 3, b"")
    assert raw.next().kind == Kind.PONG  # the connection goes on


def test_a_copy_may_have_the_large_headers_of_a_kafka_record(raw: Raw) -> None:
    raw.hello()
    batch = encode_own([Record(b"x", None, {"trace": "x" * 100_000}, {"messageId": "1"})], 1)
    raw.send_frame(Kind.SEND, 2, Send([SendItem(QUEUE, None, batch.head + batch.payload)]))
    assert raw.next().kind == Kind.STORED
