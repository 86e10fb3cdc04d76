"""Metrics of a running node, read by Prometheus' own parser."""

import asyncio
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families as parse

import openmessaging as oms
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.server.node import Node
from tests.servers import config_of, memory
from tests.waiting import PATIENCE, until_async

Values = dict[tuple[str, ...], float]


async def read(node: Node) -> Values:
    """Values by name and the values of the labels."""
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in parse(await node.metrics.text())
        for sample in family.samples
    }


def group(values: Values, name: str, queue: str = "default://orders", of: str = "g") -> float:
    return values[f"oms_group_{name}", queue, of]


def run(url: str, work, **sections) -> None:
    async def whole() -> None:
        node = Node(config_of(url, **sections))
        await node.start()
        try:
            assert node.url is not None
            async with oms.connect(node.url) as access_point:
                await work(node, access_point)
        finally:
            await node.close()

    asyncio.run(asyncio.wait_for(whole(), PATIENCE))


def test_sends_and_receives_are_counted(tmp_path: Path) -> None:
    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            await producer.send([producer.create_message("orders", b"x") for _ in range(5)])
            await producer.send(producer.create_message("orders", b"x", delay=3600))
        backoff = oms.Backoff(initial=0.0, max_delivery=2)
        async with access_point.create_pull_consumer("orders", group="g", backoff=backoff, prefetch=1) as consumer:
            for _ in range(2):
                message = await consumer.receive(timeout=PATIENCE)
                await message.ack()
            for _ in range(2):  # the same twice, then it is dead
                message = await consumer.receive(timeout=PATIENCE)
                await message.nack()
            message = await consumer.receive(timeout=PATIENCE)
            await consumer.flush()
            values = await read(node)
        assert values["oms_queue_messages", "default://orders"] == 5
        assert values["oms_queue_delayed_messages", "default://orders"] == 1
        assert values["oms_queue_stored_messages_total", "default://orders"] == 5
        assert values["oms_queue_messages", "default://orders.g.dead-letter"] == 1
        assert [group(values, f"{name}_messages") for name in ("lag", "in_flight", "retrying")] == [2, 1, 0]
        counted = ("received_messages", "redelivered_messages", "acknowledged_messages", "dead_letters")
        assert [group(values, f"{name}_total") for name in counted] == [5, 1, 2, 1]
        assert 0 < group(values, "oldest_message_age_seconds") < 30
        assert values["oms_connections", "native"] == 1
        assert values["oms_ready",] == 1
        assert values["oms_send_seconds_count",] == 2
        assert values["oms_sync_seconds_count",] >= 2
        assert values["oms_sync_seconds_sum",] > 0
        assert values["oms_store_bytes",] > 0
        assert values["oms_store_segments",] == 1
        assert values["oms_store_disk_free_bytes",] > 0
        assert values["process_resident_memory_bytes",] > 1 << 20

    run(str(tmp_path / "store"), work)


def test_consumers_are_counted_while_they_are_connected() -> None:
    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        async with access_point.create_pull_consumer("orders", group="g") as consumer:
            await consumer.receive(timeout=0)
            async with oms.connect(node.url) as other, other.create_pull_consumer("orders", group="g") as second:
                await second.receive(timeout=0)
                assert group(await read(node), "consumers") == 2
            await until_async(lambda: read(node), lambda values: group(values, "consumers") == 1)

    run(memory(), work)


def test_the_books_balance_and_survive_a_restart(tmp_path: Path) -> None:
    def check(values: Values) -> None:
        names = ("accepted_messages_total", "settled_messages_total", "dead_letters_total", "waiting_messages")
        assert [values[f"oms_queue_{name}", "default://orders"] for name in names] == [6, 1, 1, 1]
        assert values["oms_queue_dropped_messages_total", "default://orders", "purged"] == 3
        assert values["oms_queue_dropped_messages_total", "default://orders", "retention"] == 0

        names = ("accepted_messages_total", "acknowledged_messages_total", "dead_letters_total", "lag_messages")
        assert [group(values, name) for name in names] == [6, 1, 1, 1]
        assert values["oms_group_dropped_messages_total", "default://orders", "g", "purged"] == 3

    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        for _ in range(5):
            await access_point.send("orders", b"x")
        async with access_point.create_pull_consumer("orders", group="g", prefetch=1) as consumer:
            await (await consumer.receive(timeout=PATIENCE)).ack()
            await (await consumer.receive(timeout=PATIENCE)).reject()

        await access_point.resource_manager().purge_queue("orders")
        await access_point.send("orders", b"x")
        check(await read(node))

    async def look(node: Node, access_point: oms.AccessPoint) -> None:
        before = await read(node)
        check(before)

        await access_point.resource_manager().delete_group("orders", "g")
        after = await read(node)
        counters = [key for key in before if key[0].startswith("oms_queue_") and key[0].endswith("_total")]
        assert [key for key in counters if after[key] != before[key]] == []

    run(str(tmp_path / "store"), work)
    run(str(tmp_path / "store"), look)


def test_limits_their_use_and_their_refusals() -> None:
    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        manager = access_point.resource_manager()
        await manager.create_namespace("hr", max_backlog=3)
        await manager.create_queue("hr://small", max_backlog=2, max_backlog_bytes=9000)
        for queue in ("hr://small", "hr://small", "hr://other"):
            await access_point.send(queue, b"x")
        for queue in ("hr://small", "hr://other", "hr://other"):
            with pytest.raises(OMSRuntimeException, match="is full"):
                await access_point.send(queue, b"x")

        values = await read(node)
        names = ("backlog_messages", "max_backlog_messages", "refused_messages_total")
        assert [values[f"oms_queue_{name}", "hr://small"] for name in names] == [2, 2, 1]
        assert [values[f"oms_namespace_{name}", "hr"] for name in names] == [3, 3, 2]

        assert values["oms_queue_max_backlog_bytes", "hr://small"] == 9000
        assert values["oms_namespace_backlog_bytes", "hr"] == (await manager.describe_namespace("hr")).backlog.bytes
        assert ("oms_queue_max_backlog_messages", "hr://other") not in values

    run(memory(), work)


def test_errors_are_counted_by_code() -> None:
    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        for _ in range(2):
            with pytest.raises(OMSRuntimeException):
                await access_point.resource_manager().describe_queue("nowhere")
        assert (await read(node))["oms_errors_total", "1404"] == 2

    run(memory(), work)


def test_names_are_bounded() -> None:
    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            for number in range(4):
                await producer.send(producer.create_message(f"q{number}", b"x"))
        for number in range(4):
            async with access_point.create_pull_consumer(f"q{number}", group=f"g{number}") as consumer:
                message = await consumer.receive(timeout=PATIENCE)
                if number != 3:
                    await message.ack()
                await consumer.flush()
        async with (
            access_point.create_pull_consumer("q0", group="a", broadcast=True) as one,
            access_point.create_pull_consumer("q0", group="b", broadcast=True) as another,
        ):
            assert await one.receive(timeout=PATIENCE)
            assert await another.receive(timeout=PATIENCE)
            values = await read(node)
        queues = {labels[1]: value for labels, value in values.items() if labels[0] == "oms_queue_messages"}
        assert queues == {"default://q0": 1, "default://q1": 1, "(others)": 2}
        lags = {labels[1:]: value for labels, value in values.items() if labels[0] == "oms_group_lag_messages"}
        broadcast = ("default://q0", "(broadcast)")
        named = {("default://q0", "g0"): 0, ("default://q1", "g1"): 0}
        assert lags == {**named, ("(others)", "(others)"): 1, broadcast: 2}
        manager = access_point.resource_manager()
        await manager.delete_queue("q1")
        values = await read(node)
        assert ("oms_group_lag_messages", "default://q1", "g1") not in values
        assert values["oms_groups",] == 3

    run(memory(), work, metrics={"max_series": 2})


def test_counters_never_fall() -> None:
    """Consumers of broadcasts leave, queues are deleted, and others take their names' places."""

    async def work(node: Node, access_point: oms.AccessPoint) -> None:
        async with access_point.create_producer() as producer:
            for number in range(4):
                await producer.send(producer.create_message(f"q{number}", b"x"))
            for number in range(3):
                async with access_point.create_pull_consumer(f"q{number}", group="g") as consumer:
                    await (await consumer.receive(timeout=PATIENCE)).ack()
        before: Values = {}

        async def look() -> None:
            values = await read(node)
            fallen = {
                key for key, value in before.items() if key[0].endswith("_total") and value > values.get(key, value)
            }
            assert not fallen
            before.update(values)

        for _ in range(2):
            async with access_point.create_pull_consumer("q3", group="a", broadcast=True) as consumer:
                assert await consumer.receive(timeout=PATIENCE)
                await look()
            await look()
        async with access_point.create_pull_consumer("q3", group="b", broadcast=True) as consumer:
            assert await consumer.receive(timeout=PATIENCE)
        await look()
        assert group(before, "received_messages_total", "default://q3", "(broadcast)") == 3
        for name in ("q2", "q0", "q1", "q3"):
            await access_point.resource_manager().delete_queue(name)
            await look()
        assert group(before, "received_messages_total", "(others)", "(others)") == 2
        assert ("oms_group_received_messages_total", "default://q3", "(broadcast)") not in await read(node)

    run(memory(), work, metrics={"max_series": 1})
