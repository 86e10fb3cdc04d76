"""Queues in streams that other programs made: their names, subjects and settings stay theirs."""

import time

import pytest

import openmessaging as oms
from openmessaging.model.errors import OMSRuntimeException
from tests.drivers.nats.conftest import connected, take


async def their_stream(js, queue):
    """A stream, in capitals, that takes all subjects below `queue`."""
    await js.add_stream(name=queue.upper(), subjects=[f"{queue}.>"])
    return queue.upper()


@pytest.mark.parametrize("ending", [":mail", "__mail", "@größe"])
@connected
async def test_names_that_nats_allows_are_used_as_they_are(mq, js, queue, ending) -> None:
    name, group = queue + ending, f"billing{ending}"
    await js.add_stream(name=name, subjects=[f"theirs.{queue}"])
    await js.publish(f"theirs.{queue}", b"done long ago")
    await js.add_consumer(name, durable_name=group, deliver_policy="new")
    await mq.send(name, b"waiting")
    async with mq.create_pull_consumer(name, group=group) as consumer:
        (message,) = await take(consumer, 1)
    assert (message.data, dict(message.properties)) == (b"waiting", {})
    manager = mq.resource_manager()
    assert {each for each in await manager.list_queues() if queue in each} == {f"default://{name}"}
    assert (await manager.describe_queue(name)).groups == [group]


@connected
async def test_a_subject_is_a_queue(mq, js, queue) -> None:
    theirs = await their_stream(js, queue)
    for subject in ("paid", "eu.created", "created", "paid"):
        await mq.send(f"{queue}.{subject}", subject)
    assert (await js.stream_info(theirs)).state.messages == 4
    expected = {f"{queue}.paid": ["paid"] * 2, f"{queue}.created": ["created"], f"{queue}.eu.>": ["eu.created"]}
    manager = mq.resource_manager()
    for name, texts in {**expected, theirs: ["paid", "eu.created", "created", "paid"]}.items():
        async with mq.create_pull_consumer(name, group="billing") as consumer:
            messages = await take(consumer, len(texts))
        assert [each.text for each in messages] == [each.text async for each in manager.browse(name)] == texts
        info = await manager.describe_queue(name)
        assert (info.messages, "billing" in info.groups) == (len(texts), True)
    assert [each.properties["nats_subject"] for each in messages] == [f"{queue}.{text}" for text in texts]
    with pytest.raises(OMSRuntimeException, match=r"1406.*as a subject"):
        await manager.create_queue(f"{queue}.paid")
    with pytest.raises(OMSRuntimeException, match=r"1418.*subject of the stream"):
        await manager.delete_queue(f"{queue}.paid")
    with pytest.raises(OMSRuntimeException, match=r"1418.*overlap"):
        await mq.send(queue, b"")
    assert await manager.purge_queue(f"{queue}.paid") == 2
    assert (await js.stream_info(theirs)).state.messages == 2


@connected
async def test_a_filter_sees_the_subject(server, js, queue) -> None:
    theirs = await their_stream(js, queue)
    for subject in ("cancelled", "paid"):
        await js.publish(f"{queue}.{subject}", subject.encode())
    async with (
        oms.connect(server.url, emulate=["filter"]) as mq,
        mq.create_pull_consumer(theirs, group="g", filter="nats_subject LIKE '%.paid'") as consumer,
    ):
        assert (await take(consumer, 1))[0].text == "paid"


@pytest.mark.parametrize("by_subject", [False, True])
@connected
async def test_dead_letters_leave_the_stream_and_return_to_their_subject(mq, js, queue, by_subject) -> None:
    theirs = await their_stream(js, queue)
    name = f"{queue}.paid" if by_subject else theirs
    await js.publish(f"{queue}.paid", b"7", headers={"Nats-Msg-Id": "7"})
    async with mq.create_pull_consumer(name, group="g") as consumer:
        await (await consumer.receive(timeout=30)).reject("broken")
        await consumer.flush()
        assert (await js.stream_info(theirs)).state.messages == 1
        async with mq.create_pull_consumer(f"{name}.g.dead-letter", group="ops") as ops:
            (letter,) = await take(ops, 1)
        await mq.send(name, letter.data, properties=dict(letter.properties))
        await mq.send(f"{queue}.other", letter.data, properties=dict(letter.properties))
    assert [(await js.get_msg(theirs, at)).subject for at in (2, 3)] == [f"{queue}.paid", f"{queue}.other"]
    with pytest.raises(OMSRuntimeException, match=r"1418.*unclear which subject"):
        await mq.send(theirs, b"", properties={"nats_subject": "elsewhere"})


@connected
async def test_a_sender_chooses_the_id_that_nats_deduplicates_by(mq, js, queue) -> None:
    theirs = await their_stream(js, queue)
    await js.publish(f"{queue}.paid", b"theirs", headers={"Nats-Msg-Id": "a"})
    sent = [await mq.send(f"{queue}.paid", key, properties={"nats_msg_id": key}) for key in "abb"]
    assert [each.offset for each in sent] == [1, 2, 2]
    assert "nats_msg_id" not in (await js.get_msg(theirs, 2)).headers


@connected
async def test_their_settings_are_not_changed(mq, js, queue) -> None:
    theirs = await their_stream(js, queue)
    before, manager = (await js.stream_info(theirs)).config, mq.resource_manager()
    await manager.update_queue(theirs, retention="keep", deduplication_window=120.0, nats={"storage": "file"})
    for settings in ({"retention_age": 5.0}, {"compact": True}, {"nats": {"max_msgs": 1}}):
        with pytest.raises(OMSRuntimeException, match=r"1418.*another program"):
            await manager.update_queue(theirs, **settings)
    assert (await js.stream_info(theirs)).config == before


@connected
async def test_a_stream_is_read_without_direct_gets(mq, js, queue) -> None:
    theirs = await their_stream(js, queue)
    for at in range(40):
        await js.publish(f"{queue}.{'rare' if at in (2, 5) else at}", b"%d" % at)
    driver, rare = await mq.get_driver(), f"default://{queue}.rare"
    before = [await driver.read_before(rare, 0, offset) for offset in (41, 7, 6, 4, 3, 1)]
    assert [each and each.base_offset for each in before] == [6, 6, 3, 3, None, None]
    assert [await driver.find_time(rare, 0, at) for at in (0, 1 << 60)] == [3, 41]
    await js.add_consumer(theirs, durable_name="g")
    group = await mq.resource_manager().describe_group(theirs, "g")
    assert (group.lag, group.oldest_ms is not None) == (40, True)


@connected
async def test_their_stream_has_delays_by_emulation(server, mq, js, queue) -> None:
    await their_stream(js, queue)
    with pytest.raises(OMSRuntimeException, match=r"1418.*native_delays=false&emulate=delay"):
        await mq.send(f"{queue}.due", b"7", delay=60)
    async with oms.connect(f"{server.url}?native_delays=false&emulate=delay") as emulating:
        due = time.time() + 0.5
        await emulating.send(f"{queue}.due", b"7", deliver_at=due)
        async with emulating.create_pull_consumer(f"{queue}.due", group="g") as consumer:
            assert (await take(consumer, 1))[0].data == b"7"
            assert time.time() > due - 0.002
