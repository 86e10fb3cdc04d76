"""A subscription knows whether its group has consumers of earlier releases."""

import asyncio
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest

import openmessaging as oms
from openmessaging.drivers.kafka import groups, survey
from openmessaging.drivers.kafka.subscription import KafkaSubscription
from openmessaging.model.spi import GroupConfig, SubscriptionSpec
from tests import released
from tests.drivers.kafka.conftest import run

EARLIER = """
import sys, openmessaging.blocking as oms
with oms.connect(sys.argv[1]) as mq, mq.create_pull_consumer(sys.argv[2], group=sys.argv[2]):
    sys.stdin.read()
"""


@asynccontextmanager
async def joined(url, queue):
    async with oms.connect(url) as mq:
        subscription = await mq._opened().subscribe(SubscriptionSpec(f"default://{queue}", queue, GroupConfig()))
        try:
            yield without_layers(subscription)
        finally:
            await subscription.close()


def without_layers(subscription):
    while not isinstance(subscription, KafkaSubscription):
        subscription = subscription.inner
    return subscription


async def until_answer(subscription, wanted):
    while await subscription.member.group.overflow.census.has_earlier_members() is not wanted:
        await subscription.fetch(1, 1000, 0.1)


@pytest.mark.parametrize("options", ["", "?emulate=all&KAFKA_SETTINGS.client.id=billing"])
def test_an_earlier_release_is_noticed_when_it_joins_and_leaves(kafka, queue, options):
    async def test():
        async with joined(kafka.url + options, queue) as subscription, joined(kafka.url, queue):
            await until_answer(subscription, False)

            environment = released.environment(released.released(released.FIFTH))
            command = [sys.executable, "-P", "-c", EARLIER, kafka.url, queue]
            earlier = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, env=environment)
            try:
                await until_answer(subscription, True)
            finally:
                await earlier.communicate(b"")

            await until_answer(subscription, False)

    run(test())


def test_many_questions_share_one_look_at_the_group(kafka, queue, monkeypatch):
    async def test():
        async with joined(kafka.url, queue) as subscription:
            while not subscription.member.group.joined:
                await subscription.fetch(1, 1000, 0.1)

            looks = []
            monkeypatch.setattr(groups, "client_ids", lambda *given: looks.append(1) or survey.client_ids(*given))
            await asyncio.gather(
                *[subscription.member.group.overflow.census.has_earlier_members() for _ in range(5000)]
            )
            await until_answer(subscription, False)
            assert len(looks) == 1

    run(test())


def test_a_group_that_cannot_be_read_may_have_earlier_members(kafka, queue, monkeypatch, tmp_path):
    (tmp_path / "child.py").write_text("raise SystemExit(1)")
    monkeypatch.setattr(survey, "__file__", str(tmp_path / "child.py"))

    async def test():
        async with joined(kafka.url, queue) as subscription:
            assert await subscription.member.group.overflow.census.has_earlier_members()

    run(test())
