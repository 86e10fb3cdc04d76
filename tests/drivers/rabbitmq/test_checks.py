"""Accounts with few rights."""

import aio_pika
import pytest

import openmessaging as oms
from openmessaging.model.arguments.url_options import with_options
from openmessaging.model.driver.checking import Use
from openmessaging.model.spi import GroupConfig
from tests.drivers.rabbitmq.test_driver import connected, take
from tests.drivers.rabbitmq.test_native import native


def account(rabbit, name, write="^$", configure="^$"):
    rabbit.manage("PUT", "users", name, body={"password": "made-up", "tags": ""})
    rabbit.manage("PUT", "permissions", "/", name, body={"configure": configure, "write": write, "read": f"^{name}$"})
    return oms.connect(rabbit.url.replace("://", f"://{name}@"), {"ACCOUNT_KEY": "made-up"})


@pytest.mark.parametrize("kind", ["classic", "quorum"])
async def test_an_account_that_may_only_read_retries_and_counts(rabbit, name, kind):
    async with native(rabbit) as channel, account(rabbit, name) as mq:
        await channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
        await channel.default_exchange.publish(aio_pika.Message(b"1"), name)
        async with mq.create_pull_consumer(name, group="g") as consumer:
            for attempt, delay in enumerate((0.01, 0, 0, 0.01), 1):
                (found,) = await take(consumer, 1)
                assert found.delivery_count == attempt
                await found.nack(delay)
            await consumer.ack(await take(consumer, 1))
            await consumer.flush()
            assert (await mq.resource_manager().describe_group(name, "g")).lag == 0


async def test_it_joins_the_group_that_has_the_main_queue_and_no_other(rabbit, name):
    async with connected(rabbit) as owner, owner.create_pull_consumer(name, group="first"):
        pass
    async with account(rabbit, name, write=f"^{name}$") as mq:
        await mq.send(name, b"1")
        with pytest.raises(oms.OMSSecurityException, match="__group-second"):
            await mq.create_pull_consumer(name, group="second").startup()
        async with mq.create_pull_consumer(name, group="first") as consumer:
            await consumer.ack(await take(consumer, 1))


async def test_all_that_is_missing_is_listed_and_nothing_is_changed(rabbit, name):
    queue = f"default://{name}"
    uses = [
        Use(queue, sends=True),
        Use(queue, group="a", config=GroupConfig(order="key")),
        Use(f"{queue}.new", sends=True),
        Use(f"{queue}.table", settings={"compact": True}),
    ]
    async with native(rabbit) as channel, account(rabbit, name) as mq, connected(rabbit) as owner:
        await channel.declare_queue(name, durable=True)
        problems = await (await mq.get_driver()).check_uses(uses)
        assert problems.pop(1).reason.startswith("not checked: the durability")
        assert [(each.reason.rpartition("permission ")[2], each.fatal) for each in problems[:-1]] == [
            ("`write` on amq.default", True),
            (f"`configure` on {name}__key-order__lock", True),
            (f"`configure` on {name}.a.dead-letter", False),
            (f"`configure` on {name}.new", True),
        ]
        assert "compact" in problems[-1].reason
        assert await (await owner.get_driver()).check_uses(uses[:-1]) == []
    made = [each["name"] for kind in ("queues", "exchanges") for each in rabbit.manage("GET", kind, "/")]
    assert [each for each in made if name in each] == [name]


async def test_the_check_of_an_app_with_priorities_names_the_attribute(rabbit):
    problem, advice = await oms.App(with_options(rabbit.url, {"emulate": "all"}), requires=["priority"]).check()
    assert "priorities=true" in problem.next_step

    url = advice.next_step.removeprefix("Use ")
    assert await oms.App(url, requires=["priority"]).check() == []


@pytest.mark.parametrize(("write", "lacks"), [("^$", "`write`"), (".*", "`read`")])
async def test_the_rights_on_a_queue_that_does_not_exist_yet_are_checked(rabbit, name, write, lacks):
    async with account(rabbit, name, write, configure=".*") as mq:
        (problem,) = await (await mq.get_driver()).check_uses([Use(f"default://{name}.new", sends=True)])
        assert (lacks in problem.reason, problem.fatal) == (True, True)
        with pytest.raises(oms.OMSSecurityException):
            await mq.send(f"{name}.new", b"")


async def test_a_queue_that_celery_may_use_gets_a_warning(rabbit, name):
    async with native(rabbit) as channel, connected(rabbit) as mq:
        await channel.declare_exchange(name, "direct", durable=True)
        await channel.declare_queue(name, durable=True)
        await mq.send(f"{name}-own", b"")
        uses = [Use(f"default://{each}", group="g") for each in (name, f"{name}-own")]
        driver = await mq.get_driver()
        before = await driver.check_uses(uses)

        control = await channel.declare_exchange("celery.pidbox", "fanout")
        try:
            (problem,) = set(await driver.check_uses(uses)) - set(before)
        finally:
            await control.delete()

    assert problem.reason.startswith(f"{name} may be a queue of Celery")
    assert not problem.fatal
