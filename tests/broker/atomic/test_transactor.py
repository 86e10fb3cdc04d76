"""Transactions on a running store."""

import pytest

from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.atomic.transactor import Transactor
from openmessaging.model.batch import encode
from openmessaging.model.message import Record
from openmessaging.model.spi import Durability, OutgoingBatch, Timing
from openmessaging.model.timing import pack_times
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import QUEUE, CountingDisk, code_of, finish, in_thread, open_client, simulated
from tests.waiting import PATIENCE, until

OTHER = "default://invoices"


def test_a_commit_is_one_entry_and_one_sync(tmp_path):
    disk = CountingDisk()
    client = open_client(tmp_path, disk=disk)
    client.send("a")
    group = client.join()
    (delivery,) = client.fetch(group)
    transactor = Transactor(client.runner)
    before, entries = disk.syncs, client.runner.storage.max_index()
    batches = [OutgoingBatch(OTHER, None, client.batch("x", "y")), OutgoingBatch(QUEUE, None, client.batch("z"))]
    placements = transactor.commit(batches, [Settled(group.id, delivery.lease_id, None)])
    assert [(placement.base_offset, placement.durability) for placement in placements] == [
        (0, Durability.FSYNC),
        (1, Durability.FSYNC),
    ]
    assert client.runner.storage.max_index() == entries + 1
    assert disk.syncs == before + 1
    assert client.browse(OTHER) == ["x", "y"]
    assert client.receive(group) == ["z"]
    client.close()


def test_commits_of_many_threads_share_syncs(tmp_path):
    disk = CountingDisk()
    client = open_client(tmp_path, disk=disk)
    client.send("a")
    transactor = Transactor(client.runner)
    disk.gate.clear()
    threads = [
        in_thread(lambda: transactor.commit([OutgoingBatch(QUEUE, None, client.batch("x"))], ()))[0] for _ in range(5)
    ]
    assert disk.arrived.wait(PATIENCE)
    before = disk.syncs
    until(lambda: client.runner.storage.max_index() >= 5)
    disk.gate.set()
    finish(*threads)
    assert disk.syncs <= before + 1
    assert client.browse().count("x") == 5
    client.close()


def test_what_was_acknowledged_before_cannot_be_committed(tmp_path):
    client = open_client(tmp_path)
    client.send("a", "b")
    group = client.join()
    (delivery,) = client.fetch(group)
    client.ack(group, delivery, [0])  # gathered, not in the log yet
    transactor = Transactor(client.runner)
    settled = [Settled(group.id, delivery.lease_id, [0])]
    assert code_of(transactor.commit, [OutgoingBatch(OTHER, None, client.batch("x"))], settled) == 1418
    assert OTHER not in client.runner.engine.queues
    client.close()
    assert code_of(transactor.commit, [], settled) == 1503


def test_an_expired_lease_fails_the_whole_commit_and_the_message_comes_again(tmp_path):
    clock = SimulatedClock()
    client = open_client(tmp_path, clock=clock)
    client.send("a")
    group = client.join(invisible_time=5, initial=0)
    (delivery,) = client.fetch(group)
    clock.advance(5)
    settled = [Settled(group.id, delivery.lease_id, None)]
    transactor = Transactor(client.runner)
    assert code_of(transactor.commit, [OutgoingBatch(OTHER, None, client.batch("x"))], settled) == 1418
    assert OTHER not in client.runner.engine.queues
    assert client.receive(group) == ["a"]
    client.close()


def test_a_failed_log_takes_no_commit():
    disk = simulated()
    client = open_client("/store", disk=disk)
    client.send("a")
    group = client.join()
    (delivery,) = client.fetch(group)
    transactor = Transactor(client.runner)
    disk.fail_sync_in = 1
    settled = [Settled(group.id, delivery.lease_id, None)]
    assert code_of(transactor.commit, [OutgoingBatch(OTHER, None, client.batch("x"))], settled) == 1501
    assert code_of(transactor.commit, [], settled) == 1501


def outgoing(number: int, *, queue: str = QUEUE, partition: int | None = None, timing: Timing | None = None):
    batch = encode([Record(b"x")], shared=b"\x80", born_ms=5, producer_id=7, first_sequence=number)
    return OutgoingBatch(queue, partition, batch, None, timing)


@pytest.mark.parametrize("flush", ["always", "never"])
def test_it_is_found_where_it_lies(tmp_path, clock, flush):
    client = open_client(tmp_path, clock=clock, flush=flush)
    client.runner.change(lambda engine, now_ms: engine.decide_create_queue(now_ms, QUEUE, 3, {}))
    for number in range(50):
        (placement,) = client.runner.send([outgoing(number, partition=number % 3)])
        assert ResendSearch(client.runner).find(outgoing(number), 0) == placement
        assert ResendSearch(client.runner).find(outgoing(number + 1), 0) is None
        clock.advance(1.0)
    client.close()


def test_only_what_was_stored_since_is_looked_at(client, clock):
    client.runner.send([outgoing(1)])
    clock.advance(10.0)
    assert ResendSearch(client.runner).find(outgoing(1), clock.now_ms() - 5_000) is None
    assert ResendSearch(client.runner).find(outgoing(1), clock.now_ms() - 15_000) is not None


def test_a_delayed_one_is_found_on_its_shelf(client, clock):
    late = outgoing(1, timing=Timing(pack_times([clock.now_ms() + 60_000])))
    (placement,) = client.runner.send([late])
    assert placement.base_offset == -1
    assert ResendSearch(client.runner).find(late, 0) == placement


def test_no_queue_no_batch(client):
    assert ResendSearch(client.runner).find(outgoing(1, queue="default://other"), 0) is None


@pytest.mark.parametrize("cached", [5, 1000])
def test_resends_share_their_reads(client, monkeypatch, cached):
    monkeypatch.setattr("openmessaging.broker.atomic.resends.MAX_CACHED", cached)
    stored = {number: client.runner.send([outgoing(number)])[0] for number in range(20)}
    search, read, reads = ResendSearch(client.runner), client.runner.storage.read, []
    monkeypatch.setattr(client.runner.storage, "read", lambda *place: reads.append(place) or read(*place))
    for number in range(30):
        if number not in stored:
            assert search.find(outgoing(number), 0) is None
            [stored[number]] = client.runner.send([outgoing(number)])
        assert search.find(outgoing(number), 0) == stored[number]
    assert (len(reads) == 30) is (cached > 30)
