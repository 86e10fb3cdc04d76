"""RocketMQ 5 through rocketmq-python-client, with a gRPC call to a proxy for each batch.

The client's `send` and `ack` take one message, so batches are requests on its connection.
A partition is a message queue, and a subscription is a consumer group. Both are made through the name server.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import version
from typing import Annotated, Any, Literal

import msgspec
from rocketmq import ClientConfiguration, Credentials, FilterExpression, Producer, SimpleConsumer
from rocketmq.grpc_protocol import AckMessageRequest, Encoding, MessageType, SendMessageRequest
from rocketmq.v5.client.balancer import QueueSelector
from rocketmq.v5.util import MessageIdCodec, MessagingResultChecker, Misc

from openmessaging.benchmark.driver import Deliveries, Driver, Durability, Send, Settings
from openmessaging.benchmark.drivers.batching import Pattern, batched, pattern_of
from openmessaging.benchmark.drivers.sharing import warn_once
from openmessaging.benchmark.drivers.urls import place_at, place_of
from openmessaging.benchmark.files import bad_value
from openmessaging.benchmark.workload import Workload
from openmessaging.drivers.connecting import Servers, flag
from openmessaging.drivers.rocketmq.accounts import Account
from openmessaging.drivers.rocketmq.admin import TopicAdmin, TopicSettings
from openmessaging.drivers.rocketmq.factory import CONNECT_TIMEOUT, brokers_at, shared_settings
from openmessaging.drivers.rocketmq.groups import Groups
from openmessaging.drivers.rocketmq.remoting import NO_TOPIC
from openmessaging.model.access_point import DEFAULT_PORTS
from openmessaging.model.errors import Code, error
from openmessaging.system.loops import shielded
from openmessaging.system.threads import in_thread

BATCH = 32
"""The most messages that a proxy returns at once."""
IN_FLIGHT = 4
"""A producer's calls at once. Sends that arrive meanwhile share the next."""
POLL_SECONDS = 5
"""The shortest long poll that a proxy allows."""
INVISIBLE_SECONDS = 30
REQUEST_SECONDS = 20
_MAKE_GROUP, _GROUPS_OF_TOPIC = 200, 300
_SYNC: dict[str, Literal["always", "later", "unknown"]] = {"SYNC_FLUSH": "always", "ASYNC_FLUSH": "later"}
_ONLY_JAVA = (
    "vip_channel_enabled",
    "max_message_size",
    "compress_msg_body_over_howmuch",
    "batch_cq",
    "auto_batch",
    "batch_max_bytes",
    "batch_max_delay_ms",
    "total_batch_max_bytes",
)


class RocketmqSettings(Settings, frozen=True, rename="camel"):
    """The keys of the Java benchmark's two RocketMQ drivers."""

    namesrv_addr: str = ""
    grpc_endpoint: str = ""
    cluster_name: str = ""
    access_key: str = ""
    secret_key: str = ""
    admin_access_key: str = ""
    admin_secret_key: str = ""
    enable_backpressure: bool = False
    backpressure_concurrency: Annotated[int, msgspec.Meta(ge=1)] = 1024
    send_delay_msg: bool = False
    delay_time_in_sec: int = 0
    vip_channel_enabled: bool = False
    max_message_size: int = 0
    compress_msg_body_over_howmuch: int = 0
    batch_cq: bool = msgspec.field(default=False, name="batchCQ")
    auto_batch: bool = False
    batch_max_bytes: int = 0
    batch_max_delay_ms: int = 0
    total_batch_max_bytes: int = 0


class RocketmqDriver(Driver):
    """Producers and simple consumers on topics of the type NORMAL. Sends overlap, so the broker may reorder them."""

    settings_type = RocketmqSettings
    settings: RocketmqSettings

    def __init__(self, settings: RocketmqSettings) -> None:
        super().__init__(settings)
        own = {"namesrvAddr": settings.namesrv_addr, "grpcEndpoint": settings.grpc_endpoint}
        own |= {"accessKey": settings.access_key, "secretKey": settings.secret_key}
        if (place := place_of(settings, "rocketmq", ("name_server", "cluster", "broker_tls"), own)) is None:
            if not (proxies := settings.grpc_endpoint.replace(";", ",")):
                proxies = f"{settings.namesrv_addr.partition(';')[0].rpartition(':')[0]}:{DEFAULT_PORTS['rocketmq']}"
                self.warnings.append(f"the Python client needs a proxy and tries {proxies}; grpcEndpoint names another")
            implied = {"name_server": settings.namesrv_addr, "ACCOUNT_KEY": settings.secret_key}
            place = place_at(
                "grpcEndpoint" if settings.grpc_endpoint else "namesrvAddr", proxies, "rocketmq", {}, implied
            )
        where, attributes = place
        if name := next((each for each in ("TLS_AUTHORITY", "TLS_CERTIFICATE") if attributes.get(each)), None):
            step = "Use --client api; or set TLS, and name an authority in GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"
            raise bad_value(f"attributes.{name}", "rocketmq-python-client takes no certificates", step)
        self._servers = servers = Servers.of(where, attributes)
        user = servers.user or str(attributes.get("ACCOUNT_ID") or settings.access_key)
        self._credentials = Credentials(user, servers.key())
        admin = settings.admin_access_key or user
        account = Account(admin, lambda: settings.admin_secret_key or self._credentials.sk) if admin else None
        tls = servers.tls if flag(attributes, "broker_tls", True) else None
        cluster = str(attributes.get("cluster") or settings.cluster_name)
        brokers = brokers_at(attributes.get("name_server"), account, tls, cluster)
        if brokers is None:
            step = "Add it, as in rocketmq://HOST?name_server=HOST:9876"
            raise bad_value("attributes.name_server", "topics are created through a name server", step)
        self._brokers = brokers
        self._pattern = Pattern.SCHEDULED
        self._max_calls = settings.backpressure_concurrency if settings.enable_backpressure else IN_FLIGHT
        self._producers: list[Any] = []
        self._unanswered: set[asyncio.Future[Any]] = set()
        self.versions["rocketmq-python-client"] = version("rocketmq-python-client")
        for field in msgspec.structs.fields(settings):
            if field.name in _ONLY_JAVA and getattr(settings, field.name):
                self.warnings.append(f"{field.encode_name} has no effect: only the Java remoting client has it")
        if settings.send_delay_msg:
            self.warnings.append("sendDelayMsg and delayTimeInSec have no effect: messages are sent without a delay")

    def adapt_to_workload(self, workload: Workload) -> None:
        """Choose how sends are batched."""
        self._pattern = pattern_of(workload)

    def describe_client(self) -> dict[str, str]:
        """How it sends and receives."""
        return {"batches in flight": str(self._max_calls), "receive batch": str(BATCH)}

    async def open(self) -> None:
        """Check that a proxy listens, which the client would not, and read the brokers' settings."""
        host, port = self._servers.addresses[0]
        try:
            (await in_thread(socket.create_connection, (host, port), CONNECT_TIMEOUT)).close()
        except OSError as cause:
            step = "Start one (mqbroker --enable-proxy, or mqproxy), and give its address as grpcEndpoint or url"
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT, f"no proxy answers at {host}:{port}: {cause}", next_step=step
            ) from cause
        # The client names this machine by its route to a public address; without one it logs an error per message.
        Misc._Misc__LOCAL_IP = socket.gethostname()
        told = await shared_settings(self._brokers)
        shown: dict[str, str] = {name: told[name] for name in ("flushDiskType", "brokerRole") if name in told}
        alone = told.get("brokerRole") == "ASYNC_MASTER" and told.get("enableDLegerCommitLog") == "false"
        sync = _SYNC.get(told.get("flushDiskType", ""), "unknown")
        quorum = 1 if alone and told.get("enableControllerMode") != "true" else None
        self.durability = Durability(sync=sync, quorum=quorum, settings=shown)

    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create a topic, whose message queues are dealt out to the brokers."""
        await TopicAdmin(self._brokers).make(topic, partitions, TopicSettings("NORMAL"))

    async def _start(self, kind: Any, topic: str, *arguments: Any, **options: Any) -> Any:
        def start() -> Any:
            endpoints = ";".join(f"{host}:{port}" for host, port in self._servers.addresses)
            configuration = ClientConfiguration(endpoints, self._credentials, request_timeout=REQUEST_SECONDS)
            client = kind(configuration, *arguments, tls_enable=self._servers.tls is not None, **options)
            client.startup()
            routed = client.route_manager.update_topic_route(topic)  # or each later call would block to ask again
            # A proxy fails the polls of a client whose settings it has not read yet, and `startup` does not wait.
            if not (routed and client._init_settings_event.wait(REQUEST_SECONDS)):
                client.shutdown()
                step = "Check that it is a proxy's gRPC address, and the account; ~/logs/rocketmq_python has more"
                raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{endpoints} gives no route to {topic}", next_step=step)
            return client

        return await in_thread(start)

    async def create_producer(self, topic: str) -> Send:
        """Create a producer."""
        producer = await self._start(Producer, topic, (topic,))
        self._producers.append(producer)
        queues = QueueSelector.producer_queue_selector(producer._retrieve_topic_route_data(topic))

        def answered(answer: asyncio.Future[Any]) -> None:
            self._unanswered.discard(answer)
            if not answer.cancelled():
                answer.exception()  # so that it is not logged if its send was cancelled

        async def send(bodies: Sequence[bytes], keys: Sequence[str] | None) -> None:
            if keys is not None:
                warn_once(self.warnings, "keys go into RocketMQ's index, and do not choose the message queue")
            proxy, request = queues.select_next_queue().endpoints, _send_request(topic, bodies, keys)
            call = producer.rpc_client.send_message_async(proxy, request, producer.sign(), REQUEST_SECONDS)
            self._unanswered.add(answer := asyncio.wrap_future(call))
            answer.add_done_callback(answered)
            MessagingResultChecker.check((await shielded(answer)).status)

        return batched(send, self._pattern, self._max_calls)

    async def _finish_sends(self) -> None:
        """Wait for the answers to cancelled sends."""
        if self._unanswered:
            await asyncio.wait(self._unanswered)

    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Create the consumer group if it is new, and join it."""
        await self._brokers.ask_all(_MAKE_GROUP, {}, msgspec.json.encode({"groupName": subscription}))
        topics = {topic: FilterExpression()}
        return _deliveries(await self._start(SimpleConsumer, topic, subscription, topics, await_duration=POLL_SECONDS))

    async def delete_topic(self, topic: str) -> None:
        """Delete a topic with its consumer groups."""
        await self._finish_sends()  # or a late one could bring it back
        answers = await self._brokers.ask_all(_GROUPS_OF_TOPIC, {"topic": topic}, accept=(NO_TOPIC,))
        for group in {name for each in answers.values() if not each.code for name in each.json()["groupList"]}:
            await Groups(self._brokers, native_dead_letters=False).drop(group)
        await TopicAdmin(self._brokers).delete(topic)

    async def close(self) -> None:
        """Close the producers and the connections to the brokers."""
        self._brokers.close()
        await self._finish_sends()
        await asyncio.gather(*(in_thread(producer.shutdown) for producer in self._producers))


def _send_request(topic: str, bodies: Sequence[bytes], keys: Sequence[str] | None) -> Any:
    shared, request = SendMessageRequest().messages.add(), SendMessageRequest()
    new_id = MessageIdCodec().next_message_id
    shared.topic.name, properties = topic, shared.system_properties
    properties.message_type, properties.body_encoding = MessageType.NORMAL, Encoding.IDENTITY
    properties.born_timestamp.GetCurrentTime()
    for at, body in enumerate(bodies):
        shared.body, properties.message_id = body, new_id()
        if keys is not None:
            properties.keys[:] = [keys[at]]
        request.messages.append(shared)  # a copy
    return request


async def _acknowledge(consumer: Any, messages: Sequence[Any]) -> None:
    if not messages:
        return
    request = AckMessageRequest()
    request.group.name, request.topic.name = consumer.consumer_group, messages[0].topic
    for message in messages:
        request.entries.add(message_id=message.message_id, receipt_handle=message.receipt_handle)
    call = consumer.rpc_client.ack_message_async(messages[0].endpoints, request, consumer.sign(), REQUEST_SECONDS)
    MessagingResultChecker.check((await asyncio.wrap_future(call)).status)


async def _deliveries(consumer: Any) -> Deliveries:
    partitions: dict[tuple[str, ...], int] = {}
    acks: asyncio.Future[Any] = asyncio.gather()
    poll = asyncio.wrap_future(consumer.receive_async(BATCH, INVISIBLE_SECONDS))
    try:
        while True:
            await shielded(acks)
            messages = await shielded(poll)
            poll = asyncio.wrap_future(consumer.receive_async(BATCH, INVISIBLE_SECONDS))
            bodies: dict[int, list[bytes]] = {}
            for message in messages:
                queue = tuple(message.receipt_handle.split(" ")[5:7])  # the broker's name and the queue's id
                bodies.setdefault(partitions.setdefault(queue, len(partitions)), []).append(message.body)
            yield bodies
            acks = asyncio.ensure_future(_acknowledge(consumer, messages))
    finally:
        # A broker goes on with a cancelled poll, and would hide the next messages from the group.
        with suppress(Exception):
            for message in await poll:
                await in_thread(consumer.change_invisible_duration, message, 1)
        with suppress(Exception):
            await acks
        await in_thread(consumer.shutdown)
