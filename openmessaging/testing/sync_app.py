"""`TestApp` for tests without `await`.

The app's event loop runs in the test's thread, and only while the test waits for it. It pauses for each plain function,
which then runs in that thread too: inside the test's database transaction, and with no event loop in sight.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Self, Unpack

from openmessaging.app.application import App
from openmessaging.model.arguments.keywords import Properties, SendHeaders
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.formats.codec import Codec
from openmessaging.runtime.result import SendResult
from openmessaging.system.pausing import PausingLoop
from openmessaging.system.user_threads import stand_in
from openmessaging.testing.app import Recording, TestApp


class SyncTestApp(Recording):
    """The `TestApp` for tests without `await`, such as Django's `TestCase`.

    ```python
    with oms.testing.SyncTestApp(app) as test:
        welcome.enqueue(7)
        test.settle()
        assert len(test.calls(welcome)) == 1
    ```

    Jobs and messages are handled at the next `send`, `settle` or `advance`, or when the test waits on the handle of a
    job. Such a wait moves the clock over delays and back-offs, up to its timeout.

    Plain functions and Django's async ORM run in the test's thread, one call at a time, so they see the test's
    transaction.

    Args:
        app: The app to test. Its URL is not opened.
        overrides: Maps dependencies to the functions that replace them during the test.
        chaos: A random seed that turns on fault injection, as for `TestApp`. Default: no faults.
        raise_errors: Whether a task's exception is raised in the test, as for `TestApp`. Default: None, which warns of
            failed jobs that the test has not looked at.
    """

    def __init__(
        self,
        app: App,
        *,
        overrides: Mapping[Callable[..., Any], Callable[..., Any]] | None = None,
        chaos: int | None = None,
        raise_errors: bool | None = None,
    ) -> None:
        self._test = TestApp(app, overrides=overrides, chaos=chaos, raise_errors=raise_errors)
        super().__init__(app, self._test)

    def __enter__(self) -> Self:
        if asyncio._get_running_loop() is not None:
            raise TypeError("an event loop is running here: write `async with oms.testing.TestApp(app)`")
        loop = self._loop = PausingLoop()
        self._over = asyncio.Event()
        self._test._failure = None
        started = loop.create_future()
        self._main = loop.create_task(self._run(started))
        try:
            loop.run_until_complete(asyncio.wait([started, self._main], return_when=asyncio.FIRST_COMPLETED))
            if self._main.done():
                self._main.result()
        except BaseException:
            loop.finish()
            raise
        return self

    async def _run(self, started: asyncio.Future[None]) -> None:
        """Enter and leave in one task, as a lifespan may need."""
        stand_in.set(self._loop.pause_for)
        async with self._test:
            running = self.app.running
            running.run = partial(self._from_any_loop, running.run)  # type: ignore[method-assign] # it ends with the test
            running.await_job = self._await_job  # type: ignore[method-assign]
            started.set_result(None)
            await self._over.wait()

    async def _from_any_loop[T](self, run: Callable[[Any], Awaitable[T]], call: Any) -> T:
        """Use the app's connection, also from the event loop that a web framework's test client makes for a view."""
        if self._loop.is_running():
            return await run(call)
        return self._loop.run_until_complete(self._from_any_loop(run, call))

    def _await_job[T](self, find: Callable[..., Awaitable[T]], wait: float) -> Awaitable[T]:
        return self.app.running.run(lambda _: self._test._await_job(find, wait))

    def __exit__(self, *raised: object) -> None:
        self._test._failure = next((each for each in raised if isinstance(each, BaseException)), None)
        self._over.set()
        try:
            self._loop.run_until_complete(self._main)
        finally:
            self._loop.finish()

    @shows_options(SendHeaders)
    def send(
        self,
        queue: str,
        value: Any,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        **headers: Unpack[SendHeaders],
    ) -> SendResult:
        """Send a message like `App.send`, and return once the listeners have handled all due messages."""
        sending = self._test.send(queue, value, key=key, properties=properties, codec=codec, **headers)
        return self._loop.run_until_complete(sending)

    def advance(self, seconds: float) -> None:
        """Move the clock forward by `seconds`, and run everything that comes due on the way, in order."""
        self._loop.run_until_complete(self._test.advance(seconds))

    def settle(self) -> None:
        """Let the tasks and listeners handle everything that is due. The clock does not move."""
        self._loop.run_until_complete(self._test.settle())
