"""`App`: what an application is made of, and its lifecycle."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from openmessaging.app.compat.call_site import runs_if_discarded
from openmessaging.app.declare import late
from openmessaging.app.declare.callee import Middleware, Rule, Rules, Watch, unwatched
from openmessaging.app.declare.declared import Declared, Lifespan, StartedInChild
from openmessaging.app.declare.decorators import Declarations
from openmessaging.app.declare.selection import Names, Selection, select
from openmessaging.app.django_alias import is_under_test, set_up_with_migrations
from openmessaging.app.module import Module
from openmessaging.app.run.health import Health
from openmessaging.app.run.limits import Limits
from openmessaging.app.run.providing import allow_ordered_runs, create_queues, provide
from openmessaging.app.sender import Connection, StandaloneConnection
from openmessaging.model.access_point import UrlLike
from openmessaging.model.arguments.conversion import convert
from openmessaging.model.arguments.other_words import explains_attributes, explains_keywords
from openmessaging.model.destination import DEFAULT_NAMESPACE
from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.formats.codec import Codec, JsonCodec
from openmessaging.model.timing import Seconds, seconds
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.runtime.drivers import STATE_URL, resolve
from openmessaging.runtime.listener import function_of
from openmessaging.runtime.requirements import allow_schedules
from openmessaging.runtime.state import ServiceState, not_started
from openmessaging.tasks.definition import EnqueueHook, TaskRegistry
from openmessaging.tasks.options import Options, TaskOptions, checked

if TYPE_CHECKING:
    from openmessaging.app.outbox.relay import Outbox, Relay
    from openmessaging.app.run.runner import AppResources
    from openmessaging.schemas import Registry
    from openmessaging.tasks.worker.metrics import TaskStats

logger = logging.getLogger("openmessaging.app")
ASGIApp = Callable[[Any, Any, Any], Any]


@explains_attributes("app")
class App(Declared, Declarations):
    """An application of background tasks and message listeners.

    ```python
    app = oms.App("./store")

    @app.task
    def greet(name: str) -> None: ...

    greet.enqueue("Ann")
    ```

    Start a worker with `oms run module:app`. In your own program, use `app.run_sync()`, `await app.run()` or
    `async with app`. A process that only enqueues or sends does not need to start the app.

    A **task** is a function that you enqueue with its arguments; see `task`. A **listener** is a function that is
    called for each message of a queue; see `listener`. A listener's parameters are filled by their types:

    - `oms.Message` gets the message, `oms.ListenerContext` its context, and `oms.App` this app.
    - `oms.jobs.KeyState` gets the value that is stored for the message's key.
    - `Annotated[T, oms.Depends(function)]` gets a dependency.
    - A single remaining parameter gets the decoded body. If the body has only one field, and that field has the
      parameter's name, the parameter gets the field.
    - Several remaining parameters get the body's fields.

    A listener that is a plain `def` runs in a thread, and may block. Its message is acknowledged when it returns, and
    redelivered after a back-off if it raises. A body that cannot be decoded is dead-lettered at once, with the invalid
    field as the reason.

    If a listener returns an `oms.Message` or a list of them (see `message`), each goes to its own queue. Any other
    return value goes to the listener's `sends_to`. Results are sent atomically with the acknowledgement if the system
    has transactions, and otherwise just before it.

    Args:
        url: Where the queues are: a directory or a URL, as for `connect`. It is opened when the app starts or first
            sends. With `django://ALIAS`, the queues are in that Django database, and sends and jobs join its current
            transaction.
        attributes: Connection options, such as `{"OPERATION_TIMEOUT": 3000}`. See `connect`.
        namespace: The namespace of queue names that do not include one. Default: `"default"`.
        requires: The capabilities that the system must have. See `connect`.
        emulate: The capabilities that may be emulated if the system lacks them. See `connect`.
        state_url: The URL of a second system that keeps job states, results and schedules, for a broker that cannot,
            such as SQS or RabbitMQ. It is not used with a directory, `oms serve`, PostgreSQL or Redis.
        title: The app's name in logs and in its AsyncAPI document. It also marks the schedules that the app declares,
            so apps that share a store need different titles. Default: `"app"`.
        version: The app's version in its AsyncAPI document. Default: `"1"`.
        description: The app's description in its AsyncAPI document.
        group: The consumer group of the app's tasks, and the default for its listeners. Default: `"default"`.
        codec: The default encoding of message bodies. Default: JSON.
        lifespan: A function that takes the app and returns an async context manager. It is entered before the tasks and
            listeners start, and left after they stop. Each child process enters it too.
        middleware: Functions that wrap every task and listener. The first is the outermost.
        before_enqueue: Functions that are called with each new job. See the decorator `before_enqueue`.
        on_error: What to do when a task or a listener raises an exception of a given class. For example,
            `{ValueError: oms.Reject}` gives up without a retry. Default: every exception is retried.
        grace: The seconds that `stop` waits for running jobs and listeners. Default: 30.
        schemas: Whether to register the types of bodies when the app starts. The start fails if a type has changed
            incompatibly. True uses the registry in the app's own store. For another registry, give its URL or a client
            from `openmessaging.schemas.connect`. Default: False.
        tasks: Defaults for the options of `task`, such as `{"max_processing": 60}`.
        eager: Whether to run each job inside its `enqueue`, for development and tests. See the property `eager`.
            Default: False.
        restrict_tasks: With True, each task runs only in the queues that it declares, and the steps of a chain must
            stay in one queue. Set this if accounts have different rights on the app's queues, since otherwise any of
            the queues can run any task. Default: False.
        concurrency: The maximum number of tasks, listeners and cron functions that a worker runs at once. By default,
            queues that use child processes share one call per CPU, at least 2 and at most 16. The other queues of tasks
            share 32 calls, and other listeners follow their own `concurrency`.
        max_jobs: A child process is replaced after this many jobs. Default: never.
        max_memory: A child process is replaced if it uses more than this many bytes after a job. Default: never.

    Raises:
        TypeError: A keyword, or an option in `tasks`, is unknown.
        OMSRuntimeException: An argument has an invalid value (`ErrorKind.BAD_ARGUMENT`).
    """

    @explains_keywords
    def __init__(
        self,
        url: UrlLike,
        attributes: Mapping[str, Any] | None = None,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        requires: Iterable[str] = (),
        emulate: Iterable[str] = (),
        state_url: UrlLike | None = None,
        title: str = "app",
        version: str = "1",
        description: str = "",
        group: str = "default",
        codec: Codec | None = None,
        lifespan: Lifespan | None = None,
        middleware: Iterable[Middleware] = (),
        before_enqueue: Iterable[EnqueueHook] = (),
        on_error: Rules | None = None,
        grace: Seconds = 30.0,
        schemas: bool | str | Registry = False,
        tasks: TaskOptions | None = None,
        eager: bool = False,
        restrict_tasks: bool = False,
        concurrency: int | None = None,
        max_jobs: int | None = None,
        max_memory: int | None = None,
    ) -> None:
        if not isinstance(tasks, Mapping | None):
            raise bad_argument(
                "tasks must be a dict of options", next_step='Write tasks={"queue": "shop"}', field="tasks"
            )
        defaults = Options(**checked("App(tasks=…)", tasks or {}, TaskOptions.__annotations__))
        super().__init__(TaskRegistry(defaults, restricted=convert(restrict_tasks, bool, "restrict_tasks")))
        if state_url is not None:
            from openmessaging.runtime.state_url import parse_state_url

            parse_state_url(state_url)  # Report a wrong one here.
            attributes = {**(attributes or {}), STATE_URL: state_url}
        self.attributes = attributes
        self.url = url
        self.namespace = namespace
        self.requires, self.emulate = requires, emulate
        self.title = title
        self.version = version
        self.description = description
        self.group = group
        self.codec = codec or JsonCodec()
        self.lifespan = lifespan
        self.middlewares = list(middleware)
        """The middleware around every task and listener, outermost first. It is read when the app starts."""
        self.rules = dict(on_error or {})
        """The exception rules of all tasks and listeners. They are read when one of them raises."""
        self.grace = seconds(grace, "grace")
        self.schemas = schemas
        self.concurrency, self.max_jobs, self.max_memory = concurrency, max_jobs, max_memory
        Limits(self)  # report a wrong one here
        self.state: dict[str, Any] = {}
        """A dict for your own values, such as resources that the lifespan opens."""
        self._started_in: int | None = None
        self._borrowed = False
        self._watch: Watch = unwatched
        self._standalone: dict[int, StandaloneConnection] = {}
        self._running: AppResources | None = None
        self._child: Connection | None = None
        """The connection, in a worker's child process."""
        self.eager = eager
        for hook in before_enqueue:
            self.before_enqueue(hook)
        set_up_with_migrations(self)

    @property
    def eager(self) -> bool:
        """Whether `enqueue` runs jobs at once, without a worker or a store. A test may change this at any time.

        In eager mode, `enqueue` raises the exception of a job that fails. Only `oms.Retry` causes a retry, and delays
        are skipped.
        """
        return self.tasks.is_eager

    @eager.setter
    def eager(self, eager: bool) -> None:
        is_eager = convert(eager, bool, "eager")
        if is_eager and not hasattr(self, "_eager_history"):
            from openmessaging.app.eager.history import JobHistory

            self._eager_history = JobHistory()

        self.tasks.is_eager = is_eager
        vars(self)["eager"] = is_eager  # Otherwise `mock.patch.object` would end by deleting the property.

    def include(self, *modules: Module) -> None:
        """Add the tasks, listeners and other declarations of modules, including those that they declare later.

        Args:
            *modules: The `oms.jobs.Module` objects to include.

        Raises:
            OMSRuntimeException: An argument is not a module, or one of its declarations is invalid in this app
                (`ErrorKind.BAD_ARGUMENT`).
        """
        for module in modules:
            if not isinstance(module, Module):
                step = "Write `jobs = oms.jobs.Module()` and @jobs.listener(…) in that file, and include `jobs`"
                raise bad_argument(f"{module!r} is not an oms.jobs.Module", next_step=step, field="modules")
            module._join(self)

    def relay(self, outbox: Outbox, *, name: str = "outbox", interval: float = 0.5, batch: int = 100) -> Relay:
        """Relay a transactional outbox while the app runs, so that each committed row becomes one message.

        Args:
            outbox: The table to relay: a `SqlOutbox`, a `DjangoOutbox`, or another `Outbox`.
            name: The relay's name. Only one of several relays with the same name is active. Default: `"outbox"`.
            interval: The seconds between two polls of the database. Default: 0.5.
            batch: The maximum number of rows to send in one transaction. Default: 100.

        Returns:
            The relay. Call its `wake()` after a commit to poll at once.
        """
        from openmessaging.app.outbox.relay import Relay

        late.warn_if_running(self, f"the relay {name}")
        made = Relay(self, outbox, name, interval, batch)
        self.relays.append(made)
        return made

    def middleware(self, function: Middleware) -> Middleware:
        """Decorate a function that wraps every task and listener, inside the middleware that was added earlier.

        ```python
        @app.middleware
        def logged(handler):
            async def handle(message, context):
                print("handling", message.message_id)
                return await handler(message, context)

            return handle
        ```

        Add middleware before the app starts.
        """
        if self._is_worker() and self.running.ready:
            logger.warning("middleware that is added after the start may be left out. Add it before the app starts")
        self.middlewares.append(function)
        return function

    def before_enqueue(self, function: EnqueueHook) -> EnqueueHook:
        """Decorate a function that `enqueue` calls with each new `Job`, in the caller's thread and context.

        ```python
        @app.before_enqueue
        def add_tenant(job):
            return {"tenant": current_tenant.get()}
        ```

        The function may return a dict of strings, which middleware finds in `message.properties` at each attempt. An
        entry whose value is None is left out. If the function raises, nothing is enqueued.

        Raises:
            TypeError: The function is an `async def`, or is not callable.
        """
        if not callable(function) or inspect.iscoroutinefunction(function_of(function)):
            raise TypeError(f"before_enqueue takes a plain function, not {function!r}. Write `def hook(job):`")

        self.tasks.enqueue_hooks.append(function)
        return function

    def exception_handler[F: Callable[..., Any]](
        self, kind: type[Exception] | tuple[type[Exception], ...]
    ) -> Callable[[F], F]:
        """Decorate a function that is called with `(exception, message)` when a task or a listener raises.

        The function's return value replaces that of the failed call. It may raise `oms.Reject` to give up, or
        `oms.Retry` to try again.

        Args:
            kind: The exception class to handle, or a tuple of classes.

        Raises:
            OMSRuntimeException: `kind` is not a class (`ErrorKind.BAD_ARGUMENT`).
        """
        kinds = kind if isinstance(kind, tuple) else (kind,)
        if not all(isinstance(each, type) for each in kinds):
            step = "Write @app.exception_handler(ValueError)"
            raise bad_argument(f"{kind!r} is not an exception class", next_step=step, field="kind")

        def add(function: F) -> F:
            rule: Rule = function
            self.rules.update(dict.fromkeys(kinds, rule))
            return function

        return add

    async def start(self, *, only: Names = None, exclude: Names = None) -> None:
        """Connect, enter the lifespan, and start the tasks and listeners. A running app is left as it is.

        The problems that `check` would find are logged, or named in the error if the app cannot start.

        Args:
            only: Run only these parts of the app. Name queues, the functions of listeners, relays or windows. Tasks are
                chosen by their queue. The queues, schedules and routes of the other parts are still created.
                Default: all parts run.
            exclude: Do not run these parts, which are named as for `only`.

        Raises:
            OMSRuntimeException: A name is unknown, or nothing is left to run (`ErrorKind.BAD_ARGUMENT`). The errors of
                connecting can occur too.
        """
        access_point = allow_ordered_runs(self, self._connect())
        chosen = select(self, only, exclude)
        # In Django's tests it starts no child process, which would find the real database in the settings.
        self._borrowed |= self._running is None and is_under_test(access_point)
        await self._launch(access_point, self._watch, self.schemas, chosen)

    async def check(self) -> list[Problem]:
        """List the features, rights and guarantees that the app needs and its system lacks.

        Nothing is started or changed. This raises the errors of connecting.

        Returns:
            The problems. A check that could not be made is listed with a reason that begins with `not checked:`.
            If options of the URL would help, the last one names the URL that has them all.
        """
        from openmessaging.app.describe.checking import problems_on
        from openmessaging.app.describe.working_url import with_working_url

        chosen, url = select(self), self.url
        point = resolve(url, self.attributes)
        if point.driver == "embedded" and _can_be_created(point.path or ""):  # which opening it would do
            url = f"oms:memory:check-{os.urandom(8).hex()}"

        check = partial(problems_on, self, chosen, is_asked=True)
        return await with_working_url(url, await check(url), check)

    async def launch(self, access_point: AccessPoint, watch: Watch) -> None:
        """Start the app on a given access point. This is for test kits; applications call `start`.

        No child process is started, and window jobs do nothing until their `step` is called.

        Args:
            access_point: The connection to use instead of the app's URL.
            watch: A function that wraps each call of a task or a listener.
        """
        self._borrowed |= self._running is None
        # A test must not write to the real registry.
        await self._launch(access_point, watch, bool(self.schemas), select(self))

    async def _launch(
        self, access_point: AccessPoint, watch: Watch, schemas: bool | str | Registry, chosen: Selection | None
    ) -> None:
        if self._child_imports is not None:
            raise StartedInChild("importing the app starts it")
        if self._child is not None:
            raise bad_argument("a job cannot start the app that runs it", next_step="Send without starting it")
        if self._running is not None and self._running.chosen is None and chosen is not None:
            raise bad_argument("the app is open for sending only", next_step="Start it outside of `app.sending()`")
        if self._running is None:
            from openmessaging.app.run.runner import AppResources  # A process that only enqueues needs no worker.

            self._running = AppResources(self, access_point, watch, chosen, is_test=self._borrowed)
            self._started_in = os.getpid()
            try:
                await self._running.open(schemas)
            except BaseException:
                self._end()
                raise

    @asynccontextmanager
    async def sending(self, framework: Any = None) -> AsyncIterator[None]:
        """Keep a connection open for enqueuing, sending and looking up jobs, without running a worker.

        ```python
        api = FastAPI(lifespan=app.sending)
        ```

        This creates the declared queues. No task or listener runs, and the app's lifespan is not entered. Sending also
        works without it, but then a wrong URL is noticed only at the first send. It does nothing if the app is eager or
        already running, as under `TestApp`.

        Args:
            framework: The web application, which FastAPI and Starlette pass to a lifespan. It is ignored.
        """
        del framework
        if self._running is not None or self._child is not None or self.eager:
            yield
            return
        self._borrowed = True
        await self._launch(self._connect(), unwatched, False, None)
        try:
            yield
        finally:
            await self.stop()

    @contextmanager
    def _lent_to_test(self) -> Iterator[None]:
        """Set aside what would keep jobs from a test kit's store: the eager mode, and the connection of `sending`."""
        was_eager = self.eager
        self.eager = False

        before = self._running, self._started_in, self._borrowed
        is_sending = self._running is not None and self._running.chosen is None
        if is_sending:
            self._end()

        try:
            yield
        finally:
            self.eager = was_eager
            if is_sending:
                self._running, self._started_in, self._borrowed = before

    async def stop(self) -> None:
        """Stop the app gracefully.

        It stops receiving, waits up to `grace` seconds for running calls, releases the remaining messages to other
        workers, and leaves the lifespan.
        """
        running = self._running
        if running is not None:
            try:
                await running.close()
            finally:
                self._end()

    def _end(self) -> None:
        self._running = None
        if self._borrowed:  # `launch` and `sending` do not count as a start, after which sending would fail
            self._started_in, self._borrowed = None, False

    @runs_if_discarded
    async def run(self, *, once: bool = False, only: Names = None, exclude: Names = None) -> None:
        """Start the app, run it until SIGTERM or SIGINT, and then stop it gracefully.

        A second signal ends the process at once, and so does an event loop that is still blocked after `grace`. If the
        store's directory is deleted or replaced, the process exits at once with code 1.

        Args:
            once: With True, also stop as soon as no job or message is due. Those that wait for a retry, a `Limit` or a
                paused group are left for the next run. Default: False.
            only: Run only these parts of the app, as for `start`. Default: all parts run.
            exclude: Do not run these parts, as for `start`.

        Raises:
            OMSRuntimeException: The app has stopped because it could not go on, for example after its queue was deleted
                (`ErrorKind.UNAVAILABLE`). The errors of `start` can occur too.
        """
        from openmessaging.app.run.supervision.restarting import RestartCheck
        from openmessaging.system.signals import StopSignals

        if self.eager:
            text = "%s is eager: jobs run where they are enqueued, and never reach this worker. Set eager=False"
            logger.warning(text, self.title)

        with StopSignals(self.grace) as signals:
            await self.start(only=only, exclude=exclude)
            self._borrowed |= once  # A script or a notebook goes on, and may enqueue again.
            async with self:
                self.running.log_started()
                restart = RestartCheck(self, signals.came)
                with restart.watching():
                    if once:
                        await self.running.drain(signals.came)
                    else:
                        await signals.came.wait()

                what = "jobs" if self.tasks.by_name else "listeners"
                logger.info("%s stops; running %s have %g s", self.title, what, self.grace)
                await self.running.rest()
                signals.relax()

        restart.raise_if_needed()
        logger.info("%s has stopped", self.title)

    def _job_stats(self) -> list[TaskStats]:
        running = self._running
        return [] if running is None else running.job_stats()

    def run_sync(self, *, once: bool = False, only: Names = None, exclude: Names = None) -> None:
        """Run the app from a script, and block until it stops. The arguments are those of `run`.

        Raises:
            OMSRuntimeException: An event loop is running in this thread (`ErrorKind.BAD_ARGUMENT`). The errors of `run`
                can occur too.
        """
        if asyncio._get_running_loop() is not None:
            raise bad_argument("run_sync would block the running event loop", next_step="Write `await app.run()`")
        asyncio.run(self.run(once=once, only=only, exclude=exclude))

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    @asynccontextmanager
    async def asgi_lifespan(self, framework: Any) -> AsyncIterator[None]:
        """Run this app, including its tasks and listeners, for the lifespan of an ASGI application.

        Write `FastAPI(lifespan=app.asgi_lifespan)`. If the workers run in other processes, use `sending` instead.
        """
        del framework
        async with self:
            yield

    def health(self) -> Health:
        """Return whether the app is live and ready, with the reasons if it is not. Every probe can afford this call."""
        from openmessaging.app.run.runner import check

        return check(self._running)

    def asgi(self) -> ASGIApp:
        """Return an ASGI application that serves `/health/live`, `/health/ready`, `/docs` and `/asyncapi.json`.

        Mount it in another application, or serve it by itself. Served by itself, it starts and stops this app with the
        server.
        """
        from openmessaging.app.asgi import asgi

        return asgi(self)

    @property
    def running(self) -> AppResources:
        """The resources of the running app.

        Raises:
            OMSRuntimeException: The app is not started (`ErrorKind.CLOSED`).
        """
        if self._running is None:
            raise not_started("app", ServiceState.INITIALIZED)
        return self._running

    @property
    def access_point(self) -> AccessPoint:
        """The app's open connection. It is available while the app runs, and inside its lifespan.

        Raises:
            OMSRuntimeException: The app is not started (`ErrorKind.CLOSED`).
        """
        return (self._child or self.running).access_point

    @property
    def producer(self) -> Producer:
        """The app's producer. It is available while the app runs, and inside its lifespan.

        Raises:
            OMSRuntimeException: The app is not started (`ErrorKind.CLOSED`).
        """
        return (self._child or self._running or self.running).producer

    async def provide(self, access_point: AccessPoint) -> None:
        """Create the declared queues, schedules and routes on an access point. Starting the app does this too."""
        await provide(self, access_point)

    async def create_queues(self, access_point: AccessPoint) -> None:
        """Create the declared queues on an access point, or update their settings. Starting the app does this too."""
        await create_queues(self, access_point)

    def _connect(self) -> AccessPoint:
        access_point = connect(
            self.url, self.attributes, namespace=self.namespace, requires=self.requires, emulate=self.emulate
        )
        return allow_schedules(access_point)

    def _declare(self, declaration: Callable[[Declared], object]) -> None:
        declaration(self)

    def _declared(self) -> Declared:
        return self

    def _is_worker(self) -> bool:
        return self._own_loop() is not None and self.running.chosen is not None

    def _is_connected(self) -> bool:
        if self._started_in == os.getpid():
            return self._running is not None

        connection = self._standalone.get(os.getpid())
        return connection is not None and connection.producer.current_state is ServiceState.STARTED

    def _become_child(self, url: str) -> Connection:
        self.url, self._started_in = url, None
        # The worker has created the queues.
        self._child = self._standalone[os.getpid()] = StandaloneConnection(self._connect(), partial(asyncio.sleep, 0))
        return self._child

    def _connection(self, *, reopen: bool = False) -> Connection:
        pid = os.getpid()  # a forked child inherits neither connection
        if self._started_in == pid:
            if self._running is not None:
                return self._running
            if not reopen:
                step = "Start it again, or enter `app.sending()`"
                raise error(Code.SERVICE_NOT_AVAILABLE, "the app has stopped", next_step=step)
        if self._child_imports == "script":
            step = 'Put that under `if __name__ == "__main__":`'
            raise bad_argument(
                "the script sends when it is imported, and each child process imports it", next_step=step
            )
        if pid not in self._standalone:
            access_point = self._connect()
            self._standalone.setdefault(
                pid, StandaloneConnection(access_point, partial(self.create_queues, access_point))
            )
        return self._standalone[pid]

    def _own_loop(self) -> asyncio.AbstractEventLoop | None:
        running = self._running
        return running.loop if running is not None and self._started_in == os.getpid() else None


def _can_be_created(directory: str) -> bool:
    path = Path(directory).absolute()
    parent = next(filter(os.path.exists, path.parents), path)
    return not os.path.lexists(path) and parent.is_dir() and os.access(parent, os.W_OK)
