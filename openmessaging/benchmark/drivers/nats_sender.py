"""Publishing to JetStream, in the kind of batch that is cheapest for a stream."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Literal, NamedTuple, Self

from openmessaging.benchmark.drivers.sharing import Answers
from openmessaging.drivers.nats.connection import Connection, parse_response, status_of
from openmessaging.drivers.nats.failures import ApiError, forbidden, unreachable
from openmessaging.drivers.nats.wire import Incoming
from openmessaging.model.errors import Code, error

Batches = Literal["atomic", "fast ingest", "pipelined"]
MAX_BATCH = 1000
"""The server's limit for an atomic batch."""
_SMALLEST: dict[Batches, int] = {"atomic": 24, "fast ingest": 8}
"""Fewer messages are cheaper without a batch. The server spends as much on an atomic one as on 20 synced messages."""
_HEADER_BYTES = 128
_START, _APPEND, _COMMIT = range(3)


class Target(NamedTuple):
    """The stream of a partition."""

    stream: str
    subject: str
    batches: Batches

    @classmethod
    def of(cls, config: Mapping[str, Any], subject: str, synced: bool) -> Self:
        """Choose a stream's batch mode. Only atomic batches share a sync; unsynced, fast ingest is twice as fast."""
        if synced and config["storage"] == "file" and config.get("allow_atomic"):
            return cls(config["name"], subject, "atomic")
        return cls(config["name"], subject, "fast ingest" if config.get("allow_batched") else "pipelined")


async def reconnected(connection: Connection, seconds: float) -> None:
    """Wait until the client has reconnected, for a limited time.

    Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`).
    """
    left = (connection.down_since or 0) + seconds - asyncio.get_running_loop().time()
    await connection.await_connection(connection.retries.begin(left, longest=0.01))


class Sender:
    """A connection on which each send is one write. nats-py has no batches, and a future for each message."""

    def __init__(self, connection: Connection, reconnect_seconds: float) -> None:
        self.connection, self._reconnect_seconds = connection, reconnect_seconds
        self._turn = asyncio.Lock()
        self._inbox = connection.new_inbox()
        self._ids = (f"{prefix}{number:x}" for prefix in [secrets.token_hex(4)] for number in count())
        self._waiting: dict[str, tuple[Answers, int]] = {}
        """By id, the send of each batch and its size; 0 for messages that are acknowledged one by one."""
        connection.watchers.add(lambda: self._fail(unreachable("the connection broke")))
        connection.refusal_watchers.add(lambda subject: self._fail(forbidden(subject)))

    async def open(self) -> None:
        """Subscribe to the acknowledgements."""
        await self.connection.subscribe(f"{self._inbox}.>", self._answered)

    async def send(self, parts: Sequence[tuple[Target, Sequence[bytes]]]) -> None:
        """Publish messages, and wait until their streams have stored all of them."""
        async with self._turn:
            await reconnected(self.connection, self._reconnect_seconds)
        answers, ids, frames = Answers(0), list[str](), list[bytes]()
        try:
            for target, bodies in parts:
                for at in range(0, len(bodies), MAX_BATCH):
                    ids.append(batch_id := next(self._ids))
                    frames += self._begin(target, bodies[at : at + MAX_BATCH], batch_id, answers)
            await self.connection.wire.write(b"".join(frames), at_once=True)
            await answers.future
        finally:
            for batch_id in ids:
                self._waiting.pop(batch_id, None)

    def _begin(self, target: Target, bodies: Sequence[bytes], batch_id: str, answers: Answers) -> list[bytes]:
        """Encode a batch, and add the acknowledgements that it will get to `answers`."""
        limit, size = self.connection.client.max_payload, len(bodies)
        if (room := limit - max(map(len, bodies))) < 0:
            reason = f"NATS takes messages of at most {limit:,} bytes"
            raise error(
                Code.MESSAGE_BODY_TOO_LARGE, reason, next_step="Lower messageSize, or raise max_payload of the server"
            )
        subject, reply = target.subject.encode(), f"{self._inbox}.{batch_id}".encode()
        if target.batches == "pipelined" or size < _SMALLEST[target.batches] or room < _HEADER_BYTES:
            self._waiting[batch_id] = answers, 0
            answers.left += size
            return [b"PUB %b %b %d\r\n%b\r\n" % (subject, reply, len(body), body) for body in bodies]
        self._waiting[batch_id] = answers, size
        answers.left += 1
        if target.batches == "atomic":
            return _atomic(subject, reply, batch_id.encode(), bodies)
        return _fast_ingest(subject, reply, bodies)

    def _answered(self, message: Incoming) -> None:
        if (waiting := self._waiting.get(message.subject[len(self._inbox) + 1 :].partition(".")[0])) is None:
            return
        answers, size = waiting
        if not message.data:
            answers.set_exception(
                error(Code.SERVICE_NOT_AVAILABLE, f"no stream took a message (status {status_of(message)})")
            )
            return
        try:
            told = parse_response(message.data) if size or b'"error"' in message.data else {}
        except ApiError as refusal:
            answers.set_exception(refusal.translate_error("JetStream refused a message"))
            return
        if told.get("count", 0) == size:
            answers.set_result()
        elif told.get("type") != "ack":  # which only tells the progress of fast ingest
            answers.set_exception(
                error(Code.SERVICE_NOT_AVAILABLE, f"JetStream stored only a part of a batch of {size}: {told}")
            )

    def _fail(self, failure: Exception) -> None:
        for answers, _ in self._waiting.values():
            answers.set_exception(failure)


def _atomic(subject: bytes, reply: bytes, batch_id: bytes, bodies: Sequence[bytes]) -> list[bytes]:
    frames, last = [], len(bodies)
    for number, body in enumerate(bodies, 1):
        commit, to = (b"Nats-Batch-Commit: 1\r\n", reply) if number == last else (b"", b"")
        head = b"NATS/1.0\r\nNats-Batch-Id: %b\r\nNats-Batch-Sequence: %d\r\n%b\r\n" % (batch_id, number, commit)
        frames.append(b"HPUB %b %b %d %d\r\n%b%b\r\n" % (subject, to, len(head), len(head) + len(body), head, body))
    return frames


def _fast_ingest(subject: bytes, reply: bytes, bodies: Sequence[bytes]) -> list[bytes]:
    """The reply subject holds the batch's id, the messages between acks, that a gap fails it, a number and a step."""
    start = b"PUB %b %b.%d.fail" % (subject, reply, MAX_BATCH)
    steps = [_START, *[_APPEND] * (len(bodies) - 2), _COMMIT]
    return [
        b"%b.%d.%d.$FI %d\r\n%b\r\n" % (start, number, step, len(body), body)
        for number, step, body in zip(count(1), steps, bodies)
    ]
