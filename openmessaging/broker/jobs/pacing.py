"""Keeps whoever sends jobs in bulk from outrunning the index, which every lookup would then have to wait for.

Such a sender does some of the indexing before it gets its answer. Small sends are slower than the index anyway.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from openmessaging.broker.runner import Runner
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.spi import OutgoingBatch

BULK = 100
"""The number of messages from which a batch counts as sent in bulk."""
MAX_LAG = 2_000
"""How many of a queue's jobs may be unread without holding up a sender."""
_LONGEST_DELAY = 1.0
"""Seconds after which a send is answered in any case, as while the index is rebuilt."""


def outruns_index(runner: Runner, batches: Sequence[OutgoingBatch]) -> bool:
    """Whether a send should be followed by `catch_up`."""
    return any(each.batch.count >= BULK and runner.job_index.lag(each.destination) > MAX_LAG for each in batches)


def catch_up(runner: Runner, batches: Sequence[OutgoingBatch]) -> None:
    """Index jobs on this thread. The batches are stored by now, so an error is not their sender's."""
    deadline = runner.clock.monotonic() + _LONGEST_DELAY
    with suppress(OMSRuntimeException):
        while runner.clock.monotonic() < deadline and not runner.closed and outruns_index(runner, batches):
            runner.job_index.maintain(runner.clock.now_ms())
