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
    queues: float = 2.0
    """Between checks for new queues that match a pattern."""
    routes: float = 1.0
    """Between checks for new and deleted routes."""
    log_summary: float = 10.0
    """Between summaries of the failures that were not logged one by one."""


INTERVALS = Intervals()
