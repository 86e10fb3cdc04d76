"""Describing queues on a cluster with many groups."""

import sys

import pytest
from confluent_kafka import Consumer, TopicPartition

import openmessaging as oms
from openmessaging.drivers.kafka import groups, survey
from tests.drivers.kafka.conftest import native, opened, receive, run, send

pytestmark = pytest.mark.system("kafka")


@pytest.fixture
def lags(kafka, queue):
    """Create 13 groups, one with an out-of-order acknowledgement, and return the expected lag of each."""

    async def fill():
        async with opened(kafka, queue) as mq:
            await send(mq, queue, *[b"x"] * 12)
            async with mq.create_pull_consumer(queue, group=f"{queue}-ours") as consumer:
                await (await receive(consumer, 2))[1].ack()

    run(fill())
    for offset in range(12):
        client = Consumer(native(kafka, group_id=f"{queue}-{offset}"))
        client.commit(offsets=[TopicPartition(queue, 0, offset)], asynchronous=False)
        client.close()
    return {f"{queue}-{offset}": 12 - offset for offset in range(12)} | {f"{queue}-ours": 11}


async def assert_described(kafka, queue, lags):
    async with oms.connect(kafka.url) as mq:
        manager = mq.resource_manager()
        assert (await manager.describe_queue(queue)).groups == sorted(lags)
        assert {group.name: group.lag for group in await manager.list_groups(queue)} == lags


def test_no_group_needs_a_client_of_its_own(kafka, queue, lags, monkeypatch):
    clients = []

    def counted(settings):
        clients.append(settings["group.id"])
        return Consumer(settings)

    monkeypatch.setattr(groups, "Consumer", counted)
    run(assert_described(kafka, queue, lags))
    assert not lags.keys() & clients


@pytest.mark.parametrize("program", ["import os; os.kill(os.getpid(), 9)", "print('no JSON')", "print({})"])
def test_the_result_is_the_same_if_the_child_fails(kafka, queue, lags, monkeypatch, tmp_path, program):
    (tmp_path / "child.py").write_text(program)
    monkeypatch.setattr(survey, "__file__", str(tmp_path / "child.py"))
    run(assert_described(kafka, queue, lags))


def test_a_program_that_embeds_python_is_not_started_again(kafka, queue, lags, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    monkeypatch.delattr(survey, "subprocess")
    run(assert_described(kafka, queue, lags))
