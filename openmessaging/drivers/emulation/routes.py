"""Emulated routes: their definitions are kept in the shared state, and the connected clients run them.

A route is a consumer group whose output is committed with its acknowledgements. The runtime's `Router` runs the routes
with functions. Each of the others is run by the one client that has claimed it: that keeps the order of its messages,
and unlike a group in key order, it lets one commit take many messages of a key.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from weakref import WeakKeyDictionary

import msgspec

from openmessaging.broker.routes.admin import explained
from openmessaging.drivers.emulation.forwarder import Forwarder
from openmessaging.drivers.emulation.layer import Layer, native_of
from openmessaging.drivers.emulation.lookup import partitions_of
from openmessaging.drivers.emulation.replica import View, encoded
from openmessaging.drivers.emulation.state import logger, shared_state, state_obstacle
from openmessaging.model import dead_letter
from openmessaging.model.batch import decode, with_own
from openmessaging.model.driver.routing import Deduplicate, Explanation, Route, RouteInfo
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, error, unsupported
from openmessaging.model.spi import (
    Capability,
    Driver,
    GroupConfig,
    OutgoingBatch,
    Placement,
    Subscription,
    SubscriptionSpec,
    missing_capability,
)
from openmessaging.routing.validation import check_route
from openmessaging.system.attempts import Attempts
from openmessaging.system.supervisor import supervise

_ROUTES = "routes/"
"""The single key that holds all routes, so that two clients cannot create a cycle concurrently."""
_LOOK_EVERY, _LOOK_FOR_QUEUE_EVERY = 1.0, 5.0
_CLAIM, _RENEW_MS = 30.0, 10_000
"""The seconds that a claim lasts, and the time after which it is renewed."""
_INVISIBLE_TIME = 20.0
"""Shorter than a claim, so that a dead client's messages are visible again when the next client takes over."""
_LEAVING = 5.0
"""Seconds that deleting a route waits for other clients to leave its group."""


class Defined(msgspec.Struct, frozen=True):
    """A route in the shared state."""

    route: Route
    id: str
    """Distinguishes it from an earlier route of the same name."""
    paused: bool = False


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The counters of a route, to which each client adds its own once a second."""

    routed: int = 0
    dropped: int = 0
    trouble: str | None = None


_decode_routes = msgspec.msgpack.Decoder(dict[str, Defined]).decode


def _routes(view: View) -> dict[str, Defined]:
    data = view.get(_ROUTES)
    return {} if data is None else _decode_routes(data)


def _named(routes: dict[str, Defined], name: str) -> Defined:
    if name not in routes:
        raise error(
            Code.DESTINATION_NOT_FOUND, f"there is no route {name}", next_step="See `oms route list`", field="name"
        )
    return routes[name]


def _progress(view: View, defined: Defined) -> Progress:
    data = view.get(f"routed/{defined.id}")
    return Progress() if data is None else msgspec.msgpack.decode(data, type=Progress)


def _spec(route: Route, start: str = "earliest") -> SubscriptionSpec:
    config = GroupConfig(start=start, invisible_time=_INVISIBLE_TIME, backoff=route.backoff)
    if route.functions:
        config = GroupConfig(order="key", start=start, backoff=route.backoff)
    return SubscriptionSpec(route.source, route.group, config)


class RoutingLayer(Layer):
    """The emulation of routes. A client starts running routes with its first subscription or change of a route."""

    provides = frozenset((Capability.ROUTING,))

    def __init__(self, inner: Driver, adds: frozenset[Capability]) -> None:
        super().__init__(inner, adds)
        self._state = shared_state(self.native)
        self._id = self._state.new_id()
        self._claimed_ms: dict[str, int] = {}
        self._watcher: asyncio.Task[None] | None = None
        self._adjusting = asyncio.Lock()
        self._forwarders: dict[str, Forwarder] = {}
        """By the ids of their routes."""
        self._groups: WeakKeyDictionary[object, tuple[str, str]] = WeakKeyDictionary()
        """Queue and group of the subscriptions that may be a `Router`'s."""
        self._routed: Counter[tuple[str, str]] = Counter()
        self._dropped: Counter[tuple[str, str]] = Counter()

    @classmethod
    def obstacle(cls, inner: Driver, capability: Capability) -> str | None:  # noqa: ARG003 - it provides one
        """Return why routes cannot be emulated; None if they can."""
        if Capability.TRANSACTIONS not in inner.capabilities:
            return "it needs 'transactions', native or emulated"
        return state_obstacle(native_of(inner))

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group."""
        subscription = await self.inner.subscribe(spec)
        if spec.group.startswith("route-"):
            self._groups[subscription] = spec.destination, spec.group
        self._start()
        return subscription

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Commit at the driver below, and count what a route has passed on."""
        below = [msgspec.structs.replace(each, passage=None) if each.passage else each for each in settlements]
        placements = await self.inner.commit(batches, below)
        for each in settlements:
            if each.passage is not None and (group := self._groups.get(each.subscription)) is not None:
                self._routed[group] += each.passage.routed
                self._dropped[group] += each.passage.dropped
        return placements

    # Administration

    async def create_route(self, route: Route, start: str) -> None:
        """Create a route and its group.

        Raises `Code.DESTINATION_NOT_FOUND`, `Code.DESTINATION_ALREADY_EXISTS`, `Code.BAD_PARAMETER`, and
        OMSUnsupportException for `deduplicate`.
        """
        if any(isinstance(each, Deduplicate) for each in route.operators):
            step = "Leave the operator out, and deduplicate with send_once where the messages are sent"
            raise unsupported("deduplicate in an emulated route, whose state a crash could lose,", next_step=step)
        if route.functions and Capability.KEY_ORDER not in self.capabilities:
            raise missing_capability(Capability.KEY_ORDER, "a route with functions")
        defined = Defined(route, self._state.new_id().hex())

        def check(view: View) -> dict[str, Defined]:
            routes = _routes(view)
            if route.name in routes:
                step = "Delete it, or choose another name"
                raise error(
                    Code.DESTINATION_ALREADY_EXISTS,
                    f"the route {route.name} already exists",
                    next_step=step,
                    field="name",
                )
            check_route(route, [each.route for each in routes.values()])
            return routes

        await self._state.update(check)
        for queue in (route.source, *route.targets):
            await partitions_of(self.inner, queue)
        await (await self.inner.subscribe(_spec(route, start))).close()
        await self._state.update(lambda view: view.put(_ROUTES, encoded({**check(view), route.name: defined})))
        self._start()
        await self._adjust()

    async def delete_route(self, name: str) -> None:
        """Remove a route with its group. Raises `Code.DESTINATION_NOT_FOUND`."""

        def decide(view: View) -> Route:
            routes = _routes(view)
            view.delete(f"routed/{_named(routes, name).id}")
            view.put(_ROUTES, encoded({each: found for each, found in routes.items() if each != name}))
            return routes[name].route

        route = await self._state.update(decide)
        await self._adjust()
        attempts = Attempts(_LEAVING, first=_LOOK_EVERY / 2)
        while True:
            try:
                return await self.inner.delete_group(route.source, route.group)
            except OMSRuntimeException as failure:
                if failure.code == Code.DESTINATION_NOT_FOUND:
                    return None
                if not await attempts.pause():
                    raise failure.located(f"the route is deleted, but not its group {route.group}") from failure

    async def pause_route(self, name: str, paused: bool) -> RouteInfo:
        """Pause a route, or resume it where it stopped. Raises `Code.DESTINATION_NOT_FOUND`."""

        def decide(view: View) -> None:
            routes = _routes(view)
            view.put(_ROUTES, encoded({**routes, name: msgspec.structs.replace(_named(routes, name), paused=paused)}))

        await self._state.update(decide)
        self._start()
        await self._adjust()
        return await self.describe_route(name)

    async def list_routes(self, namespace: str) -> list[RouteInfo]:
        """Describe the routes of a namespace, sorted by name."""
        routes = sorted(_routes(await self._state.view()).items())
        return [await self._info(each) for name, each in routes if name.startswith(f"{namespace}://")]

    async def describe_route(self, name: str) -> RouteInfo:
        """Return a route's state. Raises `Code.DESTINATION_NOT_FOUND`."""
        return await self._info(_named(_routes(await self._state.view(fresh=True)), name))

    async def _info(self, defined: Defined) -> RouteInfo:
        route, lag, dead = defined.route, 0, 0
        dead_letters = dead_letter.queue_of(route.source, route.group)
        with suppress(OMSRuntimeException):  # not every system describes groups
            group = await self.inner.describe_group(route.source, route.group)
            lag, dead_letters = group.lag, group.dead_letter_queue
        with suppress(OMSRuntimeException):
            dead = (await self.inner.describe_queue(dead_letters)).messages
        async with self._adjusting:
            await self._report(defined)
        found = _progress(await self._state.view(), defined)
        counts = lag, found.routed, found.dropped, dead
        return RouteInfo(route, route.group, *counts, dead_letters, found.trouble, defined.paused)

    async def explain_route(self, queue: str, message: bytes) -> list[Explanation]:
        """Dry-run a message through a queue's routes. Raises `Code.DESTINATION_NOT_FOUND`."""
        routes = [each.route for _, each in sorted(_routes(await self._state.view(fresh=True)).items())]
        sources = {queue, *(each.source for each in routes)}
        filters = {name: (await self.inner.describe_queue(name)).config.get("filter") for name in sources}
        header, shared, records = decode(message)
        return explained(
            lambda source: [(each, {}) for each in routes if each.source == source],
            filters.get,
            self._state.now_ms(),
            queue,
            with_own(header, shared, records[0], 0),
        )

    async def close(self) -> None:
        """Stop running routes, and close the driver below."""
        try:
            if self._watcher is not None:
                async with self._adjusting:
                    self._watcher.cancel()
                    await asyncio.gather(*(each.stop() for each in self._forwarders.values()))
                    with suppress(OMSRuntimeException):
                        for each in _routes(await self._state.view()).values() if self._routed else ():
                            await self._report(each)
                        for route_id in self._forwarders:
                            await self._state.update(partial(self._give_up, route_id))
            await self._state.close()
        finally:
            if self._watcher is not None:  # a close that ran out of time has not stopped them
                self._watcher.cancel()
                for forwarder in self._forwarders.values():
                    forwarder.cancel()
            await self.inner.close()

    # Running

    def _start(self) -> None:
        if self._watcher is None:
            self._watcher = supervise("route-watcher", self._watch)

    async def _watch(self) -> None:
        while True:
            try:
                await self._adjust()
            except OMSRuntimeException as failure:
                logger.debug("the routes cannot be read now: %s", failure)
            await asyncio.sleep(_LOOK_EVERY if self._state.exists else _LOOK_FOR_QUEUE_EVERY)

    async def _adjust(self) -> None:
        """Start the forwarders of the active routes that this client has claimed, and stop the others."""
        async with self._adjusting:
            view = await self._state.view()
            routes = _routes(view).values()
            plain = [each for each in routes if not each.paused and not each.route.functions]
            wanted = {each.id: each.route for each in plain if await self._is_ours(view, each.id)}
            for route_id in self._forwarders.keys() - wanted.keys():
                await self._forwarders.pop(route_id).stop()
                await self._state.update(partial(self._give_up, route_id))
            for route_id in wanted.keys() - self._forwarders.keys():
                self._forwarders[route_id] = Forwarder(self.as_driver(), wanted[route_id], _spec(wanted[route_id]))
            for each in routes:
                await self._report(each)

    async def _is_ours(self, view: View, route_id: str) -> bool:
        """Claim a route that nobody runs, or renew the claim; return whether this client has it."""
        owner = view.get(f"runner/{route_id}")
        if owner is None or (owner == self._id and view.now_ms - self._claimed_ms.get(route_id, 0) > _RENEW_MS):
            self._claimed_ms[route_id] = view.now_ms
            return await self._state.update(partial(self._claim, route_id))
        return owner == self._id

    def _claim(self, route_id: str, view: View) -> bool:
        is_free = view.get(f"runner/{route_id}") in (None, self._id)
        if is_free:
            view.put(f"runner/{route_id}", self._id, _CLAIM)
        return is_free

    def _give_up(self, route_id: str, view: View) -> None:
        self._claimed_ms.pop(route_id, None)
        if view.get(f"runner/{route_id}") == self._id:
            view.delete(f"runner/{route_id}")

    async def _report(self, defined: Defined) -> None:
        """Add this client's counts to the route's."""
        group = defined.route.source, defined.route.group
        forwarder = self._forwarders.get(defined.id)
        if group in self._routed or (forwarder is not None and forwarder.trouble_changed):
            trouble = forwarder.trouble if forwarder else None
            ours = Progress(self._routed.pop(group, 0), self._dropped.pop(group, 0), trouble)
            if forwarder is not None:
                forwarder.trouble_changed = False
            await self._state.update(partial(_add, defined, ours))


def _add(defined: Defined, ours: Progress, view: View) -> None:
    found = _routes(view).get(defined.route.name)
    if found is not None and found.id == defined.id:
        before = _progress(view, defined)
        total = Progress(before.routed + ours.routed, before.dropped + ours.dropped, ours.trouble)
        view.put(f"routed/{defined.id}", encoded(total))
