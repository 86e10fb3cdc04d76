"""Writing and reading messages on a client of nats-py. All use of that library's private parts is here.

Its own `publish` and subscriptions check each header anew, and take several coroutines for each message. Only the
given client is changed.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any, cast

import msgspec

from openmessaging.drivers.nats.failures import ConnectionLost
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.headers import shown

if TYPE_CHECKING:
    from nats.aio.client import Client
    from nats.aio.subscription import Subscription

logger = logging.getLogger("openmessaging")

HEADER_NAME = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
Outgoing = tuple[str, bytes, bytes]
"""A message to publish: its subject, its `header_lines` and its body."""
_HEADER_FRAMING = len(b"NATS/1.0\r\n\r\n")


class Incoming(msgspec.Struct, gc=False):
    """A received message."""

    subject: str
    reply: str
    data: bytes
    header_block: bytes | None

    @property
    def headers(self) -> dict[str, str]:
        """The headers, parsed at each use."""
        return parse_headers(self.header_block) if self.header_block else {}


def parse_headers(block: bytes) -> dict[str, str]:
    """Parse a header block, skipping malformed lines. The server's status becomes `Status` and `Description`."""
    first, *lines = block.decode("utf-8", "replace").removesuffix("\r\n\r\n").split("\r\n")
    headers = (
        {} if first == "NATS/1.0" else dict(zip(("Status", "Description"), first.split(None, 2)[1:], strict=False))
    )
    for line in lines:
        written, colon, text = line.partition(":")
        if colon and (name := _read_name(written)):
            headers[name] = text.strip(" \t\r\n\v\f")
    return headers


@lru_cache(256)
def _read_name(written: str) -> str | None:
    words = written.split()
    return words[0] if len(words) == 1 and written.isascii() else None


def header_lines(headers: Mapping[str, str]) -> bytes:
    """Encode headers. Raises `Code.MESSAGE_ATTRIBUTES_TOO_LARGE` for an invalid name, or a line break in a value."""
    values = tuple(headers.values())
    if "\n" in (joined := "".join(values)) or "\r" in joined:
        raise error(
            Code.MESSAGE_ATTRIBUTES_TOO_LARGE, "a header of NATS cannot hold a line break", next_step="Remove it"
        )
    return (_template(*headers) % values).encode()


@lru_cache(256)
def _template(*names: str) -> str:
    for name in names:
        if not HEADER_NAME.fullmatch(name):
            raise error(
                Code.MESSAGE_ATTRIBUTES_TOO_LARGE,
                f"{shown(name)} is not a valid header name in NATS",
                next_step="Rename the header",
            )
    return "".join(f"{name.replace('%', '%%')}: %s\r\n" for name in names)


def frame(message: Outgoing, reply: str, max_payload: int) -> bytes:
    """Encode the command that publishes a message. `reply` is an inbox of this client, or empty.

    Raises `Code.BAD_PARAMETER` for an invalid subject; ConnectionLost if the message is too large for the present
    server, which may not be the one that it was made for. The server would close the connection for either.
    """
    subject, lines, body = message
    if not subject or " " in subject or "\t" in subject or "\r" in subject or "\n" in subject:
        raise bad_argument(f"{shown(subject)} is not a valid subject", next_step="Use a name without white space")
    head = len(lines) + _HEADER_FRAMING if lines else 0
    if (size := head + len(body)) > max_payload:
        raise ConnectionLost(f"it takes messages of {max_payload:,} bytes, not {size:,}")
    if not head:
        return b"".join((f"PUB {subject} {reply} {size}\r\n".encode(), body, b"\r\n"))
    return b"".join((f"HPUB {subject} {reply} {head} {size}\r\nNATS/1.0\r\n".encode(), lines, b"\r\n", body, b"\r\n"))


class Wire:
    """The message input and output of one client."""

    def __init__(self, client: Client) -> None:
        self._client = cast("Any", client)
        self._ordinary = self._client._process_msg
        self._client._process_msg = self._dispatch

    async def subscribe(self, subject: str, take: Callable[[Incoming], object]) -> Subscription:
        """Call `take` with each message of a subject, as soon as it is read."""
        subscription: Subscription = await self._client.subscribe(subject)
        vars(subscription)["oms_take"] = take  # it ends with the subscription, which nats-py removes in several places
        return subscription

    async def drain(self, subscription: Subscription, timeout: float) -> None:
        """Have the server end a subscription, and wait up to `timeout` seconds for the messages on their way.

        The `drain` of nats-py writes its PING before its UNSUB, and stops reading after a PONG that comes too late.
        """
        with contextlib.suppress(ConnectionLost):
            if self._client.is_connected:
                pong = asyncio.get_running_loop().create_future()
                self._client._pongs.append(pong)
                await self.write(b"UNSUB %d\r\nPING\r\n" % subscription._id)
                await asyncio.wait([pong], timeout=timeout)

    def discard_unsent(self) -> None:
        """Drop the commands that a broken connection left unsent.

        nats-py would write them first on the next one, ahead of the resend of earlier messages that were lost.
        """
        self._client._pending.clear()
        self._client._pending_data_size = 0

    async def _dispatch(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes | None) -> None:
        client = self._client
        take = getattr(client._subs.get(sid), "oms_take", None)
        if take is None:
            await self._ordinary(sid, subject, reply, data, headers)
            return
        client.stats["in_msgs"] += 1
        try:
            take(Incoming(subject.decode("utf-8", "replace"), reply.decode(), data, headers))
        except Exception:  # it would end the client's read loop
            logger.exception("a NATS message on %r could not be read", subject)

    async def write(self, frames: bytes, at_once: bool = False) -> None:
        """Write frames after the client's earlier commands. Waits while its buffer is full. Raises ConnectionLost.

        The writes of an event-loop iteration share a system call. `at_once` says that no others are expected.
        """
        client = self._client
        if not client.is_connected:
            raise ConnectionLost("there is no connection")
        try:
            if at_once and not client._pending:
                client._transport.write(frames)
                return
            await client._send_command(frames)
            if client._flush_queue.empty():
                await client._flush_pending()
        except (OSError, RuntimeError) as cause:  # uvloop raises the latter for a closed socket
            raise ConnectionLost(str(cause)) from cause
