"""A logical connection to a server, with automatic reconnects and retries.

A `Channel` uses one `Connection`, called its link, at a time. When the link breaks, the channel connects again and
recovers in this order:

1. Subscriptions and mailboxes are reopened.
2. Unanswered sends are repeated in order, with the time of their first attempt, so that the server detects duplicates.
3. Idempotent calls are repeated. Other calls fail with `Code.REQUEST_TIMEOUT`, because they may have taken effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Protocol

import msgspec

from openmessaging.drivers.oms.connection import Connection, too_long
from openmessaging.drivers.partial import closed
from openmessaging.model.driver.rpc import RequestSink, RpcMessage
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSSecurityException, closed_error, error
from openmessaging.model.spi import Done, OutgoingBatch, Placement
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import call_all, settle
from openmessaging.system.supervisor import supervise
from openmessaging.wire import Kind, ReplyFrame, RequestFrame, Result, Stored
from openmessaging.wire.bodies import LeaseOf, send_pieces, small_send
from openmessaging.wire.operations import JOB_STORE_OPERATIONS, OPERATIONS, operation

logger = logging.getLogger("openmessaging.driver")
Connect = Callable[[Callable[[], Connection]], Awaitable[Connection]]
"""Connects to one of the hosts and opens the link. Raises OSError or the server's error."""

DENIED_PAUSE = 1.0
"""Seconds for which an authentication failure is cached and raised for every call."""
OUTAGE_LIMIT = 30.0
"""Seconds without a connection after which consumers get an error."""
CONNECT_SHARE = 0.9
"""The fraction of the operation timeout for which a call waits for a connection. It is below 1, so that the caller
learns why there is no connection, instead of getting a bare timeout."""
_CLOCK_MARGIN_MS = 1_000
"""How far the estimate of the server's clock may be ahead."""
_encode = msgspec.msgpack.Encoder().encode


class Resumable(Protocol):
    """A subscription or mailbox that must be reopened on each new connection."""

    async def resume(self) -> None:
        """Reopen it, using `Channel.call_on_opening`."""
        ...

    def deny(self, failure: OMSSecurityException) -> None:
        """Handle the server's refusal to reopen it."""
        ...

    def wake(self) -> None:
        """Send what is pending. Called before a call, and after a new connection or an authentication failure."""
        ...


class PendingSend(msgspec.Struct, eq=False):
    """A send that is waiting for its response."""

    batches: Sequence[OutgoingBatch]
    done: Callable[[list[Placement] | None, BaseException | None], object]
    settlements: Callable[[], list[LeaseOf]] | None = None
    """Returns the acknowledgements to commit with it, using the current connection's subscription ids."""
    since_ms: int = 0
    """The earliest time at which it can have been stored, on the server's clock. It is 0 until the first attempt."""
    asks: bool = False
    """Whether it is an RPC request, stored only if a service serves the queue."""


class Channel:
    """Sends requests over one `Connection` at a time, and replaces the link when it breaks."""

    def __init__(
        self,
        connect: Connect,
        random: random.Random,
        timeout: float,
        max_pause: float = 2.0,
        *,
        secondary: bool = False,
    ) -> None:
        self._secondary = secondary
        self._connect = connect
        self._timeout = timeout
        self._random = random
        self._connect_timeout = CONNECT_SHARE * timeout
        self._max_pause = max_pause
        self._loop = asyncio.get_running_loop()

        self.link: Connection | None = None
        """The connection that is ready for use, or None while there is none."""
        self.draining: Connection | None = None
        """A connection to a server that is shutting down. It accepts settlements until it closes."""
        self._opening: Connection | None = None
        """The new connection, while subscriptions and mailboxes are being reopened on it."""

        self._sending: dict[int, PendingSend] = {}
        """The sends that the server has not answered, by their numbers and in the order in which they were made."""
        self._number = 0
        self._resumables: dict[Resumable, None] = {}
        self._mailboxes: dict[str, tuple[Callable[[RpcMessage], object], RequestSink | None]] = {}

        self._ready = asyncio.Event()
        self._connecting: asyncio.Task[None] | None = None
        self._closed = False
        self._denied: OMSSecurityException | None = None
        """The cached authentication failure. The first call after `DENIED_PAUSE` tries again."""
        self._denied_at = 0.0
        self._problem: BaseException | None = None
        """The error of the last failed connection attempt."""
        self.within_outage_limit = True
        """False while the connection has been down for longer than `OUTAGE_LIMIT`."""
        self._callbacks: list[Callable[[], object]] = []

    def another(self) -> Channel:
        """Create an additional channel to the same server, for the running event loop."""
        return Channel(self._connect, self._random, self._timeout, self._max_pause, secondary=True)

    # ---- connecting --------------------------------------------------------------------------------------------------

    async def open(self) -> None:
        """Connect once, reopen subscriptions and mailboxes, and repeat the unanswered sends.

        Raises the `OSError` or `OMSRuntimeException` of the last host that was tried.
        """
        link = await self._connect(self._new_connection)
        await self._reopen_on(link)

        self.link = link
        self.within_outage_limit = True
        try:
            for number, sending in list(self._sending.items()):
                self._write(link, number, sending)
            for resumable in list(self._resumables):
                resumable.wake()
        except Exception:  # The next attempt starts afresh, so that sends keep their order.
            self.link = None
            link.abort()
            raise

        self._ready.set()

    def _new_connection(self) -> Connection:
        return Connection(self._on_connection_lost, self._on_rpc, self._on_server_leaving, secondary=self._secondary)

    async def _reopen_on(self, link: Connection) -> None:
        """Reopen the subscriptions and mailboxes on a new connection. Any that the server denies are dropped."""
        self._opening = link
        try:
            for resumable in list(self._resumables):
                try:
                    await resumable.resume()
                except OMSSecurityException as failure:
                    self.forget(resumable)
                    resumable.deny(failure)

            if link.close_reason is not None:
                raise ConnectionResetError(f"the connection ended at once: {link.close_reason}")
        except BaseException:
            link.abort()
            raise
        finally:
            self._opening = None

    def _on_connection_lost(self, link: Connection, reason: BaseException) -> None:
        if link is self.draining:
            self.draining = None
        if link is self.link:
            logger.info("connection lost: %s", reason)
            self._start_reconnect()

    def _on_server_leaving(self, link: Connection) -> None:
        """Look for another server, because this one has announced that it is shutting down."""
        if link is self.link:
            self.draining = link
            self._start_reconnect()

    def _start_reconnect(self) -> None:
        """Start reconnecting. The old link may still answer its pending requests."""
        if self._closed:
            return

        self.link = None
        self._ready.clear()
        self._connecting = supervise("oms-reconnect", self._reconnect)
        if self._sending:
            self._loop.call_later(self._connect_timeout, self._fail_waiting_sends, list(self._sending))

    async def _reconnect(self) -> None:
        """Try to connect, with growing pauses, until it works, the server rejects the login, or the channel closes."""
        attempts = Attempts(first=0.02, longest=self._max_pause, draw=self._random.random)
        outage_began = self._loop.time()

        while not self._closed:
            try:
                await self.open()
            except OMSSecurityException as cause:
                logger.warning("the server rejected this client: %s", cause)
                self._deny(cause)
                return
            except (OSError, OMSRuntimeException) as cause:
                logger.debug("not connected yet: %s", cause)
                self._problem = cause
                if isinstance(cause, OMSRuntimeException) and cause.kind == ErrorKind.NOT_LEADER:
                    attempts.reset()  # The leader search has already waited, and an election may end at any time.
                self.within_outage_limit = self._loop.time() - outage_began <= OUTAGE_LIMIT
            else:
                return

            await attempts.pause()

    def _deny(self, cause: OMSSecurityException) -> None:
        """Fail all waiting calls at once, since retrying would not help."""
        self._denied = cause
        self._denied_at = self._loop.time()
        self._ready.set()
        for resumable in list(self._resumables):
            resumable.wake()

        sending, self._sending = self._sending, {}
        for each in sending.values():
            if each.since_ms:  # It was written to an earlier connection.
                reason = f"{cause.reason}; it may have been stored"
                each.done(None, error(Code.REQUEST_TIMEOUT, reason, next_step=cause.next_step))
            else:
                each.done(None, cause)

    def _check_denied(self) -> None:
        """Raise the cached authentication failure, or reconnect if it has expired."""
        if self._denied is None:
            return
        if self._connecting is not None and not self._connecting.done():
            return
        if self._loop.time() - self._denied_at < DENIED_PAUSE:
            raise self._denied.located("not connected")

        self._denied = None
        self._start_reconnect()

    def _fail_waiting_sends(self, numbers: Sequence[int]) -> None:
        """Fail sends that timed out waiting for a connection."""
        if self.link is not None:
            return

        for number in numbers:
            sending = self._sending.pop(number, None)
            if sending is not None:
                sending.done(None, self._no_connection_error(self._connect_timeout, in_doubt=bool(sending.since_ms)))

    def _no_connection_error(self, timeout: float, *, in_doubt: bool = False) -> OMSRuntimeException:
        """Build the error for a wait that ended without a connection. `in_doubt` is for a send that was written."""
        cause = str(self._problem or "") or "the server does not answer"
        text = f"no connection for {timeout:g} s: {cause}"
        step = "Check that the server is running; the client keeps reconnecting"
        if in_doubt:
            return error(Code.REQUEST_TIMEOUT, f"{text}; it may have been stored", next_step=step)
        return error(Code.SERVICE_NOT_AVAILABLE, text, next_step=step)

    async def ready(self, timeout: float | None = None) -> Connection:
        """Wait for a connection. Raises `Code.SERVICE_NOT_AVAILABLE` after `timeout` seconds."""
        timeout = self._connect_timeout if timeout is None else timeout
        while self.link is None:
            if self._closed:
                raise closed()
            self._check_denied()

            try:
                async with asyncio.timeout(timeout):
                    await self._ready.wait()
            except TimeoutError:
                raise self._no_connection_error(timeout) from None

        return self.link

    def resume(self, each: Resumable) -> None:
        """Register a subscription or mailbox to reopen after each reconnect."""
        self._resumables[each] = None

    def forget(self, each: Resumable) -> None:
        """Undo `resume`."""
        self._resumables.pop(each, None)

    # ---- sending -----------------------------------------------------------------------------------------------------

    def send(self, sending: PendingSend) -> int:
        """Send in order, retrying across reconnects. Returns an id for `cancel_send`."""
        self._number += 1
        number = self._number

        if self._closed:
            sending.done(None, closed())
            return number
        try:
            self._check_denied()
        except OMSSecurityException as failure:
            sending.done(None, failure)
            return number

        self._sending[number] = sending
        if self.link is not None:
            self._write(self.link, number, sending)
        else:
            self._loop.call_later(self._connect_timeout, self._fail_waiting_sends, (number,))
        return number

    def submit(self, outgoing: OutgoingBatch, done: Done, asks: bool = False) -> None:
        """Start sending one batch. A small one is written before it is tracked, so that the server starts sooner."""
        link = self.link
        body = None if link is None else small_send(outgoing, asks)
        if link is None or body is None or len(body) > link.max_send_bytes:
            self.send(PendingSend((outgoing,), partial(_report_first_placement, done), asks=asks))
            return

        number = self._number = self._number + 1
        link.ask_now(Kind.SEND, partial(self._on_send_response, number), body)

        since_ms = link.server_ms() - _CLOCK_MARGIN_MS
        self._sending[number] = PendingSend((outgoing,), partial(_report_first_placement, done), None, since_ms, asks)

    def cancel_send(self, number: int) -> None:
        """Stop waiting for a send, and drop it if it has not been written yet."""
        self._sending.pop(number, None)

    def _write(self, link: Connection, number: int, sending: PendingSend) -> None:
        """Write a send to a connection, and record the earliest time at which it can have been stored."""
        settlements = sending.settlements() if sending.settlements is not None else None
        pieces = send_pieces(sending.batches, settlements, sending.since_ms, sending.asks)

        size = sum(map(len, pieces))
        if size > link.max_send_bytes:
            del self._sending[number]
            sending.done(None, too_long(size, link.max_send_bytes))
            return

        ask = link.ask_now if len(pieces) == 1 else link.ask
        ask(Kind.SEND, partial(self._on_send_response, number), *pieces)

        since_ms = link.server_ms() - _CLOCK_MARGIN_MS
        if not sending.since_ms or since_ms < sending.since_ms:  # This node's clock may be behind the last one's.
            sending.since_ms = since_ms

    def _on_send_response(self, number: int, placed: Stored | None, failure: BaseException | None) -> None:
        if isinstance(failure, ConnectionError):
            return  # The send stays pending, and is repeated on the next connection.

        sending = self._sending.pop(number, None)
        if sending is not None:
            sending.done(placed.placements if placed is not None else None, failure)

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this event-loop iteration, before buffered frames are written."""
        if not self._callbacks:
            self._loop.call_soon(self._end_iteration)
        self._callbacks.append(callback)

    def _end_iteration(self) -> None:
        """Run the callbacks of `soon`, and write all the frames that they produce together."""
        callbacks, self._callbacks = self._callbacks, []
        link = self.link
        if link is not None:
            link.batching = True

        call_all(self._loop, callbacks)

        if link is not None:
            link.batching = False
            link.flush()

    # ---- calling -----------------------------------------------------------------------------------------------------

    async def call(self, name: str, *arguments: Any) -> Any:
        """Call an operation on the server.

        Raises the operation's own errors, `Code.REQUEST_TIMEOUT` if the connection broke and the outcome is unknown,
        and `Code.SERVICE_NOT_AVAILABLE` if there is no connection.
        """
        is_retry = False
        while True:
            link = await self.ready()
            if self._callbacks:
                self._send_settlements()

            try:
                return operation(name).read_result(await self._call_on(link, name, arguments))
            except ConnectionError as cause:
                if not OPERATIONS[name].repeatable:
                    raise in_doubt(name) from cause
                is_retry = True
            except OMSRuntimeException as refusal:
                # On a retry, a refusal such as "already exists" means that the first attempt succeeded.
                code, field = OPERATIONS[name].done_before or (None, None)
                was_done_before = refusal.code == code and field in (None, refusal.field)
                if is_retry and was_done_before:
                    return None
                raise

    async def call_anew(self, name: str, arguments: Callable[[Connection], Sequence[Any]]) -> Any:
        """Call an operation on jobs. It is repeated after every broken connection, with new `arguments` each time."""
        while True:
            link = self.link or await self.ready()
            if self._callbacks:
                self._send_settlements()

            try:
                result = await self._call_on(link, name, arguments(link))
            except ConnectionError:
                continue
            return operation(name, JOB_STORE_OPERATIONS).read_result(result)

    def _send_settlements(self) -> None:
        """Send the buffered settlements, since a call must see those that were made before it."""
        for resumable in list(self._resumables):
            resumable.wake()

    def notify(self, name: str, *arguments: Any) -> Awaitable[Any]:
        """Start a `call` at once; awaiting the result is optional.

        It also uses a server that is shutting down, since the recipient may still be connected there.
        """
        link = self.link or self.draining
        if link is None:
            return self._loop.create_task(self.call(name, *arguments))

        future: asyncio.Future[Any] = self._loop.create_future()

        def on_result(result: Result | None, failure: BaseException | None) -> None:
            if isinstance(failure, ConnectionError):
                again = self._loop.create_task(self.call(name, *arguments))
                again.add_done_callback(partial(_copy_result, future))
            else:
                settle(future, True if result is None else msgspec.msgpack.decode(result.value), failure)

        link.ask_now(Kind.CALL, on_result, _encode((name, arguments)))
        return future

    async def call_session(self, name: str, *arguments: Any) -> Any:
        """Call an operation on a subscription or mailbox of this connection, and return the untyped result.

        Raises the same errors as `call`, but `ConnectionError` if the connection breaks.
        """
        return msgspec.msgpack.decode(await self._call_on(await self.ready(), name, arguments))

    async def call_session_retrying(self, name: str, *arguments: Any) -> Any:
        """Like `call_session`, but retry after connection errors. Only for idempotent operations."""
        while True:
            with contextlib.suppress(ConnectionError):
                return await self.call_session(name, *arguments)

    async def call_on_opening(self, name: str, *arguments: Any) -> Any:
        """Like `call_session`, on the connection that is being opened."""
        assert self._opening is not None
        return msgspec.msgpack.decode(await self._call_on(self._opening, name, arguments))

    async def _call_on(self, link: Connection, name: str, arguments: Sequence[Any]) -> msgspec.Raw:
        """Send a CALL on one link and return the encoded result. Raises ConnectionError if the link breaks."""
        future: asyncio.Future[Result] = self._loop.create_future()
        number = link.ask(Kind.CALL, partial(settle, future), _encode((name, arguments)))
        try:
            return (await future).value
        except asyncio.CancelledError:
            link.send_frame(Kind.CANCEL, number)
            raise

    # ---- mailboxes ---------------------------------------------------------------------------------------------------

    def add_mailbox(self, address: str, take: Callable[[RpcMessage], object], sink: RequestSink | None) -> None:
        """Route a mailbox's RPC messages to `take` and its direct requests to `sink`."""
        self._mailboxes[address] = take, sink

    def remove_mailbox(self, address: str) -> None:
        """Stop routing to a mailbox."""
        self._mailboxes.pop(address, None)

    def _on_rpc(self, frame: ReplyFrame | RequestFrame) -> None:
        """Pass a direct request to its mailbox's sink, or a reply to its mailbox's callback."""
        take, sink = self._mailboxes.get(frame.address, (None, None))
        if isinstance(frame, RequestFrame):
            worker = None if sink is None else sink.offer(sure=True)
            if worker is not None:
                worker(frame.request)
        elif take is not None:
            take(frame.message)

    async def close(self) -> None:
        """Disconnect. Pending requests fail with `ErrorKind.CLOSED`."""
        self._closed = True
        if self._connecting is not None:
            self._connecting.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._connecting

        links = (self.link, self.draining)
        self.link = None
        for link in links:
            if link is not None:
                link.close()

        sending, self._sending = self._sending, {}
        for each in sending.values():
            each.done(None, closed_error("the access point was closed", next_step="Connect again"))
        self._ready.set()


def _report_first_placement(done: Done, placements: list[Placement] | None, failure: BaseException | None) -> None:
    """Adapt the result of a send with one batch to the callback of `submit`."""
    done(placements[0] if placements else None, failure)


def _copy_result(future: asyncio.Future[Any], task: asyncio.Task[Any]) -> None:
    """Give `future` the outcome of a finished task."""
    if task.cancelled():
        future.cancel()
    else:
        failure = task.exception()
        settle(future, None if failure is not None else task.result(), failure)


def in_doubt(name: str) -> OMSRuntimeException:
    """Build the error for a non-idempotent call whose connection broke."""
    step = "Check whether it took effect, and retry if not"
    return error(
        Code.REQUEST_TIMEOUT, f"the connection broke, so {name} may or may not have taken effect", next_step=step
    )
