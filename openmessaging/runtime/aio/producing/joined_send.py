"""A producer's sends in the transaction of the application's database connection."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from openmessaging.drivers.postgresql.coroutines import (
    SqlCoroutine,
    Statement,
    is_schema_missing,
    other_database,
    state_of,
)
from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Message
from openmessaging.runtime.aio.primitives import AWAITS, call
from openmessaging.runtime.aio.producing.atomic_send import pack_list, set_results, statement_for
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.joined import ProducerCall, intercepted, run_awaiting, run_blocking
from openmessaging.runtime.packer import checked_records
from openmessaging.runtime.result import SendResult

if TYPE_CHECKING:
    from openmessaging.drivers.postgresql.joined import Declaration, JoinedDatabase
    from openmessaging.runtime.aio.producing.producer import Producer

Results = Sequence[SendResult]


async def send_joined(producer: Producer, connection: object, messages: Sequence[Message]) -> Results:
    """Send messages on a connection. The producer is started only if that is necessary. Raises as `Producer.send`."""

    async def call_producer(request: ProducerCall) -> Any:
        if request.needs_driver:
            await producer.start()
        return await call(request.call)

    run: Callable[..., Any] = run_awaiting if AWAITS else run_blocking
    results: Results = await run(sending(producer, messages, {}), connection, call_producer)
    return results


def sending(
    producer: Producer, messages: Sequence[Message], declared: Mapping[str, Declaration]
) -> SqlCoroutine[Results]:
    """Return the SQL statements that send messages. `declared` has the queues of an app, by their full names."""
    if producer._packer.once:
        reason = "a named producer cannot send with connection=, since transactions commit in any order"
        raise bad_argument(reason, next_step="Use a producer without a name", field="connection")
    if not messages:
        return []

    if producer._access_point._is_test_kit:
        warn_of_test_kit()
        results: Results = yield ProducerCall(partial(producer.send, messages), needs_driver=True)
        return results

    return (yield from intercepted(producer._interceptors, messages, _store(producer, messages, declared)))


def warn_of_test_kit() -> None:
    """Say that a send has ignored its connection."""
    logger.warning("the test kit has no database: a send with connection= is stored now, whether or not you commit")


def _store(
    producer: Producer, messages: Sequence[Message], declared: Mapping[str, Declaration]
) -> SqlCoroutine[Results]:
    access_point = producer._access_point
    database = access_point._joined_database

    # Only the emulation knows whether a queue has an `expired_queue`, for which it rewrites such messages.
    may_be_rewritten = access_point._requirements.emulate and any(each.get_header("expireTime") for each in messages)
    if database is None or may_be_rewritten:
        return (yield from _store_through_driver(producer, messages))
    return (yield from _store_directly(producer, database, messages, declared))


def _store_directly(
    producer: Producer, database: JoinedDatabase, messages: Sequence[Message], declared: Mapping[str, Declaration]
) -> SqlCoroutine[Results]:
    packer = producer._packer
    packer.capabilities = packer.capabilities or database.capabilities
    checked = checked_records(messages, database.max_body_bytes)
    full_names = {message.destination: packer.full(message.destination) for message in messages}

    yield from database.guard.check()
    targets = {}
    for name in sorted(full_names.values()):
        targets[name] = yield from database.provide(name, declared.get(name))

    counts = {destination: targets[name].partitions for destination, name in full_names.items()}
    batches, places = pack_list(packer, messages, checked, counts)
    yield from database.send(batches, targets)
    return set_results(messages, places, [origin.placement for origin, _ in places])


def _store_through_driver(producer: Producer, messages: Sequence[Message]) -> SqlCoroutine[Results]:
    def encode() -> Any:
        checked = checked_records(messages, producer._max_body)
        return statement_for(producer._driver, producer._packer, messages, checked)

    encoded: tuple[Results, tuple[str, Any]] = yield ProducerCall(encode, needs_driver=True)
    results, (sql, parameter) = encoded
    try:
        yield Statement(sql, parameter, has_value=False)
    except Exception as failure:
        if state_of(failure) == "O1418" or is_schema_missing(failure):
            raise other_database() from failure
        raise
    return results
