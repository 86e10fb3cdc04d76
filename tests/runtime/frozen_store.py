"""A store in memory whose clock moves only when the test says so: no lease expires because the machine is busy."""

import time
import uuid

from openmessaging.broker.store import StoreOptions, open_memory
from openmessaging.drivers.embedded import driver as embedded
from openmessaging.simulation.clock import SimulatedClock


class FrozenStore:
    def __init__(self) -> None:
        name, options = uuid.uuid4().hex, StoreOptions()
        self.url = f"oms:memory:{name}"
        self.renewals: list[int] = []
        """The leases that were extended, in order."""
        self._clock = SimulatedClock(time.time_ns() // 1_000_000)
        self._driver = embedded.lend(f"memory:{name}", open_memory(options, clock=self._clock), options)

    def advance(self, seconds: float) -> None:
        runner = self._driver.runner
        with runner.lock:
            self._clock.advance(seconds)
            runner.tick_locked()

    def close(self) -> None:
        self._driver.close()
