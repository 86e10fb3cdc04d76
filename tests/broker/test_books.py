"""The books in the cases that `tests/simulation/books.py` does not have, and the log of lost work."""

import logging
from contextlib import closing

import pytest

from openmessaging.broker.books import Books
from openmessaging.broker.leader import UpgradedFollowers
from openmessaging.model.message import Record
from openmessaging.model.spi import MessageCounts, SubscriptionSpec
from tests.broker.cluster import Cluster
from tests.broker.routes.harness import add, route, work
from tests.broker.stores import QUEUE, config, killed, open_client
from tests.released import FIFTH, released, run


def counts(client, queue=QUEUE):
    return client.admin.describe_queue(queue).counts


def lines(caplog):
    return [(each.levelname, each.message) for each in caplog.records if "dropped" in each.message]


def test_retention_is_logged_at_once_and_then_summed_up(client, clock, caplog):
    client.admin.create_queue(QUEUE, 1, {"retention_age": 1})
    client.join()
    client.send("a", "b")
    client.rest()
    assert counts(client) == MessageCounts(2, 0, 0, 0, 0, {"retention": 2})

    ((level, line),) = lines(caplog)
    assert level == "WARNING"
    assert line.startswith("default://orders dropped 2 unsettled message(s) of the group g, because of retention_age")


def test_drops_within_a_minute_share_a_line_and_none_is_lost_at_the_end(tmp_path, clock, caplog):
    caplog.set_level(logging.INFO)
    with closing(open_client(tmp_path, clock=clock)) as client:
        for _ in range(4):
            client.send("a")
            client.admin.purge_queue(QUEUE)
            client.maintain()
        client.send("a", "b")
        client.admin.delete_queue(QUEUE)

    assert lines(caplog) == [
        ("INFO", "default://orders dropped 1 unsettled message(s), because they were purged"),
        ("INFO", "default://orders dropped 3 unsettled message(s), because they were purged"),
        ("INFO", "default://orders dropped 2 unsettled message(s), because their queue was deleted"),
    ]


def test_a_replay_does_not_log_again(client, tmp_path, tmp_path_factory, caplog):
    caplog.set_level(logging.INFO)
    client.send("a")
    client.admin.purge_queue(QUEUE)

    with closing(open_client(killed(client, tmp_path, tmp_path_factory.mktemp("copy") / "store"))) as again:
        assert counts(again).dropped == {"purged": 1}
    assert not lines(caplog)


def test_the_ageing_of_a_kept_queue_without_groups_is_no_loss(client, caplog):
    client.admin.create_queue(QUEUE, 1, {"retention": "keep", "retention_age": 1})
    client.send("a", "b")
    client.rest()

    assert counts(client) == MessageCounts(2, 0, 0, 0, 0, {"trimmed": 2})
    assert not lines(caplog)


def test_reclaiming_settled_messages_drops_nothing(client):
    group = client.join()
    for _ in range(100):
        client.send(b"x" * 5_000)
        client.receive(group)
    client.rest()

    assert client.admin.describe_queue(QUEUE).messages < 100
    assert counts(client) == MessageCounts(100, 0, 0, 100, 0, {})


@pytest.mark.parametrize("has_group", [False, True])
def test_compaction_is_a_reason_of_its_own(client, has_group):
    client.admin.create_queue(QUEUE, 1, {"compact": True})
    group = client.join() if has_group else None
    client.store.maintenance.compactor.min_dirty = 1
    for number in range(100):
        client.send(Record(b"x" * 2_000, f"key {number % 4}"))
    for _ in range(3):
        client.rest()
        work(client)

    if has_group:
        assert len(client.receive(group)) == 4
        assert counts(client) == MessageCounts(100, 0, 0, 4, 0, {"compacted": 96})
    else:
        assert counts(client) == MessageCounts(100, 4, 0, 0, 0, {"compacted": 96})
        client.admin.purge_queue(QUEUE)
        assert counts(client) == MessageCounts(100, 0, 0, 0, 0, {"compacted": 96, "purged": 4})


def test_a_reader_that_stores_its_offset_settles_and_an_operator_skips(client):
    client.send(*"abcdef")
    client.join("mirror")
    client.admin.seek_group(QUEUE, "mirror", [2])
    client.admin.seek_group(QUEUE, "mirror", [4])
    assert client.admin.describe_group(QUEUE, "mirror").counts == MessageCounts(6, 2, 0, 4, 0, {})

    client.receive(client.join("workers"), 1)
    client.admin.seek_group(QUEUE, "workers", [4])
    assert client.admin.describe_group(QUEUE, "workers").counts == MessageCounts(6, 2, 0, 1, 0, {"skipped": 3})


def test_a_broadcast_consumer_loses_no_work(client):
    client.send("before")
    client.admin.join(SubscriptionSpec(QUEUE, "private", config(start="latest"), broadcast=True))
    client.join("g", start="latest")
    client.send("after")
    client.admin.delete_group(QUEUE, "private")

    assert counts(client) == MessageCounts(3, 1, 0, 0, 0, {"unsubscribed": 2})


def test_a_route_counts_what_it_forwards_and_what_it_cannot(client):
    client.admin.create_queue("default://table", 1, {"compact": True})
    add(client, route("r", "orders", "table"))
    client.send(Record(b"a", "key"), Record(b"no key"), Record(b"b", "key"))
    work(client)

    assert counts(client) == MessageCounts(3, 0, 0, 2, 1, {})


def test_a_follower_that_was_upgraded_gets_the_leaders_books():
    with closing(Cluster()) as cluster:
        client = cluster.start()
        group = client.join()
        client.send("a", "b")
        client.receive(group, 1)
        cluster.check_agreement()

        outdated = ["b"]
        followers = UpgradedFollowers(client.runner, lambda: outdated)
        followers.check()
        cluster.nodes["b"].state.engine.group(QUEUE, "g").books = Books()
        outdated.clear()
        followers.check()

        cluster.check_agreement()
        assert counts(cluster.lead("b")) == MessageCounts(2, 1, 0, 1, 0, {})


WRITER = """
import sys
import openmessaging.blocking as oms
with oms.connect(sys.argv[1]) as mq:
    for body in "abc":
        mq.send("orders", body)
    mq.send("unread", "d")
    next(iter(mq.receive("orders", group="g", timeout=0))).ack()
"""


@pytest.mark.slow
def test_the_books_of_an_older_store_start_with_what_it_holds(tmp_path):
    run(released(FIFTH), "-c", WRITER, str(tmp_path))

    with closing(open_client(tmp_path)) as client:
        assert counts(client) == MessageCounts(2, 2, 0, 0, 0, {})
        assert counts(client, "default://unread") == MessageCounts(1, 1, 0, 0, 0, {})
        client.receive(client.join())
        assert counts(client) == MessageCounts(2, 0, 0, 2, 0, {})
