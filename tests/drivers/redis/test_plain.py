"""Accounts with few rights, and what a check says about them."""

import time

import pytest
import redis.asyncio as redis

import openmessaging as oms
from openmessaging.model.driver.checking import Use
from tests.drivers.redis.test_driver import driver_of
from tests.waiting import PATIENCE

ALL_FEATURES = (
    "~__oms:* +@stream +@hash +@set +@sortedset +evalsha +script|load +type +exists +del +expire +persist +time +scan "
    "+wait +role +select +asking +cluster|slots +config|get"
)
"""The rights that docs/how-to/redis.md lists."""


async def account(server, queue, rights):
    async with redis.Redis(port=server.port) as client:
        await client.execute_command("ACL", "SETUSER", queue, "reset", "on", ">secret", *rights.split())
    return oms.connect(f"redis://{queue}@127.0.0.1:{server.port}", {"ACCOUNT_KEY": "secret"})


async def problems(mq, *uses):
    return [(each.fatal, each.reason) for each in await (await driver_of(mq)).check_uses(uses)]


@pytest.mark.parametrize("rights", ["+@stream", ALL_FEATURES])
async def test_retries_and_dead_letters_with_the_listed_rights(server, queue, rights):
    async with oms.connect(server.url) as admin:
        await admin.resource_manager().create_queue(queue, 2)
    async with await account(server, queue, f"~{queue}* {rights}") as mq:
        assert ("transactions" in mq.capabilities) == (rights == ALL_FEATURES)
        assert {(await mq.send(queue, body)).partition for body in (b"a", b"b")} == {0, 1}
        manager, backoff = mq.resource_manager(), oms.Backoff(max_delivery=2)
        async with mq.create_pull_consumer(queue, group="g", backoff=backoff, prefetch=0) as consumer:
            failing, later = [await consumer.receive(PATIENCE) for _ in range(2)]
            await later.extend(100)
            await later.nack(600)
            began = time.monotonic()
            await failing.nack(0.3)
            again = await consumer.receive(PATIENCE)
            assert (again.data, again.delivery_count) == (failing.data, 2)
            assert time.monotonic() - began > 0.29
            await again.nack()
            await consumer.flush()
        info = await manager.describe_group(queue, "g")
        assert (info.lag, info.retrying) == (1, 1)
        assert (await manager.describe_queue(info.dead_letter_queue)).messages == 1
        found = await problems(mq, Use(f"default://{queue}", sends=True, group="g"))
        assert [fatal for fatal, _ in found] == ([] if rights == ALL_FEATURES else [False] * 3)
        assert any("not checked: persistence" in reason for _, reason in found) == (rights != ALL_FEATURES)
        with pytest.raises(oms.OMSRuntimeException, match=r"1403.*other"):
            await mq.send("other", b"x")


async def test_an_account_without_scripts_sends_a_batch_with_keys_and_properties(server, queue):
    sent = [(b"body %d" % n, f"key {n}", {"n": n, "type": "order"}) for n in range(20)]
    async with oms.connect(server.url) as admin:
        await admin.resource_manager().create_queue(queue, 1)

    async with await account(server, queue, f"~{queue}* +@stream") as mq, mq.create_producer() as producer:
        await producer.send([producer.create_message(queue, body, key=key, properties=own) for body, key, own in sent])
        async with mq.create_pull_consumer(queue, group="g") as consumer:
            received = [await consumer.receive(PATIENCE) for _ in sent]

    assert [(message.body, message.key, message.properties) for message in received] == sent


async def test_an_account_that_may_only_add_entries(server, queue):
    async with redis.Redis(port=server.port) as client, await account(server, queue, f"~{queue} +xadd") as mq:
        await client.xadd(queue, {"n": 0})
        await mq.resource_manager().update_queue(queue, redis={"fields": True, "maxlen": 1})
        await mq.send(queue, {"n": 1})
        assert [fields for _, fields in await client.xrange(queue)] == [{b"n": b"1"}]
        found = await problems(mq, Use(f"default://{queue}", group="g", settings={"retention_age": 60}))
        fatal = "\n".join(reason for certain, reason in found if certain)
        assert "XREADGROUP, XACK" in fatal
        assert "retention_age cannot be stored" in fatal
        assert any(f"{queue}.g.dead-letter" in reason for certain, reason in found if not certain)
        assert await client.xlen(queue) == 1


async def test_a_check_names_refused_settings_and_other_teams_keys_and_changes_nothing(server, queue):
    async with redis.Redis(port=server.port) as client, oms.connect(server.url) as mq:
        await client.set(f"{queue}-text", "x")
        await client.xadd(f"{queue}-theirs", {"n": 0})
        before = await client.dbsize()
        found = await problems(
            mq,
            Use(f"default://{queue}", sends=True, group="g"),
            Use(f"default://{queue}-text", sends=True),
            Use(f"default://{queue}-bytes", settings={"retention_bytes": 5}),
            Use(f"default://{queue}-theirs", settings={"retention": "consumed"}),
        )
        assert [fatal for fatal, _ in found] == [True, True, False], found
        assert await client.dbsize() == before


async def test_an_app_whose_emulated_transactions_would_all_fail_is_told_so(server, queue):
    await account(server, queue, f"~{queue}* +@stream")
    app = oms.App(f"redis://{queue}@127.0.0.1:{server.port}?emulate=all", {"ACCOUNT_KEY": "secret"})

    @app.listener(queue, sends_to=f"{queue}-out")
    async def bill(order: str) -> str:
        return order

    (fatal,) = [each for each in await app.check() if each.fatal]
    assert fatal.reason.startswith("oms-commits")
    assert fatal.next_step.endswith("do not emulate `transactions`")
