"""Sending messages and requests from an app, with bodies encoded by its codec."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, NoReturn, Unpack, overload

from openmessaging.app import django_alias
from openmessaging.app.compat.call_site import (
    in_place_of,
    is_discarded,
    logged_if_dropped,
    wants_coroutine,
    warn_of_sync_call,
)
from openmessaging.app.mistakes import check_message, refuse_function
from openmessaging.model.arguments.keywords import MessageFields, Properties, SendHeaders
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import Codec, decoder, encode
from openmessaging.model.message import Message
from openmessaging.model.timing import Seconds
from openmessaging.runtime.arguments import NO_BODY, messages_of
from openmessaging.runtime.result import SendResult
from openmessaging.runtime.state import ServiceState, not_started
from openmessaging.system.greenlets import is_patched
from openmessaging.system.loops import block_on, runs_here
from openmessaging.system.supervisor import detach
from openmessaging.tasks.client import JobClient

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.runtime.aio.access_point import AccessPoint

logger = logging.getLogger("openmessaging.app")


def await_optional[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Let a coroutine method of an app or a publisher act at once and return its result where no event loop runs.

    Released programs call it so. Others, of 0.1.0, hand the call to asyncio from a thread, and get a coroutine. A plain
    function that drops the result cannot await it, so its call is made as well when a coroutine has called it.
    """

    def call(self: Sender | Publisher[Any], *arguments: Any, **named: Any) -> Any:
        sender = self._app if isinstance(self, Publisher) else self
        name, caller = method.__name__, sys._getframe(1)
        if named and name == "send" and named.get("connection") is not None:  # it must stay in the caller's thread
            from openmessaging.runtime.executors import executor_of

            if is_discarded(caller):
                step = "Await it, or call send_sync()"
                raise bad_argument("send() with connection= is not awaited", next_step=step, field="connection")
            executor_of(named["connection"], awaits=True)  # now, since sync code would never await the error
            return logged_if_dropped(name, method(self, *arguments, **named), caller)
        if (loop := asyncio._get_running_loop()) is not None:
            if not is_discarded(caller):
                return logged_if_dropped(name, method(self, *arguments, **named), caller)
            if loop is sender._own_loop():
                warn_of_sync_call(name, caller, in_app_loop=True)
                return sender._connection().in_background(method(self, *arguments, **named))
        elif (sender._is_paused() and not is_discarded(caller)) or wants_coroutine(caller):
            return logged_if_dropped(name, sender._in_own_loop(lambda: method(self, *arguments, **named)), caller)
        warn_of_sync_call(name, caller)
        if name == "send" and sender._joins_django():  # The transaction belongs to this thread.
            return _awaitable(self.send_sync(*arguments, **named))
        if name != "resume":
            at, codec = (0, self.codec) if isinstance(self, Publisher) else (1, named.get("codec"))
            arguments = tuple(sender._body(each, codec) if n == at else each for n, each in enumerate(arguments))
            if "value" in named:
                named["value"] = sender._body(named["value"], codec)
        return _awaitable(sender._block(lambda: method(self, *arguments, **named)))

    return in_place_of(method, call)


def _awaitable(result: Any) -> Any:
    return _AwaitableResult(result.origin, result.position) if type(result) is SendResult else result


class _AwaitableResult(SendResult, frozen=True, gc=False, eq=False):
    """The result of a send that is done, which asyncio takes for a coroutine that returns it."""

    def __await__(self) -> Generator[Any, None, SendResult]:
        yield from ()
        return SendResult(self.origin, self.position)

    def send(self, _: None) -> NoReturn:
        raise StopIteration(SendResult(self.origin, self.position))

    def throw(self, failure: BaseException, *_: object) -> NoReturn:
        raise failure

    def close(self) -> None:
        pass


class Connection:
    """An access point with its producer, for the calls of one event loop."""

    def __init__(self, access_point: AccessPoint, loop: asyncio.AbstractEventLoop | None) -> None:
        self.access_point = access_point
        self.producer = access_point.create_producer()
        self.loop = loop
        """None: the bridge's background loop."""
        self.jobs = JobClient(access_point, self.producer)
        self.unawaited: set[asyncio.Task[Any]] = set()
        """The calls of `in_background` that have not ended."""
        self.job_errors: dict[str, BaseException] = {}
        """The exceptions of jobs by their ids, which only a test kit collects."""

    def run[T](self, call: Callable[[Connection], Coroutine[Any, Any, T]]) -> Awaitable[T]:
        """Make a call in the connection's event loop, from any."""
        loop = self.loop or _background_loop()
        if runs_here(loop) or (self.loop is not None and not loop.is_running()):
            return call(self)
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call(self), loop))

    def await_job[T](self, find: Callable[..., Awaitable[T]], wait: float) -> Awaitable[T]:
        """Wait for the job of a handle. A test kit replaces this, to let its clock run meanwhile."""
        return find(wait=wait)

    def in_background[T](self, call: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Make a call that nobody can wait for, and log its failure."""
        task = detach("unawaited-send", call)
        self.unawaited.add(task)
        task.add_done_callback(self.unawaited.discard)
        return task


class StandaloneConnection(Connection):
    """The connection of a process that does not run the app. Its first call opens it, and calls `prepare`."""

    def __init__(self, access_point: AccessPoint, prepare: Callable[[], Awaitable[None]]) -> None:
        super().__init__(access_point, None)
        self._prepare = prepare
        self._test_calls = 0
        self._reopening = asyncio.Lock()

    def run[T](self, call: Callable[[Connection], Coroutine[Any, Any, T]]) -> Awaitable[T]:
        """See `Connection.run`."""
        if django_alias.is_under_test(self.access_point):
            return super().run(lambda _: self._call_and_close(call))
        return super().run(lambda _: self._open_and_call(call))

    async def _open_and_call[T](self, call: Callable[[Connection], Coroutine[Any, Any, T]]) -> T:
        if self.producer.current_state is not ServiceState.STARTED:
            await self._prepare()  # or the send would create a declared queue with default settings
            await self.producer.start()
        return await call(self)

    async def _call_and_close[T](self, call: Callable[[Connection], Coroutine[Any, Any, T]]) -> T:
        """Keep nothing open or cached between calls, since a test's database is rolled back, flushed and dropped."""
        async with self._reopening:
            if not self._test_calls:
                await self._close()  # An import may have opened it on the real database.
                await self.access_point.startup()
            self._test_calls += 1

        try:
            return await self._open_and_call(call)
        finally:
            async with self._reopening:
                self._test_calls -= 1
                if not self._test_calls:
                    await self._close()

    async def _close(self) -> None:
        self.jobs = JobClient(self.access_point, self.producer)
        await self.access_point.shutdown()


class Sender:
    """The sending methods of `App`. Each coroutine has a twin for sync code, whose name ends with `_sync`."""

    codec: Codec

    @overload
    async def send(
        self,
        queue: str,
        value: Any,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult: ...
    @overload
    async def send(self, queue: Message, /, *, connection: object = None, wait_for_room: Seconds = 0) -> SendResult: ...
    @overload
    async def send(
        self, queue: Sequence[Message], /, *, connection: object = None, wait_for_room: Seconds = 0
    ) -> Sequence[SendResult]: ...
    @await_optional
    @shows_options(SendHeaders)
    async def send(
        self,
        queue: Any,
        value: Any = NO_BODY,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult | Sequence[SendResult]:
        """Send a message to a queue, and return when it is stored.

        ```python
        await app.send("orders", {"id": 7}, key="customer-1")
        ```

        You can also pass a single argument that `message` has made: one message, or a list that is stored atomically.
        In sync code, call `send_sync`. To start a task, call its `enqueue`.

        The app need not be started. In a script or a web server, the first call opens a connection and keeps it, and no
        listener runs there.

        Args:
            queue: The queue's name. The queue is created on first use.
            value: The body. Bytes and strings are sent as they are, and other values go through the codec.
            key: The message key. Messages with the same key stay in order.
            properties: Your own fields of the message, as a dict.
            codec: The encoding of `value`. Default: the app's codec.
            connection: A database connection or session whose transaction the send joins. See `Producer.send`. With a
                `django://` URL, the default is the connection to that database.
            wait_for_room: The seconds to wait while the queue or its namespace is full. Default: 0, which raises
                `ErrorKind.QUEUE_FULL` at once.
            **headers: The header fields of `Producer.create_message`, such as `delay`, `ttl`, `priority` and
                `correlation_id`.

        Returns:
            The result with the message's id, or a list of results for a list of messages.

        Raises:
            TypeError: The codec cannot encode the value.
            OMSRuntimeException: The queue belongs to tasks (`ErrorKind.BAD_ARGUMENT`), or the app has stopped
                (`ErrorKind.UNAVAILABLE`). The errors of `Producer.send` can occur too.
        """
        queue = self._outgoing(queue, value, key, properties, codec, headers)
        if connection is not None:
            from openmessaging.app import joined

            results = await joined.run(self, connection, joined.sending(self, messages_of(queue)))
            return results[0] if isinstance(queue, Message) else results

        if self._joins_django():
            send: Callable[[], SendResult | Sequence[SendResult]] = partial(self.send_sync, queue)
            return await django_alias.in_orm_thread(send)

        sending = self._connection().run(lambda its: its.producer.send(queue, wait_for_room=wait_for_room))
        sent: SendResult | Sequence[SendResult] = await sending
        return sent

    @overload
    def send_sync(
        self,
        queue: str,
        value: Any,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult: ...
    @overload
    def send_sync(self, queue: Message, /, *, connection: object = None, wait_for_room: Seconds = 0) -> SendResult: ...
    @overload
    def send_sync(
        self, queue: Sequence[Message], /, *, connection: object = None, wait_for_room: Seconds = 0
    ) -> Sequence[SendResult]: ...
    @shows_options(SendHeaders)
    def send_sync(
        self,
        queue: Any,
        value: Any = NO_BODY,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult | Sequence[SendResult]:
        """Send a message from sync code, such as a script, a Django view or a `def` listener. It blocks.

        The arguments and the result are those of `send`.

        Raises:
            OMSRuntimeException: The call would block the app's event loop (`ErrorKind.BAD_ARGUMENT`). The errors of
                `send` can occur too.
        """
        if connection is None:
            connection = self._django_connection()
        if connection is not None:
            from openmessaging.app import joined

            queue = self._outgoing(queue, value, key, properties, codec, headers)
            results = joined.run_sync(self, connection, joined.sending(self, messages_of(queue)))
            return results[0] if isinstance(queue, Message) else results
        body = self._body(value, codec)
        return self._block(
            lambda: self.send(
                queue, body, key=key, properties=properties, codec=codec, wait_for_room=wait_for_room, **headers
            )
        )

    @shows_options(MessageFields)
    async def send_once(
        self, queue: str, value: Any, *, once_key: str, codec: Codec | None = None, **fields: Unpack[MessageFields]
    ) -> SendResult:
        """Send a message, unless one with the same `once_key` was sent within the queue's deduplication window.

        Declare the window with `app.queue(queue, deduplication_window=3600)`. This raises the errors of `send` and
        `Producer.send_once`.

        Args:
            queue: The queue's name.
            value: The body, as for `send`.
            once_key: The idempotency key by which duplicates are recognised.
            codec: The encoding of `value`. Default: the app's codec.
            **fields: `key`, `properties` and header fields, as for `send`.

        Returns:
            The result of the send. For a duplicate, it has `duplicate` set and the `message_id` of the original.
        """
        message = self.message(queue, value, codec=codec, **fields)
        return await self._connection().run(lambda its: its.producer.send_once(message, once_key=once_key))

    @shows_options(MessageFields)
    def send_once_sync(
        self, queue: str, value: Any, *, once_key: str, codec: Codec | None = None, **fields: Unpack[MessageFields]
    ) -> SendResult:
        """Call `send_once` from sync code. It blocks, and raises the errors of `send_once` and `send_sync`."""
        body = self._body(value, codec)
        return self._block(lambda: self.send_once(queue, body, once_key=once_key, codec=codec, **fields))

    @overload
    async def request[T](
        self,
        queue: str,
        value: Any,
        kind: type[T],
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        call_id: str | None = None,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> T: ...
    @overload
    async def request(
        self,
        queue: str,
        value: Any,
        kind: Any = Any,
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        call_id: str | None = None,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> Any: ...
    @await_optional
    @shows_options(MessageFields)
    async def request(
        self,
        queue: str,
        value: Any,
        kind: Any = Any,
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        call_id: str | None = None,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> Any:
        """Send a request to a service, and return the decoded reply.

        ```python
        price = await app.request("prices", 7, float, timeout=5)
        ```

        Args:
            queue: The service's queue.
            value: The body of the request, as for `send`.
            kind: The type of the reply. With `bytes`, the raw body is returned. A reply of another type raises the
                codec's error. Default: any type.
            timeout: The seconds to wait for the reply. Default: the connection's `OPERATION_TIMEOUT`.
            idempotent: Whether the request may be redelivered if a service crashes while handling it. Default: False.
            call_id: An id that makes the call durable, so that `resume` can fetch its reply. See `Producer.request`.
            codec: The encoding of the request and the reply. Default: the app's codec.
            **fields: `key`, `properties` and header fields, as for `send`.

        Raises:
            OMSRemoteException: The service raised an exception.
            OMSTimeOutException: No reply came in time (`ErrorKind.TIMEOUT`). The other errors of `Producer.request` can
                occur too.
        """
        codec = codec or self.codec
        message = self.message(queue, value, codec=codec, **fields)
        answer = await self._connection().run(
            lambda its: its.producer.request(message, timeout, idempotent=idempotent, call_id=call_id)
        )
        return decoder(codec, kind)(answer.data)

    @overload
    def request_sync[T](
        self,
        queue: str,
        value: Any,
        kind: type[T],
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        call_id: str | None = None,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> T: ...
    @overload
    def request_sync(
        self,
        queue: str,
        value: Any,
        kind: Any = Any,
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        call_id: str | None = None,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> Any: ...
    @shows_options(MessageFields)
    def request_sync(
        self,
        queue: str,
        value: Any,
        kind: Any = Any,
        *,
        timeout: float | None = None,
        idempotent: bool = False,
        call_id: str | None = None,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> Any:
        """Call `request` from sync code. It blocks, and raises the errors of `request` and `send_sync`."""
        body = self._body(value, codec)
        return self._block(
            lambda: self.request(
                queue, body, kind, timeout=timeout, idempotent=idempotent, call_id=call_id, codec=codec, **fields
            )
        )

    @await_optional
    async def resume(
        self, queue: str, call_id: str, kind: Any = Any, *, timeout: float | None = None, codec: Codec | None = None
    ) -> Any:
        """Return the decoded reply to an earlier request with a `call_id`, which any process may have made.

        The arguments are those of `request`. This raises the errors of `Producer.resume`.
        """
        answer = await self._connection().run(lambda its: its.producer.resume(queue, call_id, timeout))
        return decoder(codec or self.codec, kind)(answer.data)

    def resume_sync(
        self, queue: str, call_id: str, kind: Any = Any, *, timeout: float | None = None, codec: Codec | None = None
    ) -> Any:
        """Call `resume` from sync code. It blocks, and raises the errors of `resume` and `send_sync`."""
        return self._block(lambda: self.resume(queue, call_id, kind, timeout=timeout, codec=codec))

    @asynccontextmanager
    @shows_options(MessageFields)
    async def request_stream(
        self,
        queue: str,
        value: Any,
        kind: Any = Any,
        *,
        timeout: float | None = None,
        window: int = 64,
        codec: Codec | None = None,
        **fields: Unpack[MessageFields],
    ) -> AsyncIterator[AsyncIterator[Any]]:
        """Send a request to a service that replies with a stream of values.

        ```python
        async with app.request_stream("search", "lamp") as results:
            async for result in results:
                print(result)
        ```

        Leaving the block early cancels the request.

        Args:
            queue: The service's queue.
            value: The body of the request, as for `send`.
            kind: The type of each value. Default: any type.
            timeout: The seconds to wait for each value. Default: the connection's `OPERATION_TIMEOUT`.
            window: The maximum number of values that the service may send ahead of the reader. Default: 64.
            codec: The encoding of the request and the replies. Default: the app's codec.
            **fields: `key`, `properties` and header fields, as for `send`.

        Raises:
            OMSRuntimeException: The app is neither running nor inside `sending` (`ErrorKind.CLOSED`).
        """
        if self._own_loop() is None:
            raise not_started("app", ServiceState.INITIALIZED)
        codec = codec or self.codec
        message = self.message(queue, value, codec=codec, **fields)
        decode = decoder(codec, kind)
        async with self._connection().producer.request_stream(message, timeout, window=window) as replies:
            yield (decode(reply.data) async for reply in replies)

    @shows_options(SendHeaders)
    def message(
        self,
        queue: str,
        value: Any,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        **headers: Unpack[SendHeaders],
    ) -> Message:
        """Create a message without sending it, for a listener's return value, a transaction or a batch.

        The arguments are those of `send`.

        Raises:
            TypeError: The codec cannot encode the value.
            OMSMessageFormatException: A header or a property is invalid (`ErrorKind.BAD_MESSAGE`), or the body is too
                large (`ErrorKind.TOO_LARGE`).
            OMSRuntimeException: The queue belongs to tasks (`ErrorKind.BAD_ARGUMENT`), or the app has stopped
                (`ErrorKind.UNAVAILABLE`).
        """
        if type(queue) is not str:
            refuse_function(queue)
        body, connection = encode(codec or self.codec, value), self._connection()
        made = connection.producer.create_message(queue, body, key=key, properties=properties, **headers)
        check_message(self._declared(), connection.access_point.namespace, made, value, headers)
        return made

    def _outgoing(
        self,
        queue: Any,
        value: Any,
        key: str | None,
        properties: Properties | None,
        codec: Codec | None,
        headers: SendHeaders,
    ) -> Message | Sequence[Message]:
        """The message or messages that the arguments of `send` stand for."""
        if value is not NO_BODY:
            return self.message(queue, value, key=key, properties=properties, codec=codec, **headers)
        refuse_function(queue)
        if isinstance(queue, str):
            raise TypeError(f"send() needs a value for the queue {queue!r}. To send an empty value, pass None")
        if key is not None or properties or codec or headers:
            raise TypeError("send() takes no options with messages; give them to app.message()")
        return queue if isinstance(queue, Message) else messages_of(queue)

    def _body(self, value: Any, codec: Codec | None) -> Any:
        """Encode a value before it leaves the caller's thread, whose language a lazy translation needs."""
        return value if value is NO_BODY or type(value) is str else encode(codec or self.codec, value)

    def _declared(self) -> Declared:
        """The app's settings and parts."""
        raise NotImplementedError

    def _connection(self, *, reopen: bool = False) -> Connection:
        """Return this process's connection. After the app has stopped, this raises unless `reopen` is set."""
        raise NotImplementedError

    def _own_loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop that started the app; None if it was never started in this process."""
        raise NotImplementedError

    def _joins_django(self) -> bool:
        """Whether a send from here uses Django's connection. Code in the app's event loop has no transaction."""
        if django_alias.alias_of(self._connection().access_point) is None:
            return False

        loop = self._own_loop()
        return loop is None or not runs_here(loop)

    def _django_connection(self) -> Any:
        """Return the Django database connection on which this thread sends by default, or None if there is none."""
        if not self._joins_django():
            return None

        from openmessaging.drivers.django.settings import connection_of

        return connection_of(str(django_alias.alias_of(self._connection().access_point)))

    def _is_paused(self) -> bool:
        """Whether the app's event loop is not running, as between two calls of `run_until_complete`."""
        loop = self._own_loop()
        return loop is not None and not loop.is_running()

    async def _in_own_loop[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Await a call from any event loop. The app's connection may be used only in the app's."""
        loop = self._own_loop()
        if loop is None or runs_here(loop) or not loop.is_running():
            return await call()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._in_own_loop(call), loop))

    def _block[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Await a call in the app's event loop, or in the background if it has none, and block until it returns."""
        loop = self._own_loop() or _background_loop()
        if runs_here(loop):
            step = f"{_advice_for_asyncio()}, or call this code with `await asyncio.to_thread(…)`"
            if is_patched():
                step = "Under gevent, all code runs in that thread. Run listeners in a process without gevent's patches"
            raise bad_argument("a blocking call in the app's event loop would wait for itself", next_step=step)
        if loop.is_closed():
            raise not_started("app", ServiceState.STOPPED)
        if self._is_paused():
            return loop.run_until_complete(self._in_own_loop(call))
        return block_on(loop, self._in_own_loop(call))


def _advice_for_asyncio() -> str:
    """Name the twin for asyncio of the blocking method through which the caller has entered this package."""
    advice = "Await its version for asyncio"
    frame: FrameType | None = sys._getframe(1)

    while frame is not None and frame.f_globals.get("__name__", "").startswith("openmessaging."):
        name = frame.f_code.co_name
        twin = name.removesuffix("_sync") if name.endswith("_sync") else f"a{name}"
        if not name.startswith("_") and hasattr(frame.f_locals.get("self"), twin):
            advice = f"Await `{twin}` instead of calling `{name}`"
        frame = frame.f_back

    return advice


def _background_loop() -> asyncio.AbstractEventLoop:
    from openmessaging.runtime.bridge import bridge_loop  # an app that runs does not need it

    return bridge_loop()


class Publisher[T]:
    """Sends bodies of one type to one queue. Created by `App.publisher`."""

    def __init__(self, app: Sender, queue: str, kind: Any, codec: Codec, description: str) -> None:
        self.queue = queue
        self.kind = kind
        """The type of the bodies."""
        self.codec = codec
        self.description = description
        self._app = app

    @await_optional
    @shows_options(SendHeaders)
    async def send(
        self,
        value: T,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult:
        """Send a value to this publisher's queue. See `App.send`."""
        return await self._app.send(
            self.queue,
            value,
            key=key,
            properties=properties,
            codec=self.codec,
            connection=connection,
            wait_for_room=wait_for_room,
            **headers,
        )

    @shows_options(SendHeaders)
    def send_sync(
        self,
        value: T,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult:
        """Send a value to this publisher's queue from sync code. See `App.send_sync`."""
        return self._app.send_sync(
            self.queue,
            value,
            key=key,
            properties=properties,
            codec=self.codec,
            connection=connection,
            wait_for_room=wait_for_room,
            **headers,
        )

    @shows_options(SendHeaders)
    def message(
        self, value: T, *, key: str | None = None, properties: Properties | None = None, **headers: Unpack[SendHeaders]
    ) -> Message:
        """Create a message for this publisher's queue without sending it. See `App.message`."""
        return self._app.message(self.queue, value, key=key, properties=properties, codec=self.codec, **headers)
