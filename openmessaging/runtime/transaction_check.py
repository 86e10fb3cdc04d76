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

        A rollback is treated as `unknown` while your program still has the undecided result of `prepare`. If the
        producer has no producer id, it is also treated as `unknown` for messages that another producer has prepared.
        """
        self.decision = False

    def unknown(self) -> None:
        """Ask again later: the local transaction still runs, or its state cannot be found out now."""
        self.decision = None


CheckFunction = Callable[[Message, TransactionStateCheckContext], Any]
"""A plain function may stand for a listener; for asyncio it may be a coroutine function."""


class OwnTransactions:
    """The transactions that one producer has prepared.

    A transaction is open, or *held*, until the program decides it or drops its `TransactionalResult`. The producer
    lists these transactions in each poll, so that the broker asks no other producer about them.
    """

    def __init__(self) -> None:
        self.asker = secrets.token_hex(8)
        """The producer's random name. Its transaction ids begin with it, so it recognises them without a list."""
        self._held: dict[str, weakref.ref[object]] = {}

    def new_id(self) -> str:
        """Return a new, random transaction id."""
        return self.asker + secrets.token_hex(8)

    def hold(self, transaction_id: str, result: object) -> None:
        """Hold a transaction open until `release` is called or `result` is garbage collected."""
        self._held[transaction_id] = weakref.ref(result, lambda _: self.release(transaction_id))

    def release(self, transaction_id: str) -> None:
        """Stop holding a transaction, so that a transaction check may decide it."""
        self._held.pop(transaction_id, None)

    def held(self) -> list[str]:
        """Return the ids of the open transactions."""
        return list(self._held.copy())  # The garbage collector or another thread may release one at any time.

    def may_roll_back(self, transaction_id: str, producer_id: str) -> bool:
        """Return whether the check listener may roll a transaction back.

        A listener often answers with a rollback because it has found no record. That proves nothing while the work is
        still running, or if the message may belong to an unrelated program that also has no producer id.
        """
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
