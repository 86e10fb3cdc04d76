"""Sends and calls on the caller's thread, for blocking code whose producer belongs to an event loop.

They save the two thread switches to that loop and back, and work only on our own store. Wherever they cannot be made,
they do nothing and say so, and the caller goes through the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, cast

from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Message
from openmessaging.model.spi import OutgoingBatch, Placement
from openmessaging.runtime.aio.producing.atomic_send import pack_list, set_results
from openmessaging.runtime.arguments import messages_of
from openmessaging.runtime.interceptor import SendHooks
from openmessaging.runtime.packer import MAY_BE_STORED, checked_record, checked_records
from openmessaging.runtime.state import ServiceState
from openmessaging.system.greenlets import is_patched

if TYPE_CHECKING:
    from openmessaging.drivers.embedded.aio import EmbeddedDriver
    from openmessaging.drivers.oms.direct import DirectSession
    from openmessaging.runtime.aio.access_point import AccessPoint
    from openmessaging.runtime.aio.producing.producer import Producer
    from openmessaging.runtime.timeouts import BoundedDriver

NOT_DIRECT: Final = object()
"""What `call_direct` returns if the call has to be made in the event loop."""

# Drivers are recognised by their modules, since importing the classes would load the broker into every sender.
_LOCAL_DRIVER = "openmessaging.drivers.embedded.aio"
_REMOTE_DRIVERS = ("openmessaging.drivers.oms.driver", "openmessaging.drivers.embedded.sharing_client")


def send_direct(producer: Producer, messages: Sequence[Message]) -> bool:
    """Store messages atomically and return True, or do nothing and return False. Thread-safe.

    The producer's interceptors run on the caller's thread. The messages get their ids and offsets, and may overtake
    sends that the event loop has not finished. Raises as `Producer.send`.
    """
    session = _session_for(producer)
    if session is None:
        return False

    try:
        if producer._interceptors:
            with SendHooks(producer._interceptors, messages_of(messages)):
                _send(producer, session, messages)
        else:
            _send(producer, session, messages)
    finally:
        session.release()
    return True


def call_direct(access_point: AccessPoint, operation: str, *arguments: Any, wait: float = 0.0) -> Any:
    """Call a read-only operation on the server and return its result. Thread-safe.

    Returns `NOT_DIRECT` if no connection is free, if it breaks, or if the store is in this process. Raises the
    operation's errors, and OMSTimeOutException after the operation timeout plus `wait` seconds.
    """
    timeout = access_point.operation_timeout + wait
    session = _session_for_call(access_point, timeout)
    if session is None:
        return NOT_DIRECT

    try:
        return session.call(operation, *arguments)
    except OMSRuntimeException:
        raise
    except ConnectionError:
        return NOT_DIRECT
    except TimeoutError:
        raise _timed_out(timeout, "Check the broker's health") from None
    finally:
        session.release()


class _LocalSession:
    """The counterpart of `DirectSession` for a store in this process."""

    def __init__(self, driver: EmbeddedDriver, timeout: float) -> None:
        self._runner = driver.runner
        self._timeout = timeout
        self.partition_count = driver.partition_count

    def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        if len(batches) == 1:
            placement = self._runner.send_fast(batches[0], None, True)
            if placement is not None:
                return [placement]
        return self._runner.send(batches, self._timeout)

    def release(self) -> None:
        pass


def _session_for(producer: Producer) -> DirectSession | _LocalSession | None:
    if producer._state is not ServiceState.STARTED or not runs_in_another_thread(producer._scope):
        return None
    if producer._packer.once:  # The batches of a named producer must arrive in the order of their numbers.
        return None
    if producer._access_point._is_test_kit:  # Its store and clock are driven by its event loop.
        return None

    driver: Any = cast("BoundedDriver", producer._driver).inner
    module = type(driver).__module__
    if module == _LOCAL_DRIVER:
        return _LocalSession(driver, producer._timeout)
    if module not in _REMOTE_DRIVERS:
        return None

    session: DirectSession | None = driver.begin_direct(producer._timeout)
    return session


def _session_for_call(access_point: AccessPoint, timeout: float) -> DirectSession | None:
    for loop, scope in access_point._scopes.copy().items():
        bounded: Any = scope.driver
        is_remote = bounded is not None and type(bounded.inner).__module__ in _REMOTE_DRIVERS
        if not is_remote or not runs_in_another_thread(loop):
            continue

        session: DirectSession | None = bounded.inner.begin_direct(timeout, for_call=True)
        if session is not None:
            return session
    return None


def runs_in_another_thread(loop: Any) -> bool:
    """Whether an event loop can watch the server, and take over a send, while the caller blocks."""
    return loop.is_running() and asyncio._get_running_loop() is not loop and not is_patched()


def _send(producer: Producer, session: DirectSession | _LocalSession, messages: Sequence[Message]) -> None:
    try:
        if _is_one_plain_message(messages):
            _send_one(producer, session, messages[0])
        elif messages:
            _send_list(producer, session, messages)
    except OMSRuntimeException:
        raise
    except TimeoutError:
        raise _timed_out(producer._timeout, MAY_BE_STORED) from None


def _is_one_plain_message(messages: Sequence[Message]) -> bool:
    if len(messages) != 1 or not isinstance(messages[0], Message):
        return False

    record = messages[0].record
    return not record.headers and record.message_key is None


def _send_one(producer: Producer, session: DirectSession | _LocalSession, message: Message) -> None:
    record = checked_record(message, producer._max_body)
    batch, origin = producer._packer.pack_one(message.destination, None, record)

    origin.placement = session.send((batch,))[0]
    message.origin = origin
    message.position = 0


def _send_list(producer: Producer, session: DirectSession | _LocalSession, messages: Sequence[Message]) -> None:
    checked = checked_records(messages, producer._max_body)

    counts = dict.fromkeys(sorted({message.destination for message in messages}), 0)
    if any(map(_chooses_partition, messages)):
        for destination in counts:
            counts[destination] = _partition_count(producer, session, producer._packer.full(destination))

    batches, places = pack_list(producer._packer, messages, checked, counts)
    set_results(messages, places, session.send(batches))


def _chooses_partition(message: Message) -> bool:
    record = message.record
    return record.message_key is not None or "partition" in (record.headers or ())


def _partition_count(producer: Producer, session: DirectSession | _LocalSession, queue: str) -> int:
    if isinstance(session, _LocalSession):
        return session.partition_count(queue)

    cache = cast("BoundedDriver", producer._driver).partition_counts
    return cache.get(queue) or cache.fetch_blocking(queue, session.partition_count)


def _timed_out(timeout: float, next_step: str) -> OMSRuntimeException:
    return error(Code.REQUEST_TIMEOUT, f"no answer within {timeout:g} s", next_step=next_step)
