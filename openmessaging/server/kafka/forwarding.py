"""Passes requests from a follower to the leader, over the nodes' own connections.

Clients send some requests to any broker, and do not try another. The follower has authenticated the client, and sends
its rights along. So a follower never answers from its own state, which may be behind.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from openmessaging.drivers.embedded.sender import call_in
from openmessaging.endpoint.security.identity import Credentials, Identity, Rights
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.host import ClusterHost
from openmessaging.server.kafka import frames
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.addressees import TO_ANY_BROKER
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.refusals import Hangup
from openmessaging.server.kafka.requests.table import respond
from openmessaging.system.loops import settle
from openmessaging.system.supervisor import detach

if TYPE_CHECKING:
    from openmessaging.server.kafka.listener import KafkaListener

_TIMEOUT = 10.0
_REPEATABLE = (m.MetadataRequest, m.FindCoordinatorRequest)


class _Request(msgspec.Struct, array_like=True, tag=1):
    number: int
    rights: Rights
    secure: bool
    frame: bytes
    endpoint: int = 0
    """0.3.0 neither writes nor reads it."""


class _Response(msgspec.Struct, array_like=True, tag=2):
    number: int
    frame: bytes
    """Empty if the client is to be disconnected."""


_decode = msgspec.msgpack.Decoder(_Request | _Response).decode


class Forwarder:
    """Both ends of forwarding on one node."""

    def __init__(self, listener: KafkaListener, cluster: ClusterHost) -> None:
        self._listener, self._leadership, self._ledger = listener, cluster.leadership, cluster.ledger
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self.tasks: set[asyncio.Task[None]] = set()
        self._ledger.on_forwarded = partial(call_in, asyncio.get_running_loop(), self._received)

    async def forward(self, client: Client, frame: bytes) -> bytes | None:
        """Get the leader's response; None if this node leads. Raises Hangup, so that the client tries another node."""
        leadership = self._leadership
        await leadership.elected()
        if leadership.serving:
            return None
        if (leader := leadership.other_leader) is None:
            raise Hangup("this node knows no leader. See `oms cluster status`")
        assert client.identity is not None
        request = _Request(
            secrets.randbits(63), client.identity.rights(), client.credentials.secure, frame, client.endpoint
        )
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting[request.number] = answer
        moved = asyncio.create_task(leadership.until(lambda: leadership.other_leader != leader, _TIMEOUT))
        try:
            self._ledger.forward(leader, msgspec.msgpack.encode(request))
            await client.wait(answer, moved)
        finally:
            moved.cancel()
            del self._waiting[request.number]
        if answer.done() and answer.result():
            return answer.result()
        if leadership.other_leader == leader and not answer.done():
            raise Hangup(
                f"the leader, node {leader}, does not answer. Was it started with `kafka` in its cluster file?"
            )
        if leadership.other_leader == leader or client.request not in _REPEATABLE:
            raise Hangup
        return await self.forward(client, frame)

    def _received(self, sender: str, payload: bytes) -> None:
        try:
            message = _decode(payload)
        except msgspec.DecodeError:  # of a later release
            return
        if isinstance(message, _Request):
            task = detach("kafka-forwarded-request", self._answer(sender, message))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
        elif (answer := self._waiting.get(message.number)) is not None:
            settle(answer, message.frame, None)

    async def _answer(self, sender: str, request: _Request) -> None:
        await self._leadership.elected()
        frame = b""
        with suppress(Hangup, OMSRuntimeException):
            if self._leadership.serving and (parsed := frames.parse(request.frame)).api.request in TO_ANY_BROKER:
                credentials = Credentials(peer=request.rights.peer, secure=request.secure)
                client = Client(self._listener, request.endpoint, credentials)
                client.act_as(Identity.with_rights(request.rights))
                client.begin(parsed)
                parts = await respond(client, parsed)
                await client.settle()
                frame = b"".join(parts)
        self._ledger.forward(sender, msgspec.msgpack.encode(_Response(request.number, frame)))
