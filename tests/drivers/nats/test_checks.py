"""What a program's uses lack, on a server without users."""

import openmessaging as oms
from openmessaging.model.driver.checking import Use
from openmessaging.model.spi import GroupConfig
from tests.drivers.nats.conftest import connected


@connected
async def test_ordinary_uses_have_no_problems_and_create_nothing(mq, queue) -> None:
    name = f"default://{queue}"
    uses = [Use(name, settings={"compact": True}), Use(name, sends=True), Use(name, group="g")]
    assert await (await mq.get_driver()).check_uses(uses) == []
    assert name not in await mq.resource_manager().list_queues()


@connected
async def test_all_problems_are_listed_at_once(mq, js, queue) -> None:
    await js.add_stream(name=queue, subjects=[f"{queue}.*"], retention="workqueue", storage="memory")
    await js.add_consumer(queue, durable_name="first", max_deliver=5, ack_wait=5)
    name = f"default://{queue}"
    uses = [
        Use(name, settings={"retention": "keep"}),
        Use(f"{name}-new", settings={"nats": {"max_mgs": 1}}),
        Use(name, group="second"),
        Use(name, group="first"),
        Use(name, group="first", config=GroupConfig(backoff=oms.Backoff(max_delivery=4))),
    ]
    problems = await (await mq.get_driver()).check_uses(uses)
    expected = [
        ("another program made", True),
        ("in memory", False),
        ("max_mgs", True),
        ("work queue", True),
        ("could drop a message", True),
        ("unprocessed messages", False),
        ("ack_wait of 5 s", False),
    ]
    assert len(problems) == len(expected), problems
    for problem, (words, fatal) in zip(problems, expected, strict=True):
        assert (words in problem.reason, problem.fatal) == (True, fatal), problem


@connected
async def test_the_queue_of_a_cron_function_is_not_taken_for_a_subject(server, mq, js, queue) -> None:
    assert await (await mq.get_driver()).check_uses([Use(f"default://cron.{queue}", sends=True)]) == []


@connected
async def test_a_stream_that_can_hide_a_subject_is_named_before_and_after(server, mq, js, queue, caplog) -> None:
    name = f"default://{queue}.paid"

    async def problems():
        return [(each.fatal, each.reason) for each in await (await mq.get_driver()).check_uses([Use(name, sends=True)])]

    ((fatal, before),) = await problems()
    await mq.send(name, b"")
    assert not fatal
    assert "no stream takes the subject" in before
    assert before in caplog.text
    assert await problems() == []
    await js.add_stream(name=queue.upper(), subjects=[f"{queue}.>"])
    ((fatal, after),) = await problems()
    async with oms.connect(server.url) as later:
        await later.send(name, b"")
    assert not fatal
    assert f"hides that subject of the stream {queue.upper()}" in after
    assert after in caplog.text
