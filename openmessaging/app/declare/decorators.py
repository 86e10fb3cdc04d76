"""The decorators and declarations that an app and its modules share."""

from __future__ import annotations

import inspect
import logging
import math
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Unpack, overload

from msgspec.structs import replace

from openmessaging.app.declare import late
from openmessaging.app.declare.callee import Callee, Middleware, Rules, is_body
from openmessaging.app.declare.listener import CRON_KEY, CRON_PREFIX, Listener, queues_of
from openmessaging.app.declare.listener import listener as make_listener
from openmessaging.app.declare.service import Service
from openmessaging.app.declare.service import service as make_service
from openmessaging.app.declare.signature import bad, marker, signature, without_none
from openmessaging.app.job_queries import JobQueries
from openmessaging.app.schedule_methods import ScheduleDefinition, ScheduleMethods, check_settings, task_schedule
from openmessaging.app.sender import Publisher
from openmessaging.model.arguments.keywords import QueueSettings, ScheduleSettings
from openmessaging.model.arguments.other_words import explains_keywords
from openmessaging.model.arguments.rate import per_second
from openmessaging.model.arguments.signatures import shows_options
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
from openmessaging.tasks.options import TaskOptions, checked, kept_for, options_of_task
from openmessaging.tasks.steps import Step
from openmessaging.tasks.task import Task, new_task

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared

logger = logging.getLogger("openmessaging.app")
_CALLER = 2
"""The depth of the frame that calls a decorator, past that of `explains_keywords`."""


class Declarations(JobQueries, ScheduleMethods):
    """The declaring methods of `App` and `Module`."""

    @overload
    def task[**P, T](
        self,
        function: Callable[P, T],
        /,
        *,
        name: str | None = None,
        on_error: Rules | None = None,
        **options: Unpack[TaskOptions],
    ) -> Task[P, T]: ...
    @overload
    def task[**P, T](
        self,
        function: None = None,
        /,
        *,
        name: str | None = None,
        on_error: Rules | None = None,
        **options: Unpack[TaskOptions],
    ) -> Callable[[Callable[P, T]], Task[P, T]]: ...
    @shows_options(TaskOptions)
    def task(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        name: str | None = None,
        on_error: Rules | None = None,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Decorate a function as a task, which workers run in the background.

        ```python
        @app.task(queue="mails", retry=oms.Backoff(max_delivery=5))
        def welcome(user_id: int) -> None: ...

        welcome.enqueue(7)
        ```

        A job runs at least once, so write tasks that are safe to repeat. `App(tasks={…})` changes the defaults below
        for all tasks of an app, and `Task.using` overrides options for a single job.

        Args:
            function: The function, a `def` or an `async def`. Leave it out when you give options.
            name: The task's name, by which workers find the function. Before you move or rename the function, set this
                to the old name, so that waiting jobs still run. Default: `module.function`.
            on_error: What to do when the task raises an exception of a given class. For example,
                `{ValueError: oms.Reject}` fails the job without a retry. These rules take precedence over the app's.
                Default: the app's rules, and a retry for any other exception.
            queue: The queue for the task's jobs. With a list, workers read all of the queues, and jobs go to the first
                unless `Task.using` chooses another. Default: `"tasks"`.
            retry: How many attempts a job gets, and the exponential back-off between them. After its last attempt, the
                job becomes a dead letter. `oms.Backoff(max_delivery=1)` turns retries off. Default: 16 attempts, with a
                delay that doubles from one second up to five minutes.
            at_most_once: With True, no job is started twice. After an exception, a crash or a shutdown that cuts it
                short, it becomes a dead letter, which you can retry by hand. It replaces the app's `retry`, and cannot
                be combined with the task's own, or with `keep_results=None`. Default: False.
            max_processing: The time limit of one attempt, in seconds. An attempt that takes longer is stopped and
                counts as failed. None removes the limit. Default: 900.
            priority: Higher priorities run first, from 1 to 10. Default: 5.
            delay: The seconds that each job waits before its first attempt. Default: no delay.
            ttl: The job expires this many seconds after it is first due. No attempt or retry starts later, and the job
                fails instead. Default: jobs never expire.
            unique: Prevents duplicate jobs. With True, `enqueue` returns the existing job while one with the same
                arguments is unfinished in the same queue. With a string, that string identifies the job instead of the
                arguments. Default: False.
            debounce: Turns a burst of enqueues into one job with the newest arguments, as in `oms.jobs.Debounce(5)`.
                Default: every enqueue makes a job.
            limit: How many jobs of this task may run at once or start in a period, in total or per key, as in
                `oms.jobs.Limit(key="customer", concurrency=2)`. Default: no limit.
            rate_limit: The rate limit of the whole queue across all workers, as jobs per second or as a string such as
                `"100/m"`. All tasks in the queue must have the same value, so use `limit` to slow down one task. A
                stored rate limit stays after you remove the option. Default: none is set.
            keep_results: The seconds for which a job's state and result are kept after it ends. With None, neither is
                stored, and `unique`, `debounce`, `job_id`, chains and groups cannot be used. Default: 86,400 (a day).
            run_in: Where a `def` task runs. A child `"process"` can be stopped at the time limit or on cancellation. A
                `"thread"` is cheaper, but cannot be stopped. An `async def` task always runs in the worker's event
                loop. Default: `"process"`.
            wait_for_room: The seconds for which `enqueue` waits while the queue or its namespace is full. Default: 0,
                which raises `ErrorKind.QUEUE_FULL` at once.
            on_commit: With True, the job is sent when the current Django transaction commits, and never after a
                rollback. Pass a database alias to use another Django connection. Default: False.

        Returns:
            The `oms.jobs.Task`, or a decorator that returns it if `function` is left out.

        Raises:
            TypeError: An option is unknown. For an option of Celery or Dramatiq, the message names its equivalent.
            OMSRuntimeException: An option has an invalid value, the function is a generator, or another task has the
                same name (`ErrorKind.BAD_ARGUMENT`).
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
                merged = options_of_task(title, app.tasks.defaults, own)
                made = TaskDefinition(title, function, parameters, merged, on_error or {})
                app.tasks.group = app.group
                _make_room(app, made)
                _warn_if_unread(app, made)
                app.tasks.add(made)

            self._declare(add)
            return new_task(self._jobs, function, title, parameters)

        return decorate if function is None else decorate(function)

    @explains_keywords
    def listener[F: Callable[..., Any]](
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
        prefetch: int | None = None,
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
        """Decorate a function to be called for each message of a queue.

        ```python
        @app.listener("orders", sends_to="invoices")
        async def bill(order: Order) -> Invoice: ...
        ```

        `App` describes how the function's parameters are filled, and what happens to its return value.

        Args:
            queue: The queue to consume, or several. A name with `*` matches existing and future queues.
            group: The consumer group. Each group gets every message, and its members share the work. Default: the app's
                group.
            sends_to: The queue for return values other than None. They are sent with the key of the consumed message.
            retry: The back-off between deliveries, and the number of deliveries before a message is dead-lettered.
                Default: 16 deliveries, with a delay that doubles from one second up to five minutes.
            concurrency: The maximum number of calls at once. Default: 16 with `order="key"`, and otherwise one call per
                partition, in order.
            order: With `"key"`, messages with the same key are handled one at a time. Default: `"none"`.
            start: Where a new group begins: `"earliest"`, `"latest"`, `"offset:<n>"` or `"ts:<ms>"`.
                Default: `"earliest"`.
            filter: An SQL condition on properties and headers. The group skips messages that do not match. This
                replaces the group's existing filter.
            batch: Call the function with lists of up to this many messages. Default: one message per call.
            prefetch: The maximum number of messages to fetch while all calls are busy. A slow listener fetches fewer or
                none, which leaves them to idle processes. Default: 32, and up to 500 for a quick listener on this
                library's own store, Redis and Kafka.
            codec: The encoding of bodies and results. Default: the app's codec.
            invisible_time: The length of a message's lease in seconds, during which it is hidden from the rest of its
                group. The lease is renewed while the call runs. Default: 30.
            max_processing: The time limit of a call in seconds, after which the attempt has failed. A coroutine is
                cancelled. A plain function in a thread is left running, and should check `context.cancelled`. None
                removes the limit. Default: 900.
            rate_limit: The rate limit for all workers of the group together, as messages per second or as a string such
                as `"100/m"`. It is stored for each queue when the app starts. Default: the group keeps its current
                limit.
            keep_results: Track each message as a job, with state and progress, and keep its result for this many
                seconds. Look it up with `App.handle`. Default: nothing is kept.
            state: The compacted queue that keeps one value per message key, for a parameter of type
                `oms.jobs.KeyState`. It is created if it is missing. This needs `order="key"` and a single queue, and
                cannot be combined with `batch` or `keep_results`.
            run_in: Where a `def` runs. A child `"process"` is stopped at the time limit or on cancellation, and its
                crash harms no other call, but it cannot be combined with `batch` or `state`. Default: `"thread"`.
            on_error: What to do when the listener raises an exception of a given class, as in
                `{ValueError: oms.Reject}`. These rules take precedence over the app's.
            middleware: Functions that wrap this listener, inside the app's middleware.

        Raises:
            OMSRuntimeException: A parameter of the function cannot be filled, the function is a generator, the filter
                is invalid, or the group already has a listener on the queue (`ErrorKind.BAD_ARGUMENT`).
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
                prefetch=None if prefetch is None else count_of(prefetch, "prefetch"),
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
    def cron[F: Callable[..., Any]](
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
        """Decorate a function to be called on a cron schedule or at an interval, in one of the app's workers each time.

        ```python
        @app.cron("0 3 * * *", zone="Europe/Berlin")
        def clean_up() -> None: ...
        ```

        In new code, prefer a task with `schedule`, because a task can also be enqueued.

        The store keeps the time: a schedule sends messages to a queue, in which the function is the only task. Both are
        named `cron.<name>`. The function's parameters are filled like a listener's, but there is no body, so any other
        parameter needs a default. `oms.jobs.current_job()`, or a parameter of type `oms.jobs.JobContext`, is its run.
        Where the system and the account allow it, each run is listed as a job of that name, for as long as the app's
        tasks keep their results.

        The schedule is stored when the app starts, so starting raises the errors of `ResourceManager.create_schedule`.

        Args:
            cron: A cron expression of five fields, such as `"0 3 * * *"`, or of six with seconds first. It needs the
                extra `openmessaging[cron]`.
            every: The interval in seconds. Give either this or `cron`.
            zone: The time zone of `cron`, such as `"Europe/Berlin"`. Default: `"UTC"`.
            skip_if_running: With True, a run is skipped if it comes due while another is running in any worker. Of the
                runs that were missed while no worker was up, only the newest takes place. With False, every run takes
                place, and runs may overlap in different workers. Default: False.
            ttl: A run expires this many seconds after it is due. No attempt or retry starts later. Default: runs never
                expire.
            name: The schedule's name, which must be unique in the store's namespace. Default: the function's name.
            retry: The back-off between attempts, and their number. Default: 16 attempts.
            max_processing: The time limit of an attempt in seconds, as for `listener`. Default: 900.
            run_in: Whether a `def` runs in a `"thread"` or a child `"process"`, as for `listener`. Default: `"thread"`.
            on_error: Exception rules that take precedence over the app's.
            middleware: Functions that wrap this one, inside the app's middleware.

        Raises:
            OMSRuntimeException: Both or neither of `cron` and `every` are given, a parameter of the function cannot be
                filled, or the name is in use (`ErrorKind.BAD_ARGUMENT`).
        """
        names = sys._getframe(_CALLER).f_locals
        if not (every is None if isinstance(cron, str) else cron is None and every is not None):
            step = 'Write @app.cron("0 3 * * *") or @app.cron(every=60)'
            raise bad_argument("give either cron (a string) or every, but not both", next_step=step, field="cron")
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
    def service[F: Callable[..., Any]](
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

        ```python
        @app.service("prices")
        async def price(product_id: int) -> float: ...
        ```

        The function's parameters are filled like a listener's, except that it can ask for the `oms.rpc.Request` and not
        for an `oms.ListenerContext`. Middleware gets None as the context. A generator replies with a stream.

        If the function raises, the requester gets an `OMSRemoteException`. If the body cannot be decoded, the requester
        gets an error with `Code.BAD_REQUEST` that names the invalid field.

        Args:
            queue: The queue that receives the requests.
            group: The consumer group. Services in one group share the requests, and each group gets all of them.
                Default: the app's group.
            concurrency: The maximum number of requests handled at once. Default: 16.
            retry: How an idempotent request is redelivered after its service has crashed. Default: 3 deliveries.
            codec: The encoding of requests and replies. Default: the app's codec.
            invisible_time: The seconds until a request goes to another service if this one crashes. Default: 10.
            on_error: Exception rules that take precedence over the app's. A rule's return value becomes the reply.
            middleware: Functions that wrap this service, inside the app's middleware.

        Raises:
            OMSRuntimeException: A parameter of the function cannot be filled, or another function already consumes the
                queue in this group (`ErrorKind.BAD_ARGUMENT`).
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
    def publisher[T](
        self, queue: str, kind: type[T], *, codec: Codec | None = None, description: str = ""
    ) -> Publisher[T]: ...
    @overload
    def publisher(
        self, queue: str, kind: Any = Any, *, codec: Codec | None = None, description: str = ""
    ) -> Publisher[Any]: ...
    def publisher(
        self, queue: str, kind: Any = Any, *, codec: Codec | None = None, description: str = ""
    ) -> Publisher[Any]:
        """Declare a queue that this app sends to, with the type of its bodies.

        ```python
        invoices = app.publisher("invoices", Invoice)
        await invoices.send(invoice)
        ```

        Args:
            queue: The queue's name.
            kind: The type of the bodies, for type checkers and the app's AsyncAPI document. Default: any type.
            codec: The encoding of the bodies. Default: the app's codec.
            description: The description in the app's AsyncAPI document.

        Returns:
            An object with the methods `send`, `send_sync` and `message`. They work like the app's, but take no queue.
        """
        made: Publisher[Any] = Publisher(self, queue, kind, codec or JsonCodec(), description)

        def add(app: Declared) -> None:
            made.codec = codec or app.codec
            app.publishers.append(made)

        self._declare(add)
        return made

    @shows_options(QueueSettings)
    def queue(self, queue: str, partitions: int = 1, **settings: Unpack[QueueSettings]) -> None:
        """Declare a queue, which is created when the app starts.

        ```python
        app.queue("events", partitions=4, retention="keep")
        ```

        A queue that exists already gets the settings, and keeps its number of partitions. If the app is already
        connected, the queue is created at once. An invalid setting makes the start raise `OMSRuntimeException`
        (`ErrorKind.BAD_ARGUMENT`).

        Args:
            queue: The queue's name.
            partitions: The number of partitions of a new queue. Default: 1.
            **settings: The settings of `ResourceManager.create_queue`, such as `retention`, `retention_age`, `compact`
                and `deduplication_window`.
        """
        self._declare(lambda app: late.declare_queue(app, queue, partitions, dict(settings)))

    @shows_options(ScheduleSettings)
    def schedule(
        self,
        name: str,
        queue: str | Step[Any],
        value: Any = NO_BODY,
        *,
        codec: Codec | None = None,
        **settings: Unpack[ScheduleSettings],
    ) -> None:
        """Declare a schedule, which enqueues a task or sends a message periodically.

        ```python
        app.schedule("nightly-report", report.step("sales"), cron="0 3 * * *", zone="Europe/Berlin")
        ```

        The schedule is created or updated at each start, so starting raises the errors of
        `ResourceManager.create_schedule`. It keeps sending while the app is not running. If an app with the same
        `title` later starts without the declaration, it warns that the schedule still exists.

        In a view or a running app, the schedule is stored at once. Prefer `add_schedule` there, because it always
        reports errors.

        Args:
            name: The schedule's name, which must be unique in the store's namespace.
            queue: The call of a task to enqueue, as in `task.step(…)`, or the name of a queue to send `value` to.
            value: The body of each message. Bytes and strings are sent as they are, and other values go through the
                codec. Leave it out for a task.
            codec: The encoding of `value`. Default: the app's codec.
            **settings: Either `cron`, a cron expression, or `every`, an interval in seconds. The other settings of
                `ResourceManager.create_schedule` are optional, such as `zone`, `start`, `end` and `catch_up`.

        Raises:
            TypeError: A setting is unknown, a queue is given without a value, or a task is given with one.
            OMSRuntimeException: The step is a chain or a group, or its task has an option that a schedule cannot apply,
                such as `unique` or `delay` (`ErrorKind.BAD_ARGUMENT`).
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
    def route[F: Callable[..., Any]](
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
        """Decorate a function that transforms the messages of one queue into other queues.

        The function's parameters are filled like a listener's, except for `oms.ListenerContext`. It returns the new
        body, a message, a list of messages, or None to drop the message. After an exception, the message is retried and
        finally dead-lettered.

        The source keeps its messages. The output is stored once, atomically with the route's position. The route
        outlives the app, and resumes where it stopped. If a route of the same name exists with different settings,
        starting the app raises `OMSDestinationException` (`ErrorKind.ALREADY_EXISTS`).

        Args:
            source: The queue to read.
            targets: The queue to write to, or up to 8 queues.
            operators: Operators that are applied before the function, such as `"filter amount > 100"`. See
                `ResourceManager.create_routing`.
            name: The route's name. Default: the function's name.
            start: The position in the source at which a new route begins. Default: `"latest"`.
            trace: Whether to record each message's path in the property `route.hops`. Default: False.
            retry: The back-off between deliveries, and the number of deliveries before a message is dead-lettered.
            codec: The encoding of bodies and results. Default: the app's codec.
            middleware: Functions that wrap this one, inside the app's middleware.

        Raises:
            OMSRuntimeException: A parameter of the function cannot be filled, or an operator is invalid
                (`ErrorKind.BAD_ARGUMENT`).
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
    def window[F: Callable[..., Any]](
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
        """Declare a job that computes results for each window of time over a queue. This needs the extra `sql`.

        Either call it with `sql`, or use it to decorate a function. The function gets a window's rows as one
        `pyarrow.Table` for each queue, followed by one for each of `tables`. The columns are those of a `Scan`. It
        returns a dict, a dataclass, a list of those, a table, or None. Each row of the result becomes a JSON message
        with `window_start` and `window_end`.

        Args:
            queue: The queue to read, or several queues to join.
            sends_to: The queue for the results.
            size: The length of a tumbling or hopping window. Give seconds, or calendar days, weeks or months, such as
                `"1 day"` or `"3 months"`.
            every: The time between the starts of hopping windows, in the same form as `size`. Default: windows do not
                overlap.
            gap: Makes session windows. A key's session ends after this many seconds without a message. Give either this
                or `size`.
            zone: The time zone of the windows, of the query, and of times that have none, such as `"Europe/Berlin"`.
                Default: `"UTC"`.
            sql: A query in DuckDB's SQL, in which each queue is a table with the rows of one window.
            time: The column or SQL expression of the event time, or a dict with one for each queue. Its value is a
                timestamp, an ISO 8601 string, or milliseconds since 1970. Default: the time at which the message was
                stored.
            grace: The seconds by which a message may lag behind earlier ones. A message that is later than that may go
                to the queue `NAME.late`. Default: 0.
            idle: The seconds after which a silent partition follows the clock. With None, only messages close windows.
                Default: 5.
            key: The field of a result that becomes its message key. For sessions, this is the column by which they are
                formed, and the default is the message key.
            tables: Queues in which to look values up, usually compacted ones.
            schema: The class whose fields are the columns, or one class for each queue. Default: the columns are
                inferred.
            changes: With True, each captured change of a database is a row, with the column `_operation`. With False,
                the changes are applied, and a window has the table's rows. Default: False.
            start: Where a new job begins: `"earliest"`, `"latest"`, `"offset:<n>"` or `"ts:<ms>"`.
                Default: `"earliest"`.
            name: The job's name. Its checkpoints go to the queue `window.NAME`. Default: the value of `sends_to`.
            timezone: An alias of `zone`.

        Raises:
            OMSRuntimeException: An argument is invalid, or the name is in use (`ErrorKind.BAD_ARGUMENT`). Starting the
                app raises the same error if the queues, times, lengths or zone differ from those of the stored
                checkpoint.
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

    def _decorator[F: Callable[..., Any]](
        self, add: Callable[[Callable[..., Any], Declared], object]
    ) -> Callable[[F], F]:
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
    """Raise `ErrorKind.BAD_ARGUMENT` for a parameter of a task that only a listener could have."""
    for parameter in parameters.signature.parameters.values():
        kind = without_none(parameter.annotation)
        is_dependency = any(map(marker, (parameter.default, *getattr(kind, "__metadata__", ()))))
        if is_dependency or kind in (JobContext, ListenerContext):
            step = "Call oms.jobs.current_job(), or the dependency, inside the task"
            raise bad(function, parameter.name, "all arguments of a task come from its sender", step)


def _group_of(app: Declared, part: Listener | Service | TaskDefinition) -> str:
    return app.tasks.group if isinstance(part, TaskDefinition) else part.group


def _make_room(app: Declared, made: Listener | Service | TaskDefinition) -> None:
    """Remove the earlier declaration of a function that is being declared again.

    Raises `ErrorKind.BAD_ARGUMENT` if a different function would receive the same messages or share its state.
    """
    earlier = []
    group = _group_of(app, made)
    tasks = () if isinstance(made, TaskDefinition) else app.tasks.by_name.values()
    others: list[Listener | Service | TaskDefinition] = [*app.listeners, *app.services, *tasks]
    for other in others:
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
