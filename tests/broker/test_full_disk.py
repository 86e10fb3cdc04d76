"""There is a way back from a full disk, whatever consumers must write on it."""

import asyncio
import itertools
import random
import uuid
from contextlib import suppress

import pytest
from msgspec.structs import replace

from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.broker.receiving import direct
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.batch import EXPIRES, encode, encode_shared
from openmessaging.model.driver.routing import Route
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from openmessaging.model.timing import Timing
from openmessaging.storage.segment.format import SEGMENT_HEADER_BYTES
from tests.broker.cluster import DIRECTORY, Cluster
from tests.broker.fetches import CallbackFetch
from tests.broker.jobs.client import RETRYING
from tests.broker.jobs.conftest import StoredJobs
from tests.broker.maintenance.test_compaction import stored
from tests.broker.maintenance.test_disk_space import WEEK, churn, load_table, put_off
from tests.broker.stores import QUEUE, SMALL, disk_bytes, failure_of, open_client, simulated

CAPACITY = 32 * SMALL
OUTPUT = "default://output"
LETTERS = f"{QUEUE}.g.dead-letter"


@pytest.fixture
def disk():
    return simulated(CAPACITY)


@pytest.fixture
def client(disk, clock):
    """A store whose oldest segments must be copied before any can be deleted."""
    client = open_client("/store", disk=disk, clock=clock)
    load_table(client)
    return client


def until_full(write, maintain):
    """Repeat a write until the disk refuses it, and return how many were stored."""
    count = 0
    while True:
        try:
            write()
        except OMSRuntimeException as refusal:
            assert refusal.kind == ErrorKind.DISK_FULL
            return count
        count += 1
        if count % 20 == 0:
            maintain()


def fill(client, size=2000):
    return until_full(lambda: client.send(bytes(size)), client.maintain)


def drain(client, queue=QUEUE):
    group = client.join(queue=queue)
    count = 0
    while True:
        for _ in range(2):  # What finds no room in the first second is moved in the next.
            client.runner.clock.advance(1)
            with suppress(OMSRuntimeException):  # A thinning that runs out of room is tried again later.
                client.maintain()
        if not (found := client.receive(group, 50)):
            return count
        count += len(found)


def check_recovered(client):
    client.rest()
    churn(client, 5)
    assert len(stored(client)) == 100


def test_a_consumer_can_send_together_with_its_acknowledgement(client):
    group = client.join()
    sent = fill(client)

    while found := client.fetch(group, 10):
        output = OutgoingBatch(OUTPUT, None, client.batch(*[bytes(1500)] * len(found)))
        Transactor(client.runner).commit([output], [Settled(group.id, found[0].lease_id, None)])
        client.maintain()

    assert drain(client, OUTPUT) == sent
    check_recovered(client)


def test_delayed_messages_that_have_filled_the_disk_are_delivered(client, clock):
    client.join()
    sent = until_full(lambda: client.send_later({bytes(2000): WEEK}), client.maintain)
    clock.advance(WEEK)

    assert drain(client) == sent
    check_recovered(client)


def test_a_route_works_off_its_backlog(client):
    driver = BlockingEmbeddedDriver(client.store, lambda: None)
    client.join()
    client.join(queue=OUTPUT)
    sent = fill(client)
    driver.create_route(Route("default://route", QUEUE, [OUTPUT]), "earliest")

    assert drain(client) == drain(client, OUTPUT) == sent
    driver.delete_route("default://route")
    check_recovered(client)


def test_prepared_messages_can_be_decided(client):
    driver = BlockingEmbeddedDriver(client.store, lambda: None)
    for name in ("kept", "dropped"):
        batch = OutgoingBatch(OUTPUT, None, client.batch(name.ljust(9000)))
        driver.prepare(Preparation(batch, name, "shop", TransactionCheck(expire=WEEK)))
    fill(client)

    driver.end_transaction("kept", True)
    driver.end_transaction("dropped", False)
    assert [body.strip() for body in client.browse(OUTPUT)] == ["kept"]


def test_prepared_messages_stay_undecided_until_their_dead_letters_find_room(client, clock):
    driver = BlockingEmbeddedDriver(client.store, lambda: None)
    for number in range(40):
        batch = OutgoingBatch(OUTPUT, None, client.batch("x" * 9000))
        driver.prepare(Preparation(batch, str(number), "shop", TransactionCheck(expire=3600)))
    client.join()
    fill(client)

    def undecided_later():
        for _ in range(60):
            clock.advance(1)
            undecided = driver.list_transactions()
        return len(undecided)

    clock.advance(3600)
    assert undecided_later() > 0
    drain(client)
    client.maintain()
    assert undecided_later() == 0
    client.runner.flush()
    assert len(client.browse(f"{OUTPUT}.prepared.dead-letter")) == 40


def test_dead_letters_wait_rather_than_take_the_last_room(client, disk, clock):
    client.join("abandoned")
    group = client.join(max_delivery=1)
    sent = fill(client)
    while client.fetch(group, 10):
        clock.advance(60)
        client.maintain()
    assert 0 < client.admin.describe_queue(LETTERS).messages < sent

    client.close()
    client = open_client("/store", disk=disk, clock=clock)
    client.admin.delete_group(QUEUE, "abandoned")
    letters = 0
    while client.admin.describe_group(QUEUE, "g").lag:
        clock.advance(60)
        letters += drain(client, LETTERS)
    assert letters == sent
    check_recovered(client)


def test_copies_of_expired_messages_leave_room_for_a_purge(client, clock):
    client.join("abandoned")
    group = client.join()
    client.admin.update_queue(QUEUE, {"expired_queue": OUTPUT})
    record = Record(bytes(2000), None, None, {"expireTime": clock.now_ms() + 5000})
    batch = encode([record], shared=encode_shared({}), born_ms=0, producer_id=1, first_sequence=0, attributes=EXPIRES)
    until_full(
        lambda: client.runner.send([OutgoingBatch(QUEUE, None, batch, None, Timing(None, True))]), client.maintain
    )

    clock.advance(6)
    assert failure_of(client.fetch, group).kind == ErrorKind.DISK_FULL

    client.admin.purge_queue(QUEUE)
    check_recovered(client)


def test_retries_leave_room_for_the_purge_of_a_damaged_message(disk, clock):
    client = open_client("/store", disk=disk, clock=clock)
    client.send(bytes(300), queue=OUTPUT)
    log = client.runner.storage
    disk.open(log.segments()[0].path).write_at(SEGMENT_HEADER_BYTES + log.max_position() - 100, [b"x"])
    load_table(client)
    group = client.join(max_delivery=1_000_000)

    def maintain():
        clock.advance(5)
        client.store.maintenance._try(full_round=True, sync=False)

    until_full(lambda: client.send(bytes(2000)), maintain)
    while found := client.fetch(group, 1):
        client.nack(group, found[0])
        if found[0].lease_id % 20 == 0:
            maintain()

    for queue in (OUTPUT, QUEUE):
        client.admin.purge_queue(queue)
    check_recovered(client)


def test_a_refused_send_does_not_settle_the_lease_of_another_consumer(client, clock, monkeypatch):
    group = client.join()
    put_off(client, "precious", delay=5)
    until_full(lambda: client.send(bytes(2000), queue=OUTPUT), client.maintain)
    loop = object()
    assert client.runner.receive(group, 1, 1 << 20, CallbackFetch(list, loop, list, 1, True)) == []
    revoke = direct._revoke

    def revoke_after_another_receive(*arguments, **named):
        clock.advance(6)
        assert client.fetch(group)
        revoke(*arguments, **named)

    monkeypatch.setattr(direct, "_revoke", revoke_after_another_receive)
    outgoing = OutgoingBatch(QUEUE, None, client.batch(bytes(3000)))
    assert failure_of(direct.send, client.runner, outgoing, loop).kind == ErrorKind.DISK_FULL
    assert client.admin.describe_group(QUEUE, "g").in_flight == 1


def test_retries_can_write_more_than_the_headroom_holds(client, monkeypatch):
    monkeypatch.setattr("openmessaging.broker.maintenance.steps.STEP_COST", 100)
    group = client.join(max_delivery=1_000_000)
    sent = fill(client)

    retries = 0
    while retries < 6000:  # Maintenance is slower than the consumer here.
        for _ in range(40):
            for delivery in client.fetch(group, 1):
                client.nack(group, delivery)
                retries += 1
        client.store.maintenance.work(full_round=True)

    assert drain(client) == sent
    check_recovered(client)


@pytest.mark.parametrize("call_bytes", [pytest.param(2, marks=pytest.mark.slow), 5000])
def test_jobs_that_fail_and_then_end_in_any_order_keep_their_results(disk, call_bytes):
    jobs = StoredJobs("/store", disk, segment_bytes=SMALL)
    chance = random.Random(1)
    body = bytes(call_bytes)
    ids = (str(uuid.UUID(int=number)) for number in itertools.count())

    async def work_off(*, fails):
        while claims := await jobs.claim(20):
            await jobs.begin(*claims, body=body)
            for claim in claims:
                retry = replace(RETRYING, traceback="x" * 1000, delay=chance.uniform(10, 20))
                await (jobs.finish(claim, retry) if fails else jobs.finish(claim))
            jobs.maintain()
        jobs.clock.advance(61)
        jobs.maintain()

    with asyncio.Runner() as loop:
        loop.run(jobs.create())
        sent = until_full(lambda: loop.run(jobs.send(next(ids), body=body)), jobs.maintain)
        for fails in (True, True, False):
            loop.run(work_off(fails=fails))

        assert loop.run(jobs.counts()) == {"done": sent}
        for _ in range(sent // 10):
            loop.run(jobs.send(next(ids), body=body))
    jobs.store.close()


@pytest.fixture
def cluster():
    cluster = Cluster()
    for node in cluster.nodes.values():
        node.disk.capacity_bytes = 2 * CAPACITY
    yield cluster
    cluster.close()


def maintain(cluster, client):
    """Run a round on the leader, while the followers apply what it commits."""
    maintenance = client.store.maintenance
    maintenance.work(full_round=True)
    cluster.settle(1)
    while maintenance.active:
        maintenance.work(full_round=False)
        cluster.settle(1)


def fill_cluster(cluster):
    client = cluster.start()
    load_table(client, 300)
    client.join()
    sent = until_full(lambda: client.send(bytes(3000)), lambda: maintain(cluster, client))
    return client, sent


def test_a_full_cluster_keeps_its_leader_and_comes_back_after_a_purge(cluster):
    client, _ = fill_cluster(cluster)
    cluster.settle(30)
    assert failure_of(client.send, bytes(3000)).kind == ErrorKind.DISK_FULL

    client.admin.purge_queue(QUEUE)
    for _ in range(12):
        maintain(cluster, client)

    for node in cluster.nodes.values():
        assert disk_bytes(node.disk, DIRECTORY) < 2 * 345_000 + 3 * node.segment_bytes
    churn(client, 5)
    cluster.check_agreement()


@pytest.mark.parametrize(("restart", "has_no_byte_left"), [(False, False), (True, False), (False, True)])
def test_a_full_node_that_was_away_makes_room_for_the_files_of_the_leader(
    cluster, restart, has_no_byte_left, caplog, monkeypatch
):
    monkeypatch.setattr("openmessaging.broker.maintenance.steps.STEP_COST", 200)
    _, sent = fill_cluster(cluster)
    client = cluster.fail_over(heal=False)
    for _ in range(sent // 50):
        assert len(client.receive(client.join(), 50)) == 50
        maintain(cluster, client)
    for _ in range(sent // 2):  # This is more than the others keep for a node that is away.
        client.send(bytes(3000))
    client.admin.purge_queue(QUEUE)
    for _ in range(sent // 3):
        client.send(bytes(3000))
    for _ in range(12):
        maintain(cluster, client)

    if has_no_byte_left:
        away = cluster.nodes["a"]
        away.disk.capacity_bytes -= away.disk.free_bytes(DIRECTORY) - 8192
        away.replica.raft_log.full = failure_of(away.replica.log.append, [bytes(SMALL)], reserved=True)

    cluster.cut = set()
    for _ in range(30):
        if "outdated files were deleted" not in caplog.text:
            cluster.settle(1)
    assert "outdated files were deleted" in caplog.text
    if restart:
        cluster.nodes["a"].lose_power()

    cluster.settle(30)
    cluster.check_agreement()
    client = cluster.lead("a")
    assert len(stored(client)) == 300
    assert drain(client) == sent // 3
