"""Corrects the advice of errors that name an emulation, and loads the emulations only when there is such an error."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from openmessaging.model.errors import OMSUnsupportException
from openmessaging.model.spi import Capability


def advice_for(driver: Any, next_step: str) -> str:
    """Return the next step of an error, without an `emulate=` that cannot work over this asyncio or blocking driver."""
    if driver is None or "emulate=" not in next_step:
        return next_step

    from openmessaging.drivers.emulation.advice import checked_advice  # This loads every emulation.

    return checked_advice(driver, next_step)


def can_emulate(driver: Any, capability: Capability) -> bool:
    """Return whether an error may advise the emulation of a capability over this driver."""
    advice = f"emulate={capability}"
    return advice_for(driver, advice) == advice


@contextmanager
def advising(driver: Any) -> Iterator[None]:
    """Apply `advice_for` to an OMSUnsupportException that the block raises."""
    try:
        yield
    except OMSUnsupportException as refusal:
        refusal.next_step = advice_for(driver, refusal.next_step)
        raise
