"""Mirrors between systems: what comes is what was, also after a kill in the middle."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

import openmessaging as oms
import openmessaging.blocking as blocking
from openmessaging.mirror import Mirror, compare
from openmessaging.mirror.writer import Writer
from openmessaging.model.errors import (
    OMSMessageFormatException,
    OMSRuntimeException,
    OMSUnsupportException,
    unsupported,
)
from openmessaging.model.spi import Capability
from tests.drivers.full_queues import drain
from tests.mirror.flights import COUNT, access_point, fill, killed_in_the_middle, mirror
from tests.runtime.limited_driver import hide
from tests.servers import serving
from tests.waiting import until_async


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


async def compared(source: str, target: str) -> Any:
    async with access_point(source) as begin, access_point(target) as end:
        return await compare(begin, end, "flights")


def moved(source: str, target: str) -> None:
    """Mirror with a kill in the middle; afterwards nothing differs."""
    said = killed_in_the_middle(source, target, "state.json")
    assert asyncio.run(mirror(source, target, "state.json", lambda *_: None)) <= COUNT - said
    found = asyncio.run(compared(source, target))
    assert found.is_none, found
    assert found.source == found.target == COUNT
    assert asyncio.run(mirror(source, target, "state.json", lambda *_: None)) == 0


@pytest.mark.slow
def test_flights_through_three_systems_with_kills() -> None:
    """A store, a broker, a store, and a system that knows nothing of sends that are stored once."""
    fill("oms:embedded://./first")
    with serving("oms:memory:broker") as broker:
        moved("oms:embedded://./first", broker.url)
        moved(broker.url, "oms:embedded://./second")
    with blocking.connect("oms:sqlite://localhost/third", {"DRIVER_IMPL": "examples.sqlite_driver:driver"}) as third:
        third.resource_manager().create_queue("flights")
    moved("oms:embedded://./second", "oms:sqlite://localhost/third")
    moved("oms:sqlite://localhost/third", "oms:embedded://./fourth")
    found = asyncio.run(compared("oms:embedded://./first", "oms:embedded://./fourth"))
    assert found.is_none, found


async def following() -> None:
    async with access_point("oms:memory:from") as source, access_point("oms:memory:to") as target:
        moving = Mirror(source, target, name="m", state=Path("state.json"), follow=True)
        arrived = asyncio.Event()
        async with source.create_producer() as producer:
            await producer.send(producer.create_message("q", b"1"))
            plan = await moving.plan(["q"])
            running = asyncio.create_task(moving.run(plan, lambda *_: arrived.set()))
            for number in (2, 3):
                await asyncio.wait_for(arrived.wait(), 60)
                arrived.clear()
                await producer.send(producer.create_message("q", b"%d" % number, priority=number))
            async with target.create_pull_consumer("q") as consumer:
                found = [await consumer.receive(timeout=60) for _ in range(3)]
            assert sorted(m.data for m in found if m is not None) == [b"1", b"2", b"3"]
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running


def test_a_mirror_follows_new_messages_and_new_priority_partitions() -> None:
    asyncio.run(following())


async def consuming() -> None:
    """A source that cannot be read from a place: its messages are taken by a group, and acknowledged."""
    async with access_point("oms:memory:taken") as source, access_point("oms:memory:given") as target:
        async with source.create_producer() as producer:
            await producer.send([producer.create_message("q", b"%d" % n, message_key="k") for n in range(2_500)])
        hide(source, Capability.BROWSE)
        moving = Mirror(source, target, name="m", state=Path("state.json"))
        plan = await moving.plan()
        assert any("consumed" in loss for loss in plan.losses)
        assert await moving.run(plan, lambda *_: None) == 2_500
        assert await moving.run(plan, lambda *_: None) == 0
        assert (await source.resource_manager().describe_group("q", "mirror.m")).lag == 0
        with pytest.raises(OMSUnsupportException, match="diff"):
            await compare(source, target, "q")
        info = await target.resource_manager().describe_queue("q")
        assert (info.messages, info.partitions) == (2_500, 1)


def test_a_source_that_can_only_be_consumed() -> None:
    asyncio.run(consuming())


async def dying() -> None:
    """A mirror that died between storing and acknowledging: what comes again is not stored again."""
    async with access_point("oms:memory:died") as source, access_point("oms:memory:died-to") as target:
        async with source.create_producer() as producer:
            await producer.send([producer.create_message("q", b"%d" % n) for n in range(3_000)])
        hide(source, Capability.BROWSE)
        moving = Mirror(source, target, name="m", state=Path("state.json"))

        def die(_queue: str, _more: int) -> None:
            raise ConnectionError("killed")

        driver = await source.get_driver()
        subscribe = driver.subscribe

        async def losing(spec: Any) -> Any:
            subscription = await subscribe(spec)
            subscription.ack = lambda *_: None  # told to nobody
            return subscription

        driver.subscribe = losing  # type: ignore[method-assign]
        with pytest.raises(ConnectionError):
            await moving.run(await moving.plan(), die)
        await source.resource_manager().seek_group("q", "mirror.m", "earliest")
        driver.subscribe = subscribe  # type: ignore[method-assign]
        assert await moving.run(await moving.plan(), lambda *_: None) == 2_000
        assert (await target.resource_manager().describe_queue("q")).messages == 3_000


def test_what_comes_again_is_not_stored_again() -> None:
    asyncio.run(dying())


async def dying_while_it_stores() -> None:
    async with access_point("oms:memory:whole") as source, access_point("oms:memory:half") as target:
        async with source.create_producer() as producer:
            await producer.send([producer.create_message("q", b"%d" % number) for number in range(100)])
        reading, driver = await source.get_driver(), await target.get_driver()
        driver.capabilities = driver.capabilities - {Capability.UNIQUE}  # type: ignore[misc]
        read, send = reading.read_page, driver.send

        async def last(batches: Any) -> Any:
            await send(batches)
            raise ConnectionError("killed")

        async def few(queue: str, partition: int, offset: int, count: int, *rest: Any) -> Any:
            return await read(queue, partition, offset, min(count, 10), *rest)

        moving = Mirror(source, target, name="m", state=Path("state.json"))
        driver.send = last  # type: ignore[method-assign]
        with pytest.raises(ConnectionError):
            await moving.run(await moving.plan(), lambda *_: None)
        driver.send, reading.read_page = send, few  # type: ignore[method-assign]
        await moving.run(await moving.plan(), lambda *_: None)
        assert (await target.resource_manager().describe_queue("q")).messages == 100


def test_what_was_on_its_way_is_not_stored_again_though_it_is_read_in_smaller_parts() -> None:
    asyncio.run(dying_while_it_stores())


async def starting(start: str) -> int:
    async with access_point("oms:memory:start") as source, access_point(f"oms:memory:{start}") as target:
        async with source.create_producer() as producer:
            for number in range(3):
                await producer.send(producer.create_message(f"q-{start}", b"%d" % number))
        moving = Mirror(source, target, name="m", state=Path("state.json"), start=start)
        return await moving.run(await moving.plan([f"q-{start}"]), lambda *_: None)


@pytest.mark.parametrize(("start", "copied"), [("earliest", 3), ("latest", 0), ("offset:2", 1), ("ts:1", 3)])
def test_where_a_mirror_begins(start: str, copied: int) -> None:
    assert asyncio.run(starting(start)) == copied


async def into(target: str, *partitions: int) -> None:
    """A target with fewer partitions: keys keep their order."""
    async with access_point("oms:memory:many") as source, access_point(target) as end:
        await source.resource_manager().create_queue("q", partitions[0])
        await end.resource_manager().create_queue("q", partitions[1])
        async with source.create_producer() as producer:
            for number in range(300):
                await producer.send(producer.create_message("q", b"%d" % number, message_key=f"k{number % 7}"))
        moving = Mirror(source, end, name="m", state=Path("state.json"))
        plan = await moving.plan(["q"])
        assert "partitions in the target" in plan.steps[0].losses[0]
        assert not plan.is_lossless
        await moving.run(plan, lambda *_: None)
        assert (await compare(source, end, "q")).is_none


def test_other_partitions_keep_the_order_of_keys() -> None:
    asyncio.run(into("oms:memory:few", 5, 2))


def test_a_body_that_is_too_large_stops_it_by_name() -> None:
    async def run() -> None:
        async with access_point("oms:memory:large") as source, access_point("oms:memory:small") as target:
            async with source.create_producer() as producer:
                await producer.send(producer.create_message("q", bytes(100)))
            (await target.get_driver()).max_body_bytes = 10
            moving = Mirror(source, target, name="m", state=Path("state.json"))
            plan = await moving.plan()
            assert any("more than 10 bytes" in loss for loss in plan.losses)
            with pytest.raises(OMSMessageFormatException, match="default://q, partition 0, offset 0") as caught:
                await moving.run(plan, lambda *_: None)
            assert caught.value.code == 1413

    asyncio.run(run())


def test_positions_of_another_queue_are_not_taken() -> None:
    async def run(target: str) -> None:
        async with access_point("oms:memory:again") as source, access_point(target) as end:
            async with source.create_producer() as producer:
                await producer.send(producer.create_message("q", b"1"))
            moving = Mirror(source, end, name="m", state=Path("state.json"))
            await moving.run(await moving.plan(["q"]), lambda *_: None)
            manager = source.resource_manager()
            await manager.delete_queue("q")
            await manager.create_queue("q")
            with pytest.raises(OMSRuntimeException, match="another --name"):
                await moving.run(await moving.plan(["q"]), lambda *_: None)
            await manager.delete_queue("q")

    asyncio.run(run("oms:memory:numbered"))
    asyncio.run(run("oms:sqlite://localhost/filed"))


def test_a_target_that_is_gone_is_not_left_empty() -> None:
    async def run() -> None:
        async with access_point("oms:memory:stays") as source, access_point("oms:sqlite://localhost/gone") as target:
            async with source.create_producer() as producer:
                await producer.send(producer.create_message("q", b"1"))
            moving = Mirror(source, target, name="m", state=Path("state.json"))
            await moving.run(await moving.plan(["q"]), lambda *_: None)
            await target.resource_manager().delete_queue("q")
            with pytest.raises(OMSRuntimeException, match="not in the target any more"):
                await moving.run(await moving.plan(["q"]), lambda *_: None)

    asyncio.run(run())


def test_namespaces_come_along() -> None:
    async def run() -> None:
        async with oms.connect("oms:memory:shops") as source, access_point("oms:memory:elsewhere") as target:
            await source.resource_manager().create_namespace("sales")
            await source.resource_manager().create_queue("sales://q")
            moving = Mirror(source, target, name="m", state=Path("state.json"))
            await moving.run(await moving.plan(["sales://q"]), lambda *_: None)
            assert await target.resource_manager().list_queues("sales") == {"sales://q"}

    asyncio.run(run())


def test_times_come_along() -> None:
    """Messages that expire, and delayed ones once they are due."""
    with blocking.connect("oms:memory:timed") as source, source.create_producer() as producer:
        producer.send(producer.create_message("q", b"now", ttl=3_000))
        producer.send(producer.create_message("q", b"later", delay=3_600))

        async def run() -> None:
            async with access_point("oms:memory:timed") as begin, access_point("oms:memory:timed-too") as end:
                moving = Mirror(begin, end, name="m", state=Path("state.json"))
                plan = await moving.plan()
                assert "not due yet" in plan.steps[0].losses[0]
                assert await moving.run(plan, lambda *_: None) == 1
                async with end.create_pull_consumer("q") as consumer:
                    message = await consumer.receive(timeout=60)
                    assert message is not None
                    assert message.get_header("expireTime") > message.get_header("bornTimestamp")

        asyncio.run(run())


def test_a_system_whose_queues_cannot_be_looked_at() -> None:
    async def run() -> None:
        async with access_point("oms:memory:seen") as source, access_point("oms:memory:unseen") as target:
            await source.resource_manager().create_queue("q")
            driver: Any = await target.get_driver()
            hide(target, Capability.ADMIN)
            moving = Mirror(source, target, name="m", state=Path("state.json"))
            assert len((await moving.plan(["q"])).steps) == 1  # to look at one is enough: RabbitMQ can do no more

            async def refuse(_: str) -> None:
                raise unsupported("describe_queue", next_step="None")

            driver.describe_queue = refuse
            with pytest.raises(OMSUnsupportException, match="mirror"):
                await moving.plan()

    asyncio.run(run())


async def into_a_namespace() -> None:
    url = "oms:sqlite://localhost/target"
    async with access_point("oms:memory:shops") as source, access_point(url) as target:
        await source.resource_manager().create_namespace("shop")
        async with source.create_producer() as producer:
            await producer.send(producer.create_message("shop://orders", b"1"))
        moving = Mirror(source, target, name="m", state=Path("state.json"))
        assert await moving.run(await moving.plan(["shop://orders"]), lambda *_: None) == 1
        assert await target.resource_manager().list_queues("shop") == {"shop://orders"}


def test_a_target_whose_namespaces_are_those_of_its_queues() -> None:
    asyncio.run(into_a_namespace())


async def test_a_batch_that_is_stored_as_the_mirror_is_stopped_is_counted(tmp_path, monkeypatch) -> None:
    write, counts = Writer.write, []

    async def stopped_meanwhile(*arguments) -> None:
        await write(*arguments)
        running.cancel()
        await asyncio.sleep(0.01)  # the answer of a target that is far away

    monkeypatch.setattr(Writer, "write", stopped_meanwhile)
    async with oms.connect(tmp_path / "from") as source, oms.connect(tmp_path / "to") as target:
        await source.send("orders", b"one")
        mirror = Mirror(source, target, name="m", state=tmp_path / "state.json", follow=True)
        running = asyncio.ensure_future(mirror.run(await mirror.plan(["orders"]), lambda _, more: counts.append(more)))
        with pytest.raises(asyncio.CancelledError):
            await running
    assert counts == [1]


async def test_several_queues_are_mirrored_together_and_resumed() -> None:
    async with access_point("oms:embedded://./here") as here, access_point("oms:embedded://./there") as there:
        for _ in range(2):
            async with here.create_producer() as producer:
                await producer.send([producer.create_message(queue, b"x") for queue in "abc" * 2_500])
            copying = Mirror(here, there, name="all", state=Path("state.json"))
            assert await copying.run(await copying.plan(), lambda *_: None) == 7_500
        assert [(await compare(here, there, queue)).is_none for queue in "abc"] == [True] * 3


async def test_a_mirror_waits_for_room_in_its_target_and_says_so(tmp_path: Path, caplog: Any) -> None:
    async with oms.connect(str(tmp_path / "source")) as source, oms.connect(str(tmp_path / "target")) as target:
        await source.send("orders", "second")
        await target.resource_manager().update_namespace("default", max_backlog=1)
        await target.send("bills", "first")

        moving = Mirror(source, target, name="orders", state=tmp_path / "state.json")
        copying = asyncio.create_task(moving.run(await moving.plan(["orders"]), lambda *_: None))
        await until_async(lambda: "the mirror waits for room" in caplog.text)

        await drain(target, "bills", 1)
        assert await copying == 1
        assert await drain(target, "orders", 1) == ["second"]
