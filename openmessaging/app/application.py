"""`App`: the registry of listeners and services, and their lifecycle."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, Unpack, overload

from openmessaging.app.callee import Callee, Middleware, Rule, Rules, Watch
from openmessaging.app.injection import Call
from openmessaging.app.listener import Listener, queues_of
from openmessaging.app.listener import listener as make_listener
from openmessaging.app.outbox.relay import Outbox, Relay
from openmessaging.app.route import AppRoute
from openmessaging.app.route import route as make_route
from openmessaging.app.runner import AppResources, Health, check
from openmessaging.app.sender import Publisher, Sender, StandaloneSender
from openmessaging.app.service import Service
from openmessaging.app.service import service as make_service
from openmessaging.model.access_point import PathLike, resolve
from openmessaging.model.codec import Codec, JsonCodec, encode
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.errors import Code, OMSDestinationException, error
from openmessaging.model.keywords import QueueSettings, ScheduleSettings
from openmessaging.model.routing import Operator
from openmessaging.model.spi import Backoff
from openmessaging.model.timing import Seconds, seconds
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.runtime.arguments import backoff_of, count_of
from openmessaging.runtime.state import ServiceState, not_started

if TYPE_CHECKING:
    from openmessaging.schemas import Registry

logger = logging.getLogger("openmessaging.app")
F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")
ASGIApp = Callable[[Any, Any, Any], Any]
Lifespan = Callable[[Any], AbstractAsyncContextManager[Any]]
"""Called with the app. Code before `yield` runs before the listeners start, the rest after they stop."""


class App(Sender):
    """An application made of listeners. Run it with `oms run`, `await app.run()` or `async with app:`.

    A listener's parameters are filled by type: `oms.Message` gets the message, `oms.ListenerContext` its context,
    `oms.App` this app, and `Annotated[T, oms.Depends(function)]` a dependency. One remaining parameter gets the decoded
    body; several get its fields. A plain function runs in a thread and may block.

    A message is acknowledged when the listener returns, and redelivered after a back-off if it raises. A body that
    cannot be decoded is dead-lettered at once, with the invalid field as the reason.

    A returned `oms.Message`, or a list of them (see `App.message`), goes to its own queue; any other value goes to
    `sends_to`. If the system has transactions, it is sent atomically with the acknowledgement.

    Args:
        url: a directory or URL as for `connect`; opened when the app starts.
        attributes: connection options, see `connect`.
        namespace: the namespace of bare queue names.
        requires: required capabilities, see `connect`.
        emulate: capabilities that may be emulated, see `connect`.
        title: the app's name in logs and in its AsyncAPI document.
        version: its version in that document.
        description: its description in that document.
        group: the default consumer group of its listeners.
        codec: the default encoding of bodies; None: JSON.
        lifespan: an async context manager, entered before the listeners start and left after they stop.
        middleware: wraps every listener; the first is outermost.
        on_error: exception rules for all listeners.
        grace: seconds that `stop` waits for running listeners.
        schemas: register the body types at the start, which fails if one has changed incompatibly. True: in the
            registry of the app's own store. Or a registry's URL, or a client from `openmessaging.schemas.connect`.
    """

    def __init__(
        self,
        url: str | PathLike,
        attributes: Mapping[str, Any] | None = None,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        requires: Iterable[str] = (),
        emulate: Iterable[str] = (),
        title: str = "app",
        version: str = "1",
        description: str = "",
        group: str = "default",
        codec: Codec | None = None,
        lifespan: Lifespan | None = None,
        middleware: Iterable[Middleware] = (),
        on_error: Rules | None = None,
        grace: Seconds = 30.0,
        schemas: bool | str | Registry = False,
    ) -> None:
        self.url = resolve(url).url if isinstance(url, os.PathLike) else url
        self.attributes = attributes
        self.namespace = namespace
        self.requires, self.emulate = requires, emulate
        self.title = title
        self.version = version
        self.description = description
        self.group = group
        self.codec = codec or JsonCodec()
        self.lifespan = lifespan
        self.middlewares = list(middleware)
        """Middleware around every listener; the first in the list runs first. Read when the app starts."""
        self.rules = dict(on_error or {})
        """Exception rules for all listeners; read when a listener raises."""
        self.grace = seconds(grace, "grace")
        self.schemas = schemas
        self.listeners: list[Listener] = []
        self.services: list[Service] = []
        self.queues: dict[str, tuple[int, dict[str, Any]]] = {}
        """Partitions and settings of the declared queues; read when the app starts."""
        self.schedules: dict[str, tuple[str, bytes, dict[str, Any]]] = {}
        """Queue, body and settings of the declared schedules; read when the app starts."""
        self.routes: list[AppRoute] = []
        self.publishers: list[Publisher[Any]] = []
        self.relays: list[Relay] = []
        self.dependency_overrides: dict[Callable[..., Any], Callable[..., Any]] = {}
        """Replacements for dependencies, for tests; read when the app starts."""
        self.state: dict[str, Any] = {}
        """A dict for your own values, such as resources that the lifespan opens."""
        self._started_in: int | None = None
        self._borrowed = False
        self._standalone: dict[int, StandaloneSender] = {}
        self._running: AppResources | None = None

    def listener(
        self,
        queue: str | Iterable[str],
        group: str | None = None,
        *,
        sends_to: str | None = None,
        retry: Backoff | None = None,
        concurrency: int | None = None,
        order: Literal["none", "key"] = "none",
        start: str = "earliest",
        filter: str | None = None,
        batch: int | None = None,
        prefetch: int = 32,
        codec: Codec | None = None,
        invisible_time: Seconds = 30.0,
        max_processing: Seconds | None = 900.0,
        on_error: Rules | None = None,
        middleware: Iterable[Middleware] = (),
    ) -> Callable[[F], F]:
        """Decorate a function to be called for each message. See `App` for its parameters and return value.

        Args:
            queue: one queue or several. A name with `*` matches existing and future queues.
            group: the consumer group; None: the app's.
            sends_to: the queue for return values other than None; they are sent with the message's key.
            retry: the redelivery delays, and the number of deliveries before a message is dead-lettered.
            concurrency: maximum concurrent calls; None: 16 with `order="key"`, otherwise one per partition, in order.
            order: with `key`, messages with the same key are handled one at a time.
            start: where a new group begins: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`.
            filter: an SQL condition on properties and headers; the group skips messages that do not match. It replaces
                the group's existing filter.
            batch: call the function with lists of up to this many messages.
            prefetch: messages fetched while all calls are busy; 0 leaves them to idle processes.
            codec: the encoding of bodies and results; None: the app's.
            invisible_time: seconds that a message is hidden from the rest of its group; renewed during a call.
            max_processing: seconds that a call may take; None: no limit.
            on_error: exception rules that take precedence over the app's.
            middleware: wraps this listener, inside the app's middleware.

        Raises OMSRuntimeException 1418 for an unfillable parameter, a bad filter, or a group's second listener.
        """
        names = sys._getframe(1).f_locals
        queues = queues_of(queue, "listener")

        def add(function: F) -> F:
            made = make_listener(
                function,
                names,
                queues=queues,
                group=group or self.group,
                sends_to=sends_to,
                codec=codec or self.codec,
                concurrency=concurrency,
                order=order,
                start=start,
                filter=filter,
                retry=backoff_of(retry or None, "retry"),
                batch=batch,
                prefetch=count_of(prefetch, "prefetch"),
                invisible_time=seconds(invisible_time, "invisible_time"),
                max_processing=math.inf if max_processing is None else seconds(max_processing, "max_processing"),
                rules=on_error or {},
                middleware=tuple(middleware),
            )
            self._check_alone(made)
            self.listeners.append(made)
            return function

        return add

    def service(
        self,
        queue: str,
        group: str | None = None,
        *,
        concurrency: int = 16,
        retry: Backoff | None = None,
        codec: Codec | None = None,
        invisible_time: Seconds = 10.0,
        on_error: Rules | None = None,
        middleware: Iterable[Middleware] = (),
    ) -> Callable[[F], F]:
        """Decorate a function that answers the requests on a queue with its return value.

        Its parameters are filled like a listener's, with `oms.rpc.Request` for the request and no
        `oms.ListenerContext`. A generator replies with a stream. An exception reaches the requester as
        `OMSRemoteException`, an undecodable body as error 1400 naming the field. Middleware gets None as the context.

        Args:
            queue: the request queue.
            group: services in one group share the requests; each group gets all. None: the app's.
            concurrency: maximum requests handled at once.
            retry: redelivery of an idempotent request whose service crashed; None: 3 deliveries.
            codec: the encoding of requests and replies; None: the app's.
            invisible_time: seconds until a request goes to another service if this one crashes.
            on_error: exception rules that take precedence over the app's. A rule's return value becomes the reply.
            middleware: wraps this service, inside the app's middleware.

        Raises OMSRuntimeException 1418 for an unfillable parameter, or a second function for a queue and group.
        """
        names = sys._getframe(1).f_locals
        queues = queues_of(queue, "service")
        backoff = backoff_of(retry, "retry") if retry else None
        hidden = seconds(invisible_time, "invisible_time")

        def add(function: F) -> F:
            made = make_service(
                function,
                names,
                queues=queues,
                group=group or self.group,
                codec=codec or self.codec,
                concurrency=concurrency,
                retry=backoff,
                invisible_time=hidden,
                rules=on_error or {},
                middleware=tuple(middleware),
            )
            self._check_alone(made)
            self.services.append(made)
            return function

        return add

    @overload
    def publisher(
        self, queue: str, kind: type[T], *, codec: Codec | None = None, description: str = ""
    ) -> Publisher[T]: ...
    @overload
    def publisher(
        self, queue: str, kind: Any = Any, *, codec: Codec | None = None, description: str = ""
    ) -> Publisher[Any]: ...
    def publisher(
        self, queue: str, kind: Any = Any, *, codec: Codec | None = None, description: str = ""
    ) -> Publisher[Any]:
        """Declare a queue that this app sends to and its body type: `await invoices.send(invoice)`."""
        made: Publisher[Any] = Publisher(self, queue, kind, codec or self.codec, description)
        self.publishers.append(made)
        return made

    def queue(self, queue: str, partitions: int = 1, **settings: Unpack[QueueSettings]) -> None:
        """Declare a queue to create at startup, as with `ResourceManager.create_queue`.

        An existing queue gets the settings and keeps its partitions. Starting raises OMSRuntimeException 1418 naming an
        invalid setting.
        """
        self.queues[queue] = (partitions, dict(settings))

    def schedule(
        self, name: str, queue: str, value: Any, *, codec: Codec | None = None, **settings: Unpack[ScheduleSettings]
    ) -> None:
        """Declare a schedule, created or updated at each start. It keeps sending while the app is not running.

        Args:
            name: the schedule's name.
            queue: the queue to send to.
            value: the body. Bytes and str are sent as they are, other values through the codec.
            codec: None: the app's.
            **settings: `cron` or `every` (seconds), and other arguments of `ResourceManager.create_schedule`.

        Starting raises the errors of `create_schedule`.
        """
        self.schedules[name] = (queue, encode(codec or self.codec, value), dict(settings))

    def route(
        self,
        source: str,
        targets: str | Sequence[str],
        operators: Iterable[Operator | str] = (),
        *,
        name: str | None = None,
        start: str = "latest",
        trace: bool = False,
        retry: Backoff | None = None,
        codec: Codec | None = None,
        middleware: Iterable[Middleware] = (),
    ) -> Callable[[F], F]:
        """Decorate a function that transforms a queue's messages into other queues. The source keeps its messages.

        Its parameters are filled like a listener's, without `oms.ListenerContext`. It returns the new body, a message,
        a list of messages, or None to drop the message. The output is stored once, atomically with the route's
        position. After an exception the message is retried, and finally dead-lettered. The route outlives the app and
        resumes where it stopped.

        Args:
            source: the queue to read.
            targets: one queue or up to 8.
            operators: applied before the function, such as `"filter amount > 100"`; see `create_routing`.
            name: the route's name; None: the function's.
            start: the start position in the source when the route is created.
            trace: record each message's path in the property `route.hops`.
            retry: the redelivery delays, and the number of deliveries before a message is dead-lettered.
            codec: the encoding of bodies and results; None: the app's.
            middleware: wraps this function, inside the app's middleware.

        Raises OMSRuntimeException 1418 for an unfillable parameter or an invalid operator. Starting raises
        OMSDestinationException 1406 if a route of that name has different settings.
        """
        names = sys._getframe(1).f_locals

        def add(function: F) -> F:
            made = make_route(
                function,
                names,
                queues=(source,),
                group="",
                codec=codec or self.codec,
                rules={},
                middleware=tuple(middleware),
                title=name or function.__name__,
                targets=(targets,) if isinstance(targets, str) else tuple(targets),
                operators=tuple(operators),
                start=start,
                trace=trace,
                retry=backoff_of(retry or None, "retry"),
            )
            self.routes.append(made)
            return function

        return add

    def relay(self, outbox: Outbox, *, name: str = "outbox", interval: float = 0.5, batch: int = 100) -> Relay:
        """Relay a transactional outbox while the app runs: each committed row becomes one message.

        Args:
            outbox: a `SqlOutbox`, a `DjangoOutbox`, or another `Outbox`.
            name: the relay's name. Of several relays with the same name, one is active.
            interval: seconds between database polls; `relay.wake()` after a commit polls at once.
            batch: maximum rows per transaction.
        """
        made = Relay(self, outbox, name, interval, batch)
        self.relays.append(made)
        return made

    def middleware(self, function: Middleware) -> Middleware:
        """Decorate a function that wraps every listener, inside the middleware added earlier."""
        self.middlewares.append(function)
        return function

    def exception_handler(self, kind: type[Exception] | tuple[type[Exception], ...]) -> Callable[[F], F]:
        """Decorate a function to be called with `(exception, message)` when a listener raises such an exception.

        Its return value replaces the listener's. It may raise `oms.Reject` or `oms.Retry`.
        """
        kinds = kind if isinstance(kind, tuple) else (kind,)
        if not all(isinstance(each, type) for each in kinds):
            step = "Write @app.exception_handler(ValueError)"
            raise error(1418, f"{kind!r} is not an exception class", next_step=step, field="kind")

        def add(function: F) -> F:
            rule: Rule = function
            self.rules.update(dict.fromkeys(kinds, rule))
            return function

        return add

    async def start(self) -> None:
        """Connect, enter the lifespan and start the listeners, unless already started."""
        await self._launch(self._connect(), _unwatched, self.schemas)

    async def launch(self, access_point: AccessPoint, watch: Watch) -> None:
        """Like `start`, but with the given access point and a wrapper around each call; for test kits."""
        self._borrowed |= self._running is None
        await self._launch(access_point, watch, bool(self.schemas))  # a test must not write to the real registry

    async def _launch(self, access_point: AccessPoint, watch: Watch, schemas: bool | str | Registry) -> None:
        if self._running is None:
            self._running = AppResources(self, access_point, watch)
            self._started_in = os.getpid()
            try:
                await self._running.open(schemas)
            except BaseException:
                self._end()
                raise

    async def stop(self) -> None:
        """Stop receiving, wait up to `grace` for running calls, release the remaining messages and leave the
        lifespan."""
        running = self._running
        if running is not None:
            try:
                await running.close()
            finally:
                self._end()

    def _end(self) -> None:
        self._running = None
        if self._borrowed:  # a test kit's run does not count as a start, after which sending would fail
            self._started_in, self._borrowed = None, False

    async def run(self, *, once: bool = False) -> None:
        """Start, run until SIGTERM or SIGINT, then stop.

        A second signal ends the process at once, and so does an event loop that is still blocked after `grace`.

        Args:
            once: also stop when no message is due. Messages waiting for a retry stay queued.
        """
        from openmessaging.app.signals import StopSignals

        with StopSignals(self.grace) as signals:
            async with self:
                counts = len(self.listeners), len(self.services)
                logger.info("%s runs on %s: %d listener(s), %d service(s)", self.title, self.url, *counts)
                if once:
                    await self.running.drain(signals.came)
                else:
                    await signals.came.wait()
                logger.info("%s stops; running listeners have %g s", self.title, self.grace)
                await self.running.rest()
                signals.relax()
        logger.info("%s has stopped", self.title)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    @asynccontextmanager
    async def asgi_lifespan(self, framework: Any) -> AsyncIterator[None]:
        """Run this app for the lifespan of an ASGI application: `FastAPI(lifespan=app.asgi_lifespan)`."""
        del framework
        async with self:
            yield

    def health(self) -> Health:
        """Return liveness and readiness; cheap enough for every probe."""
        return check(self._running)

    def asgi(self) -> ASGIApp:
        """An ASGI application with `/health/live`, `/health/ready`, `/docs` and `/asyncapi.json`.

        Mount it in another application, or serve it by itself: then the app starts and stops with the server.
        """
        from openmessaging.app.asgi import asgi

        return asgi(self)

    @property
    def running(self) -> AppResources:
        """The state of the running app. Raises OMSRuntimeException 1503 unless started."""
        if self._running is None:
            raise not_started("app", ServiceState.INITIALIZED)
        return self._running

    @property
    def access_point(self) -> AccessPoint:
        """The open access point. Raises OMSRuntimeException 1503 unless the app runs or its lifespan has begun."""
        return self.running.access_point

    @property
    def producer(self) -> Producer:
        """The app's producer. Raises as `access_point`."""
        return (self._running or self.running).producer

    async def provide(self, access_point: AccessPoint) -> None:
        """Create the declared queues, schedules and routes."""
        await self._create_queues(access_point)
        manager = access_point.resource_manager()
        for name, (queue, body, settings) in self.schedules.items():
            await manager.create_schedule(name, queue, body, replace=True, **settings)
        for route in self.routes:
            await route.provide(access_point)

    async def _create_queues(self, access_point: AccessPoint) -> None:
        manager = access_point.resource_manager()
        for queue, (partitions, settings) in self.queues.items():
            try:
                await manager.create_queue(queue, partitions, **settings)
            except OMSDestinationException as failure:
                if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                    raise
                if settings:
                    await manager.update_queue(queue, **settings)

    def _connect(self) -> AccessPoint:
        return connect(
            self.url, self.attributes, namespace=self.namespace, requires=self.requires, emulate=self.emulate
        )

    def _with_connection(self, call: Callable[[Sender], Awaitable[T]]) -> Awaitable[T]:
        pid = os.getpid()  # a forked child inherits neither connection
        if self._started_in == pid:
            return call(self)
        if pid not in self._standalone:
            self._standalone.setdefault(pid, StandaloneSender(self._connect(), self.codec, self._create_queues))
        return self._standalone[pid]._with_connection(call)

    def _own_loop(self) -> asyncio.AbstractEventLoop | None:
        running = self._running
        return running.loop if running is not None and self._started_in == os.getpid() else None

    def _check_alone(self, made: Listener | Service) -> None:
        for other in (*self.listeners, *self.services):
            shared = set(made.queues) & set(other.queues)
            if shared and made.group == other.group:
                text = f"{made.name} and {other.name} would share the messages of {min(shared)} in group {made.group}"
                raise error(1418, text, next_step="Give one of them another group", field="group")


def _unwatched(_: Callee, call: Call) -> Call:
    return call
