"""What maintenance does by itself, and that nothing stops it."""

from __future__ import annotations

import contextlib
import threading
import time

import pytest

from openmessaging.broker.entry import Entry, Extend
from openmessaging.broker.maintenance import maintenance
from openmessaging.broker.runner import COMMIT_DELAY
from openmessaging.broker.store import StoreOptions, open_memory
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import OutgoingBatch
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import QUEUE, Client, code_of, killed, open_client, simulated
from tests.waiting import PATIENCE, until


@pytest.fixture
def client(tmp_path):
    client = open_client(tmp_path, background=True)
    yield client
    client.close()


@pytest.mark.parametrize("flush", ["always", "interval", "never"])
def test_acks_reach_the_log_soon_without_anybody_waiting(tmp_path, flush):
    client = open_client(tmp_path, background=True, flush=flush, flush_interval=0.05)
    client.send("a")
    group = client.join()
    (held,) = client.fetch(group)
    client.ack(group, held)
    storage = client.runner.storage
    if flush == "never":
        until(lambda: storage._written == storage.max_position() and not client.runner._acks)
    else:
        until(lambda: storage.durable_index() == storage.max_index() and not client.runner._acks)
    client.close()


def test_acks_reach_the_disk_soon_also_after_the_death_of_a_worker(tmp_path):
    first = open_client(tmp_path / "died")
    first.send("a", "b")
    first.fetch(first.join(), 1)
    killed(first, tmp_path / "died", tmp_path / "again")
    client = open_client(tmp_path / "again", background=True)
    group = client.join()
    (held,) = client.fetch(group, 1)
    client.ack(group, held)
    storage = client.runner.storage
    until(lambda: storage.durable_index() == storage.max_index() and not client.runner._acks)
    client.close()


@pytest.mark.parametrize("fast", [False, True])
def test_acks_get_no_sync_of_their_own_while_sends_cover_them_in_time(fast):
    clock = SimulatedClock()
    client = open_client("/store", disk=simulated(), clock=clock)
    runner, storage = client.runner, client.runner.storage
    client.send("first")
    group = client.join()
    client.receive(group)
    client.maintain()
    for _ in range(30):
        clock.advance(0.001)
        assert runner.send_fast(OutgoingBatch(QUEUE, None, client.batch("a"))) if fast else client.send("a")
        (held,) = client.fetch(group)
        runner.ack(group.id, held.lease_id, None)
        if runner.commit_at <= clock.monotonic():
            client.store.maintenance.work(full_round=False)
        assert storage.durable_index() < storage.max_index()
        assert clock.monotonic() < runner.commit_at <= clock.monotonic() + COMMIT_DELAY
    clock.advance(COMMIT_DELAY + 0.001)
    client.store.maintenance.work(full_round=False)
    assert storage.durable_index() == storage.max_index()
    client.close()


def test_a_commit_that_can_be_postponed_needs_no_round_of_work():
    clock = SimulatedClock()
    client = open_client("/store", disk=simulated(), clock=clock)
    group = client.join()
    clock.advance(COMMIT_DELAY)
    client.send("a")
    client.fetch(group)
    assert client.runner.drop_needless_commit()

    clock.advance(COMMIT_DELAY)
    assert not client.runner.drop_needless_commit()
    client.close()


def test_a_send_does_not_postpone_the_sync_of_an_ack_that_it_did_not_cover():
    clock = SimulatedClock()
    client = open_client("/store", disk=simulated(), clock=clock)
    client.send("a", "b")
    group = client.join()
    (held,) = client.fetch(group)
    client.ack(group, held, [0])  # buffered, so not in the log yet
    clock.advance(COMMIT_DELAY)
    client.send("c")
    client.store.maintenance.work(full_round=False)
    assert client.runner.storage.durable_index() == client.runner.storage.max_index()
    assert not client.runner._acks
    client.close()


def test_acks_for_which_there_was_no_space_are_written_once_there_is():
    disk = simulated()
    client = open_client("/store", disk=disk, clock=SimulatedClock())
    client.send("a")
    group = client.join()
    (held,) = client.fetch(group)
    client.store.maintenance.work(full_round=False)
    disk.capacity_bytes = 0
    with client.runner.lock, contextlib.suppress(OMSRuntimeException):
        while True:
            client.runner.stage_locked(Entry(0, (Extend(999, 0),)))
    client.ack(group, held, [0])
    assert code_of(client.store.maintenance.work, full_round=False) == 1501
    disk.capacity_bytes = 1 << 30
    client.store.maintenance.work(full_round=False)
    assert client.runner._acks == {}
    assert client.runner.storage.durable_index() == client.runner.storage.max_index()
    client.close()


def test_interval_syncs_what_was_sent(tmp_path):
    client = open_client(tmp_path, background=True, flush="interval", flush_interval=0.05)
    for _ in range(3):
        client.send("a")
        index = client.runner.storage.max_index()
        until(lambda index=index: client.runner.storage.durable_index() >= index)
    client.close()


def test_syncs_of_the_interval_and_of_senders_never_overlap(tmp_path):
    from tests.broker.stores import CountingDisk, finish, in_thread

    class OneAtATime(CountingDisk):
        busy = threading.Lock()
        overlaps = 0

        def syncing(self, path):
            if path.endswith(".seg"):
                if not self.busy.acquire(blocking=False):
                    self.overlaps += 1
                    return
                try:
                    super().syncing(path)
                    threading.Event().wait(0.001)
                finally:
                    self.busy.release()

    disk = OneAtATime()
    client = open_client(tmp_path, disk=disk, background=True, flush="interval", flush_interval=0.001)

    def work():
        for _ in range(50):
            client.send("a")
            client.runner.flush()

    senders = [in_thread(work) for _ in range(4)]
    finish(*(thread for thread, _ in senders))
    assert [failures for _, failures in senders] == [[]] * 4
    client.close()
    assert disk.syncs > 10
    assert disk.overlaps == 0
    client = open_client(tmp_path)
    assert client.browse() == ["a"] * 200
    client.close()


def test_whoever_wakes_maintenance_all_the_time_holds_nothing_up(tmp_path):
    client = open_client(tmp_path)
    client.store.maintenance.round_interval = 10 * PATIENCE
    client.store.maintenance.start()
    over = threading.Event()

    def wake():
        while not over.is_set():
            client.runner.alarm.on_soon()

    waking = threading.Thread(target=wake)
    waking.start()
    client.send("a")
    group = client.join()
    client.ack(group, client.fetch(group)[0])
    storage = client.runner.storage
    try:
        until(lambda: storage.durable_index() == storage.max_index() and not client.runner._acks)
    finally:
        over.set()
        waking.join()
        client.close()


def test_a_lease_expires_without_anybody_asking(tmp_path, clock):
    client = open_client(tmp_path, clock=clock, background=True)
    client.send("a")
    group = client.join(invisible_time=0.02, initial=0)
    client.fetch(group)
    woken = threading.Event()
    assert client.runner.receive(group, 1, 1 << 20, woken.set) == []
    clock.advance(0.03)
    assert woken.wait(PATIENCE)
    assert client.fetch(group)[0].attempt == 2
    client.close()


def test_a_dead_letter_of_an_expired_lease_becomes_visible(client):
    client.send("a")
    group = client.join(invisible_time=0.02, max_delivery=1)
    client.fetch(group)
    queue = f"{QUEUE}.g.dead-letter"
    until(lambda: queue in client.runner.engine.queues and client.browse(queue) == ["a"])


def test_memory_shows_dead_letters_too():
    client = Client(open_memory(StoreOptions()))
    client.send("a")
    group = client.join(max_delivery=1)
    client.nack(group, client.fetch(group)[0])
    queue = f"{QUEUE}.g.dead-letter"
    until(lambda: client.browse(queue) == ["a"])
    client.close()


@pytest.mark.parametrize(("name", "value"), [("SNAPSHOT_BYTES", 10_000), ("SNAPSHOT_ENTRIES", 20)])
def test_a_snapshot_is_due_after_bytes_or_entries(tmp_path, monkeypatch, name, value):
    monkeypatch.setattr(maintenance, name, value)
    client = open_client(tmp_path, clock=SimulatedClock())
    client.store.maintenance.work(full_round=True)
    assert not (tmp_path / "snapshots").exists()
    for _ in range(20):
        client.send(bytes(900))
    client.store.maintenance.work(full_round=False)
    assert not (tmp_path / "snapshots").exists()
    client.store.maintenance.work(full_round=True)
    (first,) = (tmp_path / "snapshots").iterdir()
    client.store.maintenance.work(full_round=True)
    client.store.maintenance.snapshot()
    assert list((tmp_path / "snapshots").iterdir()) == [first]
    client.close()


def test_rounds_come_by_themselves(tmp_path, monkeypatch):
    monkeypatch.setattr(maintenance, "SNAPSHOT_ENTRIES", 3)
    client = open_client(tmp_path)
    client.store.maintenance.round_interval = 0.01
    client.store.maintenance.start()
    group = client.join()
    for _ in range(200):
        client.send(bytes(900))
    client.receive(group, 1000)
    until(lambda: client.runner.storage.min_index() > 0)
    client.close()


def test_maintenance_lives_on_after_whatever_fails(tmp_path, clock, monkeypatch, caplog):
    client = open_client(tmp_path, clock=clock)
    client.store.maintenance.start()
    failed = threading.Event()
    prepare = client.runner.storage.prepare

    def fails():
        failed.set()
        raise ValueError("something nobody thought of")

    monkeypatch.setattr(client.runner.storage, "prepare", fails)
    client.send("a")
    group = client.join(invisible_time=0.02, initial=0)
    client.fetch(group)
    assert failed.wait(PATIENCE)
    until(lambda: "nobody thought of" in caplog.text)
    monkeypatch.setattr(client.runner.storage, "prepare", prepare)
    woken = threading.Event()
    assert client.runner.receive(group, 1, 1 << 20, woken.set) == []
    clock.advance(0.03)
    assert woken.wait(PATIENCE)
    client.close()


def test_a_failing_maintenance_does_not_spin(tmp_path, monkeypatch):
    disk = simulated()
    client = open_client("/store", disk=disk)
    tries = []
    client.send("a")
    group = client.join(invisible_time=0.01, max_delivery=1)
    work = client.store.maintenance.work

    def counted(*, full_round):
        tries.append(full_round)
        work(full_round=full_round)
        if client.runner.failure is not None:
            raise client.runner.failure

    monkeypatch.setattr(client.store.maintenance, "work", counted)
    client.fetch(group)
    disk.fail_sync_in = 1
    assert code_of(client.send, "b") == 1501
    began = time.monotonic()
    client.store.maintenance.start()
    until(lambda: len(tries) >= 4)
    assert time.monotonic() - began >= 2.9 * maintenance.PAUSE
    assert code_of(client.close) == 1501


def test_a_snapshot_on_a_full_disk_fails_and_the_store_goes_on():
    disk = simulated()
    client = open_client("/store", disk=disk)
    client.send("a")
    disk.capacity_bytes = 0
    assert code_of(client.store.maintenance.snapshot) == 1501
    disk.capacity_bytes = 1 << 30
    client.store.maintenance.snapshot()
    assert client.send("b").base_offset == 1
    client.close()
