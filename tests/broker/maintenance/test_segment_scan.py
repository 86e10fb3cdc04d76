"""Damage in a segment stops the freeing of space only if a damaged message is still needed, and is then reported."""

import random
from pathlib import Path

import pytest

from openmessaging.broker.entry import damaged_batches
from openmessaging.broker.maintenance.verify import verify
from openmessaging.storage.repair import repair
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES
from openmessaging.system import SystemDisk
from tests.broker.maintenance.test_disk_space import WEEK, churn, put_off
from tests.broker.stores import flip, open_client

KEPT = "default://kept"


def reopened_with_damage(client, directory, position):
    first = Path(client.runner.storage.segments()[0].path)
    churn(client, 3, maintain=False)
    client.close()
    flip(first, SEGMENT_HEADER_BYTES + position)
    return open_client(directory, clock=client.runner.clock)


def run_for_a_minute(client):
    for _ in range(60):
        client.runner.clock.advance(1)
        client.store.maintenance._try(full_round=True, sync=False)
        client.runner.maintenance_watch.check()


@pytest.mark.parametrize("seed", range(20))
def test_damage_that_nobody_needs_is_deleted_with_its_segment(tmp_path, clock, caplog, seed):
    client = open_client(tmp_path, clock=clock, flush="never")
    client.send("before", queue=KEPT)
    if seed % 2:
        put_off(client, "retry")
    start = client.runner.storage.max_position()
    client.send("done")
    assert client.receive(client.join()) == ["done"]
    position = random.Random(seed).randrange(start, client.runner.storage.max_position())
    client.send("after", queue=KEPT)

    client = reopened_with_damage(client, tmp_path, position)
    churn(client)
    client.rest()

    assert len(client.runner.storage.segments()) <= 2
    assert client.browse(KEPT) == ["before", "after"]
    assert caplog.text.count("a damaged segment is deleted") == 1
    client.close()
    assert verify(str(tmp_path)).whole


def test_damage_in_a_live_message_is_reported_until_it_is_purged(tmp_path, clock):
    client = open_client(tmp_path, clock=clock, flush="never")
    client.send(bytes(200), queue=KEPT)
    client = reopened_with_damage(client, tmp_path, client.runner.storage.max_position() - 100)
    watch = client.runner.maintenance_watch

    run_for_a_minute(client)
    assert f"offset 0 of {KEPT}, partition 0 is damaged. Purge that queue" in watch.stuck

    client.admin.purge_queue(KEPT)
    run_for_a_minute(client)
    assert watch.stuck is None
    assert len(client.runner.storage.segments()) == 1
    client.close()


def test_a_damaged_retry_holds_the_later_messages_only_until_it_is_repaired(tmp_path, clock):
    client = open_client(tmp_path, clock=clock, flush="never")
    put_off(client, bytes(2000))
    client = reopened_with_damage(client, tmp_path, client.runner.storage.max_position() - 1000)
    run_for_a_minute(client)
    assert "damaged" in client.runner.maintenance_watch.stuck
    client.close()

    repair(str(tmp_path), SystemDisk(), damaged_batches)
    client = open_client(tmp_path, clock=clock)
    run_for_a_minute(client)
    assert client.runner.maintenance_watch.stuck is None
    assert len(client.runner.storage.segments()) == 1

    clock.advance(WEEK)
    churn(client)
    client.close()
