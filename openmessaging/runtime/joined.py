"""Runs SQL statements on the application's own database connection, so that they join the transaction there.

Statements run in the caller's thread or task, since Django and scoped sessions have another transaction anywhere else.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from openmessaging.drivers.postgresql.coroutines import InBackground, InTransaction, Locate, SqlCoroutine, Statement
from openmessaging.drivers.postgresql.factory import PostgresFactory
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.message import Message
from openmessaging.runtime.drivers import find_factory
from openmessaging.runtime.executors import executor_of
from openmessaging.runtime.interceptor import ProducerInterceptor, SendHooks

if TYPE_CHECKING:
    from concurrent.futures import Future

    from openmessaging.drivers.postgresql.joined import JoinedDatabase


class ProducerCall(NamedTuple):
    """A request to make a call where the producer lives, which for an app is its event loop."""

    call: Callable[[], Any]
    needs_driver: bool = False
    """Whether the producer has to be started first."""


def joined_database(access_point: AccessPoint, attributes: Mapping[str, Any]) -> JoinedDatabase | None:
    """Return the queues of a URL as applications' connections reach them, or None if that takes an open driver."""
    factory = find_factory(access_point.driver, str(attributes.get("DRIVER_IMPL", "")), access_point.url)
    if not isinstance(factory, PostgresFactory):
        return None
    return factory.join(access_point, attributes)


def intercepted[T](
    interceptors: Sequence[ProducerInterceptor],
    messages: Sequence[Message],
    coroutine: SqlCoroutine[T],
    refusal_for: Callable[[T], Exception | None] = lambda _: None,
) -> SqlCoroutine[T]:
    """Call the interceptors before and after the SQL statements that store messages.

    `refusal_for` returns the error that they hear for a result which means that nothing was stored.
    """
    if not interceptors:
        return (yield from coroutine)

    hooks = yield ProducerCall(partial(SendHooks, interceptors, messages))
    try:
        result = yield from coroutine
    except GeneratorExit:
        raise
    except BaseException as failure:
        yield ProducerCall(partial(hooks.finish, failure))
        raise

    yield ProducerCall(partial(hooks.finish, refusal_for(result)))
    return result


def run_blocking[T](coroutine: SqlCoroutine[T], connection: object, call_producer: Callable[[ProducerCall], Any]) -> T:
    """Run SQL statements on a blocking connection, and return the result. Raises as they and `executor_of` do."""
    executor = executor_of(connection, awaits=False)

    def answer(request: Any) -> Any:
        match request:
            case Statement():
                return executor.execute(connection, request)
            case Locate():
                return executor.locate(connection)
            case InTransaction():
                return executor.in_transaction(connection)
            case InBackground():
                return _start(request).result()
        return call_producer(request)

    resume = partial(coroutine.send, None)
    while True:
        try:
            request = resume()
        except StopIteration as end:
            return cast(T, end.value)

        try:
            resume = partial(coroutine.send, answer(request))
        except BaseException as failure:
            resume = partial(coroutine.throw, failure)


async def run_awaiting[T](
    coroutine: SqlCoroutine[T], connection: object, call_producer: Callable[[ProducerCall], Awaitable[Any]]
) -> T:
    """Run SQL statements on an async connection. Otherwise as `run_blocking`."""
    import asyncio  # The blocking API starts without it.

    executor = executor_of(connection, awaits=True)

    async def answer(request: Any) -> Any:
        match request:
            case Statement():
                return await executor.execute(connection, request)
            case Locate():
                address = executor.locate(connection)
                return await address if isinstance(address, Awaitable) else address
            case InTransaction():
                is_open = executor.in_transaction(connection)
                return await is_open if isinstance(is_open, Awaitable) else is_open
            case InBackground():
                return await asyncio.wrap_future(_start(request))
        return await call_producer(request)

    resume = partial(coroutine.send, None)
    while True:
        try:
            request = resume()
        except StopIteration as end:
            return cast(T, end.value)

        try:
            resume = partial(coroutine.send, await answer(request))
        except BaseException as failure:
            resume = partial(coroutine.throw, failure)


def _start(request: InBackground) -> Future[Any]:
    import asyncio

    from openmessaging.runtime.bridge import bridge_loop

    return asyncio.run_coroutine_threadsafe(request.call(), bridge_loop())
