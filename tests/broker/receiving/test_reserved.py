"""A redriven dead letter is for the group that failed on it."""

import pytest

from openmessaging.broker.entry import FORMAT
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.driver.routing import Route
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from tests.broker.stores import QUEUE, bodies, open_client, simulated

KINDS = [{}, {"order": "key"}, {"filter": "header.offset >= 0"}, {"order": "key", "filter": "header.offset >= 0"}]


def send(client, *texts, priority=None):
    headers = None if priority is None else {"priority": priority}
    batch = client.batch(*[Record(text.encode(), "key", None, headers) for text in texts])
    client.runner.send([OutgoingBatch(QUEUE, None, batch, priority)])


def fail(client, name="billing"):
    group = client.join(name, max_delivery=1)
    for delivery in client.fetch(group):
        client.nack(group, delivery)
    return group


def redrive(client, name="billing", target=None):
    mover = client.join("redrive", queue_of(QUEUE, name))
    lease_id, refused = client.fetch(mover)[0].lease_id, []

    def decide(engine, now_ms):
        entry, refused[:] = engine.decide_move(now_ms, mover.id, lease_id, None, target, 3)
        return entry

    client.runner.change(decide)
    return refused


def drain(client, group, count=100):
    found = []
    while some := client.receive(group, count):
        found += some
    return found


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("priority", [None, 9])
@pytest.mark.parametrize("count", [1, 100])
@pytest.mark.parametrize("made", ["up to date", "behind", "later"])
def test_other_groups_get_each_message_once(client, kind, priority, count, made):
    send(client, "a", "b", priority=priority)
    other = None if made == "later" else client.join("mailer", **kind)
    got = drain(client, other) if made == "up to date" else []
    billing = fail(client)
    send(client, "c", priority=priority)
    redrive(client)
    send(client, "d", priority=priority)
    other = other or client.join("mailer", **kind)
    assert client.admin.describe_group(QUEUE, "mailer").lag == 4 - len(got)
    assert got + drain(client, other, count) == ["a", "b", "c", "d"]
    assert drain(client, billing, count) == ["c", "a", "b", "d"]
    assert [group.cursors[-1].floor() for group in (other, billing)] == [6, 6]


def test_two_groups_each_get_their_own(client):
    send(client, "a")
    groups = [fail(client, name) for name in ("billing", "mailer")]
    redrive(client, "billing")
    redrive(client, "mailer")
    assert [[each.base_offset for each in client.fetch(group)] for group in groups] == [[1], [2]]


def test_peeking_lag_and_seeking_agree_and_browsing_shows_all(client):
    send(client, "a")
    other = client.join("mailer")
    drain(client, other)
    fail(client)
    redrive(client)
    info = client.admin.describe_group(QUEUE, "mailer")
    assert (info.lag, info.oldest_ms) == (0, None)
    assert [bodies(client.admin.peek(QUEUE, name, 10, 1 << 20)) for name in ("billing", "mailer")] == [["a"], []]
    client.admin.seek_group(QUEUE, "mailer", "earliest")
    assert (drain(client, other), client.browse()) == (["a"], ["a", "a"])


def test_a_route_does_not_forward_it_again(client):
    client.admin.create_route(Route("default://r", QUEUE, ["default://copies"], []), "earliest")
    send(client, "a")
    fail(client)
    redrive(client)
    client.maintain()
    assert client.browse("default://copies") == ["a"]
    assert client.admin.describe_route("default://r").lag == 0


@pytest.mark.parametrize("snapshot", [False, True])
def test_it_survives_a_power_cut_in_the_released_format(snapshot):
    disk = simulated()
    client = open_client("/store", disk=disk)
    send(client, "a")
    fail(client)
    redrive(client)
    if snapshot:
        client.store.maintenance.snapshot()
    assert {each.body[0] for each in client.runner.storage.entries(0)} | {client.runner.engine.snapshot()[0]} == {
        FORMAT
    }
    disk.crash()
    client = open_client("/store", disk=disk)
    assert [drain(client, client.join(name)) for name in ("billing", "mailer")] == [["a"], ["a"]]
    client.close()


def test_a_purge_forgets_it(client):
    send(client, "a")
    fail(client)
    redrive(client)
    client.admin.purge_queue(QUEUE)
    assert client.runner.engine.queue(QUEUE).partitions[0].reserved == {}


def test_a_group_that_is_gone_keeps_its_dead_letters_until_it_is_back(client):
    send(client, "a")
    fail(client)
    client.join("mailer")
    client.admin.delete_group(QUEUE, "billing")
    assert [each.reason for each in redrive(client)] == [f"{QUEUE} has no group billing any more"]


@pytest.mark.parametrize("how", ["named target", "compacted before", "compacted after"])
def test_where_every_group_gets_it(client, how):
    send(client, "a")
    other = client.join("mailer")
    drain(client, other)
    fail(client)
    client.admin.update_queue(QUEUE, {"compact": how == "compacted before"})
    redrive(client, target=QUEUE if how == "named target" else None)
    client.admin.update_queue(QUEUE, {"compact": how != "named target"})
    assert drain(client, other) == ["a"]
