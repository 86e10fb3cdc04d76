"""The settings of queues, as streams keep them."""

import asyncio

import pytest
from msgspec.structs import replace

from openmessaging.drivers.nats.settings import changed_config, new_config, settings_of
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import Unique
from tests.drivers.nats.conftest import connected, take
from tests.drivers.nats.test_sender import batch
from tests.waiting import until_async

NEW = (2, 15)


@pytest.mark.parametrize(
    "settings",
    [
        {"nats": {"max_mgs": 1}},
        {"nats": {"retention": "work"}},
        {"nats": {"max_age": 3_600 * 10**9}},
        {"nats": {"allow_atomic": True}},
        {"nats": {"retention": "interest"}, "retention": "keep"},
        {"nats": {"subjects": ["a.>"]}, "compact": True},
        {"retention_age": 10.0, "deduplication_window": 20.0},
        {"retention_age": float("inf")},
    ],
)
def test_what_cannot_hold_is_refused(settings) -> None:
    with pytest.raises(OMSRuntimeException):
        new_config("q", 1, settings, (2, 10), "mark")


def test_the_duplicate_window_follows_the_age() -> None:
    config = new_config("q", 1, {"retention_age": 5.0}, NEW, "mark")
    assert config["duplicate_window"] == 5 * 10**9
    info = {"config": config, "state": {"messages": 0, "consumer_count": 0}}
    assert changed_config("q", info, {"retention_age": None}, NEW)["duplicate_window"] == 120 * 10**9
    assert changed_config("q", info, {"retention_age": 5.0}, NEW) == config
    assert settings_of(config) == {"retention": "consumed", "retention_age": 5.0}


@connected
async def test_a_work_queue_has_one_group_and_keeps_nothing(mq, js, queue) -> None:
    manager = mq.resource_manager()
    await manager.create_queue(queue, nats={"retention": "workqueue", "max_age": 600, "max_msgs": 10})
    config = (await js.stream_info(queue)).config
    assert (config.retention, config.max_age, config.max_msgs) == ("workqueue", 600, 10)
    await mq.send(queue, b"job")
    async with mq.create_pull_consumer(queue, group="g") as consumer:
        assert await consumer.receive_from(queue, 0, 2, timeout=0.1) == []
        with pytest.raises(OMSRuntimeException, match=r"1418.*work queue"):
            await mq.create_pull_consumer(queue, group="second").startup()
        with pytest.raises(OMSRuntimeException, match=r"1418.*work queue"):
            await manager.seek_group(queue, "g", "latest")
        await take(consumer, 1)
    await until_async(lambda: manager.describe_queue(queue), lambda info: info.messages == 0)


@connected
async def test_a_seek_loses_nothing_of_an_interest_stream(mq, queue) -> None:
    manager = mq.resource_manager()
    await manager.create_queue(queue, nats={"retention": "interest", "subjects": [f"{queue}.>"]})
    async with mq.create_pull_consumer(queue, group="g"):
        await mq.send(f"{queue}.paid", b"waiting")
    await manager.seek_group(queue, "g", "earliest")
    async with mq.create_pull_consumer(queue, group="g") as consumer:
        assert (await take(consumer, 1))[0].data == b"waiting"


@connected
async def test_a_full_stream_that_discards_new_messages_says_so(mq, queue) -> None:
    await mq.resource_manager().create_queue(queue, nats={"discard": "new", "max_msgs": 1})
    await mq.send(queue, b"")
    with pytest.raises(OMSRuntimeException, match="1502"):
        await mq.send(queue, b"")


@connected
async def test_a_compacted_queue_keeps_the_newest_of_each_key(mq, queue) -> None:
    manager, keys = mq.resource_manager(), ["plain", "a.b *", "\0\0\0\7", "ö" * 400]
    await manager.create_queue(queue, 2)
    await manager.update_queue(queue, compact=True)
    await asyncio.gather(*(mq.send(queue, text, key=key) for text in ("old", "new") for key in keys))
    await mq.send(queue, b"", key="plain")
    expected = dict.fromkeys(keys, "new") | {"plain": ""}
    assert sorted([(each.key, each.text) async for each in manager.browse(queue)]) == sorted(expected.items())
    async with mq.create_pull_consumer(queue, group="g") as consumer:
        assert {each.key: each.text for each in await take(consumer, 4)} == expected
    with pytest.raises(OMSRuntimeException, match=r"1418.*no key"):
        await mq.send(queue, b"x")
    with pytest.raises(OMSRuntimeException, match=r"1418.*has messages"):
        await manager.update_queue(queue, compact=False)


@connected
async def test_a_key_is_stored_once_within_the_window(mq, js, queue) -> None:
    driver, manager = await mq.get_driver(), mq.resource_manager()
    keyed = replace(batch(queue, 1), unique=Unique(key="form 7"))
    (refused,) = await driver.put([keyed])
    assert "deduplication_window" in refused.next_step
    await manager.update_queue(queue, deduplication_window=86_400.0)
    assert (await manager.describe_queue(queue)).config["deduplication_window"] == 86_400.0
    await js.publish(f"{queue}.0", b"theirs", headers={"Nats-Msg-Id": "form 6"})
    placed = await driver.put([keyed, batch(queue, 2), replace(keyed, unique=Unique(key="form 6")), keyed])
    assert [(each.base_offset, each.original is None) for each in placed] == [
        (2, True),
        (3, True),
        (1, False),
        (2, True),
    ]


@connected
async def test_headers_that_are_too_large_are_refused_and_the_connection_stays(mq, queue) -> None:
    driver = await mq.get_driver()
    with pytest.raises(OMSRuntimeException, match=r"1411.*as headers"):
        await mq.send(queue, b"x" * driver.max_body_bytes, properties={f"p{at}": "\n" * 1_000 for at in range(22)})
    assert (await mq.send(queue, b"x" * driver.max_body_bytes)).offset == 1
