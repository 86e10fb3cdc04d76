"""Sending and receiving go on after a failure of the tasks and threads that serve a driver's connections."""

import asyncio

import pytest

import openmessaging as oms
from openmessaging.system import supervisor
from tests.servers import serving
from tests.supervision.drivers.steps import on, pass_message, take
from tests.supervision.faults import ALWAYS
from tests.waiting import PATIENCE, calls_of, until_async


@pytest.mark.parametrize(
    ("name", "at"),
    [
        on("redis", "redis-idle-watcher", "read"),
        on("postgresql", "queue-poller", None),
        on("postgresql", "postgresql-session", None),
        on("mosquitto", "mqtt-keep-alive", None),
        on("artemis", "amqp-keep-alive", None),
        on("kafka", "kafka-feed", "poll"),
        on("rocketmq", "rocketmq-telemetry", None),
    ],
)
async def test_a_waiting_consumer_gets_the_next_message(faults, mq, queue, name, at):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        await pass_message(mq, consumer, queue, "before")
        receiving = asyncio.create_task(take(consumer))
        await faults.inject(name, at=at).struck_async()

        await mq.send(queue, "after")
        assert (await receiving).text == "after"


@pytest.mark.parametrize(
    ("name", "step"),
    [
        on("postgresql", "postgresql-cleaner", "_clean"),
        on("kafka", "kafka-topic-watcher", "are_current"),
        on("pulsar", "pulsar-partition-watcher", "look_up"),
        on("rocketmq", "rocketmq-heartbeat", "call"),
        on("rocketmq", "rocketmq-route-watcher", "follow"),
    ],
)
async def test_periodic_work_gets_to_its_next_step_and_is_reported_if_it_keeps_failing(faults, mq, queue, name, step):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        await faults.inject(name).struck_async()
        in_step = faults.inject(name, at=step)
        await pass_message(mq, consumer, queue, "before")
        await in_step.struck_async()

        faults.inject(name, times=ALWAYS)
        assert name in (await until_async(supervisor.problems))[0]
        await pass_message(mq, consumer, queue, "after")

    await until_async(lambda: not supervisor.problems())


@pytest.mark.system("postgresql")
async def test_a_failed_postgresql_sender_fails_only_the_send_in_hand(faults, mq, queue):
    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        fault = faults.inject("postgresql-sender")
        with pytest.raises(oms.OMSRuntimeException, match="InjectedError"):
            await mq.send(f"{queue}-other", "in hand")

        await fault.struck_async()
        await pass_message(mq, consumer, queue, "after")


@pytest.mark.system("postgresql")
async def test_postgresql_statements_still_time_out(faults, mq):
    async with mq:
        pool = (await mq.get_driver())._pool
        await pool.query("SELECT 1")
        await faults.inject("postgresql-timeouts").struck_async()

        pool.timeout = 1.0
        with pytest.raises(oms.OMSRuntimeException, match="no answer within"):
            await pool.query("SELECT pg_sleep(20)", repeat=False)


@pytest.mark.system("mosquitto")
async def test_mqtt_connects_again_after_a_failure_while_connecting(faults, server, mq, queue):
    async with mq:
        await mq.get_driver()
        fault = faults.inject("mqtt-keep-alive", at="_connect_to")
        server.kill()
        try:
            await fault.struck_async()
        finally:
            await asyncio.to_thread(server.start)

        async with mq.create_pull_consumer(queue, group=queue) as consumer:
            await pass_message(mq, consumer, queue, "after")


@pytest.mark.system("rabbitmq")
async def test_a_rabbitmq_mailbox_is_opened_again(faults, mq, queue):
    async with mq, mq.create_service(queue, lambda request: request.data.upper()), mq.create_producer() as producer:
        await faults.inject("rabbitmq-mailbox").struck_async()

        await until_async(lambda: producer.services(queue))
        reply = await producer.request(producer.create_message(queue, b"hi"), timeout=PATIENCE)
        assert reply.data == b"HI"


@pytest.mark.system("kafka")
async def test_kafka_sends_are_still_confirmed(faults, mq, queue):
    async with mq:
        fault = faults.inject("kafka-reports", at="poll")
        assert (await mq.send(queue, "during")).offset == 0

        await fault.struck_async()
        assert (await mq.send(queue, "after")).offset == 1


@pytest.mark.system("kafka")
async def test_the_sends_of_a_replaced_kafka_producer_are_still_confirmed(faults, mq, queue):
    from openmessaging.drivers.kafka.sender import Sender  # It needs Kafka's client.

    async with mq:
        with calls_of(Sender, "send") as sends:
            await mq.send(queue, "before")
        sender = sends.call_args.args[0]
        fault = faults.inject("kafka-last-reports", at="flush")

        listen_later = sender._listen_later

        def replace_busy_producer():  # The driver does that after a fatal error.
            if sender._flying:
                sender._listen_later = listen_later
                sender._succeed(sender._producers[0])
            listen_later()

        sender._listen_later = replace_busy_producer
        assert (await mq.send(queue, "in flight")).offset == 1
        await fault.struck_async()


@pytest.mark.parametrize(("name", "at"), [on("kafka", "kafka-group", "_poll"), on("rocketmq", "rocketmq-poll", None)])
async def test_a_listener_reports_the_failure_and_goes_on(faults, mq, queue, caplog, name, at):
    received = []
    async with mq, mq.create_push_consumer(group=queue, invisible_time=10) as consumer:
        await consumer.bind_queue(queue, lambda message, _: received.append(message.text))
        await faults.inject(name, at=at).struck_async()
        await until_async(lambda: any("InjectedError" in message for message in caplog.messages))

        await mq.send(queue, "after")
        assert await until_async(lambda: received) == ["after"]


@pytest.mark.system("rocketmq")
async def test_rocketmq_requests_go_over_a_new_connection(faults, mq, queue):
    async with mq:
        fault = faults.inject("rocketmq-responses", times=2)
        await mq.resource_manager().create_queue(queue, partitions=2)

        await fault.struck_async(2)
        assert (await mq.resource_manager().describe_queue(queue)).partitions == 2


async def test_an_http_tunnel_is_replaced(faults, tmp_path, queue):
    with serving(f"oms:embedded://{tmp_path}/store", http={"listen": "127.0.0.1:0"}) as server:
        mq = oms.connect(f"oms:http://127.0.0.1:{server.node.http.port}/test")
        async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
            await faults.inject("http-tunnel").struck_async()
            await pass_message(mq, consumer, queue, "after")


async def test_a_rotated_kafka_key_is_still_read(faults, kafka_server):
    from tests.drivers.kafka.managed import ConfluentCloud, gateway  # It needs Kafka's client.

    service = ConfluentCloud()
    attributes = {"ACCOUNT_KEY": lambda: service.key, "OPERATION_TIMEOUT": 60_000}
    with gateway(kafka_server, service) as address:
        async with oms.connect(f"kafka://{service.account}@{address}", attributes) as mq:
            before = await mq.send("rotation", "before")
            await faults.inject("kafka-login-watcher").struck_async()

            service.key = "rotated"
            assert (await mq.send("rotation", "after")).offset == before.offset + 1


@pytest.mark.system("kafka")
async def test_a_large_retry_is_still_read_again_from_kafka(faults, mq, queue, monkeypatch):
    monkeypatch.setattr("openmessaging.drivers.kafka.source.MAX_BYTES", 0)
    body = "large" * 1000

    async with mq, mq.create_pull_consumer(queue, group=queue) as consumer:
        await mq.send(queue, body)
        fault = faults.inject("kafka-retry-reader", at="records")
        await (await take(consumer)).nack(0.1)

        again = await take(consumer)
        await fault.struck_async()
        assert (again.text, again.delivery_count) == (body, 2)
