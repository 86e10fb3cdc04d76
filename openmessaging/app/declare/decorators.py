"""The decorators and declarations that an app and its modules share."""

from __future__ import annotations

import inspect
import logging
import math
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NoReturn, ParamSpec, TypeVar, Unpack, overload

from msgspec.structs import replace

from openmessaging.app.declare import late
from openmessaging.app.declare.callee import Callee, Middleware, Rules, is_body
from openmessaging.app.declare.listener import CRON_KEY, CRON_PREFIX, Listener, queues_of
from openmessaging.app.declare.listener import listener as make_listener
from openmessaging.app.declare.service import Service
from openmessaging.app.declare.service import service as make_service
from openmessaging.app.declare.signature import bad, marker, signature, without_none
from openmessaging.app.job_methods import JobMethods
from openmessaging.app.schedule_methods import ScheduleDefinition, ScheduleMethods, check_settings, task_schedule
from openmessaging.app.sender import Publisher
from openmessaging.model.arguments.keywords import QueueSettings, ScheduleSettings
from openmessaging.model.arguments.other_words import explains_keywords
from openmessaging.model.arguments.rate import per_second
from openmessaging.model.destination import check_name
from openmessaging.model.driver.routing import Operator
from openmessaging.model.errors import bad_argument
from openmessaging.model.formats.codec import Codec, JsonCodec, encode
from openmessaging.model.formats.pydantic_types import is_field
from openmessaging.model.spi import Backoff
from openmessaging.model.timing import Seconds, seconds
from openmessaging.runtime.arguments import NO_BODY, backoff_of, count_of, either
from openmessaging.runtime.listener import ListenerContext, name_of, yields
from openmessaging.tasks.arguments.parameters import Parameters
from openmessaging.tasks.context import JobContext
from openmessaging.tasks.definition import TaskDefinition, task_name
from openmessaging.tasks.options import TaskOptions, checked, kept_for
from openmessaging.tasks.steps import Step
from openmessaging.tasks.task import Task, new_task

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared

logger = logging.getLogger("openmessaging.app")
F = TypeVar("F", bound=Callable[..., Any])
P = ParamSpec("P")
T = TypeVar("T")
_CALLER = 2
"""The depth of the frame that calls a decorator, past that of `explains_keywords`."""


class Declarations(JobMethods, ScheduleMethods):
    """The declaring methods of `App` and `Module`."""

    @overload
    def task(
        self,
        function: Callable[P, T],
        /,
        *,
        name: str | None = None,
        on_error: Rules | None = None,
        **options: Unpack[TaskOptions],
    ) -> Task[P, T]: ...
    @overload
    def task(
        self,
        function: None = None,
        /,
        *,
        name: str | None = None,
        on_error: Rules | None = None,
        **options: Unpack[TaskOptions],
    ) -> Callable[[Callable[P, T]], Task[P, T]]: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        on_error: Rules | None = None,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Decorate a function to be run by workers: `welcome.enqueue(7)`. See `oms.jobs.Task`.

        Args:
            function: a `def` or `async def`.
            name: its name in messages; None: `module.function`. Set it to the old one before you move the function.
            on_error: exception rules that take precedence over the app's.
            **options: these, whose defaults `App(tasks=…)` may replace.

                - `queue`: `"tasks"`. With a list, jobs go to the first unless a send chooses another.
                - `retry`: the pauses between attempts and their number, `oms.Backoff()`.
                - `max_processing`: the time limit of an attempt, 900 seconds; None: no limit.
                - `keep_results`: the seconds that state and result are kept after the end, 86,400; None: never stored.
                - `run_in`: where a `def` runs, `"process"` or `"thread"`.
                - `delay`: the seconds before the first attempt.
                - `ttl`: the seconds from then after which no attempt begins.
                - `priority`: from 1 (lowest) to 10; 5.
                - `limit`: an `oms.jobs.Limit` on how many jobs run or start, for the whole task or for each key.
                - `debounce`: an `oms.jobs.Debounce`, which turns a burst of enqueues into one job.
                - `rate_limit`: as for `listener`. It holds for the queue, so all its tasks must have the same.
                - `unique`: while a job with the same arguments (True) or this key (a text) waits or runs in the queue,
                  `enqueue` returns that job.
                - `on_commit`: send when Django's transaction commits. A text names the database.

        Raises OMSRuntimeException 1418 for a wrong option, a function that yields, or a name in use.
        """
        names = sys._getframe(1).f_locals
        own = checked("task", options, ["name", "on_error", *TaskOptions.__annotations__])

        def decorate(function: Callable[..., Any]) -> Task[..., Any]:
            if not callable(function) or isinstance(function, type | Task) or yields(function):
                step = 'Decorate a function that does not yield, with @app.task or @app.task(queue="mails")'
                raise bad_argument(f"{function!r} cannot be a task", next_step=step, field="function")

            title = task_name(function, name)
            parameters = Parameters(function, names)
            _refuse_injection(function, parameters)

            def add(app: Declared) -> None:
                made = TaskDefinition(title, function, parameters, replace(app.tasks.defaults, **own), on_error or {})
                app.tasks.group = app.group
                _make_room(app, made)
                _warn_if_unread(app, made)
                app.tasks.add(made)

            self._declare(add)
            return new_task(self, function, title, parameters)

        return decorate if function is None else decorate(function)

    @explains_keywords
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
        rate_limit: float | str | None = None,
        keep_results: Seconds | None = None,
        state: str | None = None,
        run_in: Literal["process", "thread"] = "thread",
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
            prefetch: maximum messages fetched while all calls are busy. A slow listener fetches fewer or none, which
                leaves them to idle processes.
            codec: the encoding of bodies and results; None: the app's.
            invisible_time: seconds that a message is hidden from the rest of its group; renewed during a call.
            max_processing: the time limit of a call in seconds; None: no limit. Then the attempt has failed: a
                coroutine is cancelled, and a plain function is left running and should check `context.cancelled`.
            rate_limit: messages per second for all workers of the group together, or text such as `"100/m"`. It is set
                for each queue when the app starts. None leaves the group as it is.
            keep_results: keep each message's state and progress, and for this many seconds its result; see `App.job`.
            state: the compacted queue, created if missing, that keeps a value per message key for a parameter of type
                `oms.jobs.KeyState`. It needs `order="key"` and one queue, and excludes `batch` and `keep_results`.
            run_in: where a `def` runs. In a child `process`, its time limit and a cancellation end it, and its crash
                harms no other call. That excludes `batch` and `state`.
            on_error: exception rules that take precedence over the app's.
            middleware: wraps this listener, inside the app's middleware.

        Raises OMSRuntimeException 1418 for an unfillable parameter, a function that yields, a bad filter, or a group's
        second listener.
        """
        names = sys._getframe(_CALLER).f_locals
        queues = queues_of(queue, "listener")

        def add(function: Callable[..., Any], app: Declared) -> None:
            made = make_listener(
                function,
                names,
                queues=queues,
                group=group or app.group,
                sends_to=sends_to,
                codec=codec or app.codec,
                concurrency=concurrency,
                order=order,
                start=start,
                filter=filter,
                retry=backoff_of(retry or None, "retry"),
                batch=batch,
                prefetch=count_of(prefetch, "prefetch"),
                invisible_time=seconds(invisible_time, "invisible_time"),
                max_processing=_limit(max_processing),
                rate_limit=per_second(rate_limit),
                keep_results=kept_for(keep_results),
                state=state,
                run_in=run_in,
                rules=on_error or {},
                middleware=tuple(middleware),
            )
            _add_listener(app, made)

        return self._decorator(add)

    @explains_keywords
    def cron(
        self,
        cron: str | None = None,
        *,
        every: Seconds | None = None,
        zone: str = "UTC",
        skip_if_running: bool = False,
        ttl: Seconds | None = None,
        name: str | None = None,
        retry: Backoff | None = None,
        max_processing: Seconds | None = 900.0,
        run_in: Literal["process", "thread"] = "thread",
        on_error: Rules | None = None,
        middleware: Iterable[Middleware] = (),
    ) -> Callable[[F], F]:
        """Decorate a function to be called by cron or at an interval, in one of the app's workers each time.

        The store keeps the time: a schedule sends to a queue, both named `cron.<name>`, and the function listens to
        it. Its parameters are filled like a listener's, but there is no body: the others keep their defaults.

        Where the system and the account allow it, each run is listed as a job of that name, for as long as the app's
        tasks keep their results. In new code, prefer a task with `schedule`, which can also be enqueued.

        Args:
            cron: five fields, such as `"0 3 * * *"`, or six with seconds first. Needs the extra `openmessaging[cron]`.
            every: instead of `cron`, the interval in seconds.
            zone: the time zone of `cron`, such as `Europe/Berlin`.
            skip_if_running: skip the runs that come due while one lasts in any worker, and make only the newest of
                those that came due while no worker ran. False: all are made, and may overlap in different workers.
            ttl: the seconds after a run's time from which no attempt of it begins; None: no limit.
            name: None: the function's. It must be unique in the store's namespace.
            retry: as for `listener`.
            max_processing: as for `listener`.
            run_in: as for `listener`.
            on_error: as for `listener`.
            middleware: as for `listener`.

        Raises OMSRuntimeException 1418 for an unfillable parameter or a name in use. Starting raises the errors of
        `ResourceManager.create_schedule`.
        """
        names = sys._getframe(_CALLER).f_locals
        if not (every is None if isinstance(cron, str) else cron is None and every is not None):
            step = 'Write @app.cron("0 3 * * *") or @app.cron(every=60)'
            raise bad_argument("exactly one of cron, as text, and every is required", next_step=step, field="cron")
        timing = {"cron": cron, "every": every, "zone": zone}
        lasts = checked("cron", {"ttl": ttl}, ["ttl"])["ttl"]

        def add(function: Callable[..., Any], app: Declared) -> None:
            queue = check_name(f"{CRON_PREFIX}{name or name_of(function)}", "name")
            earlier = [each for each in app.listeners if queue in each.queues and _replaces(function, each)]
            if queue in app.schedules and not earlier:
                step = "Give one of them a name="
                raise bad_argument(f"two schedules would be named {queue}", next_step=step, field="name")
            made = make_listener(
                _with_defaults(function, names),
                names,
                queues=(queue,),
                group=app.group,
                sends_to=None,
                codec=app.codec,
                concurrency=1,
                order="key" if skip_if_running else "none",
                start="earliest",
                filter=None,
                retry=backoff_of(retry or None, "retry"),
                batch=None,
                prefetch=0,
                invisible_time=30.0,
                max_processing=_limit(max_processing),
                rules=on_error or {},
                middleware=tuple(middleware),
                is_cron=True,
                ttl=lasts,
                skips=skip_if_running,
                run_in=run_in,
            )
            filled = tuple(each for each in made.signature.parameters if not each.takes_rest)
            made = replace(made, function=function, signature=replace(made.signature, parameters=filled))
            if made.bodies:
                raise bad(function, made.bodies[0].name, "a cron function gets no body", "Give it a default")
            _add_listener(app, made)
            app.schedules[queue] = ScheduleDefinition(queue, b"", {**timing, "key": CRON_KEY})

        return self._decorator(add)

    @explains_keywords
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
        names = sys._getframe(_CALLER).f_locals
        queues = queues_of(queue, "service")
        backoff = backoff_of(retry, "retry") if retry else None
        hidden = seconds(invisible_time, "invisible_time")

        def add(function: Callable[..., Any], app: Declared) -> None:
            made = make_service(
                function,
                names,
                queues=queues,
                group=group or app.group,
                codec=codec or app.codec,
                concurrency=concurrency,
                retry=backoff,
                invisible_time=hidden,
                rules=on_error or {},
                middleware=tuple(middleware),
            )
            _make_room(app, made)
            app.services.append(made)

        return self._decorator(add)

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
        made: Publisher[Any] = Publisher(self, queue, kind, codec or JsonCodec(), description)

        def add(app: Declared) -> None:
            made.codec = codec or app.codec
            app.publishers.append(made)

        self._declare(add)
        return made

    def queue(self, queue: str, partitions: int = 1, **settings: Unpack[QueueSettings]) -> None:
        """Declare a queue to create at startup, as with `ResourceManager.create_queue`.

        An existing queue gets the settings and keeps its partitions. Starting raises OMSRuntimeException 1418 naming an
        invalid setting. If the app is connected already, the queue is created now.
        """
        self._declare(lambda app: late.declare_queue(app, queue, partitions, dict(settings)))

    def schedule(
        self,
        name: str,
        queue: str | Step[Any],
        value: Any = NO_BODY,
        *,
        codec: Codec | None = None,
        **settings: Unpack[ScheduleSettings],
    ) -> None:
        """Declare a schedule, created or updated at each start. It keeps sending while the app is not running.

        If an app of this `title` later starts without it, it warns that the schedule is still there.
        In a view or a running app, it is stored now. Prefer `add_schedule` there, which always reports errors.

        Args:
            name: the schedule's name.
            queue: the queue to send to; or the call of a task, `task.step(…)`, without a value.
            value: the body. Bytes and str are sent as they are, other values through the codec.
            codec: None: the app's.
            **settings: `cron` or `every` (seconds), and other arguments of `ResourceManager.create_schedule`.

        Starting raises the errors of `create_schedule`.
        """
        check_settings("App.schedule", settings)
        if isinstance(queue, Step) != (value is NO_BODY):
            raise TypeError("schedule() takes a name, and then a queue and a value, or task.step(…) alone")

        def add(app: Declared) -> None:
            if isinstance(queue, Step):
                schedule = task_schedule(name, queue, settings)
            else:
                schedule = ScheduleDefinition(queue, encode(codec or app.codec, value), {**settings})
            late.declare_schedule(app, name, schedule)

        self._declare(add)

    @explains_keywords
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
        from openmessaging.app.declare.route import route as make_route  # Most apps have no route.

        names = sys._getframe(_CALLER).f_locals

        def add(function: Callable[..., Any], app: Declared) -> None:
            made = make_route(
                function,
                names,
                queues=(source,),
                group="",
                codec=codec or app.codec,
                rules={},
                middleware=tuple(middleware),
                title=name or name_of(function),
                targets=(targets,) if isinstance(targets, str) else tuple(targets),
                operators=tuple(operators),
                start=start,
                trace=trace,
                retry=backoff_of(retry or None, "retry"),
            )
            app.routes[:] = [each for each in app.routes if each.title != made.title or not _replaces(function, each)]
            app.routes.append(made)

        return self._decorator(add)

    @explains_keywords
    def window(
        self,
        queue: str | Iterable[str],
        *,
        sends_to: str,
        size: Seconds | str | None = None,
        every: Seconds | str | None = None,
        gap: Seconds | None = None,
        zone: str = "UTC",
        sql: str | None = None,
        time: str | Mapping[str, str] = "_time",
        grace: Seconds = 0,
        idle: Seconds | None = 5,
        key: str | None = None,
        tables: Iterable[str] = (),
        schema: Any = None,
        changes: bool = False,
        start: str = "earliest",
        name: str | None = None,
        timezone: str = "UTC",
    ) -> Callable[[F], F]:
        """Declare a job that computes results for each window of time over a queue. Needs the extra `sql`.

        Call it with `sql`, or decorate a function that gets a window's rows as a `pyarrow.Table`: one for each queue,
        then one for each of `tables`. It returns a dict or dataclass, a list of them, a table, or None. Each row of the
        result becomes a JSON message with `window_start` and `window_end`. The columns are those of a `Scan`.

        Args:
            queue: one queue, or several to join.
            sends_to: the queue for the results.
            size: the seconds that a tumbling or hopping window lasts, or days, weeks or months of the calendar:
                `"1 day"`, `"3 months"`.
            every: the time between the starts of hopping windows, in the same form as `size`.
            gap: instead of `size`, the seconds without a message of a key that end its session.
            zone: the time zone of the windows, of the query and of times that name none, such as `Europe/Berlin`.
            sql: a query in DuckDB's SQL. In it, each queue is a table with the rows of one window.
            time: the column or SQL expression of the event time, or one for each queue: a timestamp, ISO text, or
                milliseconds since 1970. By default it is the time when a message was stored.
            grace: the seconds by which a message may be behind earlier ones. Later ones may go to `NAME.late`.
            idle: the seconds after which a silent partition follows the clock; None: only messages close windows.
            key: the field of a result that is its message key. For sessions, the column that they are formed by; None
                there: the message key.
            tables: queues to look values up in, usually compacted ones.
            schema: the class whose fields are the columns, or one for each queue; None: they are inferred.
            changes: whether each captured change of a database is a row, with `_operation`. Otherwise changes are
                applied, and a window has the table's rows.
            start: where a new job begins: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`.
            name: the job's name; None: `sends_to`. Its checkpoints go to the queue `window.NAME`.
            timezone: an alias of `zone`.

        Raises OMSRuntimeException 1418 for a wrong argument or a name in use. Starting raises it if the queues, times,
        lengths or zone differ from those of the checkpoint.
        """
        from openmessaging.streaming.windows.definition import define  # most apps need neither DuckDB nor Arrow

        timezone = either("zone", zone, "timezone", timezone, "UTC")
        made = define(
            queues_of(queue, "window"), sends_to=sends_to, size=size, every=every, gap=gap, grace=grace, idle=idle,
            timezone=timezone, time=time, key=key, sql=sql, tables=tables, schema=schema, changes=changes, start=start,
            name=name,
        )  # fmt: skip
        caller = sys._getframe(_CALLER).f_globals
        is_interactive = caller.get("__name__") == "__main__" and "__file__" not in caller

        def add(app: Declared) -> None:
            late.warn_if_running(app, f"the window {made.name}")
            if is_interactive:  # it may have no function that would tell a cell that runs again
                app.windows[:] = [each for each in app.windows if (each.name, each.queues) != (made.name, made.queues)]
            if any(each.name == made.name for each in app.windows):
                step = "Give one of them a name="
                raise bad_argument(f"two windows would be named {made.name}", next_step=step, field="name")
            app.windows.append(made)

        def decorate(function: F) -> F:
            made.attach(function)
            return function

        self._declare(add)
        return decorate

    def _declare(self, declaration: Callable[[Declared], object]) -> None:
        """Apply a declaration to the app, now or when there is one."""
        raise NotImplementedError

    def _decorator(self, add: Callable[[Callable[..., Any], Declared], object]) -> Callable[[F], F]:
        def add_in_time(function: Callable[..., Any], app: Declared) -> None:
            late.warn_if_running(app, name_of(function))
            add(function, app)

        def decorate(function: F) -> F:
            self._declare(partial(add_in_time, function))
            return function

        return decorate


def _with_defaults(function: Callable[..., Any], names: Mapping[str, Any]) -> Callable[..., Any]:
    """Fill in the default arguments of a cron function, whose messages have no body."""
    bodies = filter(is_body, signature(function, names).parameters)
    plain = [each for each in bodies if each.default is not inspect.Parameter.empty and not is_field(each.default)]
    return partial(function, **{each.name: each.default for each in plain}) if plain else function


def _replaces(function: Callable[..., Any], other: Callee) -> bool:
    """Whether a function is a later version of another, as when the cell of a notebook runs again.

    Two functions of one name in one file are not, nor those that a loop or a factory makes.
    """
    new, old = inspect.unwrap(function), inspect.unwrap(other.function)
    if not (inspect.isfunction(new) and inspect.isfunction(old)) or "<" in new.__qualname__:
        return False
    code, before = new.__code__, old.__code__
    is_namesake = code.co_filename == before.co_filename and code.co_firstlineno != before.co_firstlineno
    has_its_name = new.__globals__ is old.__globals__ and new.__qualname__ == old.__qualname__
    return has_its_name and code is not before and not is_namesake


def _refuse_injection(function: Callable[..., Any], parameters: Parameters) -> None:
    """Raise OMSRuntimeException 1418 for a parameter of a task that only a listener could have."""
    for parameter in parameters.signature.parameters.values():
        kind = without_none(parameter.annotation)
        is_dependency = any(map(marker, (parameter.default, *getattr(kind, "__metadata__", ()))))
        if is_dependency or kind in (JobContext, ListenerContext):
            step = "Call oms.jobs.current_job(), or the dependency, inside the task"
            raise bad(function, parameter.name, "all arguments of a task come from its sender", step)


def _group_of(app: Declared, part: Listener | Service | TaskDefinition) -> str:
    return app.tasks.group if isinstance(part, TaskDefinition) else part.group


def _make_room(app: Declared, made: Listener | Service | TaskDefinition) -> None:
    """Remove a function's earlier version. Raises OMSRuntimeException 1418 if another has its messages or state."""
    earlier = []
    group = _group_of(app, made)
    tasks = () if isinstance(made, TaskDefinition) else app.tasks.by_name.values()
    for other in (*app.listeners, *app.services, *tasks):
        shared = set(made.queues) & set(other.queues)
        is_rival = bool(shared) and group == _group_of(app, other)
        state = made.state if isinstance(made, Listener) else None
        has_its_state = state is not None and isinstance(other, Listener) and other.state == state
        if (is_rival or has_its_state) and not isinstance(other, TaskDefinition) and _replaces(made.function, other):
            earlier.append(other)
        elif is_rival:
            text = f"{made.name} and {other.name} would share the messages of {min(shared)} in group {group}"
            step = "Give each a queue of its own. If both are to get every message, give one of them another group"
            raise bad_argument(text, next_step=step, field="group")
        elif has_its_state:
            text = f"{made.name} and {other.name} would overwrite each other's values in {state}"
            step = "Give each a state= of its own, or send both kinds of messages to one listener"
            raise bad_argument(text, next_step=step, field="state")
    app.listeners[:] = [each for each in app.listeners if each not in earlier]
    app.services[:] = [each for each in app.services if each not in earlier]


def _warn_if_unread(app: Declared, task: TaskDefinition) -> None:
    """Warn of a late task that the running worker will not run. It is not refused, because it can be enqueued."""
    if app._is_worker() and task.queues[0] not in app.tasks.queues:
        text = "this worker will not run %s, whose queue %s is declared after the start. Import its module earlier"
        logger.warning(text, task.name, task.queues[0])


def _add_listener(app: Declared, made: Listener) -> None:
    _make_room(app, made)
    app.listeners.append(made)
    for word in ("delay", "apply_async", "send", "send_with_options", "enqueue"):  # how Celery and Dramatiq start a job
        if inspect.isfunction(made.function) and not hasattr(made.function, word):
            setattr(made.function, word, partial(_refuse_call, f"{made.name}.{word}", next(iter(made.queues), "")))


def _refuse_call(call: str, queue: str, /, *_: object, **__: object) -> NoReturn:
    step = f"Write app.send_sync({queue!r}, value), or await app.send({queue!r}, value). Or use @app.task"
    raise TypeError(f"{call}() does not start a job: a listener stays a plain function. {step}")


def _limit(given: Seconds | None) -> float:
    return math.inf if given is None else seconds(given, "max_processing")
