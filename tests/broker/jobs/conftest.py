import asyncio
import random

import pytest

from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.simulation.clock import SimulatedClock
from tests.broker.jobs.client import Jobs, driver_of


class StoredJobs(Jobs):
    """Jobs in a directory, with a simulated clock and without background threads."""

    def __init__(self, directory, disk=None, **options) -> None:
        super().__init__(None, SimulatedClock())
        self.directory = directory
        self._disk = disk
        self._options = StoreOptions(**options)
        self.open()

    def open(self) -> None:
        simulated = {"disk": self._disk, "clock": self.clock, "chance": random.Random(1)}
        self.store = open_store(str(self.directory), self._options, background=False, **simulated)
        self.runner = self.store.runner
        self.driver = driver_of(self.store)

    def maintain(self) -> None:
        self.store.maintenance.work(full_round=True)
        while self.store.maintenance.active:
            self.store.maintenance.work(full_round=False)


@pytest.fixture
def open_jobs(tmp_path):
    opened = []

    def open_jobs(directory=tmp_path / "store", **options):
        opened.append(StoredJobs(directory, **options))
        return opened[-1]

    yield open_jobs
    for each in opened:
        each.store.close()


@pytest.fixture
def jobs(open_jobs):
    return asyncio.run(open_jobs().create())
