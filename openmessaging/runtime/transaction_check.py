"""The listener that decides prepared messages which are in doubt.

Source: runtime interface 1.0.0, "transaction state check listener".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from openmessaging.model.driver.transaction import TransactionCheck
from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Message
from openmessaging.model.timing import MAX_SECONDS


class TransactionStateCheckListener(Protocol):
    """A listener that decides whether to commit a prepared message that is in doubt.

    Pass it to `AccessPoint.create_producer`. A plain function with the arguments of `check` works too.
    """

    def check(self, message: Message, context: TransactionStateCheckContext) -> Any:
        """Look up the local transaction of a prepared message, and report its outcome.

        Call `context.commit()`, `context.rollback()` or `context.unknown()`. If you call none of them or raise an
        exception, the check is repeated later.
        """
        ...


class TransactionStateCheckContext:
    """The second argument of a check listener, which records its decision."""

    def __init__(self, transaction_id: str) -> None:
        self.transaction_id = transaction_id
        """The prepared message's transaction id."""
        self.decision: bool | None = None
        """True for commit, False for rollback, None for unknown."""

    def commit(self) -> None:
        """Deliver the message: its local transaction was committed."""
        self.decision = True

    def rollback(self) -> None:
        """Drop the message: its local transaction was rolled back."""
        self.decision = False

    def unknown(self) -> None:
        """Ask again later: the local transaction still runs, or its state cannot be found out now."""
        self.decision = None


CheckFunction = Callable[[Message, TransactionStateCheckContext], Any]
"""A plain function may stand for a listener; for asyncio it may be a coroutine function."""


def check_of(listener: TransactionStateCheckListener | CheckFunction) -> CheckFunction:
    """The function to call: of an object with `check`, or a plain function of the same arguments."""
    found = getattr(listener, "check", None)
    return listener if found is None else found  # type: ignore[return-value] # a function then


def check_times(times: TransactionCheck) -> TransactionCheck:
    """Raises `Code.BAD_PARAMETER` naming the first setting that is out of range."""
    for field, value, good, want in (
        ("first", times.first, 0 <= times.first <= MAX_SECONDS, "from 0 to a year"),
        ("interval", times.interval, 0 < times.interval <= MAX_SECONDS, "over 0 and at most a year"),
        ("limit", times.limit, times.limit >= 0, "at least 0"),
        ("expire", times.expire, 0 < times.expire <= MAX_SECONDS, "over 0 and at most a year"),
    ):
        if not good:
            raise bad_argument(f"transaction_check.{field}: {value!r} is not {want}", field=field)
    return times
