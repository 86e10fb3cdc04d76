"""The `dead-letter.*` properties and the names of dead-letter queues, the same in every system."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from openmessaging.model.key_value import PropertyValue

PREFIX = "dead-letter."
"""Prefix of the properties added to a dead letter."""
REDRIVES = f"{PREFIX}redrives"
"""Property that counts how often a message was sent back."""
ONLY_FOR = f"{PREFIX}redriven-for"
"""Property that names the one group which gets a redriven message, on a system that cannot address a group."""
ONLY_IN = f"{PREFIX}redriven-to"
"""Property that names the queue in which `ONLY_FOR` holds. Other programs copy properties to other queues."""
REASON_CHARACTERS = 1_000
"""Maximum length of the reason."""
TRACEBACK = f"{PREFIX}traceback"
"""Property with the end of the traceback, if a listener's exception or time limit caused the last failure."""
TRACEBACK_BYTES = 4_000
"""Maximum size of the traceback in UTF-8."""
TRACEBACK_MARK = "\n--- traceback ---\n"
"""Separates the two in the `reason` of a nack, so that drivers and the protocol need no second field."""
PREPARED_GROUP = "prepared"
"""Stands for the group in the name of the dead-letter queue of prepared messages, which no group has received."""
DUE = f"{PREFIX}due"
"""Property with the due time of a delayed prepared message, before which a redrive does not deliver it."""


def end_of(traceback: str) -> str:
    """The last `TRACEBACK_BYTES` of a traceback, which has the innermost calls there, as valid Unicode."""
    data = traceback.encode("utf-8", "backslashreplace")
    if len(data) <= TRACEBACK_BYTES:
        return data.decode()
    return "..." + data[3 - TRACEBACK_BYTES :].decode(errors="ignore")


def queue_of(queue: str, group: str) -> str:
    """The full name of a group's dead-letter queue; `queue` is a full name."""
    return f"{queue}.{group}.dead-letter"


def gained(
    reason: str, queue: str, group: str, partition: int, attempt: int, now_ms: int, offset: int | None
) -> dict[str, PropertyValue]:
    """The properties added to a dead letter: reason, origin (`offset` None if unknown), delivery count and time."""
    reason, _, traceback = reason.partition(TRACEBACK_MARK)
    facts: dict[str, PropertyValue] = {
        f"{PREFIX}reason": reason[:REASON_CHARACTERS],
        f"{PREFIX}queue": queue,
        f"{PREFIX}group": group,
        f"{PREFIX}partition": partition,
        f"{PREFIX}delivery-count": attempt,
        f"{PREFIX}time": now_ms,
    }
    if offset is not None:
        facts[f"{PREFIX}offset"] = offset
    if traceback:
        facts[TRACEBACK] = end_of(traceback)
    return facts


def gained_undecided(
    reason: str, queue: str, partition: int | None, transaction_id: str, producer: str, now_ms: int
) -> dict[str, PropertyValue]:
    """The properties added to a prepared message that is given up. It names no group, so a redrive reaches them all."""
    facts: dict[str, PropertyValue] = {
        f"{PREFIX}reason": reason,
        f"{PREFIX}queue": queue,
        f"{PREFIX}transaction": transaction_id,
        f"{PREFIX}producer": producer,
        f"{PREFIX}time": now_ms,
    }
    if partition is not None:
        facts[f"{PREFIX}partition"] = partition
    return facts


def is_undecided(properties: Mapping[str, Any]) -> bool:
    """Whether a dead letter is a prepared message that was given up."""
    return f"{PREFIX}transaction" in properties


def undecided_warning(transaction_id: str, queue: str, reason: str) -> str:
    """The line of the log for a prepared message that was given up."""
    return (
        f"the prepared message of the transaction {transaction_id} is now a dead letter, because {reason}. "
        f"See `oms dead-letter list {queue} {PREPARED_GROUP}`, and redrive it if its work was done"
    )


def why_it_stays(properties: Mapping[str, Any], queue: object, max_redrives: int) -> str | None:
    """The reason why a dead letter cannot be sent back to `queue`, or None."""
    if not isinstance(queue, str):
        return "it does not say which queue it came from; name a target (`--to`)"
    times = _redrives(properties)
    return f"it was sent back {times} times and failed again each time" if times >= max_redrives else None


def sent_back(properties: Mapping[str, Any]) -> dict[str, Any]:
    """The properties of a dead letter that is redriven: without those it gained, and with one more redrive."""
    kept = {name: value for name, value in properties.items() if not name.startswith(PREFIX)}
    return {**kept, REDRIVES: _redrives(properties) + 1}


def is_for_another(properties: Mapping[str, Any], queue: str, group: str) -> bool:
    """Whether a message of a queue, or of a side queue of it, was sent back for another group."""
    if properties.get(ONLY_FOR, group) == group:
        return False
    return queue == properties.get(ONLY_IN) or queue.startswith(f"{properties.get(ONLY_IN)}.oms-")


def _redrives(properties: Mapping[str, Any]) -> int:
    times = properties.get(REDRIVES, 0)
    return times if isinstance(times, int) else 0
