"""The listener that decides prepared messages which are in doubt.

Source: runtime interface 1.0.0, "transaction state check listener".
"""

from __future__ import annotations

import secrets
import weakref
from collections.abc import Callable
from typing import Any, Protocol

from openmessaging.model.driver.transaction import SHARED_PRODUCER_ID, TransactionCheck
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
        exception, the check is repeated later. Roll back only if you know that the work has failed and can no longer
        succeed. If the checks run out, the message becomes a dead letter.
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
        """Drop the message: its local transaction was rolled back.

        This counts as `unknown` while the producer holds the transaction open. For a producer without a producer id, it
        also does if another producer or process has prepared the message.
        """
        self.decision = False

    def unknown(self) -> None:
        """Ask again later: the local transaction still runs, or its state cannot be found out now."""
        self.decision = None


CheckFunction = Callable[[Message, TransactionStateCheckContext], Any]
"""A plain function may stand for a listener; for asyncio it may be a coroutine function."""


class OwnTransactions:
    """Tells the prepared messages of one producer from those of others, and knows which are still open."""

    def __init__(self) -> None:
        self.asker = secrets.token_hex(8)
        """The producer's random name. Its transaction ids begin with it, so no list of them has to be kept."""
        self._held: dict[str, weakref.ref[object]] = {}

    def new_id(self) -> str:
        """Draw a transaction id."""
        return self.asker + secrets.token_hex(8)

    def hold(self, transaction_id: str, result: object) -> None:
        """Count a transaction as open, until it is released or the program lets go of its result."""
        self._held[transaction_id] = weakref.ref(result, lambda _: self.release(transaction_id))

    def release(self, transaction_id: str) -> None:
        """Leave a transaction to the checks."""
        self._held.pop(transaction_id, None)

    def held(self) -> list[str]:
        """The ids of the open transactions."""
        return list(self._held.copy())

    def may_roll_back(self, transaction_id: str, producer_id: str) -> bool:
        """Whether a listener's rollback counts. It does not if the listener may merely not know the outcome."""
        if transaction_id in self._held:
            return False
        return producer_id != SHARED_PRODUCER_ID or transaction_id.startswith(self.asker)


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
