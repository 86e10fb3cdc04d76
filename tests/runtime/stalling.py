"""Systems that can be made to stall: a server, and a driver that knows nothing of time."""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from inspect import iscoroutinefunction
from typing import Any

from openmessaging import blocking
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.model.access_point import AccessPoint, parse
from openmessaging.model.spi import Driver
from openmessaging.runtime.aio.primitives import call
from tests.servers import serving
from tests.waiting import PATIENCE


class Still:
    """Where a system is, and how it is stopped: it answers nothing from then on."""

    def __init__(self, url: str, stop: Callable[[], object], **attributes: object) -> None:
        self.url = url
        self.stop = stop
        self.attributes = attributes

    def resume(self) -> None:
        """Let the driver of `still_driver` answer again."""
        driver.stopped = False


@contextmanager
def still_server(http: bool) -> Iterator[Still]:
    """A server whose loop can be held up."""
    going = threading.Event()
    with serving(f"oms:memory:{uuid.uuid4().hex}", http={"listen": "127.0.0.1:0"}) as server:
        url = f"oms:{server.http}/test" if http else server.url
        with blocking.connect(url):
            pass  # all is imported now
        try:
            yield Still(url, lambda: server.loop.call_soon_threadsafe(going.wait))
        finally:
            going.set()
            asyncio.run_coroutine_threadsafe(_accept_waiting_clients(), server.loop).result(PATIENCE)


async def _accept_waiting_clients() -> None:
    """Give the loop a few turns. asyncio leaks a connection that it accepts in the turn in which its server closes."""
    for _ in range(5):
        await asyncio.sleep(0)


@contextmanager
def still_driver() -> Iterator[Still]:
    """A driver whose calls do not end any more."""
    driver.stopped = False
    try:
        yield Still("oms:still://nowhere/test", driver.stop, DRIVER_IMPL=f"{__name__}:driver")
    finally:
        while driver.opened:  # a stalled `close` never got there
            asyncio.run(driver.opened.pop().close())


class _Stalling:
    """A proxy whose coroutine functions do not begin while the system is stopped."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        if not iscoroutinefunction(found):
            return found

        async def stalling(*arguments: Any) -> Any:
            await _running()
            result = await found(*arguments)
            return _StallingSubscription(result) if name == "subscribe" else result

        return stalling


async def _running() -> None:
    while driver.stopped:  # noqa: ASYNC110 - another thread resumes it
        await asyncio.sleep(0.01)


class _StallingSubscription(_Stalling):
    probe = staticmethod(_running)


class _StallingDriver(_Stalling):
    in_process = False
    deliver_direct = None

    def submit(self, batch: Any, done: Any) -> None:
        if not driver.stopped:
            self._inner.submit(batch, done)

    def ask(self, batch: Any, done: Any) -> None:
        if not driver.stopped:
            self._inner.ask(batch, done)

    async def partition_count(self, queue: str) -> int:
        await _running()
        return await call(self._inner.partition_count, queue)

    async def open_mailbox(self, *arguments: Any) -> str:
        await _running()
        return await call(self._inner.open_mailbox, *arguments[:2])

    async def post(self, *arguments: Any) -> bool:
        await _running()
        return await call(self._inner.post, *arguments)

    async def services(self, queue: str | None = None) -> list[Any]:
        await _running()
        return await call(self._inner.services, queue)

    def send_now(self, _: Any) -> None:
        return None


class _Factory:
    def __init__(self) -> None:
        self.stopped = False
        self.opened: list[Driver] = []

    def stop(self) -> None:
        self.stopped = True

    async def open(self, _: AccessPoint, __: dict[str, Any]) -> Driver:
        if self.stopped:
            await asyncio.get_running_loop().create_future()
        self.opened.append(await embedded.open(parse(f"oms:memory:{uuid.uuid4().hex}"), {}))
        return _StallingDriver(self.opened[-1])  # type: ignore[return-value]


driver = _Factory()
