"""Execution of route operators: each is a step that passes or drops a message.

Steps are independent of storage, so brokers and clients share them. The caller supplies the deduplication state.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from hashlib import blake2b
from typing import Any

from openmessaging.filters import compile_condition, compile_expression
from openmessaging.model.driver.routing import KEY, Assign, By, Deduplicate, Filter, Operator, Route, Sample
from openmessaging.model.errors import OMSMessageFormatException
from openmessaging.model.headers import check_header

DIGEST_BYTES = 16
_ONE = float(1 << 64)
_SAMPLE = blake2b(digest_size=8, person=b"oms.sample")


class Subject:
    """A message on its way through the operators. `properties` are replaced, never changed in place."""

    __slots__ = ("_header", "changed", "digests", "key", "moved", "properties")

    def __init__(self, key: str | None, properties: dict[str, Any] | None, header: Callable[[str], Any]) -> None:
        self.key = key
        self.properties = properties
        self.changed = False
        """Whether the message was modified."""
        self.moved = False
        """Whether its key changed, which may change its partition."""
        self.digests: list[bytes] = []
        """Digests for the deduplicators to record."""
        self._header = header

    def header(self, name: str) -> Any:
        """A header field by its standard name."""
        return self.key if name == "messageKey" else self._header(name)

    def text(self, by: By) -> str:
        """The id or key that identifies the message."""
        return self._header("messageId") or "" if by == "id" or self.key is None else self.key


Seen = Callable[[bytes, float], bool]
"""Whether a digest was seen within a window."""
Step = Callable[[Subject, Seen], bool]
"""Returns whether the message passes."""


def step_of(operator: Operator, number: int) -> Step | None:
    """Compile the operator at an index of a route; None if it calls a function.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a condition or expression that is wrong.
    """
    match operator:
        case Filter():
            matches = compile_condition(operator.condition).matches
            return lambda subject, _: matches(subject.properties, subject.header)
        case Sample():
            return lambda subject, _: hashed(subject.text(operator.by)) < operator.share
        case Deduplicate():
            return _deduplicate(operator, number)
        case Assign():
            return _assign(operator)
    return None


def near(seen_ms: int | None, store_ms: int, window: float) -> bool:
    """Whether an earlier message, if any, was stored less than `window` seconds before or after `store_ms`."""
    return seen_ms is not None and abs(store_ms - seen_ms) < window * 1000


def hashed(text: str) -> float:
    """A stable hash of a string, from 0 to 1 (exclusive)."""
    found = _SAMPLE.copy()
    found.update(text.encode())
    return int.from_bytes(found.digest(), "big") / _ONE


def _deduplicate(operator: Deduplicate, number: int) -> Step:
    start = blake2b(digest_size=DIGEST_BYTES, salt=number.to_bytes(2, "big"))  # each deduplicator has its own state

    def step(subject: Subject, seen: Seen) -> bool:
        found = start.copy()
        found.update(subject.text(operator.by).encode())
        digest = found.digest()
        if seen(digest, operator.window):
            return False
        subject.digests.append(digest)
        return True

    return step


def _assign(operator: Assign) -> Step:
    expressions = [(name, compile_expression(text)) for name, text in operator.values.items()]

    def step(subject: Subject, _: Seen) -> bool:
        before: dict[str, Any] = subject.properties or {}
        values = [(name, expression.value(before, subject.header)) for name, expression in expressions]
        after = dict(before)
        key = subject.key
        for name, value in values:
            if name == KEY:
                key = as_key(value)
            elif value is None:
                after.pop(name, None)
            else:
                after[name] = value
        if key != subject.key:
            subject.key = key
            subject.changed = subject.moved = True
        if after != before or any(type(after[name]) is not type(before[name]) for name in after):
            subject.properties = after
            subject.changed = True
        return True

    return step


def as_key(value: Any) -> str | None:
    """Convert a string or an integer to a message key; any other value gives no key."""
    try:
        key: str | None = check_header("messageKey", str(value) if type(value) is int else value)
    except OMSMessageFormatException:
        return None
    return key


HOPS = "route.hops"
"""The property that records a message's path with `trace`; a hop is `route(queue/partition/offset)`."""


def with_hop(route: Route, partition: int, offset: int, properties: Mapping[str, Any] | None) -> dict[str, Any]:
    """Properties with one more hop: the message's place in the source of a route."""
    hop = f"{_bare(route.name)}({_bare(route.source)}/{partition}/{offset})"
    before = (properties or {}).get(HOPS)
    return {**(properties or {}), HOPS: f"{before} {hop}" if isinstance(before, str) else hop}


def _bare(name: str) -> str:
    return name.partition("://")[2]


def leading_filter(operators: Sequence[Operator]) -> str | None:
    """The condition of the first operator, or None if it is not a filter.

    It becomes the filter of the route's group, so non-matching messages are never received.
    """
    first = operators[0] if operators else None
    return first.condition if isinstance(first, Filter) else None


def behind_filter(operators: Sequence[Operator]) -> list[tuple[int, Operator]]:
    """The operators after the leading filter, with their indexes."""
    return list(enumerate(operators))[leading_filter(operators) is not None :]
