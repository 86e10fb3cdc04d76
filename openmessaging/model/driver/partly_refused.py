"""The error for a batch of which a full queue has taken only some messages."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from openmessaging.model.errors import OMSRuntimeException, OMSTimeOutException

if TYPE_CHECKING:
    from openmessaging.model.spi import Placement


class PartlyRefused(OMSTimeOutException):
    """The indefinite error of a batch, with the outcome of each of its messages.

    A producer gathers the messages of independent senders into one batch, and gives each of them its own outcome.
    """

    placement: Placement
    """Where the stored messages are."""
    refusals: Sequence[OMSRuntimeException | None] = ()
    """For each message, the error with which it was refused, or None if it is stored."""
