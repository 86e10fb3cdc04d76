"""A cluster of `oms serve` processes on loopback."""

from __future__ import annotations

import asyncio
import json
import string
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Self

from openmessaging import blocking
from openmessaging.drivers.oms.admin import node_status
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error
from openmessaging.testing.servers.oms import OMS, OmsServer, child_environment
from openmessaging.testing.servers.server import free_port
from openmessaging.wire.cluster import ClusterStatus

NODE_IDS = string.ascii_lowercase
TIMEOUT = 120.0
"""Seconds to wait for the cluster; enough for an overloaded machine."""


class ClusterNode(OmsServer):
    """One process of a `LocalCluster`, with its own store, cluster file and log."""

    def __init__(self, node_id: str, folder: Path, http: bool, arguments: Sequence[str], kafka: bool = False) -> None:
        super().__init__(folder, http=http, kafka=kafka, arguments=arguments)
        self.id = node_id
        self.file = folder / "cluster.toml"
        self.peer_port = free_port()
        self.proxy_ports: dict[str, int] = {}
        """The ports that this node dials instead of other nodes' peer ports, by node id. Set them before the cluster
        starts."""
        self.paused = False

    @property
    def running(self) -> bool:
        """Whether it was started, and is neither killed nor paused."""
        return bool(self.processes) and not self.paused

    def launch(self) -> None:
        """Start it."""
        self.paused = False
        super().launch()

    def _addresses(self) -> list[str]:
        return ["--cluster", str(self.file), "--node", self.id]

    def answers(self) -> bool:
        """Whether it reports its status, which it does even without a leader."""
        return self.status() is not None

    def status(self) -> ClusterStatus | None:
        """Its view of the cluster; None if it does not answer."""
        if not self.running:
            return None
        with ThreadPoolExecutor(1) as pool:  # the caller's thread may run an event loop
            try:
                return pool.submit(asyncio.run, node_status(self.url)).result()
            except OMSRuntimeException:
                return None

    def pause(self) -> None:
        """Suspend it (SIGSTOP) until `resume`."""
        self.paused = True
        super().pause()

    def resume(self) -> None:
        """Resume it (SIGCONT)."""
        super().resume()
        self.paused = False


class LocalCluster:
    """A cluster on this machine, usable as a context manager. Its nodes end with this process at the latest.

    Methods that wait raise `OMSRuntimeException` with the nodes' logs: `ErrorKind.TIMEOUT` after two minutes, or
    `ErrorKind.INTERNAL` as soon as a node exits by itself.

    Args:
        nodes: how many nodes found it. They are named a, b, c and so on.
        folder: where it writes; None: a temporary directory, deleted at the end.
        http: whether the nodes also serve HTTP.
        kafka: whether they also serve Kafka's clients.
        settings: top-level keys of the cluster file, such as `election_timeout`.
        arguments: more arguments of `oms serve`.
    """

    def __init__(
        self,
        nodes: int = 3,
        folder: Path | None = None,
        *,
        http: bool = False,
        kafka: bool = False,
        settings: Mapping[str, object] | None = None,
        arguments: Sequence[str] = (),
    ) -> None:
        if not 1 <= nodes <= len(NODE_IDS):
            raise bad_argument(f"a local cluster has 1 to {len(NODE_IDS)} nodes, not {nodes}", field="nodes")
        self._temporary = None if folder else tempfile.TemporaryDirectory(prefix="oms-cluster-")
        self.folder = (folder or Path(self._temporary.name if self._temporary else "")).absolute()
        self.nodes: dict[str, ClusterNode] = {}
        self._http, self._kafka = http, kafka
        self._settings = {"name": "local", **(settings or {})}
        self._arguments = arguments
        self._unused_ids = list(NODE_IDS)
        for _ in range(nodes):
            self.new_node()

    @property
    def url(self) -> str:
        """The access point's URL, which lists every node."""
        return f"oms:oms://{','.join(f'127.0.0.1:{node.port}' for node in self.nodes.values())}/local"

    @property
    def bootstrap_servers(self) -> str | None:
        """The nodes' addresses for Kafka's clients; None if they do not serve them."""
        return ",".join(str(node.bootstrap_servers) for node in self.nodes.values()) if self._kafka else None

    def start(self) -> Self:
        """Start the nodes that are down, and wait until all members vote and have caught up."""
        self.begin()
        self.wait_until_whole()
        return self

    def begin(self) -> None:
        """Start the nodes that are down, and do not wait."""
        self._write_files()
        for node in self.nodes.values():
            if not node.processes:
                node.begin()

    def leader(self) -> ClusterNode:
        """Wait until a running node serves clients, and return it."""
        return self._wait("has no leader", lambda _leader, _views: True)

    def followers(self) -> list[ClusterNode]:
        """Wait for a leader, and return the other running nodes."""
        leader = self.leader()
        return [node for node in self.nodes.values() if node.running and node is not leader]

    def wait_until_whole(self, *, applied: bool = True) -> ClusterNode:
        """Wait until every running member votes and has applied, or only stored, what is committed by now.

        Returns the leader.
        """
        committed: int | None = None

        def whole(leader: ClusterStatus, views: Mapping[str, ClusterStatus | None]) -> bool:
            nonlocal committed
            if committed is None:
                committed = leader.commit_index
            return all(
                view
                and view.term == leader.term
                and view.role in ("leader", "follower")
                and (view.serving or (view.applied_index if applied else view.commit_index) >= committed)
                for view in (views[member.node] for member in leader.members if member.node in views)
            )

        return self._wait("is not whole", whole)

    def create_queue(self, queue: str, **config: Any) -> None:
        """Create a queue unless it exists, even if the leader changes meanwhile."""
        with blocking.connect(self.url) as access_point:
            while True:
                try:
                    return access_point.resource_manager().create_queue(queue, **config)
                except OMSRuntimeException as failure:
                    if failure.code == Code.DESTINATION_ALREADY_EXISTS:
                        return None
                    if not failure.indefinite:
                        raise
                self.leader()

    def new_node(self) -> ClusterNode:
        """Put another node into the cluster files, without starting it or making it a member."""
        if not self._unused_ids:
            raise bad_argument(f"all {len(NODE_IDS)} names of nodes are used", next_step="Start another cluster")
        node_id = self._unused_ids.pop(0)
        node = self.nodes[node_id] = ClusterNode(
            node_id, self.folder / node_id, self._http, self._arguments, self._kafka
        )
        self._write_files()
        return node

    def add(self, node: ClusterNode | None = None) -> ClusterNode:
        """Make a node a voter: one from `new_node` that was started, or else a new one."""
        node = node or self.new_node().start()
        self._change("add", node.id, "--cluster", str(node.file))
        return node

    def remove(self, node: ClusterNode) -> None:
        """Take a node out of the cluster, and end it."""
        self._change("remove", node.id)
        self.nodes.pop(node.id).kill()
        self._write_files()

    def transfer(self, node: ClusterNode) -> None:
        """Hand the leadership to a node."""
        self._change("transfer", node.id)

    def close(self) -> None:
        """Kill all nodes, and delete a temporary directory."""
        for node in self.nodes.values():
            node.kill()
        if self._temporary is not None:
            self._temporary.cleanup()

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_: object) -> None:
        self.close()

    def _write_files(self) -> None:
        for reader in self.nodes.values():
            lines = [f"{key} = {json.dumps(value)}" for key, value in self._settings.items()]
            for node in self.nodes.values():
                peer = reader.proxy_ports.get(node.id, node.peer_port)
                ports = {"peer": peer, "tcp": node.port, "http": node.http_port, "kafka": node.kafka_port}
                lines += [f"\n[nodes.{node.id}]", *(f'{key} = "127.0.0.1:{at}"' for key, at in ports.items() if at)]
            draft = reader.file.with_suffix(".new")  # a node that is starting must not read half a file
            draft.write_text("\n".join(lines) + "\n", "utf-8")
            draft.replace(reader.file)

    def _change(self, *arguments: str) -> None:
        command = [*OMS, "cluster", *arguments, "--url", self.url]
        done = subprocess.run(command, env=child_environment(), capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode:
            raise error(Code.SERVER_ERROR, f"oms cluster {arguments[0]} failed: {done.stderr}")

    def _wait(
        self, problem: str, reached: Callable[[ClusterStatus, Mapping[str, ClusterStatus | None]], bool]
    ) -> ClusterNode:
        """Wait for a leader whose view, with those of all running nodes, meets a condition."""
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            for node in self.nodes.values():
                if codes := [process.returncode for process in node.processes if process.poll() is not None]:
                    raise error(Code.SERVER_ERROR, f"node {node.id} exited with {codes[0]}: {node.log_tail()}")
            views = {node.id: node.status() for node in self.nodes.values() if node.running}
            if not views:
                raise error(Code.SERVER_ERROR, f"the cluster {problem}: no node is running")
            answers = [view for view in views.values() if view]
            newest = max(answers, key=lambda view: (view.term, view.serving), default=None)
            if newest and newest.serving and reached(newest, views):
                return self.nodes[newest.node]
            time.sleep(0.1)
        logs = "".join(f"\nnode {node.id}: {node.log_tail()}" for node in self.nodes.values())
        raise error(Code.REQUEST_TIMEOUT, f"the cluster {problem} after {TIMEOUT:g} s{logs}")
