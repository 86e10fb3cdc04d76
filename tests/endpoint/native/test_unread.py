"""Clients that request a lot and do not read: the server's memory use and other clients' latency."""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

import openmessaging as oms
from openmessaging import blocking
from openmessaging.endpoint.native.settings import Limits
from openmessaging.wire import Fetch, Kind, encode_frame
from tests.endpoint.native.test_connection import QUEUE, Raw
from tests.servers import Serving, serving, steady
from tests.waiting import PATIENCE, until

MOST_CALLS = 40_000
"""Function calls in one iteration of the loop: some 20 ms."""
BODY = bytes(100_000)
FETCH = Fetch(1, 10_000, 8 << 20, 0).encoded()
READ = msgspec.msgpack.encode(["read", [QUEUE, 0, 0, 10, 0.0]])


def asks_for_all(port: int, fetches: int, reads: int) -> Raw:
    """A client that has asked, and reads nothing yet."""
    raw = Raw(port)
    raw.hello()
    raw.call(2, "subscribe", {"destination": QUEUE, "group": "g", "config": {}})
    assert raw.next().kind == Kind.RESULT
    frames = [encode_frame(Kind.FETCH, 10 + at, FETCH) for at in range(fetches)]
    frames += [encode_frame(Kind.CALL, 1000 + at, READ) for at in range(reads)]
    raw.socket.sendall(b"".join(frames))
    return raw


def test_what_is_asked_in_one_breath_is_done_as_it_is_read(tmp_path) -> None:
    with (
        serving(
            f"oms:embedded://{tmp_path}/store", {"flush": "never"}, Limits(unread_bytes=64 << 10, handshake=PATIENCE)
        ) as server,
        blocking.connect(server.url) as access_point,
        access_point.create_producer() as producer,
    ):
        for _ in range(40):
            producer.send([producer.create_message("orders", BODY) for _ in range(10)])
        raw = asks_for_all(server.port, 200, 40)
        manager = access_point.resource_manager()
        now = steady(lambda: manager.describe_group("orders", "g").in_flight)
        assert now * len(BODY) <= 30_000_000, "one or two fetches, and what the sockets hold"
        answered = [raw.next() for _ in range(240)]
        assert sorted(each.request for each in answered) == [*range(10, 210), *range(1000, 1040)]
        assert manager.describe_group("orders", "g").in_flight == 400
        raw.socket.close()


@contextmanager
def calls_per_iteration(server: Serving) -> Iterator[list[int]]:
    """Count the function calls in each iteration of a server's loop: its work, however busy the machine is."""
    counts: list[int] = []
    run_once = server.loop._run_once

    def count(_frame, event, _argument) -> None:
        counts[-1] += event in ("call", "c_call")

    def counted() -> None:
        counts.append(0)
        sys.setprofile(count)
        run_once()
        sys.setprofile(None)

    server.loop._run_once = counted
    server.run(asyncio.sleep(0))  # the iteration that was running is not counted
    try:
        yield counts
    finally:
        del server.loop._run_once


def test_a_backlog_is_delivered_in_slices(tmp_path) -> None:
    """Event-loop iterations stay short whatever one client requests."""

    async def fill(url: str) -> None:
        async with oms.connect(url) as access_point, access_point.create_producer() as producer:
            for _ in range(2000):
                await producer.send(producer.create_message("orders", b"x"))

    with serving(f"oms:embedded://{tmp_path}/store", {"flush": "never"}) as server:
        asyncio.run(fill(server.url))
        with calls_per_iteration(server) as turns:
            raw = asks_for_all(server.port, 30, 0)
            sizes = [len(raw.next().body) for _ in range(30)]
        assert sum(size > 100 for size in sizes) >= 15, "no slice holds more than some hundred batches"
        assert max(turns) < MOST_CALLS
        raw.socket.close()


def test_many_requests_in_one_breath_and_their_end_share_the_loop(tmp_path) -> None:
    """Thousands of frames fit into one read, and thousands of requests end with one connection: others come between."""
    waiting = Fetch(1, 1, 1, 600_000).encoded()
    with serving(f"oms:embedded://{tmp_path}/store", {"flush": "never"}) as server:
        raw = asks_for_all(server.port, 0, 0)
        [connection] = server.server.state.connections
        with calls_per_iteration(server) as turns:
            raw.socket.sendall(b"".join(encode_frame(Kind.FETCH, 10 + at, waiting) for at in range(5_000)))
            requests = connection._requests
            assert requests is not None
            until(lambda: len(requests.fetches) == 5_000)
            raw.socket.close()
            until(lambda: not requests.fetches)
    assert max(turns) < MOST_CALLS
