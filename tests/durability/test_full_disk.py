"""A full disk: senders are told, everything else goes on, and sending works again when there is space."""

from __future__ import annotations

import os
from contextlib import closing, suppress

import pytest

import openmessaging as oms
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import QUEUE, Client, failure_of, open_client, simulated
from tests.durability.small_disk import small_disk
from tests.waiting import until, until_async

BODY = bytes(900)


def fill_up(client: Client, most: int = 20_000) -> int:
    """Send until the disk is full; returns how many were stored."""
    for number in range(most):
        try:
            client.send(BODY)
        except Exception as failure:
            assert failure.code == 1501
            assert "disk" in failure.reason
            assert "full" in failure.reason
            assert "/" in failure.reason
            assert failure.next_step
            return number
    raise AssertionError("the disk does not get full")


def drain(client: Client, group, count: int) -> None:
    """Receive and acknowledge, while the disk is full."""
    got = 0
    while found := client.fetch(group, 50):
        for delivery in found:
            got += delivery.last - delivery.first
            client.ack(group, delivery)
    assert got == count


def test_sending_works_again_when_the_disk_grows():
    disk = simulated(capacity_bytes=1 << 20)
    client = open_client("/store", disk=disk, clock=SimulatedClock())
    group = client.join()
    stored = fill_up(client)
    assert stored > 100
    assert failure_of(client.send, BODY).code == 1501
    client.ack(group, client.fetch(group, 1)[0])
    held = client.fetch(group, 1)[0]
    client.nack(group, held, delay=0)
    assert client.fetch(group, 1)[0].attempt == 2
    client.runner.flush()
    assert client.admin.describe_group(QUEUE, "g").lag == stored - 1
    disk.capacity_bytes *= 2
    client.send(b"again")
    assert client.browse()[-1] == "again"
    disk.crash()
    client = open_client("/store", disk=disk)
    assert len(client.browse()) == stored + 1


def test_sending_works_again_when_consumers_have_caught_up():
    disk = simulated(capacity_bytes=2 << 20)
    client = open_client("/store", disk=disk, clock=SimulatedClock())
    group = client.join()
    total = 0
    for _ in range(4):
        stored = fill_up(client)
        assert stored > 100
        total += stored
        drain(client, group, stored)
        client.maintain()
        client.send(b"again")
        client.receive(group)
        total += 1
    assert client.admin.describe_queue(QUEUE).offsets[0][1] == total
    client.close()
    client = open_client("/store", disk=disk)
    assert client.send(b"more").base_offset == total


def test_purging_makes_space():
    disk = simulated(capacity_bytes=2 << 20)
    client = open_client("/store", disk=disk, clock=SimulatedClock())
    fill_up(client)
    client.admin.purge_queue(QUEUE)
    client.maintain()
    client.send(b"again")


def test_the_whole_way_with_maintenance_by_itself():
    def sends() -> bool:
        try:
            return client.send(b"again").base_offset > 0
        except Exception as failure:
            assert failure.code == 1501
            return False

    with closing(open_client("/store", disk=simulated(capacity_bytes=2 << 20), background=True)) as client:
        group = client.join()
        drain(client, group, fill_up(client))
        until(sends)


@pytest.mark.system("linux")
def test_a_real_file_system_that_is_full(tmp_path):
    with small_disk(tmp_path / "small", 12) as mount:
        client = open_client(mount / "store", segment_bytes=1 << 20, background=False)
        group = client.join()
        for _ in range(2):
            stored = fill_up(client)
            assert stored > 1000
            drain(client, group, stored)
            client.maintain()
            assert client.send(b"again").base_offset > 0
            client.receive(group)
        client.close()
        client = open_client(mount / "store")
        assert client.send(b"more").base_offset > 0
        client.close()


@pytest.mark.system("linux")
@pytest.mark.parametrize("keep_results", [None, 3600])
async def test_listeners_pass_on_a_backlog_that_has_filled_the_disk(tmp_path, keep_results):
    with small_disk(tmp_path / "small", 128) as mount:
        app = oms.App(str(mount))
        once = oms.Backoff(max_delivery=1)
        arrived = []

        @app.listener("pages", sends_to="copies", retry=once)
        async def copy(page: bytes) -> bytes:
            return page * 2  # The output outgrows the headroom, so this listener has to wait for the next.

        @app.listener("copies", group="counting", retry=once, keep_results=keep_results)
        async def count(page: bytes) -> None:
            arrived.append(len(page))

        @app.cron("0 0 1 1 *")
        async def greet() -> None:
            """The app's first start has to record this schedule, which a full disk refuses."""

        async with oms.connect(str(mount)) as mq:
            sent = 0
            with suppress(oms.OMSRuntimeException):
                while True:
                    await mq.send("pages", os.urandom(200_000))
                    sent += 1
            with suppress(oms.OMSRuntimeException):
                while True:
                    await mq.send("crumbs", b"")

            async with app:
                await until_async(lambda: len(arrived), lambda count: count == sent > 300)
                await until_async(lambda: app.health().ready)
