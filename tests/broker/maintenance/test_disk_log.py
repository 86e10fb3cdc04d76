"""What an embedded store says in the log about its disk: each trouble once, and its end once."""

from __future__ import annotations

import threading

import pytest

from openmessaging.broker.maintenance.disk_log import RECOVERED_AFTER, STALLED_AFTER, DiskLog
from openmessaging.broker.maintenance.watch import FAILING_SECONDS, SILENT_SECONDS
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.stores import Client, CountingDisk, failure_of, open_client, simulated
from tests.waiting import PATIENCE


@pytest.fixture
def clock() -> SimulatedClock:
    return SimulatedClock()


def log_of(client: Client) -> DiskLog:
    log = client.store.maintenance.disk_log
    assert log is not None
    return log


def looks(client: Client, clock: SimulatedClock, caplog: pytest.LogCaptureFixture, seconds: float) -> list[str]:
    """What is said within some seconds."""
    caplog.clear()
    for _ in range(int(seconds * 2)):
        log_of(client).check()
        clock.advance(0.5)
    return [f"{record.levelname} {record.getMessage()}" for record in caplog.records]


def test_a_disk_that_stands_still(tmp_path, clock, caplog):
    caplog.set_level("INFO")
    disk = CountingDisk()
    client = open_client(tmp_path, disk=disk, clock=clock)
    client.send("a")
    assert not looks(client, clock, caplog, 5)
    disk.gate.clear()
    sender = threading.Thread(target=client.send, args=("b",))
    sender.start()
    assert disk.arrived.wait(PATIENCE)
    (line,) = looks(client, clock, caplog, 5 * STALLED_AFTER)
    assert line.startswith(f"WARNING the disk of {tmp_path} has not answered for 1 s")
    disk.gate.set()
    sender.join()
    assert looks(client, clock, caplog, 2 * RECOVERED_AFTER) == [f"INFO the disk of {tmp_path} has recovered"]
    client.close()


def test_a_disk_with_only_the_headroom_left_is_full(clock, caplog, monkeypatch):
    monkeypatch.setattr("openmessaging.broker.maintenance.disk_log.FULL_BYTES", 128 << 10)
    client = open_client("/store", disk=simulated(capacity_bytes=1 << 20), clock=clock)
    assert "kept for freeing space" in failure_of(lambda: [client.send(bytes(9000)) for _ in range(200)]).reason
    (line,) = looks(client, clock, caplog, 1)
    assert line.startswith("ERROR the disk of /store is full (")


def test_a_full_disk(clock, caplog):
    caplog.set_level("INFO")
    disk = simulated(capacity_bytes=4 << 20)
    client = open_client("/store", disk=disk, clock=clock)
    (line,) = looks(client, clock, caplog, 5)
    assert line.startswith("ERROR the disk of /store is full (")
    assert line.endswith("Free space or let consumers catch up")
    disk.capacity_bytes <<= 4
    assert looks(client, clock, caplog, 2 * RECOVERED_AFTER) == ["INFO the disk of /store has recovered"]
    client.close()


def test_a_disk_that_fails(clock, caplog):
    caplog.set_level("INFO")
    disk = simulated()
    client = open_client("/store", disk=disk, clock=clock)
    disk.fail_write_in = disk.fail_sync_in = 1
    failure = failure_of(client.send, "a")
    assert looks(client, clock, caplog, 5) == [f"ERROR {failure.reason}. {failure.next_step}"]


def test_what_maintenance_cannot_do(clock, caplog):
    """A quota, for example, which shows in no free space."""
    caplog.set_level("INFO")
    disk = simulated()
    client = open_client("/store", disk=disk, clock=clock)
    client.send("a")
    maintenance = client.store.maintenance
    maintenance.work(full_round=False)  # makes the next segment ready, which may fail in silence
    maintenance.snapshot_entries = 1
    disk.fail_write_in = 1
    assert not maintenance._try(full_round=True, sync=False)
    assert not looks(client, clock, caplog, FAILING_SECONDS - 1)
    (line,) = looks(client, clock, caplog, 5)
    assert line.startswith("ERROR maintenance is stuck, so disk space may not be freed: cannot write an index in")
    assert maintenance._try(full_round=True, sync=False)
    assert looks(client, clock, caplog, 5) == ["INFO maintenance works again"]
    client.close()


def test_maintenance_that_hangs(clock, caplog):
    client = open_client("/store", disk=simulated(), clock=clock)
    (line,) = looks(client, clock, caplog, 2 * SILENT_SECONDS)
    assert "no round has ended for 120 s" in line
