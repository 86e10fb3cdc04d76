"""Messages, groups, dead letters and the results of listeners, from a release to today's code on each system.

On PostgreSQL, 0.4.0 writes schema 1, and 0.5.0 schema 2.
As in `test_jobs.py`, the release runs each test's function `before`.
"""

from unittest.mock import ANY

import pytest

import openmessaging as oms
from tests.released import FOURTH, since
from tests.releases.shop import HOUR, PATIENCE
from tests.releases.upgrading import on, on_each_system

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(FOURTH), indirect=True)]


async def receive(mq, queue, group, count):
    """Receive and acknowledge all that a group has left, which must be `count` messages."""
    messages = []
    async with mq.create_pull_consumer(queue, group) as consumer:
        for _ in range(count):
            message = await consumer.receive(PATIENCE)
            await message.ack()
            messages.append(message)
        assert await consumer.receive(0) is None
    return messages


@on_each_system
async def test_groups_go_on_where_they_were_and_dead_letters_are_redriven(release, url):
    async def before(shop):
        async with oms.connect(shop.url) as mq:
            await mq.resource_manager().create_queue("orders", retention="keep")
            async with mq.create_pull_consumer("orders", "audit"):
                pass

            ids = []
            async with mq.create_pull_consumer("orders", "billing", retry=oms.Backoff(max_delivery=5)) as consumer:
                for text in ("retried", "acknowledged", "rejected"):
                    sent = await mq.send("orders", text, key=text, properties={"table": 7})
                    ids.append(sent.message_id)
                retried, acknowledged, rejected = [await consumer.receive(PATIENCE) for _ in ids]
                await acknowledged.ack()
                await rejected.reject("no such dish")
                await retried.nack(delay=1)

            ids.append((await mq.send("orders", "unread", key="unread", properties={"table": 7})).message_id)
            return ids

    ids = release.run(before)
    async with oms.connect(url) as mq:
        manager = mq.resource_manager()
        assert (await manager.describe_queue("orders")).config["retention"] == "keep"
        assert (await manager.describe_group("orders", "billing")).config.backoff.max_delivery == 5

        audited = await receive(mq, "orders", "audit", 4)
        assert [message.message_id for message in audited] == ids
        assert all(message.key == message.text and message.properties["table"] == 7 for message in audited)

        await mq.send("orders", "new")
        billed = await receive(mq, "orders", "billing", 3)
        assert {message.text: message.delivery_count for message in billed} == {"retried": 2, "unread": 1, "new": 1}

        [letter] = await manager.dead_letters("orders", "billing")
        assert "no such dish" in letter.properties.values()
        await manager.redrive("orders", "billing")
        [redriven] = await receive(mq, "orders", "billing", 1)
        assert redriven.text == "rejected"
        assert await manager.dead_letters("orders", "billing") == []


@on("directory", "redis+emulated", "postgresql")
async def test_delays_deduplication_and_pauses_hold(release, url):
    async def before(shop):
        async with oms.connect(shop.url) as mq, mq.create_producer() as producer:
            await mq.resource_manager().create_queue("mails", deduplication_window=HOUR)
            async with mq.create_pull_consumer("mails", "post"):
                pass
            await mq.resource_manager().pause_group("mails", "post")
            await producer.send_once(producer.create_message("mails", "once"), once_key="order-7")
            await mq.send("mails", "soon", delay=1)
            await mq.send("mails", "later", delay=HOUR)

    release.run(before)
    async with oms.connect(url) as mq, mq.create_producer() as producer:
        manager = mq.resource_manager()
        repeated = await producer.send_once(producer.create_message("mails", "twice"), once_key="order-7")
        assert repeated.duplicate

        assert (await manager.describe_group("mails", "post")).paused
        await manager.resume_group("mails", "post")
        assert [message.text for message in await receive(mq, "mails", "post", 2)] == ["once", "soon"]
        assert (await manager.describe_queue("mails")).delayed == 1


@on_each_system
async def test_the_jobs_of_a_listener_keep_their_results_and_go_on(release, shop):
    async def before(shop):
        ids = {}

        @shop.app.listener("reports", keep_results=HOUR)
        async def report(name: str) -> str:
            if name == "failed":
                raise oms.Reject("out of paper")
            if name == "retrying":
                raise oms.Retry(delay=HOUR)
            return "old report"

        async with shop.app:
            for state in ("done", "failed", "retrying"):
                ids[state] = (await shop.app.send("reports", {"name": state})).message_id
                await shop.wait_for(ids[state], state)

        async with shop.app.sending():
            for state in ("cancelled", "waiting"):
                ids[state] = (await shop.app.send("reports", {"name": state})).message_id
            await shop.app.cancel_job(ids["cancelled"])
            return {state: await shop.describe(job_id) for state, job_id in ids.items()}

    @shop.app.listener("reports", keep_results=HOUR)
    async def report(name: str) -> str:
        shop.calls.append(name)
        return "new report"

    jobs = release.run(before)
    jobs["cancelled"]["enqueued_at"] = ANY  # in 0.4.0, only a process that has seen the job waiting knows this
    async with shop.app.sending():
        for state, job in jobs.items():
            assert job["state"] == state
            assert await shop.describe(job["id"]) == job
        await shop.app.access_point.resource_manager().redrive("reports", "default")

    async with shop.app:
        assert await shop.result(jobs["done"]["id"]) == "old report"
        assert await shop.result(jobs["waiting"]["id"]) == "new report"
        assert await shop.result(jobs["failed"]["id"]) == "new report"
    assert sorted(shop.calls) == ["failed", "waiting"]
