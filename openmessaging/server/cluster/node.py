"""A node of a cluster. Its listeners stay open; the store, and all that depends on it, comes and goes with a term."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import time
from collections.abc import Iterable, Sequence
from functools import partial
from typing import cast

import msgspec

from openmessaging.broker.leader import UpgradedFollowers
from openmessaging.broker.replicated import ReplicatedStore
from openmessaging.broker.store import Store
from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.endpoint.exposition import Family
from openmessaging.endpoint.native.connection import Connection
from openmessaging.endpoint.native.state import ConnectionState
from openmessaging.endpoint.security.users import Users
from openmessaging.endpoint.spi import Driver
from openmessaging.endpoint.timing import Timing
from openmessaging.ledger.node import Node as LedgerNode
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.server.cluster.administration import can_take_over
from openmessaging.server.cluster.connection import ClusterConnection
from openmessaging.server.cluster.file import check_distinct, read_cluster_file
from openmessaging.server.cluster.findings import clock_is_odd, findings
from openmessaging.server.cluster.leadership import FollowerDriver, Leadership
from openmessaging.server.cluster.monitoring import EventLog, FindingLog, families
from openmessaging.server.cluster.restart import RestartCheck
from openmessaging.server.cluster.store_thread import StoreThread
from openmessaging.server.cluster.watch import Watch
from openmessaging.server.config import Config
from openmessaging.server.node import PROTOCOLS, Configure, Node
from openmessaging.system.supervisor import supervise
from openmessaging.transport.reloading import stamp
from openmessaging.wire import software
from openmessaging.wire.cluster import ClusterStatus, Finding, MemberStatus

logger = logging.getLogger("openmessaging.cluster")
_TRANSFER_GRACE = 0.3
"""Seconds for pending requests before a transfer. Clients repeat what is left."""
_REPORT_INTERVAL = 0.25
"""Seconds between looks at what raises no event: the members' health, and a transfer that was given up."""
_UNFIT_TO_LEAD = frozenset(("low", "full", "gone", "failed"))
"""Reasons for not being ready that another leader would not have. A late event loop comes with the load."""
_TASK_LIMITS_REVISION = 1
"""The first `REVISION` that can store the limits of tasks."""
_BACKLOG_LIMITS_REVISION = 2
"""The first that can store the limits on a backlog, and that keeps books."""


class ClusterNode(Node):
    """Serves a replicated store while it leads.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for an invalid cluster file.
    """

    leadership: Leadership
    ledger: LedgerNode
    watch: Watch

    def __init__(
        self, config: Config, protocols: Sequence[Configure] = PROTOCOLS, timing: Timing | None = None
    ) -> None:
        self._file_stamp = stamp(config.cluster.file)
        self.file = read_cluster_file(config.cluster.file)
        super().__init__(self.file.applied_to(config), protocols, timing)
        for peer in (self.config.cluster.listen, *(each.peer for each in self.file.nodes.values())):
            self.file.check_peer(peer, config)
        self.cluster = self
        self._has_odd_clock = False
        self.change_timeout = max(5.0, 3 * self.file.election_timeout)
        """Seconds to wait for the outcome of a transfer or a removal."""
        self._tasks: list[asyncio.Task[None]] = []
        self._digested: tuple[Users | None, str] = None, ""

    @property
    def url(self) -> str:
        """The URL with all nodes of the cluster file."""
        return f"oms:oms://{','.join(each.tcp for each in self.file.nodes.values())}/local"

    async def start(self) -> None:
        """Join the other nodes and listen; there may be no leader yet. Raises as `Node.start`."""
        await super().start()
        self._tasks = [
            supervise("cluster-leadership", self._follow_leadership, on_failure=self._give_way),
            supervise("cluster-watch", self._keep_watch),
            supervise("cluster-lag", self._count_bytes),
        ]

    def check(self) -> None:
        """Validate the configuration, and what the nodes prove themselves with.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
        """
        super().check()
        self.file.secret(self.security)
        self.file.tls(self.config, self.security)

    async def _open_store(self) -> Driver:
        config, file = self.config, self.file
        secret = file.secret(self.security)
        self._restart = RestartCheck(file, secret, self.security)
        self.ledger = await asyncio.to_thread(
            LedgerNode,
            msgspec.structs.replace(file.for_ledger(), heartbeats=self.timing.heartbeats),
            config.cluster.node,
            self.directory,
            secret=secret,
            tls=file.tls(config, self.security),
            listen=config.cluster.listen,
            segment_bytes=config.store.segment_bytes,
            peer_timeout=self.timing.peer_timeout,
        )
        self.ledger.clock, self.ledger.note = lambda: self.now_ms() / 1000, self._users_digest()
        self.disk_watch.on_sample = self.ledger.replica.report_disk_wait
        self.watch = Watch(self.ledger, self.timing)
        self.disk_watch.why_blocked = self.watch.why_blocked
        scheme = "https" if config.tls.certificate else "http"
        self.leadership = Leadership(self.ledger.replica, file, scheme, self.timing)
        notify = partial(asyncio.get_running_loop().call_soon_threadsafe, self.leadership.notify)
        self._store = ReplicatedStore(self.directory, config.store)
        self._signer = self._store.signer
        self._store_thread = StoreThread(self._store, self.ledger.replica, notify)
        return self._follower_driver()

    def _follower_driver(self) -> Driver:
        return cast(Driver, FollowerDriver(self.leadership.refusal))

    def native_connection(self, state: ConnectionState) -> Connection:
        """Create a connection that also serves probes and administrators."""
        return ClusterConnection(self, state)

    # ---- terms -------------------------------------------------------------------------------------------------------

    async def _follow_leadership(self) -> None:
        """Serve each store that is promoted until its term ends, and log what happens in the cluster."""
        leadership, replica = self.leadership, self.leadership.replica
        served: Store | None = None
        events = EventLog(self.file.election_timeout)
        while True:
            for line in events.lines(replica.status(), time.monotonic()):
                logger.info("%s", line)
            if replica.failure is not None:
                self._end_with(replica.failure)
            storage, store = replica.storage, self._store.store
            if store is not None and store.runner.storage is not storage:
                store = None  # deposed; the thread has yet to notice
            if store is served:
                await leadership.changed(_REPORT_INTERVAL)
            else:
                served = store
                await self._switch_to(self._follower_driver() if store is None else self._driver_of(store))
                if store is not None:
                    leadership.storage, leadership.serving_since = storage, asyncio.get_running_loop().time()
                    logger.info("serving clients in term %d", replica.term)
            leadership.notify()

    def _give_way(self, cause: BaseException) -> None:
        """Stop taking part after an unexpected error, since a leader that cannot serve would block the cluster."""
        failure = error(Code.SERVER_ERROR, f"the server failed with {cause!r}", next_step="Start the node again")
        self.leadership.replica.fail(failure)
        self._end_with(failure)

    def _end_with(self, failure: OMSRuntimeException) -> None:
        self.failure = self.failure or failure
        self.failed.set()

    def _driver_of(self, store: Store) -> Driver:
        if store.maintenance.disk_log is not None:  # a server reports disk problems itself
            store.maintenance.disk_log.stop()
        driver = BlockingEmbeddedDriver(store, lambda: None)
        driver.outdated_nodes = store.maintenance.reclaimer.retention.outdated_nodes = self.outdated_nodes
        driver.nodes_without_limits = partial(self._nodes_before, _TASK_LIMITS_REVISION)
        driver.nodes_without_backlog_limits = partial(self._nodes_before, _BACKLOG_LIMITS_REVISION)
        store.maintenance.each_round.append(UpgradedFollowers(store.runner, driver.nodes_without_backlog_limits).check)
        store.maintenance.reclaimer.retention.doubts_clock = lambda: self._has_odd_clock
        return EmbeddedDriver(driver)

    def outdated_nodes(self) -> list[str]:
        """The followers of release 0.2.0, which cannot read the newer formats of entries."""
        replica = self.leadership.replica
        with replica.lock:
            return sorted(node for node, progress in replica.core.progress.items() if progress.outdated)

    def _nodes_before(self, revision: int) -> list[str]:
        """Return the followers that are known to run a release before the one with a revision."""
        replica = self.leadership.replica
        with replica.lock:
            revisions = {node: progress.revision for node, progress in replica.core.progress.items()}
        return sorted(node for node, found in revisions.items() if found is not None and found < revision)

    async def _switch_to(self, driver: Driver) -> None:
        """Drop the clients and the caches of the previous driver: another leader may have changed anything."""
        self.leadership.storage = None
        self._use(driver)
        await asyncio.gather(*(each.switch_to(self.driver) for each in self.listeners))
        await self._close_jobs()

    async def transfer_leadership(self, target: str | None) -> None:
        """Let clients finish their requests, then transfer the leadership. Raises as `Replica.transfer`.

        Clients leave first, so that no delivery is committed and then lost on its way, to stay hidden for its lease.
        """
        leadership = self.leadership
        leadership.transferring = True
        try:
            await asyncio.gather(*(each.dismiss(_TRANSFER_GRACE) for each in self.listeners))
            logger.info("handing the leadership to %s", f"node {target}" if target else "the most advanced follower")
            await asyncio.to_thread(leadership.replica.transfer, target, self.change_timeout)
        finally:
            leadership.transferring = False
            leadership.notify()

    # ---- status ------------------------------------------------------------------------------------------------------

    async def _keep_watch(self) -> None:
        """Take samples, follow the cluster file, and log what is found."""
        log = FindingLog()
        while True:
            self._follow_file()
            self.ledger.note = self._users_digest()
            self.watch.sample(time.monotonic())
            self.watch.links.update(self._peers())
            view = self._view()
            unfit = not _UNFIT_TO_LEAD.isdisjoint(self.disk_watch.found)
            self._has_odd_clock = clock_is_odd(view)
            self.leadership.replica.core.reluctant = unfit or self._has_odd_clock
            found = findings(view, {}, self.now_ms() / 1000, self.timing.behind)
            found += self._restart.findings(self.config)
            if view.leader is None:
                found.append(Finding("no_leader", "this node knows no leader", "See `oms cluster status`"))
            for bad, line in log.lines(found, time.monotonic()):
                logger.log(logging.WARNING if bad else logging.INFO, "%s", line)
            await self.leadership.changed(_REPORT_INTERVAL)

    async def _count_bytes(self) -> None:
        while True:
            await self.watch.count_bytes()
            await asyncio.sleep(_REPORT_INTERVAL)

    def _follow_file(self) -> None:
        """Take the other nodes' addresses from the cluster file if it has changed. All else needs a restart."""
        path, own = self.config.cluster.file, self.config.cluster.node
        seen, self._file_stamp = self._file_stamp, stamp(path)
        if seen == self._file_stamp:
            return
        try:
            nodes = read_cluster_file(path).nodes | {own: self.file.nodes[own]}
            check_distinct(nodes)
            for each in nodes.values():
                self.file.check_peer(each.peer, self.config)
        except OMSRuntimeException as failure:
            logger.error("could not reload the nodes' addresses, keeping the previous ones: %s", failure)
            return
        if nodes != self.leadership.listed:
            logger.info("the nodes' addresses were read again from %s", path)
            self.leadership.listed = nodes
            self.ledger.move_peers({node: each.peer for node, each in nodes.items()})

    def _peers(self) -> dict[str, str]:
        return {node: at.peer for node, at in self.leadership.members().items() if node != self.config.cluster.node}

    def _users_digest(self) -> str:
        users = self.security.users
        if self.security.active and self._digested[0] is not users:
            self._digested = users, hashlib.sha256(msgspec.json.encode(users, order="sorted")).hexdigest()[:8]
        return self._digested[1]

    def status(self) -> ClusterStatus:
        """Return this node's view of the cluster, with what it finds wrong."""
        view = self._view()
        found = findings(view, self._problems(), self.now_ms() / 1000, self.timing.behind)
        found += self._restart.findings(self.config)
        if self._signer is not None and self._signer.problem:
            found.append(Finding("proofs", f"no tree head is signed: {self._signer.problem}", "Read its log"))
        problems = [each.text for each in found if not each.warning]
        return msgspec.structs.replace(view, findings=found, problems=problems)

    def _view(self) -> ClusterStatus:
        leadership, watch, replica = self.leadership, self.watch, self.leadership.replica
        with replica.lock:
            status, last_term, doubt = replica.status(), replica.log.term, replica.core.doubt
        members = []
        for each in sorted(status.members, key=lambda each: each.id):
            at = leadership.addresses_of(each)
            role = "leader" if each.id == status.leader else "follower" if each.voter else "learner"
            progress = each.match_index, each.lag, each.reachable, each.installing
            members.append(MemberStatus(each.id, role, at.peer, at.tcp, leadership.http_url(at), *progress))
        return ClusterStatus(
            cluster=status.cluster,
            node=status.node,
            role=status.role,
            term=status.term,
            leader=status.leader,
            serving=leadership.serving,
            commit_index=status.commit_index,
            last_index=status.last_index,
            applied_index=self._store.applied,
            version=software().rpartition(" ")[2],
            users_digest=self._users_digest(),
            problems=[],
            members=members,
            cluster_id=status.cluster_id,
            last_term=last_term,
            doubt=doubt and doubt.value,
            links=watch.link_statuses(self._peers(), self._users_digest()),
            lag_bytes=watch.lag_bytes,
            lag_seconds=watch.lag_seconds,
            expiries=self.security.expiries(),
            disk_check_age=time.monotonic() - replica.disk_checked_at,
        )

    @property
    def live(self) -> bool:
        """Whether the node still takes part. The store of a past term has failed by design."""
        return self.leadership.replica.failure is None

    def _problems(self) -> dict[str, str]:
        found, serving = super()._problems(), self.leadership.serving
        if not self.leadership.writable:  # the store of a past term is closed and failed by design
            found = {name: text for name, text in found.items() if name not in ("closed", "failed")}
        if problem := self._store_thread.problem:
            found["apply"] = f"the log cannot be applied: {problem}"
        return found | self.watch.unready(self.leadership.replica.status(), self._store.applied, serving=serving)

    def _gauges(self) -> Iterable[Family]:
        yield from super()._gauges()
        yield from families(self.leadership.replica.status(), self._view(), self.watch)

    # ---- stopping ----------------------------------------------------------------------------------------------------

    async def _drain_clients(self) -> None:
        """Hand over the leadership. Consumers keep their leases, and settle them with the next leader."""
        if self.leadership.serving and any(map(can_take_over, self.status().members)):
            try:
                await self.transfer_leadership(None)
            except OMSRuntimeException as failure:
                logger.warning("stopping without a successor: %s", failure.reason)
        await super()._drain_clients()

    async def close(self) -> None:
        """Disconnect clients and peers, and close the store."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await super().close()

    async def _close_store(self) -> None:
        try:
            if self.leadership.writable:
                await super()._close_store()  # commits the last settlements
            await asyncio.to_thread(self._store_thread.close)
        finally:
            await asyncio.to_thread(self.ledger.close)
            await asyncio.to_thread(self.watch.links.close)
