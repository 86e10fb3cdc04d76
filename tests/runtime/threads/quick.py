# Generated from tests/runtime/aio/quick.py by scripts/unasync.py: change that file instead.
"""An access point for tests: it waits long for answers and briefly between its rounds of background work."""

import openmessaging.runtime.threads.access_point as api
from openmessaging.runtime.intervals import Intervals
from openmessaging.runtime.threads.primitives import IDLE_WAIT
from tests.waiting import PATIENCE, until

QUICK = Intervals(fetch=IDLE_WAIT / 25, retry=0.02, queues=0.05, routes=0.02, log_summary=0.3)


def connect(url, attributes=None, **options):
    access_point = api.connect(url, {"OPERATION_TIMEOUT": PATIENCE * 1000, **(attributes or {})}, **options)
    access_point.intervals = QUICK
    return access_point


def outlast(frozen, lease: float, leases: int = 1) -> None:
    """Let twice the time of a lease pass in a frozen store, in steps after each of which all leases are renewed."""
    for _ in range(3):
        frozen.advance(lease * 2 / 3)
        frozen.renewals.clear()
        until(lambda: len(frozen.renewals) > leases)  # the first may have begun before the step
