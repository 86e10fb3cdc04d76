"""Redis and Valkey: one node, a master and its replica under three Sentinels, and a cluster of three masters."""

from __future__ import annotations

import secrets
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

from openmessaging.testing.servers.clustered import Account, Cluster
from openmessaging.testing.servers.conda import CondaServer
from openmessaging.testing.servers.server import Server, free_port

MASTER_NAME = "main"
DOWN_AFTER_MS = 5_000
"""The time without a reply after which a master counts as down, as in the tutorials of Sentinel and Cluster."""
LEAST_RIGHTS = ("+@stream", "+wait", "+role", "+select", "+asking", "+cluster|slots")
"""The ACL rules for an account that may use only its own stream keys."""


class RedisStock(Server):
    """Debian's `redis-server` with its defaults: RDB snapshots, and no append-only file."""

    name: ClassVar[str] = "redis-stock"
    driver: ClassVar[str] = "redis"
    programs: ClassVar[Mapping[str, str]] = {"redis-server": "apt-get install redis-server"}
    settings: Sequence[str] = ()

    def launch(self) -> None:
        """Start it."""
        place = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(self.folder)]
        self.spawn([self.program(next(iter(self.programs))), *place, *self.settings])

    def answers(self) -> bool:
        """Whether it says PONG, or asks for a password."""
        with socket.create_connection(("127.0.0.1", self.port), 1) as connection:
            connection.sendall(b"PING\r\n")
            return connection.recv(16).startswith((b"+PONG", b"-NOAUTH"))


class Redis(RedisStock):
    """One node with an append-only file, every write synced before it is answered."""

    name: ClassVar[str] = "redis"
    settings: Sequence[str] = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")


class _Sentinel(RedisStock):
    def launch(self) -> None:
        self.spawn([self.program("redis-server"), str(self.folder / "sentinel.conf"), "--sentinel"])


class _Valkey(CondaServer, RedisStock):
    name: ClassVar[str] = "valkey"
    package: ClassVar[str] = "valkey-server=9.1"
    programs: ClassVar[Mapping[str, str]] = {"valkey-server": ""}


class _Replicated(Cluster):
    """Nodes with replicas and a password. They have no append-only file, so a killed master is restarted only after its
    failover."""

    driver: ClassVar[str] = "redis"
    node_kind: ClassVar[type[RedisStock]]
    sharded: ClassVar[bool] = False

    def __init__(self, folder: Path | None, count: int) -> None:
        super().__init__(folder)
        self._password = secrets.token_hex(8)
        self._users = [f"user default on >{self._password} ~* &* +@all"]
        self.data_nodes = [self.node_kind(self.folder / f"node-{number}") for number in range(count)]
        self.nodes = [*self.data_nodes]
        self._streams: dict[str, list[str]] = {}
        """The streams that `make_queue` has made, by queue."""

    @classmethod
    def require(cls) -> None:
        """Check that the nodes' program is installed. Raises Missing."""
        cls.node_kind.require()

    @property
    def attributes(self) -> dict[str, Any]:
        """The password of the default user."""
        return {"ACCOUNT_KEY": self._password}

    def ask(self, node: Server, *command: object) -> Any:
        """Run a command on a node with redis-py, and return the raw reply. Raises OSError if the node is
        unreachable."""
        import redis

        password = self._password if node in self.data_nodes else None
        connection = redis.Connection("127.0.0.1", node.port, password=password, protocol=2, socket_timeout=30)  # type: ignore[no-untyped-call]
        try:
            connection.send_command(*command)  # type: ignore[no-untyped-call]
            return connection.read_response()
        except (redis.ConnectionError, redis.TimeoutError) as failure:
            raise ConnectionError(str(failure)) from failure
        finally:
            connection.disconnect()  # type: ignore[no-untyped-call]

    def make_queue(self, queue: str, partitions: int = 1) -> None:
        """Create an empty stream, or one for each partition under the names of the mapping."""
        tag = f"{{{queue}}}" if self.sharded else ""
        several = [f"{queue}__p{number}{tag}" for number in range(partitions)]
        leader = self.leader_of(queue)
        for stream in self._streams.setdefault(queue, several if partitions > 1 else [queue]):
            self.ask(leader, "XGROUP", "CREATE", stream, "first", "$", "MKSTREAM")
            self.ask(leader, "XGROUP", "DESTROY", stream, "first")

    def make_group(self, queue: str, group: str) -> None:
        """Create a consumer group."""
        for stream in self._streams.get(queue, [queue]):
            self.ask(self.leader_of(queue), "XGROUP", "CREATE", stream, group, "0")

    def guest(self, prefix: str, rights: Sequence[str] = LEAST_RIGHTS) -> Account:
        """Create a user for the keys with a prefix. `rights` are further rules of ACL SETUSER."""
        name, password = f"guest-{secrets.token_hex(4)}", secrets.token_hex(8)
        rules = ["on", f">{password}", f"~{prefix}*", *rights]
        for node in self.data_nodes:  # accounts are not replicated
            if node.processes:
                self.ask(node, "ACL", "SETUSER", name, *rules)
        self._users.append(" ".join(("user", name, *rules)))
        return Account(self.url.replace("://", f"://{name}@", 1), {"ACCOUNT_KEY": password})

    def _begin(self, node: RedisStock, *settings: str) -> None:
        node.folder.mkdir(parents=True, exist_ok=True)
        (node.folder / "users.acl").write_text("\n".join(self._users) + "\n")
        shared = ("--aclfile", "users.acl", "--masterauth", self._password, "--repl-diskless-sync-delay", "0")
        node.settings, node.outlives = (*shared, *settings), self.outlives
        node.begin()

    def _until(self, holds: Callable[[], object], what: str) -> None:
        deadline = time.monotonic() + self.ready_within
        while True:
            with suppress(OSError):
                if holds():
                    return
            if time.monotonic() > deadline or any(each.poll() is not None for each in self.all_processes):
                self.kill()
                raise TimeoutError(f"{self.name} waited in vain for {what}: {self.log_tail()}")
            time.sleep(0.1)

    def _is_replicating(self, masters: int) -> bool:
        roles = [self.ask(node, "ROLE") for node in self.data_nodes]
        following: int = sum(role[0] == b"slave" and role[3] == b"connected" for role in roles)
        return following == len(roles) - masters == int(sum(len(role[2]) for role in roles if role[0] == b"master"))


class RedisSentinel(_Replicated):
    """A master, its replica, and three Sentinels without a password."""

    name: ClassVar[str] = "redis-sentinel"
    node_kind = RedisStock

    def __init__(self, folder: Path | None = None) -> None:
        super().__init__(folder, 2)
        self.sentinels = [_Sentinel(self.folder / f"sentinel-{number}") for number in range(3)]
        self.nodes += self.sentinels
        self.port = self.sentinels[0].port

    @property
    def url(self) -> str:
        """The URL of the Sentinels."""
        return f"oms:redis://{','.join(f'127.0.0.1:{each.port}' for each in self.sentinels)}/local"

    @property
    def between(self) -> tuple[int, int]:
        """The master's port: a proxy in front of a Sentinel would carry no message."""
        return self.leader_of(None).port, 0

    def leader_of(self, queue: str | None) -> Server:  # noqa: ARG002 - it has all queues
        """The master, as the first Sentinel that answers names it. Raises ConnectionError if none runs."""
        running = [each for each in self.sentinels if each.processes]
        if not running:
            raise ConnectionError("no Sentinel runs")
        asked = next((each for each in running if each._answers()), running[0])
        port = int(self.ask(asked, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)[1])
        return next(node for node in self.data_nodes if node.port == port)

    def launch(self) -> None:
        """Start the nodes that do not run."""
        master: Server = self.data_nodes[0]
        fresh = not any(node.processes for node in self.data_nodes)
        if not fresh:
            for sentinel in self.sentinels:
                if not sentinel.processes:
                    sentinel.begin()
            self._until(lambda: self.leader_of(None).processes, "a failover")
            master = self.leader_of(None)
        for node in self.data_nodes:
            if not node.processes:
                self._begin(node, *(() if node is master else ("--replicaof", "127.0.0.1", str(master.port))))
        self._until(lambda: self._is_replicating(1), "the replica")
        for sentinel in self.sentinels:
            if fresh:
                sentinel.kill()
                sentinel.folder.mkdir(parents=True, exist_ok=True)
                (sentinel.folder / "sentinel.conf").write_text(self._configuration(sentinel, master))
        super().launch()

    def _configuration(self, sentinel: Server, master: Server) -> str:
        return f"""bind 127.0.0.1
            port {sentinel.port}
            sentinel monitor {MASTER_NAME} 127.0.0.1 {master.port} 2
            sentinel auth-pass {MASTER_NAME} {self._password}
            sentinel down-after-milliseconds {MASTER_NAME} {DOWN_AFTER_MS}
            sentinel failover-timeout {MASTER_NAME} {DOWN_AFTER_MS}
            """

    def answers(self) -> bool:
        """Whether the Sentinels know each other and a replica that they could promote."""
        for sentinel in self.sentinels:
            replicas = self.ask(sentinel, "SENTINEL", "REPLICAS", MASTER_NAME)
            facts = [dict(zip(each[::2], each[1::2], strict=True)) for each in replicas]
            if not any(each[b"flags"] == b"slave" and each[b"master-link-status"] == b"ok" for each in facts):
                return False
            if len(self.ask(sentinel, "SENTINEL", "SENTINELS", MASTER_NAME)) < len(self.sentinels) - 1:
                return False
        return self._is_replicating(1)


class ValkeyCluster(_Replicated):
    """Three masters with a replica each."""

    name: ClassVar[str] = "valkey-cluster"
    node_kind: ClassVar[type[RedisStock]] = _Valkey
    sharded = True
    _MASTERS = 3

    def __init__(self, folder: Path | None = None) -> None:
        super().__init__(folder, 2 * self._MASTERS)
        self._bus_ports = [free_port() for _ in self.data_nodes]
        self.port = self.data_nodes[0].port
        self._formed = False

    @property
    def url(self) -> str:
        """The URL of three of the nodes."""
        return f"oms:redis://{','.join(f'127.0.0.1:{each.port}' for each in self.data_nodes[: self._MASTERS])}/local"

    def leader_of(self, queue: str | None) -> Server:
        """The master of a queue's slot."""
        asked = next(node for node in self.data_nodes if node.processes)
        slot = self.ask(asked, "CLUSTER", "KEYSLOT", queue or "")
        port = next(each[2][1] for each in self.ask(asked, "CLUSTER", "SLOTS") if each[0] <= slot <= each[1])
        return next(node for node in self.data_nodes if node.port == port)

    def launch(self) -> None:
        """Start the nodes that do not run, and the first time make them a cluster."""
        if running := [node for node in self.data_nodes if node.processes]:
            ports = {node.port for node in running}
            self._until(lambda: all(self._master_ports(node) <= ports for node in running), "a failover")
        for node, bus_port in zip(self.data_nodes, self._bus_ports, strict=True):
            if not node.processes:
                timeout = ("--cluster-node-timeout", str(DOWN_AFTER_MS))
                self._begin(node, "--cluster-enabled", "yes", "--cluster-port", str(bus_port), *timeout)
        if not self._formed:
            self._form()
            self._formed = True

    def _master_ports(self, node: Server) -> set[int]:
        return {each[2][1] for each in self.ask(node, "CLUSTER", "SLOTS")}

    def _form(self) -> None:
        nodes = self.data_nodes
        self._until(lambda: all(node.answers() for node in nodes), "the nodes")
        masters, replicas = nodes[: self._MASTERS], nodes[self._MASTERS :]
        for number, node in enumerate(nodes):
            self.ask(node, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for number, master in enumerate(masters):
            low, high = (16_384 * at // len(masters) for at in (number, number + 1))
            self.ask(master, "CLUSTER", "ADDSLOTSRANGE", low, high - 1)
        for number, node in enumerate(nodes):
            for other, bus_port in zip(nodes[:number], self._bus_ports, strict=False):
                self.ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port, bus_port)
        self._until(lambda: all(len(self._master_ports(node)) == len(masters) for node in nodes), "the slots")
        for master, replica in zip(masters, replicas, strict=True):
            self.ask(replica, "CLUSTER", "REPLICATE", self.ask(master, "CLUSTER", "MYID"))

    def answers(self) -> bool:
        """Whether every node serves, and knows which of the others are replicas."""
        for node in self.data_nodes:
            if b"cluster_state:ok" not in self.ask(node, "CLUSTER", "INFO"):
                return False
            if self.ask(node, "CLUSTER", "NODES").count(b"slave ") != len(self.data_nodes) - self._MASTERS:
                return False
        return self._is_replicating(self._MASTERS)


SETUPS = (Redis, RedisStock, RedisSentinel, ValkeyCluster)
