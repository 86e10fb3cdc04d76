"""The state of routes: definitions, counters and deduplication digests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker.entry import CreateRoute, DeleteRoute, PauseRoute, Routed
from openmessaging.broker.paged_dict import PagedDict
from openmessaging.broker.snapshot_pieces import later
from openmessaging.filters import compile_condition
from openmessaging.model.driver.routing import Deduplicate, Route, RouteResult
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.routing.steps import DIGEST_BYTES, Step, behind_filter, leading_filter, step_of

if TYPE_CHECKING:
    from openmessaging.broker.state import State

MAX_SEEN = 100_000
"""Maximum digests per route, about 15 MB; the oldest is evicted early."""


class StoredRoute:
    """A route and its state. `trouble` is soft: why the last step failed."""

    __slots__ = (
        "_steps", "dead", "definition", "dropped", "group_id", "paused", "routed", "seen", "trouble", "window_ms",
    )  # fmt: skip

    def __init__(self, definition: Route, group_id: int) -> None:
        self.definition = definition
        self.group_id = group_id
        self.routed = self.dropped = self.dead = 0
        self.paused = False
        self.seen: PagedDict[bytes, int] = PagedDict()
        """Store time by digest, oldest first."""
        windows = [each.window for each in definition.operators if isinstance(each, Deduplicate)]
        self.window_ms = int(max(windows, default=0) * 1000)
        self.trouble: str | None = None
        self._steps: list[Step] | None = None

    def prepare(self) -> list[Step]:
        """The compiled operators after the leading filter, for a route without functions. Compiled on first use, which
        may import the parser."""
        if self._steps is None:
            condition = leading_filter(self.definition.operators)
            if condition is not None:
                compile_condition(condition)
            found = [step_of(each, number) for number, each in behind_filter(self.definition.operators)]
            self._steps = [step for step in found if step is not None]
        return self._steps

    def remember(self, seen: list[tuple[int, bytes]]) -> None:
        """Record the digests of forwarded messages, and evict those outside the newest one's window."""
        known = self.seen
        for store_ms, digests in seen:
            for at in range(0, len(digests), DIGEST_BYTES):
                digest = digests[at : at + DIGEST_BYTES]
                known.pop(digest, None)
                known[digest] = store_ms
            self._forget_until(store_ms - self.window_ms)

    def _forget_until(self, until_ms: int) -> None:
        self.seen.evict(MAX_SEEN, lambda seen_ms: seen_ms <= until_ms)


class StoredRoutes:
    """All routes of a store."""

    def __init__(self) -> None:
        self.by_name: dict[str, StoredRoute] = {}
        """By full name."""
        self.by_group: dict[int, StoredRoute] = {}
        """By the id of their group."""
        self.fresh: set[int] = set()
        """Group ids of new or resumed routes; soft state, cleared by the router."""

    def add(self, route: StoredRoute) -> None:
        """Register a route."""
        self.by_name[route.definition.name] = self.by_group[route.group_id] = route
        self.fresh.add(route.group_id)

    def of_queue(self, queue: str) -> list[StoredRoute]:
        """The routes that read a queue, by name."""
        return [route for _, route in sorted(self.by_name.items()) if route.definition.source == queue]

    def check_unused(self, queue: str) -> None:
        """Raises `Code.BAD_REQUEST` for the source or target of a route."""
        for name, route in sorted(self.by_name.items()):
            if queue == route.definition.source or queue in route.definition.targets:
                step = f"Delete the route first: oms route delete {name}"
                raise error(Code.BAD_REQUEST, f"{queue} is used by the route {name}", next_step=step)

    def check_free(self, group_id: int, *, joining: bool = False, next_step: str = "") -> None:
        """Raises `Code.BAD_PARAMETER` for a route's group; that of a route with functions may be joined."""
        route = self.by_group.get(group_id)
        if route is not None and not (joining and route.definition.functions):
            text = f"{route.definition.group} is the group of the route {route.definition.name}"
            raise bad_argument(text, next_step=next_step or "Use another group, or delete the route", field="group")


class Dumped(msgspec.Struct, array_like=True, gc=False):
    """A route in a snapshot."""

    definition: dict[str, Any]
    group_id: int
    counts: tuple[int, int, int]
    seen: list[tuple[bytes, int]]
    paused: bool = False


def dump(routes: StoredRoutes) -> list[Dumped]:
    """The routes for a snapshot."""
    return [
        Dumped(
            msgspec.to_builtins(each.definition),
            each.group_id,
            (each.routed, each.dropped, each.dead),
            later(tuple[bytes, int], each.seen.capture()),
            each.paused,
        )
        for _, each in sorted(routes.by_name.items())
    ]


def load(state: State, dumped: list[Dumped]) -> None:
    """Load routes from a snapshot, after their groups."""
    for each in dumped:
        route = _add(state, each.definition, each.group_id)
        route.routed, route.dropped, route.dead = each.counts
        route.seen = PagedDict(each.seen)
        route.paused = each.paused


def passed(state: State, group_id: int, passage: RouteResult) -> Routed:
    """The operation that records a step of a route that runs in a client.

    Raises `Code.BAD_PARAMETER` if the group has no route, or if a message with the same digest was forwarded since the
    client checked.
    """
    route = state.routes.by_group.get(group_id)
    if route is None:
        raise bad_argument(
            "messages were reported as routed, but the group does not belong to a route", field="passage"
        )
    seen: list[tuple[int, bytes]] = []
    for digest, store_ms, known_ms in map(msgspec.structs.astuple, passage.seen):
        if route.seen.get(digest, known_ms) != known_ms or len(digest) != DIGEST_BYTES:
            step = "Nothing was done. The duplicate is detected when the message is delivered again"
            raise bad_argument("a duplicate went through the route at the same time", next_step=step, field="passage")
        seen.append((store_ms, digest))
    return Routed(route.definition.name, passage.routed, passage.dropped, 0, seen)


def _add(state: State, definition: dict[str, Any], group_id: int) -> StoredRoute:
    route = StoredRoute(msgspec.convert(definition, Route), group_id)
    state.routes.add(route)
    state.groups[group_id].is_route = True
    return route


def apply_create(state: State, operation: CreateRoute, _: int) -> None:
    """Create a route."""
    _add(state, operation.definition, operation.group_id)


def apply_delete(state: State, operation: DeleteRoute, _: int) -> None:
    """Delete a route."""
    route = state.routes.by_name.pop(operation.name, None)
    if route is not None:
        del state.routes.by_group[route.group_id]


def apply_pause(state: State, operation: PauseRoute, _: int) -> None:
    """Pause or resume a route."""
    route = state.routes.by_name.get(operation.name)
    if route is not None:
        route.paused = operation.paused
        state.routes.fresh.add(route.group_id)


def apply_routed(state: State, operation: Routed, _: int) -> None:
    """Update a route's counters and digests."""
    route = state.routes.by_name.get(operation.name)
    if route is not None:
        route.routed += operation.routed
        route.dropped += operation.dropped
        route.dead += operation.dead
        route.remember(operation.seen)
