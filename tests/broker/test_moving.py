"""What a store has accepted it can move, however much it is together: into dead letters, into its partition when it is
due, into the queue of what expired."""

from __future__ import annotations

import pytest

from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.batch import EXPIRES, encode, encode_shared
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, SubscriptionSpec, Timing
from openmessaging.model.timing import pack_times
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import QUEUE, Client, config, killed, open_client, simulated
from tests.simulation.sizes import scaled

SHARED = encode_shared({"bornHost": "here"})
DEAD = f"{QUEUE}.g.dead-letter"


@pytest.fixture
def clock():
    return SimulatedClock()


@pytest.fixture
def small(clock):
    """A store with a thousandth of the usual limits."""
    with scaled():
        yield open_client("/store", clock=clock, disk=simulated())


def hold_all(client: Client, messages: int, size: int, **settings) -> list:
    """Send messages and receive all of them for the last time."""
    for _ in range(messages):
        client.send(b"x" * size)
    group = client.join(max_delivery=1, **settings)
    held = []
    while found := client.fetch(group, 1_000, 8 << 20):
        held += found
    return held


def dead(client: Client) -> int:
    queue = client.runner.engine.queues.get(DEAD)
    return 0 if queue is None else queue.partitions[0].end


def test_a_store_opens_with_more_dead_letters_than_an_entry_takes(tmp_path):
    client = open_client(tmp_path / "store")
    hold_all(client, 18, 4 << 20)  # 72 MiB
    again = open_client(killed(client, tmp_path / "store", tmp_path / "copy"))
    assert dead(again) == 18
    assert again.runner.engine.leases == {}
    again.close()
    client.close()


def test_leases_that_expire_together(small, clock):
    client = small
    hold_all(client, 40, 4_000, invisible_time=5)
    clock.advance(6)
    for _ in range(40):
        client.runner.receive(client.join("other"), 1, 1_000, None)
    assert dead(client) == 40


@pytest.mark.parametrize("whole", [True, False])
@pytest.mark.parametrize("verb", ["nack", "reject"])
def test_many_that_fail_at_once(small, verb, whole):
    client = small
    client.send(*[b"x" * 50] * 50)
    driver = BlockingEmbeddedDriver(client.store, client.close)
    consumer = driver.subscribe(SubscriptionSpec(QUEUE, "g", config(max_delivery=1)))
    (held,) = consumer.fetch(50, 8 << 20, 0)
    arguments = (held.lease_id, None if whole else list(range(2, 50)))
    if verb == "nack":
        consumer.nack(*arguments, None, "no good")
    else:
        consumer.reject(*arguments, "no good")
    assert dead(client) == (50 if whole else 48)
    assert [lease.left for lease in client.runner.engine.leases.values()] == ([] if whole else [[0, 2]])


def test_a_long_list_lies_in_small_batches_and_is_one_for_its_sender(tmp_path):
    client = open_client(tmp_path / "store")
    client.admin.create_queue(QUEUE, 3, {})
    before = client.runner.storage.max_index()
    outgoing = OutgoingBatch(QUEUE, None, client.batch(*[b"%07d" % at * 150 for at in range(6_000)]))
    first, second = client.runner.send([outgoing, OutgoingBatch(QUEUE, 0, client.batch("last"))])
    assert client.runner.storage.max_index() == before + 1
    assert second.base_offset == (6_000 if first.partition == 0 else 0)
    found = client.admin.browse(QUEUE, first.partition, 0, 6_000, None)
    assert max(len(each.data) for each in found) < 1_100_000
    assert len(found) == 7, "one read does not bring all"
    assert ResendSearch(client.runner).find(outgoing, 0) == first
    client.close()


def test_messages_that_are_due_together(small, clock):
    client = small
    due = clock.now_ms() + 1_000
    for _ in range(40):
        batch = client.batch(Record(b"x" * 4_000, headers={"delayTime": 1_000}))
        client.runner.send([OutgoingBatch(QUEUE, None, batch, timing=Timing(pack_times([due])))])
    group = client.join()
    clock.advance(2)
    found = 0
    for _ in range(40):
        client.store.maintenance.work(full_round=False)
        found += len(client.receive(group))
    assert found == 40


def test_messages_that_expired_together(small, clock):
    client = small
    client.admin.create_queue(QUEUE, 1, {"expired_queue": "gone"})
    for _ in range(4):
        at = clock.now_ms()
        records = [Record(b"x" * 1_000, headers={"expireTime": at + 1_000}) for _ in range(10)]
        batch = encode(records, shared=SHARED, born_ms=at, producer_id=7, first_sequence=0, attributes=EXPIRES)
        client.runner.send([OutgoingBatch(QUEUE, None, batch, timing=Timing(None, True))])
    client.send("stays")
    group = client.join()
    clock.advance(2)
    assert client.receive(group) == ["stays"]
    assert client.runner.engine.queues["default://gone"].partitions[0].end == 40
