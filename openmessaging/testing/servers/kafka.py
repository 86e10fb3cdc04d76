"""Kafka in KRaft mode, where each node is broker and controller: tuned for tests, as shipped, and as a cluster."""

from __future__ import annotations

import base64
import secrets
import socket
import subprocess
import time
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar

from openmessaging.testing.servers.clustered import Account, Cluster
from openmessaging.testing.servers.java import JavaServer
from openmessaging.testing.servers.server import Missing, Server, free_port

NODE = """
process.roles=broker,controller
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
log.dirs={folder}/logs
log.cleaner.dedupe.buffer.size=4194304
"""
ALONE = """
node.id=1
controller.quorum.bootstrap.servers=127.0.0.1:{controller_port}
listeners=PLAINTEXT://127.0.0.1:{port},FAR://127.0.0.1:{far_port},CONTROLLER://127.0.0.1:{controller_port}
advertised.listeners=PLAINTEXT://127.0.0.1:{port},FAR://127.0.0.1:{through}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,FAR:PLAINTEXT
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
"""
TUNED = """
auto.create.topics.enable=false
log.flush.interval.messages=1
offsets.topic.num.partitions=4
transaction.state.log.num.partitions=4
share.coordinator.state.topic.num.partitions=4
group.initial.rebalance.delay.ms=0
broker.session.timeout.ms=3000
broker.heartbeat.interval.ms=500
"""
"""A killed node can register again only when its session has expired, so a short session makes restarts quick. A
longer `pause` fences the broker, and a transaction that ends then can hang for good (KAFKA-20734)."""
MEMBER = """
node.id={number}
listeners=USERS://127.0.0.1:{port},PLAINTEXT://127.0.0.1:{far_port},CONTROLLER://127.0.0.1:{controller_port}
advertised.listeners=USERS://127.0.0.1:{port},PLAINTEXT://127.0.0.1:{far_port}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:admin
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256
listener.name.users.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
  user_admin="admin";
listener.name.users.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
"""
"""Clients log in at USERS. The nodes, and the tools of `KafkaCluster`, use PLAINTEXT as ANONYMOUS."""
WAIT = 60.0
"""Seconds to wait for one administrative change in a cluster."""
VERSIONS_ASKED = b"\x00\x00\x00\x0a" + b"\x00\x12\x00\x00" + b"\x00\x00\x00\x07" + b"\xff\xff"
"""An ApiVersions request: version 0, correlation id 7, no client id."""


class Kafka(JavaServer):
    """One node that syncs every batch before it answers, and forms groups at once. `settings` adds to
    server.properties."""

    name: ClassVar[str] = "kafka"
    artifacts: ClassVar[tuple[str, ...]] = (
        "org.apache.kafka:kafka_2.13:4.3.1",
        "org.slf4j:slf4j-api:2.0.17",
        "org.slf4j:slf4j-simple:2.0.17",
    )
    memory: ClassVar[tuple[str, ...]] = ("-Xms128m", "-Xmx384m")
    configuration: ClassVar[str] = NODE + ALONE + TUNED

    def __init__(self, folder: Path | None = None, settings: Mapping[str, str] | None = None) -> None:
        super().__init__(folder)
        self.controller_port, self.far_port, self.through = free_port(), free_port(), free_port()
        self._settings = {} if settings is None else settings

    @property
    def between(self) -> tuple[int, int]:
        """The ports of a listener that advertises the proxy's port, as clients follow advertised addresses."""
        return self.far_port, self.through

    def launch(self) -> None:
        """Start it; the first time, format its directory."""
        configuration = self.folder / "server.properties"
        more = "".join(f"{name}={value}\n" for name, value in self._settings.items())
        configuration.write_text(self.configuration.format(**vars(self)) + more)
        quiet = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        if not (self.folder / "logs" / "meta.properties").exists():
            options = ["format", "-c", str(configuration), *self._format_options()]
            command = self.java("kafka.tools.StorageTool", *options, options=quiet)
            with (self.folder / "log").open("ab") as log:
                subprocess.run(command, check=False, stdout=log, stderr=log, timeout=60)  # noqa: S603 - ours
        self.spawn(self.java("kafka.Kafka", str(configuration), options=quiet))

    def _format_options(self) -> list[str]:
        return ["-t", _cluster_id(), "--standalone"]

    def answers(self) -> bool:
        """Whether it answers ApiVersions, which means that it serves clients."""
        with socket.create_connection(("127.0.0.1", self.port), 1) as connection:
            connection.sendall(VERSIONS_ASKED)
            return connection.recv(10)[4:] == b"\x00\x00\x00\x07\x00\x00"


class KafkaStock(Kafka):
    """One node with Kafka's own defaults."""

    name: ClassVar[str] = "kafka-stock"
    driver: ClassVar[str] = "kafka"
    configuration: ClassVar[str] = NODE + ALONE

    @classmethod
    def home(cls) -> Path:
        """The cache directory of `Kafka`, which has the same artifacts."""
        return Kafka.home()


class _Node(KafkaStock):
    configuration: ClassVar[str] = NODE + MEMBER

    def __init__(self, folder: Path, number: int, cluster_id: str, settings: Mapping[str, str]) -> None:
        super().__init__(folder, settings)
        self.number = number
        self._cluster_id = cluster_id

    def _format_options(self) -> list[str]:
        return ["-t", self._cluster_id]


class KafkaCluster(Cluster):
    """Three nodes with Kafka's own defaults, accounts and ACLs."""

    name: ClassVar[str] = "kafka-cluster"
    driver: ClassVar[str] = "kafka"

    def __init__(self, folder: Path | None = None) -> None:
        super().__init__(folder)
        settings: dict[str, str] = {}
        cluster_id = _cluster_id()
        self._brokers = [_Node(self.folder / f"node-{n}", n, cluster_id, settings) for n in (1, 2, 3)]
        voters = [f"{node.number}@127.0.0.1:{node.controller_port}" for node in self._brokers]
        settings["controller.quorum.voters"] = ",".join(voters)
        self.nodes += self._brokers
        self.port = self._brokers[0].port
        self._client: Any = None

    @classmethod
    def require(cls) -> None:
        """Check for Kafka, and for its client."""
        Kafka.require()
        try:
            import confluent_kafka  # noqa: F401
        except ImportError:
            raise Missing('confluent-kafka is not installed; try `pip install "openmessaging[kafka]"`') from None

    @property
    def url(self) -> str:
        """The URL for the account `admin`."""
        return self._url("admin")

    def _url(self, user: str) -> str:
        return f"oms:kafka://{user}@{','.join(f'127.0.0.1:{node.port}' for node in self.nodes)}/local"

    @property
    def attributes(self) -> dict[str, Any]:
        """The password of `admin`."""
        return {"ACCOUNT_KEY": "admin"}

    @property
    def client_settings(self) -> dict[str, Any]:
        """The confluent-kafka settings for superuser access."""
        return {"bootstrap.servers": ",".join(f"127.0.0.1:{node.far_port}" for node in self._brokers), "log_level": 0}

    @property
    def _admin(self) -> Any:
        from confluent_kafka.admin import AdminClient

        if self._client is None:
            self._client = AdminClient({**self.client_settings, "reconnect.backoff.max.ms": 500})
        return self._client

    def answers(self) -> bool:
        """Whether all nodes serve clients, and all replicas have caught up."""
        from confluent_kafka import KafkaException

        try:
            found = self._admin.list_topics(timeout=5) if super().answers() else None
        except KafkaException:
            return False
        if found is None or len(found.brokers) < len(self.nodes):
            return False
        partitions = [each for topic in found.topics.values() for each in topic.partitions.values()]
        return all(len(each.isrs) == len(each.replicas) for each in partitions)

    def leader_of(self, queue: str | None) -> Server:
        """The leader of a queue's first partition."""
        topic = self._admin.list_topics(timeout=WAIT).topics.get(queue)
        leader = topic.partitions[0].leader if topic is not None and topic.partitions else None
        return next((node for node in self._brokers if node.number == leader), self.nodes[0])

    def make_queue(self, queue: str, partitions: int = 1) -> None:
        """Create a topic with three replicas."""
        from confluent_kafka.admin import NewTopic

        topic = NewTopic(queue, partitions, len(self.nodes), config={"min.insync.replicas": "2"})
        self._admin.create_topics([topic])[queue].result(WAIT)
        for node in self._brokers:
            self._await_topic(node, queue)

    def _await_topic(self, node: _Node, queue: str) -> None:
        from confluent_kafka.admin import AdminClient

        client = AdminClient({"bootstrap.servers": f"127.0.0.1:{node.far_port}", "log_level": 0})
        until = time.monotonic() + WAIT
        while node.processes and queue not in client.list_topics(timeout=WAIT).topics and time.monotonic() < until:
            time.sleep(0.02)

    def make_group(self, queue: str, group: str) -> None:
        """Commit a group's offsets at the beginning of each partition, unless the group has members."""
        from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

        partitions = self._admin.list_topics(timeout=WAIT).topics[queue].partitions
        consumer = Consumer({**self.client_settings, "group.id": group, "enable.auto.commit": False})
        until = time.monotonic() + WAIT
        try:
            while True:
                try:
                    consumer.commit(offsets=[TopicPartition(queue, at, 0) for at in partitions], asynchronous=False)
                    return
                except KafkaException as refusal:  # the first group makes the brokers create their topic for offsets
                    if refusal.args[0].code() == KafkaError.UNKNOWN_MEMBER_ID:
                        return
                    if time.monotonic() > until:
                        raise
                    time.sleep(0.1)
        finally:
            consumer.close()

    def guest(self, prefix: str) -> Account:
        """Create a user who may read and write these topics, join these groups, and run transactions."""
        topics = [("TOPIC", prefix, "READ"), ("TOPIC", prefix, "WRITE")]
        return self.account([*topics, ("GROUP", prefix, "READ"), ("TRANSACTIONAL_ID", "oms-", "WRITE")])

    def account(self, rights: list[tuple[str, str, str]]) -> Account:
        """Create a user with ACLs, each given as (resource type, name prefix, operation)."""
        from confluent_kafka import admin

        user, password = f"guest-{secrets.token_hex(4)}", secrets.token_hex(8)
        pattern, allow = admin.ResourcePatternType.PREFIXED, admin.AclPermissionType.ALLOW
        bindings = [
            admin.AclBinding(kind, prefix, pattern, f"User:{user}", "*", operation, allow)
            for kind, prefix, operation in rights
        ]
        for made in self._admin.create_acls(bindings).values():
            made.result(WAIT)
        hashing = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096)
        credential = admin.UserScramCredentialUpsertion(user, hashing, password.encode())
        self._admin.alter_user_scram_credentials([credential])[user].result(WAIT)
        mechanism = {"sasl.mechanism": "SCRAM-SHA-256"}
        login = {**mechanism, "sasl.username": user, "sasl.password": password, "security.protocol": "SASL_PLAINTEXT"}
        for node in self._brokers:  # a node that knows the user also knows the ACLs, which were stored first
            if node.processes:
                settings: dict[str, Any] = {**login, "bootstrap.servers": f"127.0.0.1:{node.port}", "log_level": 0}
                admin.AdminClient(settings).list_topics(timeout=WAIT)
        return Account(self._url(user), {"ACCOUNT_KEY": password, "KAFKA_SETTINGS": mechanism})

    def kill(self) -> None:
        """Kill all nodes."""
        self._client = None
        super().kill()


def _cluster_id() -> str:
    return base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=").replace("-", "a")


SETUPS = (Kafka, KafkaStock, KafkaCluster)
