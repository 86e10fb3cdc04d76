"""The follower's side: it finds the leader for a request, waits through an election, and says why if there is none."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import aiohttp

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.server.host import ClusterHost
from openmessaging.server.http.api.cluster import to_leader
from openmessaging.server.http.forwarding.envelope import Addressee
from openmessaging.server.http.forwarding.upstream import (
    CONNECT_TIMEOUT,
    EarlierRelease,
    ForwardedStream,
    NotTaken,
    Unreachable,
    Upstream,
)
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.streams import EVENT_STREAM
from openmessaging.system.supervisor import supervise

logger = logging.getLogger("openmessaging.server.http")
_RETRY = 0.1
"""Seconds between attempts while the leadership does not change."""
_HEAD_BYTES = 4 << 20
"""Largest head of the leader's response, which may hold a message's properties."""


class Forwarder:
    """Passes a node's requests on to whichever node leads. Each takes one of the node's sockets while it lasts."""

    def __init__(self, node: ClusterHost, secret: bytes) -> None:
        self._node = node
        self._leadership = node.leadership
        self._secret = secret
        self._tls = node.security.authorities(node.file.authority_file) if node.config.tls.certificate else None
        self._session = aiohttp.ClientSession(
            # Idle connections end here before the leader ends them: a request that met such an end would be in doubt.
            connector=aiohttp.TCPConnector(
                limit=0, keepalive_timeout=min(15.0, node.config.http.idle / 2), use_dns_cache=False
            ),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT),
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("accept-encoding",),
            max_line_size=_HEAD_BYTES,
            max_field_size=_HEAD_BYTES,
        )
        self._upstream: Upstream | None = None
        self._watching: set[asyncio.Task[None]] = set()
        self._streams: set[ForwardedStream] = set()
        self._draining = False
        self._logged: Upstream | None = None
        self.waiting: set[asyncio.Task[Any] | None] = set()
        """The tasks that wait for the leader's response."""

    async def respond(self, request: Request, *, any_node: bool, may_be_spare: bool) -> Response | None:
        """Return the leader's response; None if this node is to answer. Raises as `reach` and `Upstream.exchange`."""
        sockets, task = self._node.sockets, asyncio.current_task()
        if not sockets.enter(may_be_spare=may_be_spare):
            raise sockets.refusal()
        self.waiting.add(task)
        response = None
        try:
            response = await self.reach(request, lambda upstream: upstream.exchange(request), any_node=any_node)
        finally:
            self.waiting.discard(task)
            if response is not None and isinstance(response.body, ForwardedStream):
                self._keep(response.body, dict(response.headers).get("content-type") == EVENT_STREAM)
            else:
                sockets.leave()
        return response

    def _keep(self, stream: ForwardedStream, of_events: bool) -> None:
        def closed() -> None:
            self._streams.discard(stream)
            self._node.sockets.leave()

        stream.on_close, stream.of_events = closed, of_events
        if of_events:
            self._streams.add(stream)
            if self._draining:
                stream.end()

    async def reach[T](
        self, request: Request, attempt: Callable[[Upstream], Awaitable[T]], *, any_node: bool
    ) -> T | None:
        """Make attempts until a leader takes the request. Returns None if this node leads by then.

        With `any_node`, this node can answer too, so it returns None instead of waiting. Otherwise it raises
        OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE`) when an election should be over, or the redirect to a leader
        that it cannot reach.
        """
        leadership, clock = self._leadership, asyncio.get_running_loop().time
        deadline = math.inf
        while not leadership.serving:
            upstream, cause = self._leader(), None
            if upstream is not None:
                try:
                    await upstream.check()
                    return await attempt(upstream)
                except NotTaken as refusal:
                    cause = refusal
            if any_node:
                break
            deadline = min(deadline, clock() + self._node.timing.election_wait)
            without_http = leadership.other_leader is not None and leadership.leader_url() is None
            if clock() >= deadline or without_http or isinstance(cause, EarlierRelease):
                raise self._failure(request, upstream, cause)
            await leadership.changed(min(_RETRY, deadline - clock()))
        return None

    def _failure(self, request: Request, upstream: Upstream | None, cause: NotTaken | None) -> OMSRuntimeException:
        if upstream is None or upstream is not self._leader():
            return self._leadership.refusal()
        reason = f"requests cannot be forwarded to node {upstream.to.node}, the leader, at {upstream.url}: {cause}"
        if self._logged is not upstream:
            self._logged = upstream
            logger.warning("%s", reason)
        if isinstance(cause, Unreachable):
            return to_leader(self._leadership, request)
        step = "Try again; if it lasts, see `oms cluster status` and the `http` addresses in the cluster file"
        return error(Code.SERVICE_NOT_AVAILABLE, reason, next_step=step, kind=ErrorKind.NOT_LEADER)

    def _leader(self) -> Upstream | None:
        """Return the leader, if that is another node and has HTTP."""
        url = self._leadership.leader_url()
        to = Addressee.of(self._leadership.view(http=True))
        if url is None or to.node in (None, self._leadership.replica.node):
            return None
        if self._upstream is None or (self._upstream.to, self._upstream.url) != (to, url):
            self._upstream = Upstream(to, url, self._secret, self._tls, self._session)
            task = supervise("http-leader-watch", partial(self._watch, self._upstream))
            self._watching.add(task)
            task.add_done_callback(self._watching.discard)
        return self._upstream

    async def _watch(self, upstream: Upstream) -> None:
        """Give a leader up some time after its term, in which one that hands over sends its last responses."""
        replica = self._leadership.replica

        def leads() -> bool:
            return (replica.term, replica.leader) == (upstream.to.term, upstream.to.node)

        while True:
            await self._leadership.until(lambda: not leads(), math.inf)
            await asyncio.sleep(self._node.timing.election_wait)
            if not leads():
                break
        if self._upstream is upstream:
            self._upstream = None
        upstream.give_up()

    def drain(self) -> None:
        """End the event streams, because this node stops."""
        self._draining = True
        for stream in self._streams:
            stream.end()

    async def close(self) -> None:
        """Disconnect from the leaders."""
        for task in self._watching:
            task.cancel()
        await asyncio.gather(*self._watching, return_exceptions=True)
        await self._session.close()
