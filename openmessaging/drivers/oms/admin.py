"""Administration of a cluster: the status of its nodes, and changes of members and leader."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Self

import msgspec

from openmessaging.drivers.oms.binding import Address
from openmessaging.drivers.oms.channel import in_doubt
from openmessaging.drivers.oms.connection import plain_connection
from openmessaging.drivers.oms.factory import hosts_of, tcp_dial, unreachable
from openmessaging.drivers.oms.hosts import PROBE_PAUSE
from openmessaging.model.access_point import hide_password, resolve
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSSecurityException, bad_argument
from openmessaging.system.attempts import Attempts
from openmessaging.system.loops import settle
from openmessaging.wire import Kind, Result
from openmessaging.wire.cluster import ClusterStatus

SLOW_NODE = 2.0


class ClusterAdmin:
    """A client for the administration of a cluster. Use it with `async with`.

    Changes go to the leader, need `admin *`, and return the status afterwards. They raise `Code.BAD_PARAMETER` for an
    impossible change, `Code.STORAGE_SERVICE_BUSY` while another is in progress, `Code.SERVICE_NOT_AVAILABLE` without a
    leader, and `Code.REQUEST_TIMEOUT` or `Code.FLUSH_TO_DISK_TIMED_OUT` if the outcome is unknown.

    Args:
        url: an `oms`, `http` or `https` URL with one or more nodes.
        attributes: as for `connect`.
        slow_node: seconds to wait for the status of the other nodes once the leader has answered.
    """

    def __init__(self, url: str, attributes: dict[str, Any] | None = None, slow_node: float | None = None) -> None:
        self._slow_node = SLOW_NODE if slow_node is None else slow_node
        self._access_point = access_point = resolve(url)
        attributes = access_point.attributes(attributes)
        self.denied_by: list[str] = []
        """The hosts that refused the credentials in the last call of `statuses`."""
        self._http = None
        if access_point.driver in ("http", "https"):
            from openmessaging.drivers.http.factory import http_dial

            self._http = http_dial(access_point, attributes, forward=False)
        elif access_point.driver != "oms":
            step = "Give the URL of its nodes (--url or OMS_URL), such as oms://HOST:PORT,HOST:PORT"
            raise bad_argument(
                f"{hide_password(access_point.url)} is not a cluster of `oms serve`", next_step=step, field="url"
            )
        self._hosts = hosts_of(access_point, attributes, self._http or tcp_dial(access_point, attributes))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._http is not None:
            await self._http.close()

    async def status(self) -> ClusterStatus:
        """Return the leader's view or, without a leader, that of the most advanced node. Raises as `statuses`."""
        return (await self.statuses())[0]

    async def statuses(self) -> list[ClusterStatus]:
        """Return the views of all nodes that answer, the best informed first, and those of other clusters last.

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if none answers, `Code.UNAUTHORIZED` for wrong credentials,
        `Code.BAD_PARAMETER` for a single server.
        """
        asked: dict[Address, asyncio.Task[ClusterStatus]] = {}
        views: dict[Address, ClusterStatus] = {}
        failures: list[OMSRuntimeException] = []
        waiting: set[asyncio.Task[ClusterStatus]] = set()
        try:
            while True:
                for address in set(self._hosts.addresses) - asked.keys():
                    asked[address] = asyncio.create_task(self._call(address, "cluster_status"))
                    waiting.add(asked[address])
                if not waiting:
                    break
                timeout = self._slow_node if any(each.serving for each in views.values()) else None
                done, waiting = await asyncio.wait(waiting, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    break
                for address in (address for address, task in asked.items() if task in done):
                    try:
                        views[address] = asked[address].result()
                    except OMSRuntimeException as failure:
                        failures.append(failure)
        finally:
            for task in waiting:
                task.cancel()
            for address in asked:
                self._hosts.binding.silent(address)
            await asyncio.gather(*waiting, return_exceptions=True)
        self.denied_by = [
            f"{host}:{port}"
            for (host, port), task in asked.items()
            if not task.cancelled() and isinstance(task.exception(), OMSSecurityException)
        ]
        if not views:
            raise max(
                failures,
                key=lambda each: (
                    isinstance(each, OMSSecurityException),
                    each.code != Code.CANNOT_BUILD_AN_ACCESS_POINT,
                ),
            )

        def rank(address: Address) -> tuple[bool, bool, int, int, str]:
            view, foreign = views[address], self._hosts.binding.objection(address) is not None
            return foreign, view.role != "leader", -view.term, -view.last_index, view.node

        # A node may have answered at two addresses.
        ranked = [views[address] for address in sorted(views, key=rank)]
        return list({(each.cluster, each.cluster_id, each.node): each for each in ranked}.values())

    async def transfer(self, node: str | None = None) -> ClusterStatus:
        """Make `node` the leader; with None, the most advanced follower."""
        return await self._change("cluster_transfer", node)

    async def add(self, node: str, peer: str, tcp: str, http: str = "") -> ClusterStatus:
        """Add a node with these addresses as a learner. The leader gives it a vote once it has caught up."""
        return await self._change("cluster_add", node, peer, tcp, http)

    async def remove(self, node: str) -> ClusterStatus:
        """Remove a member, whether it runs or not."""
        return await self._change("cluster_remove", node)

    async def _change(self, name: str, *arguments: object) -> ClusterStatus:
        await self.statuses()  # fails at once if no node runs, whereas a leader search would wait
        attempts = Attempts(self._hosts.timeout, longest=PROBE_PAUSE)
        while True:
            try:
                return await self._call(await self._hosts.leader(), name, *arguments)
            except OMSRuntimeException as refusal:
                if refusal.kind != ErrorKind.NOT_LEADER or not await attempts.pause():
                    raise

    async def _call(self, address: Address, name: str, *arguments: object) -> ClusterStatus:
        try:
            link = await self._hosts.open(plain_connection, address, admin=True)
        except OMSRuntimeException:
            raise
        except OSError as cause:
            step = "Start the nodes, and list them in the URL in place of a load balancer"
            raise unreachable(self._access_point, cause, step) from cause
        try:
            if link.welcome.cluster is None:
                step = "A node of a cluster is started with: oms serve --cluster FILE --node NAME"
                raise bad_argument(f"{address[0]}:{address[1]} is a single server", next_step=step, field="url")
            answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            link.ask(Kind.CALL, partial(settle, answer), msgspec.msgpack.encode((name, arguments)))
            async with asyncio.timeout(self._hosts.timeout):
                return msgspec.msgpack.decode((await answer).value, type=ClusterStatus)
        except OMSRuntimeException:
            raise
        except OSError as cause:
            raise in_doubt(name) from cause
        finally:
            link.abort()


async def node_status(url: str, attributes: dict[str, Any] | None = None) -> ClusterStatus:
    """Return the view of the URL's first host alone. Raises as `ClusterAdmin.statuses`."""
    async with ClusterAdmin(url, attributes) as admin:
        return await admin._call(admin._hosts.listed[0], "cluster_status")
