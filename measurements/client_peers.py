"""The clients and listeners that `measurements.ordinary_clients` compares.

Each runs in a process of its own, with the arguments `NAME URL PORT COUNT`, and prints its CPU microseconds a message.
"""

import asyncio
import secrets
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from measurements.common import BATCH, run

BODY = b"x" * 1024
PROPERTIES = {"type": "order.created", "traceparent": f"00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-01"}
KEYS = [f"customer-{number}" for number in range(BATCH)]
QUEUE = f"bench-{secrets.token_hex(4)}"
GROUP = "readers"
WARM_UP = 2 * BATCH
"""The messages that are sent and received before the clock starts."""


class Address(NamedTuple):
    """A server, as this library names it and as other clients do."""

    url: str
    port: int


class Client(NamedTuple):
    """Sends one batch of messages, and receives and acknowledges up to as many. `receive` returns their number."""

    send: Callable[[], Awaitable[None]]
    receive: Callable[[], Awaitable[int]]


def use(body: bytes, key: str, kind: str) -> None:
    """Look at what a program would read of a message."""
    if len(body) != len(BODY) or not key or kind != PROPERTIES["type"]:
        raise SystemExit(f"a message has changed: {len(body)} bytes, the key {key!r}, the type {kind!r}")


# ---- clients ---------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def openmessaging(address: Address) -> AsyncIterator[Client]:
    import openmessaging as oms

    async with oms.connect(address.url) as mq, mq.create_producer() as producer:
        await mq.resource_manager().create_queue(QUEUE, partitions=1)

        async def send() -> None:
            messages = (producer.create_message(QUEUE, BODY, key=key, properties=PROPERTIES) for key in KEYS)
            for confirmation in list(map(producer.send_async, messages)):
                await confirmation

        async def receive() -> int:
            messages = await consumer.batch_receive(BATCH)
            for message in messages:
                use(message.data, message.key, message.properties["type"])
            await consumer.ack(messages)
            return len(messages)

        async with mq.create_pull_consumer(QUEUE, GROUP, start="earliest") as consumer:
            yield Client(send, receive)


@asynccontextmanager
async def redis_py(address: Address, *, in_batches: bool = True) -> AsyncIterator[Client]:
    from redis.asyncio import Redis

    async with Redis(host="127.0.0.1", port=address.port, protocol=2) as client:
        await client.xgroup_create(QUEUE, GROUP, "0", mkstream=True)

        async def send() -> None:
            if not in_batches:
                for key in KEYS:
                    await client.xadd(QUEUE, {"body": BODY, "key": key, **PROPERTIES})
                return

            pipeline = client.pipeline(transaction=False)
            for key in KEYS:
                pipeline.xadd(QUEUE, {"body": BODY, "key": key, **PROPERTIES})
            await pipeline.execute()

        async def receive() -> int:
            [(_, entries)] = await client.xreadgroup(GROUP, "one", {QUEUE: ">"}, count=BATCH)
            for entry, fields in entries:
                use(fields[b"body"], fields[b"key"].decode(), fields[b"type"].decode())
                if not in_batches:
                    await client.xack(QUEUE, GROUP, entry)

            if in_batches:
                await client.xack(QUEUE, GROUP, *[entry for entry, _ in entries])
            return len(entries)

        yield Client(send, receive)


def redis_py_singly(address: Address) -> Any:
    return redis_py(address, in_batches=False)


@asynccontextmanager
async def confluent_kafka(address: Address) -> AsyncIterator[Client]:
    from confluent_kafka import Consumer, KafkaException, Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    server = {"bootstrap.servers": f"127.0.0.1:{address.port}", "log_level": 0}
    admin = AdminClient(server)
    await asyncio.wrap_future(admin.create_topics([NewTopic(QUEUE, 1, 1)])[QUEUE])

    def fail(error: object, _message: object) -> None:
        raise KafkaException(error)

    producer = Producer({**server, "enable.idempotence": True, "delivery.report.only.error": True, "on_delivery": fail})
    consumer = Consumer({**server, "group.id": QUEUE, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([QUEUE])
    headers = list(PROPERTIES.items())

    async def send() -> None:
        for key in KEYS:
            producer.produce(QUEUE, BODY, key, headers=headers)
        producer.flush()

    async def receive() -> int:
        messages = consumer.consume(BATCH, 1.0)
        for message in messages:
            use(message.value(), message.key().decode(), dict(message.headers())["type"].decode())
        if messages:
            consumer.commit(asynchronous=True)
        return len(messages)

    try:
        yield Client(send, receive)
    finally:
        consumer.close()


@asynccontextmanager
async def nats_py(address: Address) -> AsyncIterator[Client]:
    from nats import connect

    async with await connect(f"nats://127.0.0.1:{address.port}") as client:
        stream = client.jetstream()
        await stream.add_stream(name=QUEUE, subjects=[QUEUE])
        subscription = await stream.pull_subscribe(QUEUE, GROUP)

        async def send() -> None:
            confirmations = [
                await stream.publish_async(QUEUE, BODY, headers={"key": key, **PROPERTIES}) for key in KEYS
            ]
            for confirmation in confirmations:
                await confirmation

        async def receive() -> int:
            messages = await subscription.fetch(BATCH)
            for message in messages:
                use(message.data, message.headers["key"], message.headers["type"])
                await message.ack()
            return len(messages)

        yield Client(send, receive)


@asynccontextmanager
async def aio_pika(address: Address) -> AsyncIterator[Client]:
    from aio_pika import DeliveryMode, Message, connect

    async with await connect(f"amqp://guest:guest@127.0.0.1:{address.port}/") as connection:
        channel = await connection.channel(publisher_confirms=True)
        await channel.set_qos(2 * BATCH)
        queue = await channel.declare_queue(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})

        def publish(key: str) -> Awaitable[object]:
            message = Message(BODY, headers={"key": key, **PROPERTIES}, delivery_mode=DeliveryMode.PERSISTENT)
            return channel.default_exchange.publish(message, QUEUE)

        async def send() -> None:
            await asyncio.gather(*map(publish, KEYS))

        async def receive() -> int:
            for _ in range(BATCH):
                message = await anext(deliveries)
                use(message.body, message.headers["key"], message.headers["type"])
            await message.ack(multiple=True)
            return BATCH

        async with queue.iterator() as deliveries:
            yield Client(send, receive)


async def send_and_receive(client: Client, count: int) -> float:
    """Return the CPU seconds in which a number of messages are sent, and then received."""
    began = time.process_time()
    for _ in range(count // BATCH):
        await client.send()
    while count > 0:
        count -= await client.receive()
    return time.process_time() - began


# ---- listeners -------------------------------------------------------------------------------------------------------


class Calls:
    """Counts the calls of a listener, and takes the CPU time of those that follow the warm-up."""

    def __init__(self, count: int) -> None:
        self._loop = asyncio.get_running_loop()
        self._count = count
        self._made = 0
        self._began = 0.0
        self.cpu_seconds: asyncio.Future[float] = self._loop.create_future()

    def add(self) -> None:
        self._made += 1
        if self._made == WARM_UP:
            self._began = time.process_time()
        elif self._made == WARM_UP + self._count:
            self._loop.call_soon_threadsafe(self.cpu_seconds.set_result, time.process_time() - self._began)

    def listener(self, *, is_async: bool) -> Callable[[bytes], object]:
        def handle(body: bytes) -> None:
            self.add()

        async def handle_async(body: bytes) -> None:
            self.add()

        return handle_async if is_async else handle


async def our_listener(address: Address, count: int, *, is_async: bool) -> float:
    import openmessaging as oms

    async with openmessaging(address) as client:
        for _ in range((WARM_UP + count) // BATCH):
            await client.send()

    calls = Calls(count)
    app = oms.App(address.url)
    app.listener(QUEUE, group="listeners", start="earliest")(calls.listener(is_async=is_async))
    async with app:
        return await calls.cpu_seconds


async def faststream_listener(address: Address, count: int, *, is_async: bool) -> float:
    calls = Calls(count)
    listener = calls.listener(is_async=is_async)

    if address.url.startswith("oms:redis:"):
        from faststream.redis import RedisBroker, StreamSub

        async with redis_py(address):  # It creates the group, at the start of the stream.
            broker = RedisBroker(f"redis://127.0.0.1:{address.port}", logger=None)
        broker.subscriber(stream=StreamSub(QUEUE, group=GROUP, consumer="one", max_records=BATCH))(listener)

        await broker.connect()
        for _ in range(WARM_UP + count):
            await broker.publish(BODY, stream=QUEUE, headers=PROPERTIES)
    else:
        from faststream.kafka import KafkaBroker

        async with confluent_kafka(address) as client:
            for _ in range((WARM_UP + count) // BATCH):
                await client.send()

        broker = KafkaBroker(f"127.0.0.1:{address.port}", logger=None)
        broker.subscriber(QUEUE, group_id=f"{QUEUE}-listeners", auto_offset_reset="earliest")(listener)

    await broker.start()
    try:
        return await calls.cpu_seconds
    finally:
        await broker.stop()


CLIENTS = {
    each.__name__: each for each in (openmessaging, redis_py, redis_py_singly, confluent_kafka, nats_py, aio_pika)
}
LISTENERS = {each.__name__: each for each in (our_listener, faststream_listener)}


async def cpu_seconds(name: str, address: Address, count: int) -> float:
    """Measure a client, or a listener whose name is followed by ` def` or ` async def`."""
    name, _, form = name.partition(" ")
    if form:
        return await LISTENERS[name](address, count, is_async=form == "async def")

    async with CLIENTS[name](address) as client:
        await send_and_receive(client, WARM_UP)
        return await send_and_receive(client, count)


if __name__ == "__main__":
    contender, url, port, messages = sys.argv[1:]
    print(run(cpu_seconds(contender, Address(url, int(port)), int(messages))) / int(messages) * 1e6)
