"""The types of `Driver.check_uses`, which finds missing rights and refused settings before anything is sent."""

from __future__ import annotations

from typing import Any, Self

import msgspec

from openmessaging.model.driver.settings import GroupConfig


class Use(msgspec.Struct, frozen=True):
    """One thing that a program does with a queue: declare it, send to it, or receive from it in a group."""

    queue: str
    """Full name."""
    sends: bool = False
    group: str | None = None
    """The group that receives, and that needs its dead-letter queue."""
    config: GroupConfig = GroupConfig()
    """The group's settings."""
    settings: dict[str, Any] | None = None
    """The queue's settings, as for `Driver.create_queue`, if the program declares it."""
    partitions: int = 1
    transactional: bool = False
    """Whether the group's messages are acknowledged in transactions, if the access point has them."""


class Problem(msgspec.Struct, frozen=True):
    """A feature, right or guarantee that a program lacks on a system."""

    reason: str
    """What is missing or weaker, with the queue or group that it concerns."""
    next_step: str
    fatal: bool = True
    """Whether the program certainly fails. If not, it runs with a weaker guarantee, or fails only in some cases."""


class NotChecked(Problem, frozen=True):
    """Something that a check could not look at. It is never fatal, and its reason begins with `not checked:`."""

    @classmethod
    def of(cls, what: str, next_step: str) -> Self:
        """Build one from what was left out, and why."""
        return cls(f"not checked: {what}", next_step, fatal=False)


class Advice(Problem, frozen=True):
    """Something that a user may want to know or do, although nothing is wrong. It is never fatal."""

    fatal: bool = False


class Unanswered(NotChecked, frozen=True):
    """A check that timed out or found the system unavailable, so that repeating it may find more."""
