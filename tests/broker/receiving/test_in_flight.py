"""Deliveries to a process that was killed: what it had begun with counts, however quickly it died."""

from __future__ import annotations

import itertools
import random
import subprocess
import sys

import pytest

from openmessaging import blocking
from openmessaging.broker.admin import Admin
from openmessaging.broker.receiving.in_flight import NAME, InFlightTracker
from openmessaging.broker.store import Store, StoreOptions, open_store
from openmessaging.model.batch import encode, encode_shared
from openmessaging.model.message import Record
from openmessaging.model.spi import Backoff, Delivery, GroupConfig, OutgoingBatch, SubscriptionSpec
from openmessaging.runtime.lease import ALL
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from tests.waiting import PATIENCE

QUEUE = "default://q"
SPEC = SubscriptionSpec(QUEUE, "g", GroupConfig(backoff=Backoff(max_delivery=3)))


class Life:
    """One process after the other on one disk."""

    def __init__(self, memory: str | None = None) -> None:
        self.disk = SimulatedDisk(random.Random(1))
        self.disk.memory = memory
        self.clock = SimulatedClock()
        self.store: Store
        self.open()
        records = [Record(b"%d" % number) for number in range(5)]
        batch = encode(
            records,
            shared=encode_shared({}),
            born_ms=0,
            producer_id=1,
            first_sequence=0,
        )
        self.store.runner.send([OutgoingBatch(QUEUE, None, batch)])

    def open(self) -> None:
        self.store = open_store(
            "/s", StoreOptions(), disk=self.disk, clock=self.clock, chance=self.disk.random, background=False
        )
        self.group = Admin(self.store.runner).join(SPEC)
        self.in_flight_tracker = self.store.in_flight_tracker()

    def killed(self) -> dict[int, int]:
        """Kill the process, open the store again; how often each message was delivered before."""
        self.disk.kill()
        self.open()
        counts = dict.fromkeys(range(5), 0)
        for span in self.group.cursors[0].waiting:
            counts.update(dict.fromkeys(range(span.start, span.end), span.attempt))
        return counts

    def fetch(self, count: int = 5) -> Delivery:
        deliveries = self.store.runner.receive(self.group, count, 1 << 20, None)
        self.begun = self.in_flight_tracker.fetched(deliveries[0].lease_id)
        return deliveries[0]


@pytest.mark.parametrize("written", [False, True])
@pytest.mark.parametrize("memory", [None, "/memory-"])
def test_only_what_was_in_hand_was_delivered(memory: str | None, written: bool) -> None:
    life = Life(memory)
    life.fetch()
    life.begun(1, 3)
    if written:
        life.store.runner.flush()
    assert life.killed() == {0: 1, 1: 1, 2: 1, 3: 0, 4: 0}
    life.fetch()
    assert life.killed() == {0: 1, 1: 1, 2: 1, 3: 0, 4: 0}, "fetched, and nobody began with it"


@pytest.mark.parametrize("written", [False, True])
@pytest.mark.parametrize("closed", [False, True])
def test_messages_that_were_passed_over_are_not_counted(written: bool, closed: bool) -> None:
    life = Life()
    life.fetch()
    life.begun.skip({0, 1, 2})
    life.begun(0, 4)
    life.begun.skip({0, 2})
    if written:
        life.store.runner.flush()
    if closed:
        life.store.close()
    assert life.killed() == {0: 0, 1: 1, 2: 0, 3: 1, 4: 0}


def test_a_long_lease_keeps_its_record_while_thousands_of_others_come_and_go() -> None:
    life = Life()
    runner = life.store.runner
    life.fetch(3)
    life.begun(0, 1)
    for _ in range(5_000):
        lease_id = life.fetch(1).lease_id
        runner.update_lease(
            lambda engine, now_ms, held=lease_id: engine.decide_release(now_ms, life.group.id, held, None)
        )

    runner.flush()
    assert life.killed() == {0: 1, 1: 0, 2: 0, 3: 0, 4: 0}


def test_a_full_file_is_not_searched_for_every_further_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    life = Life()
    records = [Record(b"") for _ in range(3_000)]
    batch = encode(records, shared=encode_shared({}), born_ms=0, producer_id=2, first_sequence=0)
    life.store.runner.send([OutgoingBatch(QUEUE, None, batch)])
    for _ in range(2_500):
        life.fetch(1)

    tries = itertools.count()
    monkeypatch.setattr(life.in_flight_tracker._table, "_slot_numbers", tries)
    life.fetch(1)
    assert next(tries) < 100


def test_what_kills_at_once_is_a_dead_letter_in_the_end() -> None:
    life = Life()
    for count in (1, 2, 3):
        delivery = life.fetch(1)
        assert (delivery.first, delivery.attempt) == (0, count)
        life.begun(0, 1)
        life.killed()
    assert life.fetch().first == 1
    assert Admin(life.store.runner).describe_queue(f"{QUEUE}.g.dead-letter").messages == 1


def test_where_memory_ends_with_the_process_the_disk_is_used() -> None:
    life = Life("/memory-")
    counts = []
    for _ in range(4):
        counts.append(life.fetch(1).attempt)
        life.begun(0, 1)
        for name in in_memory(life):
            life.disk.remove(name)
        life.killed()
    assert counts == [1, 1, 2, 3], "once it was not known"
    assert life.fetch().first == 1


def test_after_a_start_of_the_machine_memory_is_used_again() -> None:
    life = Life("/memory-1-")
    life.disk.remove(*in_memory(life))
    life.disk.memory = "/memory-2-"
    life.killed()
    assert in_memory(life)


def test_nothing_is_left_in_memory_by_a_store_that_was_closed() -> None:
    life = Life("/memory-")
    life.fetch()
    life.begun(1, 3)
    life.store.close()
    assert not in_memory(life)
    assert life.killed() == {0: 1, 1: 1, 2: 1, 3: 0, 4: 0}


def in_memory(life: Life) -> list[str]:
    return [f"/{name}" for name in life.disk.list("/") if name.startswith("memory-")]


def test_what_was_done_is_no_dead_letter_by_the_death_of_others() -> None:
    """Its acknowledgement was lost, so it comes again, and the count says so."""
    life = Life()
    for count in (1, 2, 2, 2):
        life.fetch(1)
        life.begun(0, 1)
        life.begun(ALL, ALL)
        assert life.killed()[0] == count


def test_what_came_twice_before_it_was_written_is_leased_once() -> None:
    life = Life()
    lease_id = life.fetch(3).lease_id
    life.begun(0, 2)
    runner = life.store.runner
    runner.update_lease(lambda engine, now_ms: engine.decide_release(now_ms, life.group.id, lease_id, None))
    life.fetch(5)
    life.begun(0, 1)
    assert life.killed() == {0: 1, 1: 1, 2: 0, 3: 0, 4: 0}
    assert sum(delivery.last - delivery.first for delivery in runner_fetch(life)) == 5


def runner_fetch(life: Life) -> list[Delivery]:
    """All that there is."""
    found: list[Delivery] = []
    while some := life.store.runner.receive(life.group, 10, 1 << 20, None):
        found += some
    return found


def test_any_bytes_in_the_file_harm_nothing() -> None:
    life = Life()
    chance = random.Random(2)
    for _ in range(20):
        life.store.runner.receive(life.group, 2, 1 << 20, None)
        life.disk.kill()
        file = life.disk.open(f"/s/{NAME}", create=True)
        numbers = [chance.choice((0, 1, 2, 3, 5, 8, 1 << 63)) for _ in range(8 * 50)]
        file.write_at(0, [b"".join(number.to_bytes(8, "little") for number in numbers)])
        life.open()
        while life.store.runner.receive(life.group, 100, 1 << 20, None):
            pass
        info = Admin(life.store.runner).describe_group(QUEUE, "g")
        dead = f"{QUEUE}.g.dead-letter"
        buried = (
            Admin(life.store.runner).describe_queue(dead).messages if dead in life.store.runner.engine.queues else 0
        )
        assert info.lag + buried == 5


def test_without_space_for_the_file_the_rest_works(tmp_path, caplog) -> None:
    def full(*_: object) -> InFlightTracker:
        raise OSError(28, "No space left on device")

    store = open_store(str(tmp_path), StoreOptions())
    store._track = full
    assert store.in_flight_tracker() is None
    assert "No space left" in caplog.text
    store.close()


WORKER = """
import os, sys, time
from openmessaging import Backoff, blocking
def listen(message, context):
    print(message.data.decode(), flush=True)
    if message.data == b"poison":
        os.kill(os.getpid(), 9)
with blocking.connect(sys.argv[1]) as access_point:
    consumer = access_point.create_push_consumer("g", backoff=Backoff(max_delivery=1))
    consumer.bind_queue("q", listen)
    with consumer:
        time.sleep(60)
"""


def test_a_message_that_kills_its_process_takes_no_other_with_it(tmp_path) -> None:
    url = f"oms:embedded://{tmp_path}"
    with blocking.connect(url) as access_point, access_point.create_producer() as producer:
        for body in (b"good", b"poison", b"behind"):
            producer.send(producer.create_message("q", body))
    worker = subprocess.run([sys.executable, "-c", WORKER, url], capture_output=True, text=True, timeout=60)
    assert worker.stdout.split() == ["good", "poison"]
    with blocking.connect(url) as access_point:
        with access_point.create_pull_consumer("q.g.dead-letter", group="look") as consumer:
            assert [message.data for message in consumer.batch_receive(timeout=PATIENCE)] == [b"poison"]
        with access_point.create_pull_consumer("q", group="g") as consumer:
            counts = {message.data: message.delivery_count for message in consumer.batch_receive(timeout=PATIENCE)}
    counts.pop(b"good", None)  # its acknowledgement may not have been written
    assert counts == {b"behind": 1}
