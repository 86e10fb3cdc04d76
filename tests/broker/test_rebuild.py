"""The state of a running store, made anew from the log."""

from openmessaging.broker.store import StoreOptions, open_memory
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.storage import memory
from tests.broker.stores import QUEUE, Client, open_client, simulated


def test_it_is_the_state_that_was():
    client = open_client("/store", disk=simulated(), clock=SimulatedClock())
    group = client.join()
    client.send("a", "b", "c")
    client.receive(group, 1)
    client.maintain()  # with snapshots, after which there is more
    held = client.fetch(group, 1)
    client.send("d")
    runner = client.runner
    with runner.lock:
        before = runner.engine.snapshot()
        runner.engine.leases.clear()
        runner.rebuild_state(runner)
        assert runner.engine.snapshot() == before
    client.ack(group, held[0])
    assert client.receive(group)[-1] == "d"  # by a group that somebody got hold of before
    client.close()


def test_a_store_in_memory_has_it_though_its_log_was_cut(monkeypatch):
    monkeypatch.setattr(memory, "_CHUNK_ENTRIES", 4)
    client = Client(open_memory(StoreOptions(), clock=SimulatedClock(), background=False))
    group = client.join()
    client.send(*map(str, range(20)))
    for _ in range(20):
        client.receive(group, 1)
    client.maintain()
    client.send("last")
    held = client.fetch(group)
    runner = client.runner
    assert runner.storage.min_index() > 0
    with runner.lock:
        before = runner.engine.snapshot()
        runner.engine.leases.clear()
        runner.rebuild_state(runner)
        assert runner.engine.snapshot() == before
    client.ack(group, held[0])
    client.close()


def test_indexes_learn_what_they_missed():
    client = open_client("/store", disk=simulated(), clock=SimulatedClock())
    client.send("a")
    runner = client.runner
    add, runner.indexes.add = runner.indexes.add, lambda *_: None
    client.send("b")
    runner.indexes.add = add
    with runner.lock:
        runner.rebuild_state(runner)
    client.send("c")
    assert client.browse(QUEUE) == ["a", "b", "c"]
    client.close()
