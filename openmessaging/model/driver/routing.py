"""Routes, their operators and their state.

Source: specification 1.0.0, "routing" (a queue's duplicates go to another queue) and "filter"; deduplicator, ordered
operators and the list, get and delete of routings are named by older releases; sampling, assignment and functions are
this project's.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from openmessaging.model.arguments.conversion import StoredSeconds
from openmessaging.model.driver.settings import Backoff

By = Literal["id", "key"]
KEY = "header.messageKey"
"""The name by which an assignment sets the message key."""


class _Operator(msgspec.Struct, frozen=True, tag_field="kind", forbid_unknown_fields=True):
    pass


class Filter(_Operator, frozen=True, tag="filter"):
    """An operator that passes on only the messages that match a condition."""

    condition: str
    """An SQL condition, such as `amount > 100`."""


class Deduplicate(_Operator, frozen=True, tag="deduplicate"):
    """An operator that passes on only the first of several messages with the same id or key within a time window."""

    window: StoredSeconds
    """The longest time in seconds between the store times of two messages that count as duplicates. It is more than 0,
    and at most a year.
    """
    by: By = "id"
    """Whether to compare messages by `id` or by `key`. A message without a key is always compared by its id. Default:
    `id`.
    """


class Sample(_Operator, frozen=True, tag="sample"):
    """An operator that passes on a share of the messages. A hash decides, so it always picks the same messages."""

    share: float
    """The share of messages to pass on. It is more than 0, and at most 1."""
    by: By = "id"
    """Whether to hash the `id` or the `key`. With `key`, all messages with the same key pass or none do, and a message
    without a key uses its id. Default: `id`.
    """


class Assign(_Operator, frozen=True, tag="assign"):
    """An operator that sets properties, or the key, to the values of expressions.

    An expression may use properties, `header.<field>`, constants, arithmetic and conditions. All expressions see the
    original message. The value NULL removes the property or the key.
    """

    values: dict[str, str]
    """The expression for each property, by name. The name `header.messageKey` sets the key."""


class Transform(_Operator, frozen=True, tag="transform"):
    """An operator that calls a Python function. The route waits until a router has a function with that name."""

    function: str
    """The name under which the function was passed to `create_router`."""


Operator = Filter | Deduplicate | Sample | Assign | Transform
"""Any of the operators that a route can apply."""


class Route(msgspec.Struct, frozen=True):
    """The definition of a route, which leads from one queue through operators to other queues."""

    name: str
    """The full name of the route, `namespace://name`, in the namespace of its source."""
    source: str
    """The full name of the queue that the route reads."""
    targets: list[str]
    """The full names of the queues that get its messages."""
    operators: list[Operator] = []
    """The operators, in the order in which they are applied."""
    trace: bool = False
    """Whether to record each message's path in the property `route.hops`."""
    backoff: Backoff = Backoff()
    """The retry policy for a message on which a function has failed."""

    @property
    def group(self) -> str:
        """The consumer group through which the route reads its source."""
        return f"route-{self.name.partition('://')[2]}"

    @property
    def functions(self) -> list[str]:
        """The names of the functions that it calls. A route without any runs in the process that has the store open."""
        return [operator.function for operator in self.operators if isinstance(operator, Transform)]


class SeenDigest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A deduplicator's record of one message."""

    digest: bytes
    store_ms: int
    """When the message was stored in the source."""
    known_ms: int | None
    """The route's previous store time for this digest, from `seen_by_route`."""


class RouteResult(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of running messages through a route with functions; sent as `Settlement.passage`."""

    routed: int
    dropped: int
    seen: list[SeenDigest] = []


class RouteInfo(msgspec.Struct, frozen=True):
    """The state of a route, as `describe_routing` returns it."""

    route: Route
    """The definition of the route."""
    group: str
    """The consumer group through which the route reads its source."""
    lag: int
    """The number of messages in the source that the route has not handled yet."""
    routed: int
    """The number of messages that were passed on to the targets."""
    dropped: int
    """The number of messages that an operator has dropped."""
    dead: int
    """The number of dead letters: messages that could not be routed, or on which a function failed too often."""
    dead_letter_queue: str
    """The queue that holds those dead letters."""
    trouble: str | None = None
    """Why the route is currently stuck, or None if it is not."""
    paused: bool = False
    """Whether the route is paused."""


class Verdict(msgspec.Struct, frozen=True):
    """The result of one operator in a dry run."""

    operator: str
    """The operator, written as a string."""
    verdict: Literal["passes", "drops", "changes", "unknown"]
    """What the operator does with the message. It is `unknown` if a dry run cannot tell."""
    detail: str = ""
    """An explanation of the verdict, which may be empty."""


class Explanation(msgspec.Struct, frozen=True):
    """The result of a dry run of one message through a route."""

    route: str
    """The route's full name."""
    source: str
    """The queue that the route reads."""
    steps: list[Verdict]
    """What each operator does with the message, in order."""
    targets: list[str]
    """The queues that would get the message. The list is empty if an operator drops it."""
    then: list[Explanation] = []
    """The explanations for the routes that read those queues."""
