"""The disk follows the live bytes, whatever keeps them alive."""

import pytest

from openmessaging.broker.maintenance import steps
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.batch import EXPIRES, encode, encode_shared
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.errors import ErrorKind
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch
from openmessaging.model.timing import Timing
from openmessaging.storage.log import Log
from tests.broker.cluster import DIRECTORY, Cluster
from tests.broker.maintenance.test_compaction import TABLE, put, stored, table
from tests.broker.stores import QUEUE, SMALL, disk_bytes, failure_of, open_client, records, simulated

WEEK = 7 * 86_400


@pytest.fixture
def disk():
    return simulated()


@pytest.fixture
def client(disk, clock):
    return open_client("/store", disk=disk, clock=clock)


def churn(client, segments=10, *, maintain=True):
    group = client.join()
    for _ in range(segments):
        for _ in range(15):
            client.send(*[Record(bytes(1000), "job")] * 4)
        assert len(client.receive(group)) == 60
        if maintain:
            client.maintain()


def load_table(client, rows=100):
    table(client)
    for number in range(rows):
        put(client, (str(number), "x" * 1000))


def put_off(client, *messages, delay=WEEK):
    group = client.join()
    client.send(*messages)
    client.nack(group, client.fetch(group)[0], delay)


def test_a_table_at_the_beginning_of_the_log(client, disk):
    load_table(client)
    churn(client, 50)
    assert client.runner.rewritten_bytes < 50 * SMALL / 2
    assert disk_bytes(disk, "/store") < 3 * 115_000 + 3 * SMALL
    client.rest()
    assert disk_bytes(disk, "/store") < 2 * 115_000 + 3 * SMALL
    assert len(stored(client)) == 100
    written = disk.trace_hash()
    for _ in range(70):
        client.rest()
    assert disk.trace_hash() == written


def test_messages_that_an_index_has_lost_are_not_taken_for_garbage(client):
    client.send("kept", queue=TABLE)
    client.runner.indexes.drop(1)  # as after a rebuild that failed
    churn(client)
    assert client.browse(TABLE) == ["kept"]


def test_only_undecided_prepared_messages_stay(client, disk):
    driver = BlockingEmbeddedDriver(client.store, lambda: None)
    for number in range(200):
        batch = OutgoingBatch(QUEUE, None, client.batch(f"{number:2000}"))
        driver.prepare(Preparation(batch, str(number), "shop", TransactionCheck(expire=WEEK)))
        if number % 100:
            driver.end_transaction(str(number), False)
    client.rest()
    assert disk_bytes(disk, "/store") < 3 * SMALL
    for name in ("0", "100"):
        driver.end_transaction(name, True)
    assert list(map(int, client.browse())) == [0, 100]


def test_a_backlog_is_not_copied(client):
    client.join()
    for _ in range(500):
        client.send(bytes(1000))
    client.rest()
    assert client.runner.rewritten_bytes == 0


def test_the_bound_at_rest_holds_for_the_files_of_many_segments(client, disk):
    for _ in range(100):
        client.send(bytes(10_000), queue="default://backlog")
    live = client.runner.live.of(bool) + 100 * 56
    for _ in range(20):
        churn(client, 1)
        client.rest()
        assert disk_bytes(disk, "/store") <= 2 * live + 3 * SMALL
    assert 0 < client.runner.rewritten_bytes < 1.1 * live


def test_one_long_retry(client, disk, clock):
    put_off(client, "next week")
    churn(client, maintain=False)
    assert client.runner.live.of(bool) < 200
    client.rest()
    assert disk_bytes(disk, "/store") < 3 * SMALL
    assert client.admin.describe_group(QUEUE, "g").lag == 1
    clock.advance(WEEK)
    (again,) = client.fetch(client.join())
    assert (again.base_offset, again.attempt, records([again])[0].data) == (0, 2, b"next week")


def test_one_retry_in_the_last_batch_of_an_idle_queue(client, disk, clock):
    idle = "default://idle"
    group = client.join(queue=idle)
    client.send("retry", bytes(40_000), queue=idle)
    (delivery,) = client.fetch(group)
    client.nack(group, delivery, WEEK, offsets=[0])
    client.ack(group, delivery, [1])
    churn(client)
    client.close()
    client = open_client("/store", disk=disk, clock=clock)
    assert client.browse(idle) == client.receive(client.join("late", idle)) == ["retry"]
    assert client.admin.describe_group(idle, "late").lag == 0
    assert client.admin.describe_queue(idle).messages == 1
    assert client.admin.read_before(idle, 0, 2).base_offset == 0
    assert client.send("next", queue=idle).base_offset == 2


def test_one_far_delay_keeps_neither_bytes_nor_index_entries(client, disk, clock):
    client.send_later({b"next week": WEEK})
    for _ in range(30):
        for _ in range(100):
            client.send_later({bytes(100): 1})
        clock.advance(2)
        client.maintain()
        assert len(client.receive(client.join())) == 100
    client.rest()
    assert client.runner.live.of(bool) < 2000
    delayed = client.runner.engine.queue(QUEUE).delayed_partitions[0]
    assert client.runner.indexes.size(delayed.id, 0, delayed.end).batches < 300
    assert len(client.runner.storage.segments()) == 1
    clock.advance(WEEK)
    client.maintain()
    assert client.receive(client.join()) == ["next week"]


@pytest.mark.parametrize("settings", [{}, {"order": "key"}, {"filter": "a IS NULL"}])
def test_a_later_group_gets_what_thinning_has_left(client, settings):
    for number in range(3):
        put_off(client, f"retry {number}")
        churn(client, 3)
    left, group, got = client.browse(), client.join("late", **settings), []
    assert client.admin.describe_group(QUEUE, "late").lag == len(left) < 150
    while more := client.receive(group):
        got += more
    assert got == left
    assert client.admin.describe_group(QUEUE, "late").lag == 0


@pytest.mark.parametrize(
    "change",
    [
        lambda client: client.join("late"),
        lambda client: client.admin.seek_group(QUEUE, "g", "earliest"),
        lambda client: client.admin.update_queue(QUEUE, {"retention": "keep"}),
    ],
)
def test_what_is_needed_again_during_thinning_stays(client, monkeypatch, change):
    monkeypatch.setattr(steps, "STEP_COST", 50)
    put_off(client, "retry")
    churn(client, maintain=False)
    while not client.runner.rewriting:
        client.store.maintenance.work(full_round=True)
    change(client)
    client.rest()
    assert len(client.browse()) == 601


def test_a_message_expires_after_thinning(client, clock):
    group, now_ms = client.join(), clock.now_ms()
    put_off(client, "stays")
    churn(client, 2)
    record = Record(b"expires", None, None, {"expireTime": now_ms + 3_600_000})
    batch = encode(
        [record], shared=encode_shared({}), born_ms=now_ms, producer_id=1, first_sequence=0, attributes=EXPIRES
    )
    client.runner.send([OutgoingBatch(QUEUE, None, batch, None, Timing(None, True))])
    client.nack(group, client.fetch(group)[0], WEEK)
    churn(client)
    clock.advance(WEEK)
    assert client.receive(group) == ["stays"]
    assert "expires" not in client.receive(client.join("late"))
    assert [client.admin.describe_group(QUEUE, name).expired for name in ("g", "late")] == [1, 1]


def test_retention_by_age_reaches_between_the_holes(client, clock):
    client.admin.create_queue(QUEUE, 1, {"retention_age": 1000})
    for body in ("old", "young"):
        put_off(client, body)
        churn(client, 3)
        clock.advance(600)
    client.maintain()
    assert client.browse()[0] == "young"
    assert client.admin.describe_queue(QUEUE).messages == len(client.browse())


def test_a_thinned_queue_that_becomes_a_table_revives_no_key(client, clock):
    put_off(client, Record(b"value", "deleted"), Record(b"", "deleted"))
    churn(client)
    client.admin.update_queue(QUEUE, {"compact": True, "tombstone_age": 0})
    client.admin.delete_group(QUEUE, "g")
    clock.advance(1)
    client.send(Record(bytes(SMALL // 2), "job"))
    client.rest()
    assert [each.message_key for each in records(client.admin.browse(QUEUE, 0, 0, 100, None))] == ["job"]


def test_a_quiet_queue_is_trimmed_within_a_minute(client):
    client.admin.create_queue(QUEUE, 1, {"retention": "keep", "retention_age": 2})
    client.send("personal")
    client.rest()
    assert client.browse() == []


@pytest.mark.parametrize(("limit", "sizes", "left"), [(5000, [6000], 1), (5000, [3000] * 3, 2), (0, [1, 1], 0)])
def test_retention_by_size_keeps_at_least_the_size(client, limit, sizes, left):
    client.admin.create_queue(QUEUE, 1, {"retention_bytes": limit})
    for size in sizes:
        client.send(bytes(size))
    client.rest()
    assert len(client.browse()) == left


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("segments", [12.0, 12.4, 12.8, 30])
def test_a_disk_that_a_backlog_has_filled_comes_back_behind_a_table(client, disk, clock, segments, restart):
    disk.capacity_bytes = int(segments * SMALL)
    load_table(client)
    put_off(client, "retry")
    full = failure_of(lambda: [(client.send(bytes(2000)), client.maintain()) for _ in range(2000)])
    assert full.kind == ErrorKind.DISK_FULL
    if restart:
        disk.crash()
        client = open_client("/store", disk=disk, clock=clock)
    while client.receive(client.join(), 5):
        client.maintain()
    client.rest()
    churn(client, 20)
    assert (len(stored(client)), client.browse()[0]) == (100, "retry")


def fill_up(client, send):
    full = failure_of(lambda: [(send(), client.maintain()) for _ in range(10_000)])
    assert full.kind == ErrorKind.DISK_FULL


def test_a_full_disk_comes_back_although_more_waits_for_a_retry_than_it_has_room_for(client, disk):
    disk.capacity_bytes, group = 100 * SMALL, client.join()
    fill_up(client, lambda: client.send(*[bytes(1000)] * 10))
    retries = 0
    while found := client.fetch(group, 10):
        client.nack(group, found[0], WEEK, offsets=[found[0].base_offset])
        client.ack(group, found[0], range(found[0].base_offset + 1, found[0].base_offset + 10))
        retries += 1
    assert 1000 * retries > client.runner.storage.room()
    client.rest()
    assert disk_bytes(disk, "/store") < 2 * 1200 * retries + 3 * SMALL
    assert client.admin.describe_group(QUEUE, "g").lag == retries


def test_a_table_of_a_quarter_of_the_disk_can_be_overwritten_for_ever(client, disk):
    disk.capacity_bytes = 60 * SMALL
    table(client)
    for number in range(1000):
        put(client, (str(number % 100), "x" * 9500))
        client.maintain()
    assert len({key for _, key, _ in stored(client)}) == 100


def test_small_retries_do_not_keep_a_large_neighbour(client, disk):
    group = client.join()
    for _ in range(30):
        first = client.send(bytes(20_000), *"abcd").base_offset
        (delivery,) = client.fetch(group)
        client.ack(group, delivery, [first])
        client.nack(group, delivery, WEEK)
    client.rest()
    assert disk_bytes(disk, "/store") < 3 * SMALL
    assert len(client.browse()) == client.admin.purge_queue(QUEUE)


def test_without_room_for_the_copies_the_log_says_so_once(disk, clock, monkeypatch, caplog):
    monkeypatch.setattr(Log, "update_headroom", lambda *_: None)
    client = open_client("/store", disk=disk, clock=clock)
    for _ in range(100):
        client.send(bytes(1000), queue=TABLE)
    churn(client, maintain=False)
    disk.capacity_bytes = disk_bytes(disk, "/store") + SMALL // 2
    assert failure_of(client.maintain).kind == ErrorKind.DISK_FULL
    client.rest()
    assert caplog.text.count("too full to free space") == 1
    disk.capacity_bytes += 2 * SMALL
    client.rest()
    assert disk_bytes(disk, "/store") < 2 * 115_000 + 3 * SMALL
    assert len(client.browse(TABLE)) == 100


def test_each_of_three_nodes_keeps_the_bound():
    cluster = Cluster()
    client = cluster.start()
    load_table(client)
    put_off(client, "retry")
    client.send_later({b"delay": WEEK})
    for name in "bca":
        for _ in range(4):
            churn(client, 3)
            cluster.settle(1)
        for _ in range(12):
            client.maintain()
            cluster.settle(1)
        for node in cluster.nodes.values():
            assert disk_bytes(node.disk, DIRECTORY) < 2 * 115_000 + 3 * node.replica.log.segment_bytes
        client = cluster.lead(name)
        assert len(stored(client)) == 100
    cluster.jump(WEEK)
    client.maintain()
    assert sorted(client.receive(client.join())) == ["delay", "retry"]
    cluster.check_agreement()
    cluster.close()
