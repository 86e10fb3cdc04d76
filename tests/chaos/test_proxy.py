"""The proxy passes, cuts, holds back, refuses."""

import asyncio
import socket
from contextlib import asynccontextmanager, closing

import pytest

from openmessaging.chaos.proxy import Proxy


async def _echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(1024):
        writer.write(data)
    writer.close()


async def _work() -> None:
    server = await asyncio.start_server(_echo, "127.0.0.1", 0)
    proxy = await Proxy.start(*server.sockets[0].getsockname()[:2])
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
    writer.write(b"hello")
    assert await reader.readexactly(5) == b"hello"

    proxy.hold()
    writer.write(b"held")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(reader.readexactly(4), 0.2)
    assert proxy.cut() == 1
    proxy.flow()
    with pytest.raises((ConnectionResetError, asyncio.IncompleteReadError)):
        await asyncio.wait_for(reader.readexactly(4), 30)

    proxy.refuse()
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
        await asyncio.wait_for(reader.readexactly(1), 30)
    proxy.accept()
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
    writer.write(b"again")
    assert await reader.readexactly(5) == b"again"
    assert proxy.connections == 2

    await proxy.close()
    server.close()


def test_connections_pass_and_break() -> None:
    asyncio.run(_work())


async def test_delayed_blocks_keep_their_order_and_a_lost_one_breaks_the_connection() -> None:
    delays, asked = [0.1], asyncio.Event()

    def delay() -> float:
        asked.set()
        return delays.pop() if delays else 0.0

    def lose() -> float:
        raise ConnectionResetError

    server = await asyncio.start_server(_echo, "127.0.0.1", 0)
    proxy = await Proxy.start(*server.sockets[0].getsockname()[:2])
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
    proxy.delays.append(delay)
    writer.write(b"first")
    await asked.wait()
    proxy.delays.clear()
    writer.write(b"second")
    assert await reader.readexactly(11) == b"firstsecond"

    proxy.delays.append(lose)
    writer.write(b"lost")
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
        await reader.readexactly(1)
    writer.close()
    await proxy.close()
    server.close()


@asynccontextmanager
async def echoing(**options):
    with closing(await asyncio.start_server(_echo, "127.0.0.1", 0)) as server:
        async with Proxy(*server.sockets[0].getsockname()[:2], **options) as proxy:
            yield proxy


async def answer_to(proxy: Proxy, request: bytes) -> bytes:
    """What comes back until the connection ends."""
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
    with closing(writer):
        writer.write(request)
        return await reader.read()


async def test_a_connection_is_cut_after_its_bytes() -> None:
    async with echoing() as proxy:
        proxy.byte_limit = lambda: 13
        assert await answer_to(proxy, b"0123456789") == b"012"
        assert proxy.cut_at_limit == 1


@pytest.mark.parametrize("direction", ["drops_requests", "drops_responses"])
async def test_one_direction_is_dropped(direction: str) -> None:
    async with echoing() as proxy:
        setattr(proxy, direction, True)
        proxy.byte_limit = lambda: 4 if direction == "drops_requests" else 8
        assert await answer_to(proxy, b"lost") == b""


async def test_websockets_are_refused() -> None:
    async with echoing(websockets=False) as proxy:
        assert (await answer_to(proxy, b"GET / HTTP/1.1\r\nUpgrade: websocket\r\n\r\n")).startswith(b"HTTP/1.1 403")
        assert proxy.websockets_refused == 1


def test_in_a_thread_of_its_own_it_passes_all_that_a_server_sent_before_it_closed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, Proxy(*server.getsockname()) as proxy:
        with socket.create_connection(("127.0.0.1", proxy.port)) as client, client.makefile("rb") as received:
            with server.accept()[0] as connection:
                connection.sendall(bytes(50_000))
            assert len(received.read()) == 50_000
        with socket.create_connection(("127.0.0.1", proxy.port)) as client, server.accept()[0] as connection:
            client.sendall(b"x")
            assert connection.recv(1) == b"x"
            assert proxy.cut() == 1
            assert client.recv(1) == b""


async def test_a_cut_breaks_a_connection_whose_server_is_still_being_dialled(monkeypatch) -> None:
    def greet(_, writer):
        writer.write(b"not cut")
        writer.close()

    async def cut_and_dial(*address):
        proxy.cut()
        return await dial(*address)

    dial = asyncio.open_connection
    monkeypatch.setattr(asyncio, "open_connection", cut_and_dial)
    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    async with server, Proxy(*server.sockets[0].getsockname()) as proxy:
        reader, writer = await dial("127.0.0.1", proxy.port)
        received = await reader.read()
        writer.close()
    assert received == b""
