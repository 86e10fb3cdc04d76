"""A NATS connection with request/reply, JetStream API calls and disconnect notifications.

The JetStream API (`$JS.API.…`) is called directly. That works with every client version and costs only one future per
request.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.drivers.nats.failures import (
    PASSING,
    ApiError,
    ConnectionLost,
    NoResponders,
    forbidden,
    no_jetstream,
    unreachable,
)
from openmessaging.drivers.nats.wire import Incoming, Outgoing, Wire, frame, header_lines
from openmessaging.drivers.retries import Outage, Retries
from openmessaging.model.errors import Code, OMSRuntimeException, closed_error, error
from openmessaging.system.alarm import Alarm
from openmessaging.system.attempts import Attempts

if TYPE_CHECKING:
    from nats.aio.client import Client
    from nats.aio.subscription import Subscription

API = "$JS.API."
REPLY_TIMEOUT = 10.0
"""The reply timeout in seconds."""
READ_TIMEOUT = 3.0
"""The reply timeout of a read-only request, in seconds. A cluster leaves requests unanswered while it elects a
leader."""
_REPEAT_WITHIN = 90.0
"""Seconds for which a request without an answer is repeated. By default, a stream deduplicates for two minutes."""
PAUSE = 0.1
"""The longest pause between retries of a request that the server could not serve yet, in seconds."""
_READS = ("STREAM.INFO.", "STREAM.MSG.GET.", "CONSUMER.INFO.")
_VIOLATION = re.compile(r'permissions violation for (publish|subscription) to "(.*)"')
_DOMAIN = re.compile(r"\A\$js\.[^.]+\.api\.")
_WRITE_BYTES = 128 << 10
"""The size of the pieces in which many messages are written, so that a full buffer can hold back the rest."""
_RESPONSE = msgspec.json.Decoder(dict)
FORBIDDEN = Incoming("", "", b"", None)
"""Takes the place of the reply to a message that the user may not publish."""


class _Request(msgspec.Struct, eq=False):
    """Published messages that wait for their replies."""

    done: asyncio.Future[Exception | None]
    subjects: dict[str, str] = {}
    """The subjects of the messages, by reply subject."""
    answers: dict[str, Incoming] = {}
    deadline: float = math.inf

    def answer(self, token: str, reply: Incoming) -> None:
        self.answers.setdefault(token, reply)
        if len(self.answers) == len(self.subjects):
            self.end()

    def refuse(self, token: str) -> None:
        if len(self.subjects) == 1:
            self.end(forbidden(self.subjects[token]))
        else:  # the other messages may be stored
            self.answer(token, FORBIDDEN)

    def end(self, failure: Exception | None = None) -> None:
        if not self.done.done():
            self.done.set_result(failure)


class Connection:
    """A connected client that reconnects automatically. `domain` is that of JetStream; empty: the server's own."""

    def __init__(self, client: Client, domain: str, timeout: float) -> None:
        self.client = client
        self.retries = Retries("nats", timeout, repeat_within=_REPEAT_WITHIN)
        self.prefix = f"$JS.{domain}.API." if domain else API
        """The subject prefix of the JetStream API."""
        self._loop = asyncio.get_running_loop()
        self._inbox = client.new_inbox()
        self._next = 0
        self.wire = Wire(client)
        self._waiting: dict[str, _Request] = {}
        """Pending requests, by reply subject."""
        self._alarm = Alarm(self._end_overdue)
        self.connected = asyncio.Event()
        self.connected.set()
        self.watchers: set[Callable[[], object]] = set()
        """Called on every disconnect and reconnect."""
        self.refusal_watchers: set[Callable[[str], object]] = set()
        """Called on each publish permissions violation, with its subject in `comparable` form."""
        self.down_since: float | None = None
        """Loop time at which the connection broke; None while it is up."""
        self.up_since = self._loop.time()
        """Loop time at which the connection was last made."""
        self._last_failure = ""
        """Why the client last failed to read or to connect."""
        self.ended: OMSRuntimeException | None = None
        """The error that has made the connection permanently unusable, if any."""

    async def open(self) -> None:
        """Subscribe to the reply inbox."""
        await self.subscribe(f"{self._inbox}.*", self._answered)

    @property
    def version(self) -> tuple[int, int]:
        """The server's version."""
        found = self.client.connected_server_version
        return found.major, found.minor

    async def subscribe(self, subject: str, take: Callable[[Incoming], object]) -> Subscription:
        """Call `take` with each message of a subject."""
        return await self.wire.subscribe(subject, take)

    async def on_disconnect(self) -> None:
        """Fail pending requests and notify the watchers."""
        self.connected.clear()
        self.down_since = self.down_since or self._loop.time()
        self._alarm.cancel()
        self.wire.discard_unsent()
        for request in self._waiting.values():
            request.end(ConnectionLost("the connection broke"))
        self._notify()

    async def on_reconnect(self) -> None:
        """Notify the watchers of a reconnect."""
        self.connected.set()
        self.down_since = None
        self.up_since = self._loop.time()
        self._last_failure = ""
        self._notify()

    async def on_close(self) -> None:
        """Record that the client has stopped reconnecting, for example because the user's credentials were revoked."""
        reason = f"the connection to NATS is closed: {self.client.last_error or 'on request'}"
        step = "Connect again, with credentials that are valid"
        self.ended = self.ended or closed_error(reason, next_step=step)
        await self.on_disconnect()

    def on_error(self, failure: Exception) -> None:
        """Fail the requests that a permissions violation refers to. The server's error names only their subject."""
        found = _VIOLATION.search(str(failure).lower())
        if found is None:
            self._last_failure = str(failure) or type(failure).__name__
            return

        refused = comparable(found[2].replace('\\"', '"'))
        if found[1] == "subscription":
            step = "Allow it, or set the attribute `inbox_prefix` to the prefix that the user may subscribe to"
            inboxes = self._inbox.rpartition(".")[0]
            self.ended = error(
                Code.FORBIDDEN, f"the user may not subscribe to {inboxes}.>, where replies arrive", next_step=step
            )
        for token, request in self._waiting.items():
            if self.ended:
                request.end(self.ended)
            elif token not in request.answers and comparable(request.subjects[token]) == refused:
                request.refuse(token)
        for watcher in list(self.refusal_watchers):
            watcher(refused)

    def _notify(self) -> None:
        for watcher in list(self.watchers):
            watcher()

    def new_inbox(self) -> str:
        """A unique inbox subject."""
        return self.client.new_inbox()

    async def publish(
        self, subject: str, payload: bytes = b"", headers: Mapping[str, str] | None = None, reply: str = ""
    ) -> None:
        """Publish without waiting for a reply. Raises ConnectionLost."""
        await self.publish_all([(subject, header_lines(headers or {}), payload)], [reply])

    async def publish_all(
        self, messages: Sequence[Outgoing], replies: Sequence[str] = (), request: _Request | None = None
    ) -> None:
        """Publish messages in order, the last ones with the reply subjects `replies`. Raises ConnectionLost."""
        if not self.connected.is_set():
            raise ConnectionLost("there is no connection")
        frames: list[bytes] = []
        size, limit = 0, self.client.max_payload
        for at, message in enumerate(messages, len(replies) - len(messages)):
            if size >= _WRITE_BYTES:
                await self.wire.write(b"".join(frames))
                if request is not None and request.done.done():
                    return  # it has failed, and on a new connection the rest would overtake the resend
                frames, size = [], 0
            frames.append(made := frame(message, replies[at] if at >= 0 else "", limit))
            size += len(made)
        is_only_request = request is not None and len(self._waiting) == len(replies)
        await self.wire.write(b"".join(frames), is_only_request)

    async def ask(
        self,
        subject: str,
        payload: bytes = b"",
        headers: Mapping[str, str] | None = None,
        timeout: float = REPLY_TIMEOUT,
    ) -> Incoming:
        """Send a request and wait for the reply. Raises ConnectionLost, NoResponders, `Code.FORBIDDEN`."""
        return (await self.ask_all([(subject, header_lines(headers or {}), payload)], timeout))[0]

    async def ask_all(self, messages: Sequence[Outgoing], timeout: float, replies: int = 1) -> list[Incoming]:
        """Publish messages in order on one connection, and return the replies to the last `replies` of them.

        `timeout` counts from the last write. Raises as `ask`; but among several replies, `Code.FORBIDDEN` becomes
        `FORBIDDEN`.
        """
        request = _Request(self._loop.create_future())
        for subject, _, _ in messages[-replies:]:
            self._next += 1
            token = f"{self._inbox}.{self._next:x}"
            request.subjects[token], self._waiting[token] = subject, request
        try:
            await self.publish_all(messages, [*request.subjects], request)
            request.deadline = self._loop.time() + timeout
            self._alarm.set(request.deadline)
            failure = await request.done
        finally:
            for token in request.subjects:
                del self._waiting[token]
        if failure is not None:
            raise ConnectionLost(f"no answer within {timeout:g} s") if type(failure) is TimeoutError else failure
        answers = []
        for token, subject in request.subjects.items():
            answers.append(answer := request.answers[token])
            if status_of(answer) == "503":
                raise NoResponders(subject)
        return answers

    def _answered(self, message: Incoming) -> None:
        if (request := self._waiting.get(message.subject)) is not None:
            request.answer(message.subject, message)

    def _end_overdue(self) -> None:
        now = self._loop.time()
        for request in self._waiting.values():
            if request.deadline <= now:
                request.end(TimeoutError())
            else:
                self._alarm.set(request.deadline)

    async def api(self, name: str, body: Any = None, timeout: float | None = None) -> dict[str, Any]:
        """Call the JetStream API once. Raises ApiError, and as `ask`."""
        timeout = timeout or (READ_TIMEOUT if name.startswith(_READS) else REPLY_TIMEOUT)
        answer = await self.ask(self.prefix + name, b"" if body is None else msgspec.json.encode(body), None, timeout)
        return parse_response(answer.data)

    async def manage(self, about: str, name: str, body: Any = None) -> dict[str, Any]:
        """Like `api`, with retries and translated errors. `about` is the prefix of error messages."""
        return await self.retry(about, lambda: self.api(name, body))

    async def pages(self, about: str, name: str, field: str, **asked: Any) -> list[Any]:
        """Collect a field of a paged listing.

        Raises `Code.SERVICE_NOT_AVAILABLE` if a node that holds part of it does not answer.
        """
        found: list[Any] = []

        async def next_page() -> dict[str, Any]:
            page = await self.api(name, {"offset": len(found), **asked})
            if page.get("missing"):
                raise ApiError(10004, f"no answer about {', '.join(page['missing'])}")
            return page

        while True:
            page = await self.retry(about, next_page)
            found += page.get(field) or []
            if not page.get(field) or len(found) >= page.get("total", 0):
                return found

    async def retry[T](self, about: str, act: Callable[[], Awaitable[T]]) -> T:
        """Retry an idempotent request until it gets a reply.

        Raises OMSRuntimeException, `Code.SERVICE_NOT_AVAILABLE` on a timeout.
        """
        outage = self.retries.begin(longest=PAUSE)
        while True:
            await self.await_connection(outage)
            try:
                return await act()
            except ApiError as refusal:
                if refusal.code not in PASSING:
                    raise refusal.translate_error(about) from refusal
                await outage.wait(refusal.translate_error(about))
            except NoResponders:
                await outage.wait(no_jetstream(about))
            except ConnectionLost as cause:
                await outage.wait(unreachable(str(cause)))

    async def await_connection(self, outage: Outage) -> None:
        """Wait until the client is connected. Raises as `Outage.wait`, and the error that has ended the connection."""
        while True:
            if self.ended is not None:
                raise outage.error(self.ended.with_traceback(None))
            if self.connected.is_set():
                return

            reason = f"there is no connection: {self._last_failure}" if self._last_failure else "there is no connection"
            await outage.wait(unreachable(reason))

    async def close(self) -> None:
        """Disconnect permanently."""
        self.connected.clear()
        await self.client.close()
        await self.on_disconnect()


async def once_known[T](find: Callable[[], Awaitable[T]]) -> T:
    """Retry a lookup until a concurrently created stream or consumer is visible. A cluster reports "already exists"
    before a lookup finds it."""
    attempts = Attempts(REPLY_TIMEOUT, longest=PAUSE)
    while True:
        try:
            return await find()
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_NOT_FOUND or not await attempts.pause():
                raise


async def unsubscribe(subscription: Subscription) -> None:
    """Unsubscribe, ignoring connection errors."""
    from nats.errors import Error

    with contextlib.suppress(Error, OSError):
        await subscription.unsubscribe()


def parse_response(data: bytes) -> dict[str, Any]:
    """Parse a JetStream response. Raises ApiError."""
    try:
        found: dict[str, Any] = _RESPONSE.decode(data)
    except msgspec.DecodeError:
        raise ApiError(0, f"a subscriber that is not a stream answered {data[:40]!r}") from None
    refused = found.get("error")
    if refused:
        raise ApiError(int(refused.get("err_code", 0)), str(refused.get("description", "refused")))
    return found


def status_of(message: Incoming) -> str:
    """The code of a status message, such as 404; empty for an ordinary message."""
    return "" if message.data else message.headers.get("Status", "")


def comparable(subject: str) -> str:
    """Normalize a subject for matching with a permissions violation: the client lowercases it, and the server may have
    removed the domain."""
    return _DOMAIN.sub("$js.api.", subject.lower())
