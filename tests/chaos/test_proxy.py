"""The proxy passes, cuts, holds back, refuses."""

import asyncio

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
    proxy.flow()
    assert proxy.cut() == 1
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
