"""Pulsar through pulsar-client. As in the Java benchmark, a consumer subscribes to each partition by itself."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib.metadata import version
from itertools import zip_longest
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import pulsar

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.existing import no_such_topic
from openmessaging.benchmark.drivers.inbox import Inbox
from openmessaging.benchmark.drivers.urls import place_at, place_of
from openmessaging.benchmark.files import bad_value
from openmessaging.benchmark.workload import Workload
from openmessaging.drivers.embedded.sender import call_in
from openmessaging.drivers.pulsar.connection import Connection
from openmessaging.drivers.pulsar.driver import open_link
from openmessaging.drivers.pulsar.factory import address_of
from openmessaging.drivers.pulsar.failures import translate_error
from openmessaging.drivers.retries import Retries
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.system.files import path_of

BATCH = 1000
"""The most messages of one receive from a partition."""
_BATCHES_FROM_RATE = 5000
"""Messages a second below which the millisecond that a batch waits gathers too few."""
_Positive = Annotated[int, msgspec.Meta(ge=1, lt=2**31)]
_SCHEMES = {"pulsar": False, "pulsar+ssl": True}
_OK = pulsar.Result.Ok


class PersistenceKeys(msgspec.Struct, frozen=True, rename="camel"):
    """The keys below `client.persistence`."""

    ensemble_size: _Positive = 3
    write_quorum: _Positive = 3
    ack_quorum: _Positive = 2
    deduplication_enabled: bool = False


class AuthenticationKeys(msgspec.Struct, frozen=True):
    """The keys below `client.authentication`."""

    plugin: str = ""
    data: str = ""


class ClientKeys(msgspec.Struct, frozen=True, rename="camel"):
    """The keys below `client`."""

    service_url: str = ""
    http_url: str = ""
    io_threads: Annotated[int, msgspec.Meta(ge=1, le=256)] = 1
    connections_per_broker: _Positive = 1
    client_memory_limit_mb: int = msgspec.field(default=0, name="clientMemoryLimitMB")
    max_concurrent_lookup_requests: _Positive = 1000
    namespace_prefix: Annotated[str, msgspec.Meta(pattern=r"^([\w.=:-]+/[\w.=:-]+)?$")] = ""
    cluster_name: str = ""
    topic_type: Literal["persistent", "non-persistent", "non_persistent"] = "persistent"
    persistence: PersistenceKeys = PersistenceKeys()
    tls_allow_insecure_connection: bool = False
    tls_enable_hostname_verification: bool = True
    tls_trust_certs_file_path: str = ""
    authentication: AuthenticationKeys = AuthenticationKeys()


class ProducerKeys(msgspec.Struct, frozen=True, rename="camel"):
    """The keys below `producer`."""

    batching_enabled: bool | None = None
    """None: unless the workload has too few messages at a time to fill a batch."""
    batching_max_publish_delay_ms: _Positive = 1
    """Batches are not flushed sooner: the client's `flush_async` deadlocks with the callbacks of sends."""
    batching_max_bytes: _Positive = 1 << 20
    block_if_queue_full: bool = True
    pending_queue_size: Annotated[int, msgspec.Meta(ge=0, lt=2**31)] = 0


class ConsumerKeys(msgspec.Struct, frozen=True, rename="camel"):
    """The keys below `consumer`."""

    receiver_queue_size: _Positive = 10_000
    subscription_type: Literal["Exclusive", "Failover", "Shared", "Key_Shared"] = "Failover"


class PulsarSettings(Settings, frozen=True):
    """The keys of a Pulsar driver file."""

    client: ClientKeys = ClientKeys()
    producer: ProducerKeys = ProducerKeys()
    consumer: ConsumerKeys = ConsumerKeys()


class PulsarDriver(Driver):
    """One client. Topics are in the tenant's default namespace, or in one that `namespacePrefix` and `persistence`
    name, such as `benchmark/ns-3-3-2`: all workers arrive at that name, and later runs use it again."""

    settings_type = PulsarSettings
    settings: PulsarSettings

    def __init__(self, settings: PulsarSettings) -> None:
        super().__init__(settings)
        keys, kept = settings.client, settings.client.persistence
        own = {
            "client.serviceUrl": keys.service_url,
            "client.httpUrl": keys.http_url,
            "client.authentication.plugin": keys.authentication.plugin,
            "client.tlsTrustCertsFilePath": keys.tls_trust_certs_file_path,
        }
        if (place := place_of(settings, "pulsar", ("admin", "tenant", "OAUTH2"), own)) is None:
            authority = keys.service_url.startswith("pulsar+ssl:") and keys.tls_trust_certs_file_path
            implied = {"admin": keys.http_url, "TLS_AUTHORITY": authority, **_account(keys.authentication)}
            place = place_at("client.serviceUrl", keys.service_url, "pulsar", _SCHEMES, implied)
        self._address = address_of(*place)
        if not kept.ensemble_size >= kept.write_quorum >= kept.ack_quorum:
            step = "Give ensembleSize >= writeQuorum >= ackQuorum"
            raise bad_value("client.persistence", "a quorum is larger than what it is taken from", step)
        self._namespace = f"{self._address.tenant}/default"
        if keys.namespace_prefix:
            self._namespace = f"{keys.namespace_prefix}-{kept.ensemble_size}-{kept.write_quorum}-{kept.ack_quorum}"
            self._namespace += "-deduplicated" * kept.deduplication_enabled
        elif kept != PersistenceKeys():
            raise bad_value("client.namespacePrefix", "client.persistence needs it", "Give one such as benchmark/ns")
        self._domain = keys.topic_type.replace("_", "-")
        if self._domain != "persistent":
            self.durability = Durability(sync="never", copies=1, quorum=1, settings={"topicType": self._domain})
        elif keys.namespace_prefix:
            self.durability = _durability(kept.ensemble_size, kept.write_quorum, kept.ack_quorum)
        self._opened: Connection | None = None
        self._preparing: asyncio.Task[None] | None = None
        self._batches = settings.producer.batching_enabled is not False
        self._existing: dict[str, bool] = {}
        """Whether new subscriptions begin at the oldest message, for each topic that others own."""
        self._subscriptions_to_delete: set[str] = set()
        self._paths: dict[str, str] = {}
        self._producers: dict[str, list[Any]] = {}
        self.versions["pulsar-client"] = version("pulsar-client")
        self._warn_of_keys()

    def adapt_to_workload(self, workload: Workload) -> None:
        """Turn batches off where each message would wait for one alone."""
        if self.settings.producer.batching_enabled is None:
            self._batches = workload.max_in_flight != 1 and not 0 < workload.producer_rate < _BATCHES_FROM_RATE

    def describe_client(self) -> dict[str, str]:
        """Its batching and its subscriptions."""
        delay, consumer = self.settings.producer.batching_max_publish_delay_ms, self.settings.consumer
        return {
            **({"batchingMaxPublishDelayMs": str(delay)} if self._batches else {"batchingEnabled": "false"}),
            "receiverQueueSize": str(consumer.receiver_queue_size),
            "subscriptionType": consumer.subscription_type,
        }

    def _warn_of_keys(self) -> None:
        keys, producer, tls = self.settings.client, self.settings.producer, self._address.tls
        without_effect = {
            "client.connectionsPerBroker": keys.connections_per_broker > 1 and "the Python client opens one",
            "client.clientMemoryLimitMB": keys.client_memory_limit_mb and "the workload's maxInFlight is the limit",
            "client.tlsAllowInsecureConnection": tls and keys.tls_allow_insecure_connection and "TLS is verified",
            "client.tlsEnableHostnameVerification": tls and not keys.tls_enable_hostname_verification and "it is on",
            "producer.pendingQueueSize": producer.pending_queue_size
            and producer.block_if_queue_full
            and "blockIfQueueFull would stop the event loop; give the workload maxInFlight",
        }
        self.warnings += [f"{key} has no effect: {reason}" for key, reason in without_effect.items() if reason]

    @property
    def _link(self) -> Connection:
        assert self._opened is not None
        return self._opened

    async def open(self) -> None:
        """Connect."""
        keys = self.settings.client
        arguments = {"io_threads": keys.io_threads, "concurrent_lookup_requests": keys.max_concurrent_lookup_requests}
        self._opened = await open_link(self._address, arguments)
        with suppress(OMSRuntimeException, KeyError, TypeError):  # only a superuser may ask
            self.versions["pulsar"] = (await self._link.admin("GET", "broker-stats/load-report"))["brokerVersionString"]
        self._link.retries = Retries("pulsar")

    async def _prepare_namespace(self) -> None:
        keys, kept, link = self.settings.client, self.settings.client.persistence, self._link
        tenant, path = self._namespace.partition("/")[0], f"namespaces/{self._namespace}"
        if await link.find(f"namespaces/{tenant}") is None:
            clusters = [keys.cluster_name] if keys.cluster_name else await link.admin("GET", "clusters")
            await link.admin("PUT", f"tenants/{tenant}", {"allowedClusters": clusters})
        if await link.find(path) is None:
            await link.admin("PUT", path)
        quorums = {"bookkeeperWriteQuorum": kept.write_quorum, "bookkeeperAckQuorum": kept.ack_quorum}
        policy = {"bookkeeperEnsemble": kept.ensemble_size, **quorums, "managedLedgerMaxMarkDeleteRate": 1.0}
        await link.admin("POST", f"{path}/persistence", policy)
        await link.admin("POST", f"{path}/deduplication", kept.deduplication_enabled)

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create a topic; with one partition, one that is not partitioned."""
        if self.settings.client.namespace_prefix:
            self._preparing = self._preparing or asyncio.create_task(self._prepare_namespace())
            await self._preparing
        path = f"{self._domain}/{self._namespace}/{topic}"
        self._paths[topic] = f"{path}/partitions" if partitions > 1 else path
        await self._link.admin("PUT", self._paths[topic], partitions if partitions > 1 else None)
        await self._ask_for_copies(path)

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:
        """Look up a topic of the namespace, which unlike a client's lookup does not create it."""
        path = f"{self._domain}/{self._namespace}/{topic}"
        partitions: int = (await self._link.find(f"{path}/partitions") or {}).get("partitions", 0)
        if not partitions and await self._link.find(f"{path}/subscriptions") is None:
            raise no_such_topic(f"{self._namespace}/{topic}")
        self._existing[topic] = from_start
        await self._ask_for_copies(path)
        return partitions or 1

    async def _ask_for_copies(self, path: str) -> None:
        if self.durability.copies is None:
            with suppress(OMSRuntimeException, KeyError, TypeError):
                told = await self._link.admin("GET", f"{path}/persistence?applied=true")
                numbers = (told[f"bookkeeper{name}"] for name in ("Ensemble", "WriteQuorum", "AckQuorum"))
                self.durability = _durability(*numbers)

    async def create_producer(self, topic: str) -> Send:
        """Create a producer."""
        keys, loop = self.settings.producer, asyncio.get_running_loop()
        limit = 0 if keys.block_if_queue_full else keys.pending_queue_size
        producer = await self._link.call(
            self._link.client.create_producer,
            f"{self._domain}://{self._namespace}/{topic}",
            batching_enabled=self._batches,
            batching_max_publish_delay_ms=keys.batching_max_publish_delay_ms,
            batching_max_allowed_size_in_bytes=keys.batching_max_bytes,
            batching_max_messages=2**31 - 1,
            batching_type=getattr(
                pulsar.BatchingType,
                "KeyBased" if self.settings.consumer.subscription_type == "Key_Shared" else "Default",
            ),
            max_pending_messages=limit,
            max_pending_messages_across_partitions=2**31 - 1 if limit else 0,
        )
        self._producers.setdefault(topic, []).append(producer)

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            done, size, results = asyncio.Event(), len(bodies), list[Any]()

            def answered(result: Any, _id: object) -> None:
                results.append(result)
                if len(results) == size:
                    call_in(loop, done.set)  # never raises, which in the client's thread would end the process

            for body, key in zip_longest(bodies, keys or ()):
                producer.send_async(body, answered, None, key)
            await done.wait()
            if failures := set(results) - {_OK}:
                raise translate_error(failures.pop())

        return send

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Subscribe to each partition."""
        link, keys = self._link, self.settings.consumer
        if topic in self._existing:
            self._subscriptions_to_delete.add(f"{self._domain}/{self._namespace}/{topic}/subscription/{subscription}")
        start = pulsar.InitialPosition.Earliest if self._existing.get(topic, True) else pulsar.InitialPosition.Latest
        subscribe = partial(
            link.call,
            link.client.subscribe,
            subscription_name=subscription,
            consumer_type=getattr(pulsar.ConsumerType, keys.subscription_type.replace("_", "")),
            receiver_queue_size=keys.receiver_queue_size,
            initial_position=start,
        )
        names = await link.call(link.client.get_topic_partitions, f"{self._domain}://{self._namespace}/{topic}")
        return self._deliveries(await asyncio.gather(*map(subscribe, names)))

    async def _deliveries(self, consumers: Sequence[Any]) -> Deliveries:
        """Wait for a partition's first message by a callback, and take the rest on the loop. A listener would take the
        GIL for each message, and `batch_receive` would wait for more."""
        loop, inbox = asyncio.get_running_loop(), Inbox[tuple[int, Any, Any]]()
        cumulative = self.settings.consumer.subscription_type in ("Exclusive", "Failover")
        bindings = [consumer._consumer for consumer in consumers]  # the calls that pulsar.asyncio makes

        def ask(partition: int) -> None:
            bindings[partition].receive_async(lambda *given: call_in(loop, inbox.put, (partition, *given)))

        try:
            for partition in range(len(bindings)):
                ask(partition)
            while True:
                taken = {at: _take(bindings[at], result, first) for at, result, first in await inbox.take()}
                yield {partition: [each.data() for each in messages] for partition, messages in taken.items()}
                for partition, messages in taken.items():
                    if cumulative:
                        bindings[partition].acknowledge_cumulative(messages[-1])
                    else:
                        for message in messages:
                            bindings[partition].acknowledge(message)
                    ask(partition)
        finally:
            await asyncio.gather(*map(self._link.release, consumers))

    async def delete_topic(self, topic: str) -> None:
        """Delete a topic with its subscriptions."""
        await asyncio.gather(*map(self._link.release, self._producers.pop(topic, ())))  # or they would bring it back
        if topic in self._paths:
            with suppress(OMSDestinationException):
                await self._link.admin("DELETE", f"{self._paths[topic]}?force=true")

    async def close(self) -> None:
        """Delete its subscriptions of existing topics, and disconnect."""
        if self._opened is None:
            return
        try:
            for path in self._subscriptions_to_delete:
                with suppress(OMSDestinationException):
                    await self._link.admin("DELETE", f"{path}?force=true")
        finally:
            await self._opened.close()


def _take(binding: Any, result: Any, first: Any) -> list[Any]:
    """The first message of a partition, and those behind it in the receiver queue."""
    if result != _OK:
        raise translate_error(result)
    messages = [first]
    with suppress(pulsar.Timeout):
        for _ in range(BATCH - 1):
            messages.append(binding.receive(0))  # noqa: PERF401 - an exception ends it
    return messages


def _durability(ensemble: int, copies: int, quorum: int) -> Durability:
    """The durability of a namespace, from its numbers of copies. Clients cannot see whether bookies sync."""
    settings = {"ensembleSize": str(ensemble), "writeQuorum": str(copies), "ackQuorum": str(quorum)}
    return Durability(copies=copies, quorum=quorum, settings=settings)


def _account(keys: AuthenticationKeys) -> dict[str, Any]:
    """The credentials of a Java authentication plugin, as attributes of `connect`."""
    plugin, key = keys.plugin.rpartition(".")[2], "client.authentication"
    if plugin == "AuthenticationToken" and keys.data.startswith("file:"):
        try:
            return {"ACCOUNT_KEY": Path(path_of(keys.data).removeprefix("file:")).read_text("utf-8")}
        except (OSError, ValueError) as cause:
            raise bad_value(f"{key}.data", f"its file cannot be read: {cause}", "Name a token's file") from None
    if plugin == "AuthenticationToken":
        return {"ACCOUNT_KEY": keys.data.removeprefix("token:")}
    if plugin == "AuthenticationTls":
        files = dict(pair.strip().partition(":")[::2] for pair in keys.data.split(","))
        if "tlsCertFile" not in files:
            raise bad_value(f"{key}.data", "it names no certificate", "Write tlsCertFile:PATH,tlsKeyFile:PATH")
        return {"TLS_CERTIFICATE": files["tlsCertFile"], "TLS_KEY": files.get("tlsKeyFile")}
    if plugin:
        step = "Use AuthenticationToken or AuthenticationTls, or `url` with OAUTH2 in `attributes`"
        raise bad_value(f"{key}.plugin", f"{plugin} is not supported", step)
    return {}
