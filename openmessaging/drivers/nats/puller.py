"""Pull requests to a JetStream consumer, with one inbox and at most one pending request.

A request returns the available messages or waits for the next one (`no_wait` with `expires`). Unless it is filled, the
server ends it with a status. A restarted server forgets requests, so a disconnect ends them too.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.drivers.nats.connection import PAUSE, Connection, comparable, status_of, unsubscribe
from openmessaging.drivers.nats.failures import (
    NO_CONSUMER,
    NO_STREAM,
    ApiError,
    ConnectionLost,
    NoResponders,
    forbidden,
    no_jetstream,
    unreachable,
)
from openmessaging.drivers.nats.wire import Incoming
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.attempts import Attempts

if TYPE_CHECKING:
    from nats.aio.subscription import Subscription

EXPIRES = 5.0
"""The maximum lifetime of a pull request, in seconds."""
_GRACE = 2.0
"""Seconds to wait for a request's final status after it has expired."""
_LINGER = 0.05
"""Seconds for which received messages wait for their request to complete, which `max_ack_pending` or a dead node can
delay."""
_MISSING_FOR = 2.0
"""Seconds without responders before checking that the consumer exists. A cluster that lost a node has no responders
until it elects a new leader."""
_SILENT = 4.0
"""Seconds without a word from a replica after which it counts as down. It answers a heartbeat each second."""
_ORDINARY = ("404", "408")
"""Statuses of a request that ended with too few messages."""
_BATCH_LIMITS = ("max_batch", "max_ack_pending")
GONE = -1
MAX_BYTES = 8 << 20
"""The byte limit of one request."""


class Request(msgspec.Struct, eq=False):
    """A pending pull request."""

    token: str
    left: int
    """The number of messages that the request may still deliver."""
    over: float
    """Loop time at which it counts as ended, even without a status."""


class Puller:
    """Pulls from one JetStream consumer. `about` names it in errors; `config` is its configuration, with the request
    limits."""

    def __init__(
        self, connection: Connection, stream: str, consumer: str, about: str, config: Mapping[str, Any] | None = None
    ) -> None:
        self._connection = connection
        self._limits = config or {}
        self._info = f"CONSUMER.INFO.{stream}.{consumer}"
        self._subject = f"{connection.prefix}CONSUMER.MSG.NEXT.{stream}.{consumer}"
        self._about = about
        self._loop = asyncio.get_running_loop()
        self._inbox = connection.new_inbox()
        self._request: Request | None = None
        self._next = 0
        self.arrived: deque[Incoming] = deque()
        """Messages that no pull has returned yet."""
        self.arrived_at = 0.0
        """Loop time at which the oldest of them came."""
        self._changed = asyncio.Event()
        self._missing_since: float | None = None
        self._refused = False
        """Whether the last request was refused."""
        self._attempts = Attempts(longest=PAUSE)
        self._forbidden = False
        """Whether the last request caused a permissions violation."""
        self._subscription: Subscription | None = None
        self._interruptions = 0
        self._closed = False

    async def open(self) -> None:
        """Register for disconnects and permissions violations."""
        self._connection.watchers.add(self._broken)
        self._connection.refusal_watchers.add(self._on_refusal)

    @property
    def is_asking(self) -> bool:
        """Whether a request is open, so that more messages may come."""
        return self._request is not None

    async def interrupt(self) -> None:
        """End a waiting pull without messages, and cancel its request. Messages in transit end up in `arrived`."""
        self._interruptions += 1
        self._changed.set()
        subscription = self._subscription
        if self._request is None or subscription is None:
            return
        # The server drops a request when nobody listens to its inbox any more.
        self._request, self._subscription, self._inbox = None, None, self._connection.new_inbox()
        if self._connection.connected.is_set():
            await self._connection.wire.drain(subscription, _GRACE)
        await unsubscribe(subscription)

    async def close(self) -> None:
        """Stop listening; ends a pull."""
        self._closed = True
        self._connection.watchers.discard(self._broken)
        self._connection.refusal_watchers.discard(self._on_refusal)
        await self.interrupt()
        if self._subscription is not None:
            await unsubscribe(self._subscription)

    def _on_refusal(self, subject: str) -> None:
        if subject == comparable(self._subject):
            self._forbidden = True
            self._broken()

    def _broken(self) -> None:
        self._request = None
        self._changed.set()

    def _take(self, message: Incoming) -> None:
        request = self._request
        if message.reply:
            if not self.arrived:
                self.arrived_at = self._loop.time()
            self.arrived.append(message)
            if request is not None:
                request.left -= 1
                if request.left <= 0:
                    self._request = None
        elif (status := status_of(message)) and status != "100":
            description = str(message.headers.get("Description", "")).lower()
            if description == "batch completed":  # in a cluster it overtakes the messages, which end the request
                return
            self._refused = status not in _ORDINARY
            gone = status == "503" or "deleted" in description
            if not gone:
                self._missing_since = None
            elif self._missing_since is None:
                self._missing_since = self._loop.time()
            if request is not None and request.token == message.subject:
                self._request = None
        self._changed.set()

    async def pull(self, maximum: int, wait: float) -> list[Incoming]:
        """Messages, as soon as there are any; none after `wait` seconds, or when interrupted or closed.

        Raises `Code.DESTINATION_NOT_FOUND` when the consumer is gone, `Code.FORBIDDEN`, and
        `Code.SERVICE_NOT_AVAILABLE` when the connection has ended.
        """
        deadline, interruptions = self._loop.time() + wait, self._interruptions
        asked = False
        while not self._closed and interruptions == self._interruptions:
            if self._forbidden:
                self._forbidden = False
                raise forbidden(self._subject)
            if self._connection.ended is not None:
                raise self._connection.ended.with_traceback(None)
            now = self._loop.time()
            if self._request is not None and self._request.over <= now:
                self._request = None  # the server forgot to end it
            is_complete = self._request is None or len(self.arrived) >= maximum
            if self.arrived and (is_complete or now >= self.arrived_at + _LINGER):
                self._missing_since = None
                return [self.arrived.popleft() for _ in range(min(maximum, len(self.arrived)))]
            # Wait for this pull's own request to end, however short the wait. An earlier pull's request stays open.
            if now >= deadline and (self._request is None if asked else self._request is not None):
                return []
            self._changed.clear()
            if self._request is None:
                asked = True
                await self._ask(maximum, min(max(deadline - now, 0.0), EXPIRES))
            await self._wait(self._request.over if asked and self._request is not None else deadline)
        return []

    async def _ask(self, maximum: int, expires: float) -> None:
        if not self._connection.connected.is_set():
            return
        interruptions = self._interruptions
        if self._missing_since is not None and self._loop.time() - self._missing_since > _MISSING_FOR:
            self._missing_since = None
            if await self.is_gone():
                raise error(Code.DESTINATION_NOT_FOUND, f"{self._about} is gone", next_step="Subscribe again")
        if self._refused:
            await self._attempts.pause()
        if self._subscription is None:
            self._subscription = await self._connection.subscribe(f"{self._inbox}.*", self._take)
        if self.arrived or interruptions != self._interruptions:
            return
        limits = self._limits
        maximum = min(maximum, *(each for name in _BATCH_LIMITS if (each := limits.get(name, 0)) > 0), 1 << 30)
        nanoseconds = min(max(int(expires * 1e9), 1_000_000), limits.get("max_expires") or 1 << 62)
        self._next += 1
        token = f"{self._inbox}.{self._next:x}"
        self._request = Request(token, maximum, self._loop.time() + expires + _GRACE)
        body = {
            "batch": maximum,
            "expires": nanoseconds,
            "no_wait": True,
            "max_bytes": limits.get("max_bytes") or max(MAX_BYTES, 2 * self._connection.client.max_payload),
        }
        try:
            await self._connection.publish(self._subject, msgspec.json.encode(body), reply=token)
        except ConnectionLost:
            self._broken()

    async def probe(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE` unless the consumer has a leader that most of its replicas follow."""
        try:
            info = await self._connection.api(self._info)
        except ApiError as refusal:
            raise refusal.translate_error(self._about) from refusal
        except NoResponders as cause:
            raise no_jetstream(self._about) from cause
        except ConnectionLost as cause:
            raise unreachable(str(cause)) from cause
        # A leader goes on answering for up to 20 s after it has lost its majority, though it delivers nothing.
        others = (info.get("cluster") or {}).get("replicas") or ()
        silent = sum(bool(each.get("offline")) or each.get("active", 0) > _SILENT * 1e9 for each in others)
        if 2 * silent > len(others):
            reason = f"{self._about}: {silent} of its {len(others) + 1} nodes do not answer"
            raise error(Code.SERVICE_NOT_AVAILABLE, reason, next_step="Start the missing nodes")

    async def is_gone(self) -> bool:
        """Whether the server says that there is no such consumer."""
        return await self.last_delivered() == GONE

    async def last_delivered(self) -> int | None:
        """The highest stream sequence that the consumer remembers delivering; GONE; None without an answer."""
        try:
            return int((await self._connection.api(self._info, timeout=_MISSING_FOR))["delivered"]["stream_seq"])
        except ApiError as refusal:
            return GONE if refusal.code in (NO_STREAM, NO_CONSUMER) else None
        except ConnectionLost, NoResponders, OMSRuntimeException:
            return None

    async def _wait(self, until: float) -> None:
        """Wait until something changes, or the request or the wait is over."""
        if self._request is not None:
            until = min(until, self._request.over, self.arrived_at + _LINGER if self.arrived else until)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(until):
                await self._changed.wait()


def fields_of(reply: str) -> list[str]:
    """Parse an ack subject into stream, consumer, delivery count, stream sequence, consumer sequence, time in ns, and
    pending count.

    Source: JetStream, `$JS.ACK.[domain.account.]stream.consumer.…`.
    """
    parts = reply.split(".")
    return parts[2:9] if len(parts) < 11 else parts[4:11]
