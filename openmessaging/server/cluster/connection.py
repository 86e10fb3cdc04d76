"""A native-protocol connection to a node of a cluster: a probe, an administrator, or a client of one term's store."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from openmessaging.endpoint.native.connection import Connection
from openmessaging.endpoint.native.state import ConnectionState
from openmessaging.endpoint.security import Credentials, Identity
from openmessaging.model.errors import ErrorKind
from openmessaging.server.cluster.administration import execute
from openmessaging.wire import Call, Frame, Hello, Kind, Welcome
from openmessaging.wire.bodies import decode_body

if TYPE_CHECKING:
    from openmessaging.server.cluster.node import ClusterNode

_REFUSALS = (Kind.ERROR, Kind.SETTLED)


class ClusterConnection(Connection):
    """The server side of one connection to a node."""

    def __init__(self, node: ClusterNode, state: ConnectionState) -> None:
        super().__init__(state)
        self._node = node
        self._leadership = node.leadership

    def _admit(self, request: int, hello: Hello) -> None:
        self._admit_later(partial(self._admit_to_cluster, request, hello))

    async def _admit_to_cluster(self, request: int, hello: Hello) -> None:
        leadership, security = self._leadership, self._state.security
        if hello.probe_ms is not None:
            known = None, leadership.other_leader
            seconds = min(hello.probe_ms / 1000, self._state.timing.election_wait)
            await leadership.until(lambda: leadership.serving or leadership.other_leader not in known, seconds)
            self.send_frame(Kind.WELCOME, request, self._greeting().encoded())
            return  # the client disconnects, or the handshake times out
        identity = await security.authenticate(Credentials.of(self._transport.get_extra_info, hello.account, hello.key))
        if hello.admin:
            self._welcome_admin(request, identity)
            return
        await leadership.elected()
        await security.measure_first(identity)  # it may have signed in before this node had a store
        if not leadership.serving:
            raise leadership.refusal()
        self._welcome(request, identity, hello.channel)
        assert self._requests is not None
        self._requests.services_due = leadership.serving_since + self._state.timing.reconnect_grace

    def _greeting(self) -> Welcome:
        welcome = super()._greeting()
        welcome.cluster = self._leadership.view(http=self.fileno() < 0)
        return welcome

    def _answer(self, kind: int, request: int, *pieces: bytes) -> None:
        """Disconnect instead of refusing for lack of leadership: the client then repeats its requests, in order."""
        if kind in _REFUSALS and (not self._leadership.writable or _blames_leadership(kind, pieces[0])):
            self.disconnect()
        else:
            super()._answer(kind, request, *pieces)

    def _open(self, frame: Frame) -> None:
        """Handle a frame of a client that has not signed in, such as a probe."""
        if frame.kind == Kind.PING:
            self.send_frame(Kind.PONG, frame.request)
        elif frame.kind == Kind.PONG:
            self._goaway_received()
        else:
            super()._open(frame)

    async def _administer(self, identity: Identity, call: Call) -> object:
        if call.operation == "connection_holders":
            return await super()._administer(identity, call)
        return await execute(self._node, identity, call)


def _blames_leadership(kind: int, body: bytes) -> bool:
    decoded = decode_body(kind, body)
    refusals = [decoded] if kind == Kind.ERROR else [refusal for _, refusal in decoded.failures]
    return any(each.error().kind == ErrorKind.NOT_LEADER for each in refusals)
