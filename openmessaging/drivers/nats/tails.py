"""Waiting at the end of a stream, for a reader without a group.

A temporary consumer signals new messages. It is kept for the next wait, because creating one takes a Raft round in a
cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets

import msgspec

from openmessaging.drivers.nats.connection import PAUSE, READ_TIMEOUT, Connection
from openmessaging.drivers.nats.failures import ApiError, ConnectionLost, NoResponders
from openmessaging.drivers.nats.layout import Stream
from openmessaging.drivers.nats.puller import Puller, fields_of
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.system.supervisor import detach

_KEPT = 5.0
"""Seconds for which an unused consumer is kept."""
_EXPIRY = 30.0
"""Seconds after which the server deletes the consumer of a process that ended."""
_LONGEST = 2.0
"""The longest wait in seconds, after which the reader polls the stream, because a notification can get lost."""
_NEAR = 256
"""The number of messages by which a cached consumer may lag its reader and still be reused."""


class _Tail(msgspec.Struct, eq=False):
    path: str
    puller: Puller
    following: int
    """The next sequence number that the consumer will deliver."""
    idle: asyncio.TimerHandle | None = None


class Tails:
    """The temporary consumers of a connection's readers."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._loop = asyncio.get_running_loop()
        self._idle: dict[tuple[str, str], _Tail] = {}
        self._polled: set[str] = set()
        """Streams on which the user may not create consumers."""
        self._deleting: set[asyncio.Task[None]] = set()

    async def wait(self, stream: Stream, subjects: str, offset: int, seconds: float) -> None:
        """Return when there may be a message at or after an offset, at the latest after `seconds`."""
        key = stream.native, subjects
        tail = self._idle.pop(key, None)
        if tail is not None:
            assert tail.idle is not None
            tail.idle.cancel()
            if not 0 <= offset - tail.following <= _NEAR:
                self._delete(tail)
                tail = None
        tail = tail or await self._create(stream, subjects, offset)
        if tail is None:
            await asyncio.sleep(min(seconds, PAUSE))
            return
        deadline = self._loop.time() + min(seconds, _LONGEST)
        try:
            while tail.following <= offset and (left := deadline - self._loop.time()) > 0:
                if reports := await tail.puller.pull(_NEAR, left):
                    tail.following = int(fields_of(reports[-1].reply)[3]) + 1
        except OMSRuntimeException:  # the reader finds out what is wrong, if anything is
            self._delete(tail)
            await asyncio.sleep(min(seconds, PAUSE))
            return
        except BaseException:
            self._delete(tail)
            raise
        self._expire(key)  # another reader may have cached one meanwhile
        tail.idle = self._loop.call_later(_KEPT, self._expire, key)
        self._idle[key] = tail

    async def _create(self, stream: Stream, subjects: str, offset: int) -> _Tail | None:
        # In a work queue or an interest stream, a consumer takes part in deciding what is deleted.
        if stream.retention != "limits" or stream.native in self._polled:
            return None
        name, first = f"oms-tail-{secrets.token_hex(8)}", max(offset, 1)
        config = {
            "name": name,
            "ack_policy": "none",
            "headers_only": True,
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": first,
            "filter_subject": subjects,
            "inactive_threshold": round(_EXPIRY * 1e9),
            "mem_storage": True,
            "num_replicas": 1,
        }
        path, body = f"{stream.native}.{name}", {"stream_name": stream.native, "config": config}
        try:
            await self._connection.api(f"CONSUMER.CREATE.{path}", body, READ_TIMEOUT)
        except OMSRuntimeException:
            self._polled.add(stream.native)
            return None
        except ApiError, ConnectionLost, NoResponders:
            return None
        puller = Puller(self._connection, stream.native, name, f"a reader of {stream.queue}")
        await puller.open()
        return _Tail(path, puller, offset)

    def _expire(self, key: tuple[str, str]) -> None:
        if (tail := self._idle.pop(key, None)) is not None:
            assert tail.idle is not None
            tail.idle.cancel()
            self._delete(tail)

    def _delete(self, tail: _Tail) -> None:
        async def delete() -> None:
            await tail.puller.close()
            with contextlib.suppress(ConnectionLost):  # it expires anyway
                subject = f"{self._connection.prefix}CONSUMER.DELETE.{tail.path}"
                await self._connection.publish(subject, reply=self._connection.new_inbox())

        task = detach("nats-consumer-delete", delete())
        self._deleting.add(task)
        task.add_done_callback(self._deleting.discard)

    async def close(self) -> None:
        """Delete the kept consumers."""
        for key in list(self._idle):
            self._expire(key)
        await asyncio.gather(*self._deleting, return_exceptions=True)
