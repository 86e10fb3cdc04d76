"""States of a service (producer, consumer, access point). Source: runtime interface, "service lifecycle"."""

from __future__ import annotations

from enum import StrEnum

from openmessaging.model.errors import OMSRuntimeException, closed_error

STOPPED_RECEIVING = "it has stopped receiving"
"""The problem of a started consumer or service whose fetching has ended."""
NEEDS_RESTART = " (if this lasts, it needs a restart)"
"""The suffix of a problem that waiting is unlikely to cure, such as a subscription whose queue has been deleted."""


class ServiceState(StrEnum):
    """State of a producer, consumer or access point. One that is STOPPED can be started again."""

    INITIALIZED = "initialized"
    STARTING = "starting"
    STARTED = "started"
    STOPPING = "stopping"
    STOPPED = "stopped"


class TransactionState(StrEnum):
    """State of a transaction."""

    OPEN = "open"
    COMMITTED = "committed"
    ROLLED_BACK = "rolled back"
    FAILED = "failed"
    """The commit raised. Nothing was committed, unless the error is `indefinite`: then the outcome is unknown."""


def not_started(what: str, state: ServiceState) -> OMSRuntimeException:
    """The error (1503) for using something that is not started."""
    return closed_error(f"the {what} is {state}, not started", next_step="Use `with`, or call start() first")
