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
"""Property that names the one group which gets a message: a redriven one, or a job that its own worker has sent."""
ONLY_IN = f"{PREFIX}redriven-to"
"""Property that names the queue in which `ONLY_FOR` holds. Other programs copy properties to other queues."""
_LATER_FOR = f"{PREFIX}later-for"
"""Property that stands for `ONLY_FOR` while a delayed message waits in a side queue."""
REASON_CHARACTERS = 1_000
"""Maximum length of the reason."""
TRACEBACK = f"{PREFIX}traceback"
"""Property with the end of the traceback, if a listener's exception or time limit caused the last failure."""
TRACEBACK_BYTES = 4_000
"""Maximum size of the traceback in UTF-8."""
TRACEBACK_MARK = "\n--- traceback ---\n"
"""Separates the two in the `reason` of a nack, so that drivers and the protocol need no second field."""
PREPARED_GROUP = "prepared"
"""The group name in `QUEUE.prepared.dead-letter`, the queue for prepared messages that were given up."""
DUE = f"{PREFIX}due"
"""Property with the due time of a delayed prepared message. A redrive does not deliver it before that time."""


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
    facts: dict[str, PropertyValue | None] = {
        "reason": reason[:REASON_CHARACTERS],
        "queue": queue,
        "group": group,
        "partition": partition,
        "delivery-count": attempt,
        "time": now_ms,
        "offset": offset,
    }
    properties = _prefixed(facts)
    if traceback:
        properties[TRACEBACK] = end_of(traceback)
    return properties


def gained_undecided(
    reason: str, queue: str, partition: int | None, transaction_id: str, producer: str, now_ms: int
) -> dict[str, PropertyValue]:
    """Return the properties that are added to a prepared message when it is given up.

    They name no group, so a redrive delivers the message to all groups.
    """
    facts: dict[str, PropertyValue | None] = {
        "reason": reason,
        "queue": queue,
        "transaction": transaction_id,
        "producer": producer,
        "time": now_ms,
        "partition": partition,
    }
    return _prefixed(facts)


def _prefixed(facts: Mapping[str, PropertyValue | None]) -> dict[str, PropertyValue]:
    """Turn facts into `dead-letter.*` properties, and leave out those that are None."""
    return {f"{PREFIX}{name}": value for name, value in facts.items() if value is not None}


def is_undecided(properties: Mapping[str, Any]) -> bool:
    """Return whether a dead letter is a prepared message that was given up."""
    return f"{PREFIX}transaction" in properties


def undecided_warning(transaction_id: str, queue: str, reason: str) -> str:
    """Return the warning that is logged when a prepared message is given up."""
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


def only_for(queue: str, group: str) -> dict[str, PropertyValue]:
    """The properties with which the other groups of a queue skip a message; `queue` is a full name."""
    return {ONLY_FOR: group, ONLY_IN: queue}


def hide_group(properties: dict[str, Any], queue: str) -> None:
    """Hide that a message of a queue is for one group. The group that moves delayed messages would skip it."""
    if ONLY_FOR in properties and properties.get(ONLY_IN) == queue:
        properties[_LATER_FOR] = properties.pop(ONLY_FOR)
        del properties[ONLY_IN]


def restore_group(properties: dict[str, Any], queue: str) -> None:
    """Undo `hide_group`."""
    if _LATER_FOR in properties:
        properties |= only_for(queue, properties.pop(_LATER_FOR))


def is_for_another(properties: Mapping[str, Any], queue: str, group: str) -> bool:
    """Whether a message of a queue, or of a side queue of it, is only for another group."""
    if properties.get(ONLY_FOR, group) == group:
        return False
    return queue == properties.get(ONLY_IN) or queue.startswith(f"{properties.get(ONLY_IN)}.oms-")


def _redrives(properties: Mapping[str, Any]) -> int:
    times = properties.get(REDRIVES, 0)
    return times if isinstance(times, int) else 0
