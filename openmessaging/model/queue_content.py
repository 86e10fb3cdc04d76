"""Tells queues of work from those in which the library keeps what remains of work, by their names."""

from __future__ import annotations

from enum import StrEnum

from openmessaging.model.destination import DEAD_LETTER_SUFFIX
from openmessaging.model.jobs.keys import SUFFIX
from openmessaging.model.jobs.records import CANCELLATIONS, DROPS, NOTES, STATES


class Content(StrEnum):
    """What a queue holds. Only work leaves it by being consumed."""

    WORK = "work"
    OUTCOMES = "job records and dead letters"
    NOTES = "job notes"


def content_of(queue: str) -> Content:
    """Tell from a queue's name what it holds."""
    name = queue.removesuffix(SUFFIX)
    if name.endswith((STATES, DROPS, DEAD_LETTER_SUFFIX)):
        return Content.OUTCOMES
    if name.endswith((NOTES, CANCELLATIONS)):
        return Content.NOTES
    return Content.WORK


def holds_work(queue: str) -> bool:
    """Return whether a queue holds work, and not dead letters or the records and notes of jobs."""
    return content_of(queue) is Content.WORK
