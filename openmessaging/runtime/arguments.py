"""Checks of messages and of the range of counts, which `model/arguments/conversion.py` does not cover."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence

from openmessaging.model.arguments.conversion import WRONG, Limit, as_str, convert
from openmessaging.model.driver.settings import Backoff
from openmessaging.model.errors import OMSMessageFormatException, bad_argument, bad_format
from openmessaging.model.message import Message, Record

NO_BODY = object()
"""The default of `body` in `send(message)`; None is a mistake that is reported."""


def message_of(given: object) -> Message:
    """One message. Raises OMSMessageFormatException for anything else."""
    if isinstance(given, Message) and isinstance(given.record, Record):
        return given
    raise no_message(given)


def messages_of(given: Message | Iterable[Message]) -> Sequence[Message]:
    """Return a message or an iterable of messages as a sequence. Raises as `message_of`."""
    if isinstance(given, Message):
        return [message_of(given)]
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        raise no_message(given)
    if isinstance(given, Mapping) and not isinstance(next(iter(given), None), Message):  # a body, not messages as keys
        raise no_message(given)
    found = given if isinstance(given, list | tuple) else list(given)
    for each in found:
        message_of(each)
    return found


def queue_of(given: object) -> str:
    """Validate the queue of `send(queue, body, …)`. Raises OMSMessageFormatException unless it is a string."""
    queue: str = given if type(given) is str else as_str(given)
    if queue is not WRONG:
        return queue
    step = "Write send('orders', body, key=…), or send(message) with nothing else"
    raise bad_format("destination", f"the queue name must be a string, not {type(given).__name__}", next_step=step)


def no_message(given: object) -> OMSMessageFormatException:
    """The error for an argument that is not a message."""
    if given is None:
        step = "Check that the function that creates the message has a `return`"
        return bad_format("message", "expected a message, but got None", next_step=step)
    step = "Write send('orders', body), or make one with producer.create_message('orders', body)"
    if isinstance(given, Message):
        return bad_format("message", "Message(…) does not take a queue and a body", next_step=step)
    return bad_format("message", f"expected a message, but got {type(given).__name__}", next_step=step)


def either[T](field: str, given: T, alias: str, by_alias: T, default: object = None) -> T:
    """The value of an argument that has two names. Raises `Code.BAD_PARAMETER` if they are given two values."""
    if by_alias == default:
        return given
    if given not in (default, by_alias):
        raise bad_argument(
            f"{alias} is an alias of {field}, and they differ", next_step=f"Leave {alias} out", field=alias
        )
    return by_alias


def backoff_of(given: Backoff | None, field: str) -> Backoff:
    """Convert a back-off; None gives the default. Raises `Code.BAD_PARAMETER`."""
    return convert(given, Backoff | None, field) or Backoff()


def count_of(given: int, field: str, least: int = 0) -> int:
    """Convert a `Limit`. Raises `Code.BAD_PARAMETER` unless it is at least `least`."""
    count: int = given if type(given) is int and given <= sys.maxsize else convert(given, Limit, field)
    if count < least:
        raise bad_argument(
            f"{field}: must be at least {least}, not {given!r}", next_step="Give a larger number", field=field
        )
    return count
