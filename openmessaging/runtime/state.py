"""States of a service (producer, consumer, access point). Source: runtime interface, "service lifecycle"."""

from __future__ import annotations

from enum import StrEnum

from openmessaging.model.errors import OMSRuntimeException, closed_error

STOPPED_RECEIVING = "it has stopped receiving"
"""The problem of a started consumer or service whose fetching has ended."""
NEEDS_RESTART = " (if this lasts, it needs a restart)"
"""The suffix of a problem that waiting is unlikely to cure, such as a subscription whose queue has been deleted."""


class ServiceState(StrEnum):
    """The state of a producer, consumer, service or access point."""

    INITIALIZED = "initialized"
    """It was created, but not started yet."""
    STARTING = "starting"
    """`start` is in progress."""
    STARTED = "started"
    """It is running and ready for use."""
    STOPPING = "stopping"
    """`stop` is in progress."""
    STOPPED = "stopped"
    """It was stopped, and can be started again."""


class TransactionState(StrEnum):
    """The state of a transaction."""

    OPEN = "open"
    """The transaction has not ended yet."""
    COMMITTED = "committed"
    """The transaction has taken effect."""
    ROLLED_BACK = "rolled back"
    """The transaction was discarded."""
    FAILED = "failed"
    """The commit raised an error. Nothing was committed, unless the error is `indefinite`: then the outcome is unknown.
    """


def not_started(what: str, state: ServiceState) -> OMSRuntimeException:
    """Build the error for using something that is not started."""
    return closed_error(f"the {what} is {state}, not started", next_step="Use `with`, or call start() first")
