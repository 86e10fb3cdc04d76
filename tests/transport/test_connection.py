"""When frames go out, seen from a socket at the other end."""

import asyncio
import logging
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
import trustme

from openmessaging.storage.lock import StoreLock
from openmessaging.transport.connection import FLUSH_BYTES, FramedConnection
from openmessaging.wire import Frame, FrameReader, Kind, ProtocolError
from tests.system.test_fork import in_child
from tests.waiting import PATIENCE, until_async


class End(FramedConnection):
    """Notes the frames that come."""

    def __init__(self) -> None:
        super().__init__(1 << 20, logging.getLogger("test"), burst=PATIENCE)
        self.taken: list[int] = []

    @property
    def _peer(self) -> str:
        return "the test"

    def _take(self, frames: list[Frame]) -> None:
        self.taken += [frame.request for frame in frames]

    def _broken(self, cause: ProtocolError) -> None:
        self._transport.abort()


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[End, socket.socket]]:
    mine, theirs = socket.socketpair()
    _, end = await asyncio.get_running_loop().create_connection(End, sock=mine)
    theirs.setblocking(False)
    with theirs:
        yield end, theirs
        end.close()


def there(other: socket.socket) -> list[int]:
    """The requests of the frames that have arrived by now."""
    try:
        return [frame.request for frame in FrameReader(1 << 20).feed(other.recv(1 << 16))]
    except BlockingIOError:
        return []


async def test_frames_of_a_turn_go_out_at_its_end() -> None:
    async with connected() as (end, other):
        end.send_frame(Kind.PING, 1)
        end.send_frame(Kind.PING, 2, b"in ", b"pieces")
        assert there(other) == []
        await asyncio.sleep(0)
        assert there(other) == [1, 2]


async def test_a_large_frame_does_not_wait_for_the_end_of_the_turn() -> None:
    async with connected() as (end, other):
        end.send_frame(Kind.PING, 1)
        end.send_frame(Kind.PING, 2, b"in pieces", bytes(FLUSH_BYTES))
        assert there(other)[:1] == [1]


async def test_what_somebody_waits_for_goes_out_at_once_and_takes_the_others_along() -> None:
    async with connected() as (end, other):
        end.send_deferred(Kind.PING, 3)
        end.send_frame(Kind.PING, 1)
        end.send_urgent(Kind.PING, 2)
        assert there(other) == [1, 2, 3]
        end.send_urgent(Kind.PING, 4)  # one more so soon: there may be many
        end.send_urgent(Kind.PING, 5)
        assert there(other) == []
        await asyncio.sleep(0)
        assert there(other) == [4, 5]


async def test_what_nobody_waits_for_goes_alone_after_a_moment() -> None:
    async with connected() as (end, other):
        end.send_deferred(Kind.PING, 1)
        end.send_deferred(Kind.PING, 2)
        await asyncio.sleep(0)
        assert there(other) == []
        reader, _ = await asyncio.open_connection(sock=other.dup())
        data = await asyncio.wait_for(reader.read(1 << 16), PATIENCE)
        assert [frame.request for frame in FrameReader(1 << 20).feed(data)] == [1, 2]


async def test_what_was_put_first_goes_out_before_the_frames_of_the_turn() -> None:
    async with connected() as (end, other):
        end.send_frame(Kind.PING, 2)
        end.send_deferred(Kind.PING, 1)
        end.put_first()
        await asyncio.sleep(0)
        assert there(other) == [1, 2]


async def test_everything_told_is_sent_before_hanging_up() -> None:
    async with connected() as (end, other):
        end.send_frame(Kind.PING, 2)
        end.send_deferred(Kind.PING, 1)
        end.close()
        assert there(other) == [1, 2]


def on_uvloop(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """It keeps what a transport is given until the end of a turn, which frames in a hurry do not wait for."""
    uvloop = pytest.importorskip("uvloop", reason="there is no uvloop for this system")
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(work())


def test_frames_in_a_hurry_do_not_wait_for_the_end_of_a_turn_of_uvloop() -> None:
    async def work() -> None:
        async with connected() as (end, other):
            end.send_urgent(Kind.PING, 1)
            assert there(other) == [1]

    on_uvloop(work)


def test_frames_keep_their_order_when_nobody_reads() -> None:
    async def work() -> None:
        async with connected() as (end, other):
            reader = FrameReader(1 << 20)
            taken: list[int] = []
            for number in range(1, 201):  # more than the system takes
                end._last_urgent = 0.0
                end.send_urgent(Kind.SEND, number, bytes(20_000))
                if number % 50 == 0:
                    end.send_frame(Kind.PING, number + 1000)
                    taken += [frame.request for frame in reader.feed(other.recv(1 << 16))]
            while len(taken) < 204:
                await asyncio.sleep(0)
                with suppress(BlockingIOError):
                    taken += [frame.request for frame in reader.feed(other.recv(1 << 16))]
            assert [number for number in taken if number < 1000] == list(range(1, 201))
            assert [number for number in taken if number > 1000] == [1050, 1100, 1150, 1200]

    on_uvloop(work)


def test_nothing_is_written_past_tls() -> None:
    authority = trustme.CA()
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("localhost").configure_cert(serving)
    asking = ssl.create_default_context()
    authority.configure_trust(asking)

    async def work() -> None:
        loop = asyncio.get_running_loop()
        ends: list[End] = []

        def accept() -> End:
            ends.append(End())
            return ends[-1]

        server = await loop.create_server(accept, "127.0.0.1", 0, ssl=serving)
        port = server.sockets[0].getsockname()[1]
        _, end = await loop.create_connection(End, "127.0.0.1", port, ssl=asking, server_hostname="localhost")
        async with asyncio.timeout(PATIENCE):
            for number in (1, 2, 3):
                end._last_urgent = 0.0
                end.send_urgent(Kind.PING, number)
                while ends[0].taken[-1:] != [number]:  # noqa: ASYNC110 - nothing tells of it
                    await asyncio.sleep(0)
        end.close()
        server.close()

    on_uvloop(work)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork")
def test_a_closed_tls_connection_does_not_leave_a_child_its_parents_locks(tmp_path) -> None:
    """asyncio's TLS transport raises on every question once it was closed twice."""
    authority = trustme.CA()
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("localhost").configure_cert(serving)
    asking = ssl.create_default_context()
    authority.configure_trust(asking)

    async def closed() -> End:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(asyncio.Protocol, "127.0.0.1", 0, ssl=serving)
        port = server.sockets[0].getsockname()[1]
        _, end = await loop.create_connection(End, "127.0.0.1", port, ssl=asking, server_hostname="localhost")
        end.close()
        end.close()
        await until_async(end.fileno, lambda descriptor: descriptor == -1)
        server.close()
        return end

    end = asyncio.run(closed())
    locks = [StoreLock.acquire(str(tmp_path / str(number))) for number in range(20)]  # the hook has no order
    try:
        assert (
            in_child(lambda: all(os.path.samestat(os.fstat(each.fileno()), os.stat(os.devnull)) for each in locks)) == 0
        )
    finally:
        for each in locks:
            each.release()
    assert end.fileno() == -1
