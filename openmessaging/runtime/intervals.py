"""The pauses of the runtime's background work."""

import msgspec

from openmessaging.model.timing import FOREVER


class Intervals(msgspec.Struct, frozen=True):
    """How long the background work of an access point's consumers, services and routers waits, in seconds.

    Not an option for users: tests hand in shorter ones.
    """

    fetch: float = FOREVER
    """Longest wait of one fetch, within the API's own `IDLE_WAIT`. A thread notices a stop only after it."""
    retry: float = 1.0
    """Between fetches after one failed."""
    recent: float = 5.0
    """For which a failed fetch is reported as a problem. A lasting fault fails again within this time."""
    probe: float = 3.0
    """Between probes of whether a listener or service can receive."""
    probe_timeout: float = 4.0
    """Longest wait for the answer to a probe."""
    queues: float = 2.0
    """Between checks for new queues that match a pattern."""
    routes: float = 1.0
    """Between checks for new and deleted routes."""
    schedules: float = 30.0
    """Between checks that the store still has a running app's schedules."""
    first_schedule: float = 5.0
    """Between a worker's checks for the first schedule of a store whose clients send them."""
    sweep: float = 120.0
    """Between a worker's checks for jobs that wait at the state URL, although their queue is empty."""
    upkeep: float = 30.0
    """Between a worker's rounds that end expired jobs and look after workflows, on average."""
    log_summary: float = 10.0
    """Between summaries of the failures that were not logged one by one."""


INTERVALS = Intervals()
