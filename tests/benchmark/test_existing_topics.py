"""Runs on a team's own topics and names."""

import asyncio
from collections import deque

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from openmessaging import OMSRuntimeException
from openmessaging.benchmark import DriverFile, Workload, read_result, run, write_report
from openmessaging.benchmark.load.bodies import MARK, STAMP
from openmessaging.benchmark.results.result_file import write_result
from openmessaging.benchmark.workers import connected
from tests.benchmark.simulated import Broker, assert_balance, simulate

ONLY_READ = {"existing_topics": ("orders",), "producers_per_topic": 0, "producer_rate": 0}


def with_orders(broker, stored=()):
    """A driver for a broker that has the topic `orders`."""
    groups = broker.topics["orders"] = {}

    class Existing(broker.driver()):
        async def use_existing_topic(self, topic, from_start):
            self.first = stored if from_start else ()
            return 6

        async def create_consumer(self, topic, subscription):
            groups.setdefault(subscription, (deque(self.first), asyncio.Event()))
            return await super().create_consumer(topic, subscription)

    return Existing


@pytest.mark.parametrize("workers", [1, 3])
def test_an_existing_topic_stays_and_each_run_has_groups_of_its_own(workers) -> None:
    driver = with_orders(broker := Broker(), [b"old"])
    for _ in range(2):
        result = simulate(driver, workers=workers, existing_topics=("orders",), topic_prefix="team-")
        assert (result.problems, result.warnings, result.partitions) == ([], [], 6)
        assert_balance(result)
    assert [name[:5] for name in broker.topics["orders"]] == ["team-"] * 2


def test_new_topics_have_the_prefix() -> None:
    names = set()
    broker = Broker(deliver=lambda _, bodies: names.update(broker.topics) or bodies)
    simulate(broker, topics=2, topic_prefix="team.")
    assert ([name[:5] for name in names], broker.topics) == (["team."] * 2, {})


@pytest.mark.parametrize("workers", [1, 3])
def test_consumers_alone_count_any_message_at_the_rate_while_there_are_some(workers, tmp_path) -> None:
    broker, of_an_earlier_run = Broker(consume_rate=1000), STAMP.pack(MARK << 48, 0, 1, 1)
    driver = with_orders(broker, [b"", b"{}", of_an_earlier_run] * 3000)
    result = simulate(driver, 100, warm_up=5, workers=workers, subscriptions_per_topic=2, **ONLY_READ)
    assert (result.problems, result.warnings, result.latency, broker.sends) == ([], [], {}, [])
    assert result.details.counts.received == 18_000
    assert result.consume_rate == pytest.approx(2000, rel=0.02)
    assert read_result(write_result(result, tmp_path, "read")).details == result.details
    assert "Messages of other programs, 1 existing topic" in write_report(tmp_path, tmp_path).read_text("utf-8")


def test_too_little_to_read_is_no_rate() -> None:
    assert simulate(with_orders(Broker()), **ONLY_READ).problems[0].startswith("nothing was received")
    assert simulate(with_orders(Broker(), [b"one"]), **ONLY_READ).warnings[0].startswith("too few messages")


def test_a_driver_or_system_without_existing_topics_is_refused() -> None:
    assert "could not use the topic orders" in simulate(Broker(), **ONLY_READ).problems[0]
    with pytest.raises(OMSRuntimeException, match="existingTopics: embedded is started for the run"):
        run(Workload(**ONLY_READ))


async def test_an_old_worker_is_refused_for_keys_that_it_would_ignore() -> None:
    async def old(_: web.BaseRequest) -> web.Response:
        return web.json_response({"protocol": 1, "machine": "", "monotonic": 0, "wall": 0})

    async with RawTestServer(old) as server, connected([str(server.make_url(""))]) as [worker]:
        with pytest.raises(OMSRuntimeException, match="its release does not support"):
            await worker.initialize_driver(DriverFile("null", "null"), Workload(topic_prefix="team-"))
        await worker.initialize_driver(DriverFile("null", "null"), Workload())
