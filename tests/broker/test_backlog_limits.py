"""`max_backlog` and `max_backlog_bytes`: who is refused, who never is, and what lets senders in again."""

import logging
from contextlib import closing

import pytest

from openmessaging.broker import entry
from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.model.driver.schedule import ScheduleSpec
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, OMSUnsupportException
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, Unique
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.cluster import Cluster
from tests.broker.lock_work import assert_bounded, lock_work
from tests.broker.routes.harness import add, info, route, texts, work
from tests.broker.stores import QUEUE, killed, open_client, simulated
from tests.released import FIFTH, released, run

OTHER = "default://other"


def refusal(call, *arguments, **named):
    with pytest.raises(OMSRuntimeException) as caught:
        call(*arguments, **named)
    assert caught.value.kind == ErrorKind.QUEUE_FULL, caught.value
    return caught.value


def fill(client, queue=QUEUE, limit=3):
    client.admin.create_queue(queue, 1, {"max_backlog": limit})
    for number in range(limit):
        client.send(str(number), queue=queue)


def outgoing(client, queue=QUEUE, **named):
    return OutgoingBatch(queue, None, client.batch("new"), **named)


def test_a_full_queue_refuses_until_a_message_is_settled(client):
    fill(client)
    refused = refusal(client.send, "a", "b")
    assert refused.field == "max_backlog"
    assert "default://orders is full: it has 3 unsettled messages, and its max_backlog is 3" in str(refused)

    group = client.join()
    (delivery,) = client.fetch(group, 1)
    refusal(client.send, "c")

    client.ack(group, delivery)
    client.send("d")
    assert client.browse() == ["0", "1", "2", "d"]
    assert client.admin.describe_queue(QUEUE).backlog.refused == 3


def test_a_send_below_the_limit_is_taken_whole(client):
    client.admin.create_queue(QUEUE, 1, {"max_backlog": 2})
    client.send("a")
    client.send(*"bcde")
    refusal(client.send, "f")


def test_a_list_with_one_full_queue_stores_nothing(client):
    fill(client)
    refusal(client.runner.send, [outgoing(client, OTHER), outgoing(client)])
    assert client.admin.list_queues("default") == [QUEUE]


def test_the_slowest_group_counts(client):
    fill(client)
    quick, slow = client.join("quick"), client.join("slow")
    client.receive(quick)
    assert refusal(client.send, "a").reason.endswith("Some wait in default://orders for the group slow")

    client.receive(slow, 1)
    client.send("a")


def test_bytes_count_only_while_they_are_unsettled(client):
    client.admin.create_queue(QUEUE, 1, {"max_backlog_bytes": 10_000, "retention": "keep"})
    group = client.join()
    for _ in range(20):
        client.send("small")
    client.fetch(group, 1)  # This message stays in flight, before all the settled ones.
    client.receive(group)

    for _ in range(5):
        for _ in range(2):
            client.send(b"x" * 6_000)
        assert refusal(client.send, "a").field == "max_backlog_bytes"
        assert 12_000 < client.admin.describe_queue(QUEUE).backlog.bytes < 16_000
        client.receive(group)


def test_delayed_messages_count_and_still_fall_due(client, clock):
    client.admin.create_queue(QUEUE, 1, {"max_backlog": 2})
    client.send_later({b"a": 10, b"b": 10})
    refusal(client.send_later, {b"c": 10})

    clock.advance(11)
    work(client)
    assert client.receive(client.join()) == ["a", "b"]
    client.send("c")


def test_a_namespace_limits_all_its_queues_and_no_other(client):
    client.admin.create_namespace("shop")
    client.send("before", queue="shop://mails")
    client.admin.update_namespace("shop", {"max_backlog": 2})
    client.send("a", queue="shop://orders")

    assert "which has no group" in refusal(client.send, "b", queue="shop://misspelt").reason
    assert client.admin.list_queues("shop") == ["shop://mails", "shop://orders"]
    client.send("b")

    client.admin.delete_queue("shop://mails")
    client.send("c", queue="shop://orders")
    described = client.admin.describe_namespace("shop")
    assert (described.config, described.backlog.messages, described.backlog.refused) == ({"max_backlog": 2}, 2, 1)


def test_dead_letters_pass_and_leave_room(client):
    client.admin.update_namespace("default", {"max_backlog": 2})
    client.send("a", "b")
    group = client.join()
    client.admin.create_queue(group.dead_letter_queue, 1, {"max_backlog": 1})

    for _ in range(2):
        (delivery,) = client.fetch(group, 1)
        client.reject(group, delivery)

    client.runner.flush()
    assert client.browse(group.dead_letter_queue) == ["a", "b"]
    client.send("c", "d")


def test_a_table_is_no_backlog_of_its_namespace(client):
    client.admin.update_namespace("default", {"max_backlog": 1})
    client.admin.create_queue(OTHER, 1, {"compact": True})
    client.send(Record(b"1", "a"), Record(b"2", "b"), queue=OTHER)
    client.send("a")


def test_a_log_is_a_backlog_of_its_namespace_once_it_has_a_consumer(tmp_path):
    with closing(open_client(tmp_path)) as client:
        client.admin.update_namespace("default", {"max_backlog": 2})
        client.admin.create_queue(OTHER, 1, {"retention": "keep"})
        client.join("checkpoints", OTHER)
        for body in "abcd":
            client.send(body, queue=OTHER)
        client.admin.seek_group(OTHER, "checkpoints", [1])
        client.send("e", queue=OTHER)

        client.receive(client.join(queue=OTHER), 1)
        refusal(client.send, "f", queue=OTHER)

    with closing(open_client(tmp_path)) as client:
        refusal(client.send, "f", queue=OTHER)


def test_a_full_namespace_takes_the_records_of_jobs_that_run_elsewhere(client):
    client.admin.update_namespace("default", {"max_backlog": 1})
    client.send("a")
    for _ in range(2):
        client.send("done", queue="default://tasks.default.job-states.external")


def test_a_transaction_is_refused_only_if_it_settles_nothing(client):
    fill(client)
    client.send("in", queue=OTHER)
    group = client.join(queue=OTHER)
    (delivery,) = client.fetch(group)

    transactor = Transactor(client.runner)
    refusal(transactor.commit, [outgoing(client)], [])
    transactor.commit([outgoing(client)], [Settled(group.id, delivery.lease_id, None)])
    assert client.admin.describe_queue(QUEUE).messages == 4


def test_a_transaction_that_settles_cannot_overfill_another_namespace(client):
    client.admin.create_namespace("lab")
    fill(client, "lab://inbox")
    client.send("in")
    group = client.join()
    (delivery,) = client.fetch(group)

    commit = [outgoing(client, "lab://inbox")], [Settled(group.id, delivery.lease_id, None)]
    refusal(Transactor(client.runner).commit, *commit)
    client.ack(group, delivery)


def test_the_repeat_of_a_stored_batch_is_answered_and_a_refused_one_is_not_remembered(client):
    client.admin.create_queue(QUEUE, 1, {"max_backlog": 1, "deduplication_window": 60})
    transactor = Transactor(client.runner)
    first, second = outgoing(client, unique=Unique(key="a")), outgoing(client, unique=Unique(key="b"))

    transactor.commit([first], [])
    assert transactor.commit([first], [])[0].original is not None
    refusal(transactor.commit, [second], [])

    client.receive(client.join())
    assert transactor.commit([second], [])[0].original is None


def test_a_prepared_message_is_refused_when_it_is_prepared_and_never_at_its_commit(client):
    transactor = Transactor(client.runner)
    client.admin.create_queue(QUEUE, 1, {"max_backlog": 1})
    transactor.prepare(Preparation(outgoing(client), "early", "shop", TransactionCheck()))
    client.send("a")

    refusal(transactor.prepare, Preparation(outgoing(client), "late", "shop", TransactionCheck()))
    transactor.end("early", True)
    assert client.browse() == ["a", "new"]


def test_a_route_waits_for_room_and_says_so(client, clock):
    client.admin.create_queue(OTHER, 1, {"max_backlog": 2})
    add(client, route("r", "orders", "other"))
    client.send(*"abcde")
    work(client)
    assert texts(client, "other") == ["a", "b"]
    assert "default://other is full" in info(client, "r").trouble

    group, received = client.join(queue=OTHER), []
    for _ in range(3):
        received += client.receive(group)
        clock.advance(1)
        work(client)

    assert received == list("abcde")
    assert info(client, "r").trouble is None


def test_a_full_namespace_drains_through_its_routes(client):
    add(client, route("r", "orders", "other"))
    client.send(*"abc")
    client.admin.update_namespace("default", {"max_backlog": 2})
    work(client)

    assert client.receive(client.join(queue=OTHER)) == list("abc")
    client.send("d")


def test_a_schedule_waits_for_room_and_says_so(client, clock):
    fill(client)
    client.admin.create_schedule(ScheduleSpec("s", QUEUE, Record(b"tick"), every_ms=1_000, count=1), False)
    clock.advance(2)
    work(client)
    (schedule,) = client.admin.list_schedules()
    assert (schedule.sent, "default://orders is full" in schedule.problem) == (0, True)

    group = client.join()
    client.receive(group)
    clock.advance(0.3)
    work(client)
    assert client.receive(group) == ["tick"]
    assert client.admin.list_schedules()[0].problem is None


def test_a_copy_stops_at_a_full_queue_and_goes_on_later(client):
    for body in "abcd":
        client.send(body, queue=OTHER)
    client.admin.create_queue(QUEUE, 1, {"max_backlog": 2})
    client.admin.begin_copy("c", OTHER, QUEUE, [(0, 4)], True)
    client.admin.advance_copy("c", 100)
    refusal(client.admin.advance_copy, "c", 100)

    group = client.join()
    assert client.receive(group) == ["a", "b"]
    assert client.admin.advance_copy("c", 100).left == 0
    assert client.receive(group) == ["c", "d"]


@pytest.mark.parametrize("config", [{"max_backlog": 0}, {"max_backlog_bytes": -1}, {"max_backlog": "9"}, {"depth": 1}])
def test_a_wrong_limit_is_named(client, config):
    (name,) = config
    with pytest.raises(OMSRuntimeException, match=name):
        client.admin.update_namespace("default", config)
    with pytest.raises(OMSRuntimeException, match=name):
        client.admin.create_queue(QUEUE, 1, config)


def test_refusals_are_logged_once_a_minute(client, clock, caplog):
    fill(client)
    for _ in range(3):
        refusal(client.send, "a")
        client.maintain()
    clock.advance(61)
    client.maintain()

    text = "default://orders refused {} message(s), because its backlog had reached its limit"
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == [
        text.format(1),
        text.format(2),
    ]


def test_a_send_to_a_full_namespace_does_not_visit_its_queues():
    def work_with(queues):
        with closing(open_client("/store", disk=simulated(), clock=SimulatedClock(), segment_bytes=1 << 22)) as client:
            client.admin.update_namespace("default", {"max_backlog": queues, "max_backlog_bytes": 1 << 30})
            for number in range(queues):
                client.send("a", queue=f"default://q{number}")
            refusal(client.send, "a")

            client.receive(client.join(queue="default://q0"))
            return lock_work(client.runner, lambda: (client.send("a"), refusal(client.send, "a")))

    assert_bounded(work_with(20), work_with(400))


def test_the_next_leader_keeps_the_limits():
    with closing(Cluster()) as cluster:
        client = cluster.start()
        client.admin.update_namespace("default", {"max_backlog": 2})
        client.send("a", "b")

        refusal(cluster.fail_over().send, "c")
        cluster.check_agreement()


def test_a_limit_waits_until_every_node_can_read_it(client):
    client.admin.nodes_without_backlog_limits = lambda: ["old"]
    client.admin.create_queue(QUEUE, 1, {"max_backlog": None})

    with pytest.raises(OMSUnsupportException, match="earlier release: old"):
        client.admin.update_queue(QUEUE, {"max_backlog": 1})
    with pytest.raises(OMSUnsupportException, match="earlier release: old"):
        client.admin.update_namespace("default", {"max_backlog": 1})
    assert max(each.body[0] for each in client.runner.storage.entries(0)) == entry.FORMAT


READER = """
import sys
import openmessaging.blocking as oms
try:
    with oms.connect(sys.argv[1]) as mq:
        mq.resource_manager().update_queue("orders", retention_age=3600)
        print(*[message.text for message in mq.receive("orders", group="g", timeout=0)])
except oms.errors.OMSRuntimeException as failure:
    print(failure)
"""


@pytest.mark.slow
@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("limited", ["queue", "namespace"])
def test_the_last_release_reads_the_books_but_refuses_a_limit(tmp_path, tmp_path_factory, snapshot, limited):
    def read():
        if snapshot:
            client.store.maintenance.snapshot()
        copy = killed(client, tmp_path, tmp_path_factory.mktemp("copy") / "store")
        return run(released(FIFTH), "-c", READER, str(copy))

    def set_limit(limit):
        if limited == "queue":
            client.admin.update_queue(QUEUE, {"max_backlog": limit})
        else:
            client.admin.update_namespace("default", {"max_backlog": limit})

    with closing(open_client(tmp_path)) as client:
        group = client.join()
        client.send("purged")
        client.admin.purge_queue(QUEUE)
        client.send("settled", "a")
        client.receive(group, 1)
        assert read() == "a\n"

        set_limit(5)
        assert "Upgrade openmessaging" in read()

        if snapshot:
            set_limit(None)
            assert read() == "a\n"
