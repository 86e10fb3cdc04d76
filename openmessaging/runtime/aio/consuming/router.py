"""The router: runs routes that call Python functions, in the process that defines them.

Each route gets a push consumer. A batch is acknowledged in the same commit that stores its output (`Driver.commit`), so
after a crash it is either complete or redelivered.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from openmessaging.model.driver.routing import Route, Transform
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, GroupConfig
from openmessaging.routing.steps import Step, behind_filter, step_of
from openmessaging.runtime.advice import advising
from openmessaging.runtime.aio.consuming.failure_handler import FailureHandler
from openmessaging.runtime.aio.consuming.message import ReceivedMessage, by_lease
from openmessaging.runtime.aio.consuming.push import PushConsumer
from openmessaging.runtime.aio.consuming.results import send_result
from openmessaging.runtime.aio.lifecycle import Service
from openmessaging.runtime.aio.primitives import Driver, Event, SupervisedTask, Task, call, is_failure, isolated
from openmessaging.runtime.arguments import count_of
from openmessaging.runtime.interceptor import logger
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.requirements import require
from openmessaging.runtime.route_functions import Memory, Outgoing, passes, returned, working_copy

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

Function = Callable[[Message], Any]


class Router(Service):
    """A router runs the routes that call Python functions. Create one with `AccessPoint.create_router`."""

    _kind = "router"

    def __init__(
        self, access_point: AccessPoint, functions: Mapping[str, Function], *, concurrency: int, batch_size: int
    ) -> None:
        super().__init__()
        self._access_point = access_point
        self._functions = dict(functions)
        self._concurrency = count_of(concurrency, "concurrency", 1)
        self._batch_size = count_of(batch_size, "batch_size", 1)
        self._running: dict[str, tuple[Route, PushConsumer]] = {}
        self._stopping = Event()
        self._watcher: Task
        self._driver: Driver

    @property
    def running(self) -> list[str]:
        """The full names of the routes that this router is running."""
        return sorted(self._running)

    def problems(self, *, outages: bool = True) -> list[str]:
        """List the current problems, as `PushConsumer.problems` does. Each starts with its route and queue."""
        return [
            f"{name}, {problem}"
            for name, (_, consumer) in list(self._running.items())
            for problem in consumer.problems(outages=outages)
        ]

    troubles = problems  # its name up to 0.2.0

    async def _open(self) -> None:
        self._driver = await self._access_point.get_driver()
        with advising(self._driver):
            require(self._driver.capabilities, Capability.ROUTING)
            require(self._driver.capabilities, Capability.TRANSACTIONS)
        self._stopping.clear()
        await self._refresh()
        self._watcher = SupervisedTask("route-watcher", self._watch)
        self._access_point.attach(self)

    async def _close(self) -> None:
        self._access_point.detach(self)
        self._stopping.set()
        await self._watcher.join()
        for name in list(self._running):
            await self._leave(name)

    async def _watch(self) -> None:
        while not await self._stopping.wait_within(self._access_point.intervals.routes):
            try:
                await self._refresh()
            except OMSRuntimeException as failure:
                logger.warning("listing routes failed, trying again: %s", failure)

    async def _refresh(self) -> None:
        """Start new routes; stop deleted, changed and paused ones."""
        infos = await self._driver.list_routes(self._access_point.namespace)
        wanted = {info.route.name: info.route for info in infos if self._can_run(info.route) and not info.paused}
        for name in [name for name, (route, _) in self._running.items() if wanted.get(name) != route]:
            await self._leave(name)
        for name, route in wanted.items():
            if name not in self._running:
                await self._begin(route)

    def _can_run(self, route: Route) -> bool:
        return bool(route.functions) and self._functions.keys() >= set(route.functions)

    async def _begin(self, route: Route) -> None:
        counts = [await call(self._driver.partition_count, target) for target in route.targets]
        consumer = PushConsumer(
            self._access_point,
            Membership(route.group, GroupConfig(order="key", backoff=route.backoff), False, False),
            concurrency=self._concurrency,
            batch_size=self._batch_size,
            prefetch=32,
            auto_ack=False,
            max_processing=900.0,
            grace=30.0,
            intervals=self._access_point.intervals,
        )
        consumer.transacts = True
        await consumer.bind_queue(route.source, Serving(self._driver, route, self._functions, counts).serve, batch=True)
        await consumer.start()
        self._running[route.name] = route, consumer
        try:
            await self._driver.describe_route(route.name)
        except OMSDestinationException:  # the route was just deleted, and the consumer recreated its group
            await self._leave(route.name)
            await self._driver.delete_group(route.source, route.group)

    async def _leave(self, name: str) -> None:
        _, consumer = self._running.pop(name)
        await consumer.stop()


class Serving:
    """The batch listener of one route."""

    def __init__(self, driver: Driver, route: Route, functions: Mapping[str, Function], counts: Sequence[int]) -> None:
        self._driver = driver
        self._route = route
        self._counts = counts
        self._stages: list[Step | str] = []
        """The operators in order; a string names a function."""
        is_emulated = Capability.ROUTING in driver.emulated  # then its group has no filter
        for number, operator in enumerate(route.operators) if is_emulated else behind_filter(route.operators):
            step = step_of(operator, number)
            self._stages.append(operator.function if isinstance(operator, Transform) else step)  # type: ignore[arg-type]
        self._functions = functions
        self._failure_handler = FailureHandler(
            driver.describe_group,
            route.source,
            route.group,
            route.backoff.max_delivery,
            max_lease=driver.traits.max_lease,
        )

    async def serve(self, messages: Sequence[ReceivedMessage], context: object) -> None:
        """Apply the operators and commit the output. Messages that fail are nacked individually.

        Raises OMSRuntimeException if the commit is refused, in which case nothing is stored.
        """
        outgoing = Outgoing(self._route, self._counts, self._driver.max_body_bytes)
        memory = Memory()
        done: list[ReceivedMessage] = []
        for message in messages:
            memory.begin(message)
            try:
                outgoing.add(message, await isolated(self._transformed, message, memory))
                memory.keep()
                done.append(message)
            except BaseException as failure:
                if not is_failure(failure, ending=True):
                    raise
                await self._failure_handler.fail([message], failure)
        leases = list(by_lease(done)) if done else []
        if leases:
            settlements = [Settlement(lease.settler, lease.id, offsets) for lease, offsets in leases]
            settlements[0] = replace(settlements[0], passage=outgoing.passage(memory))
            if not await send_result(context, partial(self._driver.commit, outgoing.batches(), settlements)):
                return
        for lease, offsets in leases:
            lease.settled(offsets)

    async def _transformed(self, message: ReceivedMessage, memory: Memory) -> list[Message]:
        found = [working_copy(message)]
        for stage in self._stages:
            if isinstance(stage, str):
                made: list[Message] = []
                for each in found:
                    made += returned(await call(self._functions[stage], each), each)
                found = made
            else:
                found = [each for each in found if await self._passes(stage, each, memory)]
        return found

    async def _passes(self, step: Step, message: Message, memory: Memory) -> bool:
        while not passes(step, message, memory):
            if not memory.asked:
                return False
            memory.learn(await call(self._driver.seen_by_route, self._route.name, memory.asked))
        return True
