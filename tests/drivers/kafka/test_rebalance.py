"""Checks of a member's contact while it is inside a rebalance callback, on `oms serve`.

The members run in a process of their own, because confluent-kafka aborts the one that checks in the wrong way.
"""

import asyncio
import subprocess
import sys
import threading
import time
from pathlib import Path
from unittest import mock

import pytest
from confluent_kafka import KafkaError, KafkaException

import openmessaging as oms
from openmessaging.drivers.kafka import membership
from openmessaging.drivers.kafka.feed import Feed
from openmessaging.drivers.kafka.groups import committed
from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.testing.servers.plugin import oms_kafka  # noqa: F401
from tests.drivers.kafka.conftest import idle_overflow
from tests.waiting import ENDLESS, PATIENCE, until

TOPIC = "orders"


def join(servers, signal=lambda *_: None, **more):
    settings = {"bootstrap.servers": servers, "enable.auto.commit": False, "heartbeat.interval.ms": 200}
    feed = Feed(settings, TOPIC, lambda *_: None)
    return feed, membership.Membership(
        {**settings, "group.id": "g", **more}, TOPIC, {}, feed, signal, ENDLESS, idle_overflow()
    )


def leave(*members):
    for feed, member in members:
        member.close().result(PATIENCE)
        feed.close().result(PATIENCE)
        assert member.failure is None


def passes_a_check(member):
    assert member.checked() is member
    until(lambda: not member._silent_checks)


def handing_over(servers):
    """The next callback of the same poll is the assignment that follows a revocation."""
    revoking = threading.Event()

    def signal(revoked, _):
        if revoked and revoking.is_set():
            time.sleep(0.3)  # the fault: a busy machine holds the thread up at the end of the callback
        elif revoked:
            revoking.set()

    feed, member = one = join(servers, signal)
    until(lambda: member.joined)
    with mock.patch.object(OffsetTracker, "is_idle", False):
        two = join(servers)
        assert revoking.wait(PATIENCE)
        passes_a_check(member)
    until(lambda: len(feed.trackers) == len(two[0].trackers) == 1)
    leave(one, two)


def awaiting_offsets(servers):
    """The next callback of the same poll is a log line."""

    def unstable(client, positions):
        if positions[0].partition in (0, 1):
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))  # as during an open transaction
        return committed(client, positions)

    with mock.patch.object(membership, "committed", side_effect=unstable) as asking:
        feed, member = one = join(servers, logger=membership.logger, debug="cgrp")
        until(lambda: asking.called)
        passes_a_check(member)
    until(lambda: len(feed.trackers) == 2)
    leave(one)


def unanswered(servers):
    """A member that hears nothing from its coordinator is replaced."""

    def check():
        calls = asking.call_count
        until(lambda: asking.call_count > calls + 2)
        return member.checked()

    with mock.patch.object(membership, "committed") as asking:
        asking.side_effect = KafkaException(KafkaError(KafkaError._TIMED_OUT))
        feed, member = join(servers)
        successor = until(check, lambda found: found is not member)
    until(lambda: len(feed.trackers) == 2)
    member.close().result(PATIENCE)
    leave((feed, successor))


@pytest.mark.parametrize("scene", [handing_over, awaiting_offsets, unanswered])
async def test_a_member_is_checked_during_a_rebalance(oms_kafka, scene):  # noqa: F811
    async with oms.connect(oms_kafka.url) as point:
        await point.resource_manager().create_queue(TOPIC, partitions=2, retention="keep")
    program = f"from {__name__} import {scene.__name__} as scene; scene({oms_kafka.bootstrap_servers!r})"
    command = [sys.executable, "-X", "faulthandler", "-c", program]
    await asyncio.to_thread(subprocess.run, command, cwd=Path(__file__).parents[3], check=True, timeout=3 * PATIENCE)
