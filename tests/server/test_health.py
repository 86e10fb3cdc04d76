"""Ready or not, and why."""

import asyncio
import time
from pathlib import Path

from openmessaging.server.health import BEAT, HealthSection, LagMonitor, problems
from tests.broker.stores import code_of, open_client, simulated
from tests.waiting import PATIENCE

BOUNDS = HealthSection()


def test_a_store_that_works_is_ready(tmp_path: Path) -> None:
    client = open_client(tmp_path, disk=simulated())
    assert problems(BOUNDS, draining=False, runner=client.runner, path=str(tmp_path), lag=0.1) == {}


def test_errors_are_reported(tmp_path: Path) -> None:
    disk = simulated()
    client = open_client(tmp_path, disk=disk)
    bounds = HealthSection(disk_free_bytes=1 << 60, loop_lag=0.5)
    disk.fail_sync_in = 1
    assert code_of(client.send, "x") == 1501
    found = problems(bounds, draining=True, runner=client.runner, path=str(tmp_path), lag=0.75)
    assert {name: reason.partition(":")[0] for name, reason in found.items()} == {
        "stopping": "it is stopping",
        "failed": "the store is read-only until it is opened again",
        "low": f"the disk has {found['low'].split()[3]} bytes left, the minimum is {1 << 60:,}",
        "late": "the event loop was late by 0.8 s",
    }
    gone = problems(BOUNDS, draining=False, runner=None, path=str(tmp_path / "gone"), lag=0.0)
    assert gone == {"gone": "the directory of the store cannot be read: No such file or directory"}
    stalled = problems(BOUNDS, draining=False, runner=None, path=str(tmp_path / "gone"), lag=0.0, stalled=3.2)
    assert stalled == {"stalled": "the disk has not answered for 3 s"}, "it is not asked again"


def test_a_closed_store_is_not_ready(tmp_path: Path) -> None:
    client = open_client(tmp_path, disk=simulated())
    client.close()
    found = problems(BOUNDS, draining=False, runner=client.runner, path="", lag=0.0)
    assert found == {"closed": "the store is closed"}


def test_a_loop_that_is_late_is_noticed() -> None:
    async def work() -> float:
        beaten = asyncio.Event()
        lag_monitor = LagMonitor(beaten.set)
        lag_monitor.start()
        await asyncio.sleep(0)
        time.sleep(BEAT + 0.2)  # noqa: ASYNC251 - what it is to notice
        await beaten.wait()
        lag_monitor.stop()
        return lag_monitor.lag

    began = time.monotonic()
    assert 0.15 < asyncio.run(asyncio.wait_for(work(), PATIENCE)) <= time.monotonic() - began - BEAT
