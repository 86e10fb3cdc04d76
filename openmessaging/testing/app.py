"""The test kit of applications: an app on the real engine, in memory, with a clock that the test moves."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from random import Random
from types import TracebackType
from typing import Any, NoReturn, Self, Unpack

import msgspec

from openmessaging.app.application import App
from openmessaging.app.declare.callee import Call as Planned
from openmessaging.app.declare.callee import Callee
from openmessaging.app.run.injection import waits
from openmessaging.broker.store import Store, StoreOptions, open_memory
from openmessaging.drivers.embedded import driver
from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver
from openmessaging.model.arguments.keywords import Properties, SendHeaders
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.destination import full_name
from openmessaging.model.errors import OMSDestinationException
from openmessaging.model.formats.codec import Codec, decoder
from openmessaging.model.jobs.call import job_id_of, read_call, task_name_of
from openmessaging.model.jobs.records import NOTES
from openmessaging.model.jobs.types import JobState
from openmessaging.model.message import Message
from openmessaging.runtime.aio.access_point import connect
from openmessaging.runtime.drivers import resolve
from openmessaging.runtime.interceptor import InterceptContext, ProducerInterceptor
from openmessaging.runtime.lease import DeliveryOrigin
from openmessaging.runtime.listener import ListenerContext
from openmessaging.runtime.result import SendResult
from openmessaging.system.threads import in_thread
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.task import Task, parameters_of
from openmessaging.testing.chaos import Chaos
from openmessaging.testing.failures import JobFailures
from openmessaging.testing.time import Stopwatch, VirtualTime

IDLE_ITERATIONS = 10
"""Event-loop iterations without a change after which the app counts as idle."""
PATIENCE = 10.0
"""Real seconds to wait for a running call."""
STUCK = 0.1
"""Seconds after which a call that has set a timer is taken to wait for the clock."""


class Call(msgspec.Struct, frozen=True):
    """A finished call of a task, a listener or a service, as `TestApp.calls` lists it."""

    body: Any
    """The decoded body that the call received. This is a list for a batch, and `(args, kwargs)` for a task."""
    message: Any
    """The message that the call received, or a list of messages for a batch."""
    result: Any = None
    """What the function returned, or None if it raised."""
    error: BaseException | None = None
    """The exception that the function raised, or None if it returned."""


class _Running:
    """A call that has not ended."""

    def __init__(self, context: ListenerContext | None, *, threaded: bool) -> None:
        self.context = context
        self.threaded = threaded
        self.hangs = False
        """Whether `settle` has waited for it in vain."""

    def is_lost(self) -> bool:
        """Whether waiting for it is no use."""
        return self.hangs or (self.context is not None and self.context.cancelled)


class _SentJobs(ProducerInterceptor):
    """Collects the calls of tasks as they are sent, since a delayed one is in no queue yet."""

    def __init__(self) -> None:
        self.messages: list[Message] = []

    def post_send(self, message: Message, context: InterceptContext) -> None:  # noqa: ARG002
        if task_name_of(message) is not None and not message.destination.endswith(NOTES):
            self.messages.append(message)


_current: ContextVar[_Running] = ContextVar("call")


class Recording:
    """What an app under test has received and sent."""

    __test__ = False

    def __init__(self, app: App, kit: TestApp) -> None:
        self.app = app
        self._kit = kit

    def calls(self, function: Callable[..., Any]) -> list[Call]:
        """Return the finished calls of a task, a listener or a service, in order. Each retry is a call."""
        calls = list(self._kit._calls.get(function.__wrapped__ if isinstance(function, Task) else function, ()))
        if any(call.error is not None for call in calls):
            self._kit._failures.mark_seen()
        return calls

    def received(self, function: Callable[..., Any]) -> list[Any]:
        """Return the bodies with which a listener was called, in order, including redeliveries."""
        return [call.body for call in self.calls(function)]

    def enqueued(self, task: Task[..., Any]) -> list[tuple[tuple[Any, ...], dict[str, Any]]]:
        """Return the `(args, kwargs)` of each job of a task so far.

        The list has delayed, waiting and finished jobs. A later step of a chain appears once the step before it is
        done.

        Raises:
            TypeError: The argument is not a task.
        """
        if not isinstance(task, Task):
            raise TypeError(f"enqueued() takes a task, not {task!r}. For a queue's messages, write test.sent(queue)")
        stored = [message for queue in self.app.tasks.queues for message in self.messages(queue)]  # of schedules too
        jobs = {
            job_id_of(each): each for each in (*self._kit._jobs.messages, *stored) if task_name_of(each) == task.name
        }
        return [parameters_of(task).read(read_call(each.data or b"{}")) for each in jobs.values()]

    def messages(self, queue: str) -> list[Message]:
        """Return all messages of a queue, including consumed ones. The list is empty if the queue does not exist."""
        self._kit._store.direct_requests.record()
        name = full_name(queue, self.app.access_point.namespace)
        try:
            info = self._kit._driver.describe_queue(name)
        except OMSDestinationException:
            return []
        found: list[Message] = []
        for number, (first, after) in enumerate(info.offsets):
            for delivery in self._kit._driver.read(name, number, first, after - first):
                origin = DeliveryOrigin(delivery)
                members = enumerate(origin.members, delivery.first)
                found += [Message(record, name, origin, place) for place, record in members]
        return found

    def sent(self, queue: str, kind: Any = Any) -> list[Any]:
        """Return the decoded bodies of all messages of a queue, including consumed ones.

        Args:
            queue: The queue's name.
            kind: The type to which each body is converted. Default: any type.
        """
        decode = decoder(self.app.codec, kind)
        return [decode(message.data) for message in self.messages(queue)]

    def dead_letters(self, queue: str, group: str | None = None) -> list[Message]:
        """Return the dead letters of a queue. Each has the reason in `properties["dead-letter.reason"]`.

        Args:
            queue: The queue from which the messages were consumed.
            group: The consumer group that gave up on them. Default: the app's group.
        """
        letters = self.messages(f"{queue}.{group or self.app.group}.dead-letter")
        if letters:
            self._kit._failures.mark_seen()
        return letters


class TestApp(Recording):
    """Runs an app in a test, on a store in memory and with a clock that the test controls.

    ```python
    async with oms.testing.TestApp(app) as test:
        await welcome.using(delay=60).aenqueue(7)
        await test.advance(60)
        assert len(test.calls(welcome)) == 1
    ```

    Queues, leases, retries, delays and dead letters work as they do in production, because the store is the real
    engine. Time stands still until you call `advance`. For tests without `await`, use `SyncTestApp`.

    A send with `connection=` is stored at once, even if that transaction is rolled back.

    Args:
        app: The app to test. Its URL is not opened.
        overrides: Maps dependencies to the functions that replace them during the test.
        chaos: A random seed that turns on fault injection. Deliveries to tasks and listeners are then reordered,
            interrupted and repeated, as they may be in production. The faults are logged, and added to the test's
            failure. Leaving the block raises `AssertionError` if a call succeeded and then failed when it was repeated.
            Default: no faults.
        raise_errors: With True, a task's exception is raised in the test, by the call that let the job run. This
            excludes `oms.Retry`, and exceptions that a rule turns into it. With None, leaving the block warns of each
            failed job that the test has not looked at. With False, failures are silent. Default: None.
    """

    def __init__(
        self,
        app: App,
        *,
        overrides: Mapping[Callable[..., Any], Callable[..., Any]] | None = None,
        chaos: int | None = None,
        raise_errors: bool | None = None,
    ) -> None:
        super().__init__(app, self)
        if chaos is not None and type(chaos) is not int:
            raise TypeError(f"chaos must be an integer seed, not {chaos!r}. Write chaos=1, or None for no faults")
        self._seed = chaos
        self._chaos: Chaos | None = None
        self._failure: BaseException | None = None
        """What a sync test has raised."""
        self._jobs = _SentJobs()
        self._raise_errors = raise_errors
        self._failures = JobFailures(raise_errors)
        self._cleanup = ExitStack()
        self._overrides = dict(overrides or {})
        self._calls: dict[Callable[..., Any], list[Call]] = {}
        self._running: set[_Running] = set()
        self._store: Store
        self._driver: BlockingEmbeddedDriver
        self._time: VirtualTime

    def __enter__(self) -> NoReturn:
        raise TypeError("write `async with`, or in a sync test `with oms.testing.SyncTestApp(app)`")

    def __exit__(self, *_: object) -> None:
        """Never called, but `with` checks for it before calling `__enter__`."""

    async def __aenter__(self) -> Self:
        self._time = VirtualTime(asyncio.get_running_loop())
        attributes = resolve(self.app.url, self.app.attributes).attributes(self.app.attributes)
        known = {name: value for name, value in attributes.items() if name in StoreOptions.__struct_fields__}
        options = msgspec.convert({**known, "flush": "never"}, StoreOptions)
        chance = Random(self._seed)  # noqa: S311 - for the jitter of back-offs
        self._store = open_memory(options, clock=self._time.clock, chance=chance, background=False)
        name = f"test-{uuid.uuid4().hex}"
        self._driver = driver.lend(f"memory:{name}", self._store, options)
        namespace = resolve(self.app.url, self.app.attributes).namespace or self.app.namespace
        kept = {key: value for key, value in attributes.items() if key not in known}
        before = dict(self.app.dependency_overrides)
        self.app.dependency_overrides.update(self._overrides)
        if self._seed is not None:
            self._chaos = Chaos(self._seed, self._time, self._store.runner.storage.max_index, self.app.rules)
            self.app.middlewares.insert(0, self._chaos.middleware)
        try:
            access_point = connect(f"oms:memory:{name}", kept, namespace=namespace)
            access_point._is_test_kit = True
            self._cleanup.enter_context(self.app._lent_to_test())
            await self.app.launch(access_point, self._watch)
        except BaseException:
            self._close()
            raise
        finally:
            self.app.dependency_overrides.clear()
            self.app.dependency_overrides.update(before)
        if self.app.tasks.by_name:
            self.app.producer.add_interceptor(self._jobs)
            self._collect_failures()
        await self._settle(STUCK)
        return self

    def _collect_failures(self) -> None:
        running = self.app.running
        running.job_errors = self._failures.by_job
        running.jobs.find = partial(self._find_job, running.jobs.find)  # type: ignore[method-assign] # it ends with the test
        for listener, worker in running.consumers.items():
            if listener.has_tasks:
                worker.add_interceptor(self._failures)

    async def _find_job(
        self, find: Callable[..., Awaitable[Any]], queues: Any, job_id: str, wait: float = 0.0, tasks: Any = None
    ) -> Any:
        """Look a job up as `JobClient.find` does, and note whether that shows a failure to the test."""
        if wait and self._raise_errors and _current.get(None) is None:
            await self.settle()

        queue, job = await find(queues, job_id, wait, tasks)
        if job.error:
            for _ in range(IDLE_ITERATIONS):  # The worker reports an exception only after it has stored it.
                await asyncio.sleep(0)
            self._failures.mark_seen()
        return queue, job

    async def __aexit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.app.stop()
        finally:
            self._close()
        if self._chaos is not None:
            self._chaos.conclude(value or self._failure)
        self._failures.conclude()

    @shows_options(SendHeaders)
    async def send(
        self,
        queue: str,
        value: Any,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        codec: Codec | None = None,
        **headers: Unpack[SendHeaders],
    ) -> SendResult:
        """Send a message like `App.send`, and return once the listeners have handled all due messages."""
        result = await self.app.send(queue, value, key=key, properties=properties, codec=codec, **headers)
        await self.settle()
        return result

    async def advance(self, seconds: float) -> None:
        """Move the clock forward, and run everything that comes due on the way, in order.

        That includes retries, delays, lease expiries, windows and the event loop's timers.

        Args:
            seconds: How far to move the clock.
        """
        clock = self._time.clock
        end = clock.monotonic() + seconds
        await self.settle(stuck=STUCK / 10)
        earlier = set(self._running)
        while (left := end - clock.monotonic()) > 1e-9:
            earlier = set(self._running)
            iterations = 0
            while self._time.has_ready_callbacks() and iterations < IDLE_ITERATIONS:
                await asyncio.sleep(0)
                iterations += 1
            self._move(left)
            await self.settle(stuck=STUCK / 10)
        if self._running - earlier:  # no further step ends their short waits, so they get as long as after a send
            await self.settle()

    def _move(self, left: float) -> None:
        """Move the clock to the next event, but by no more than `left` seconds."""
        deadline = self._next_deadline()
        idle = not self._running and not self._store.runner.engine.leases
        windows = [job.silence_needed(self._time.clock.monotonic()) for job in self.app.running.windows]
        waits_for = [each for each in (deadline, self._time.until_timer(idle=idle), *windows) if each is not None]
        self._time.move(min([left, *waits_for]) if min(waits_for, default=left) > 0 else min(left, 0.001))

    async def _await_job(self, find: Callable[..., Awaitable[Any]], wait: float) -> Any:
        """Wait for a job, and skip the time in which no call runs. One that runs may wait for something real."""
        if not wait or _current.get(None) is not None:  # only the test moves the clock
            return await find(wait=wait)
        loop = asyncio.get_running_loop()
        while True:
            since = loop.time()
            await self.settle()
            job = await find()
            if job.ended or job.state is JobState.UNKNOWN or wait <= 1e-9:
                return job
            if self._running:
                wait -= loop.time() - since
            else:
                since = self._time.clock.monotonic()
                self._move(wait)
                wait -= self._time.clock.monotonic() - since

    async def settle(self, *, stuck: float = STUCK) -> None:
        """Wait until the tasks, listeners and windows have handled everything that is due.

        The clock does not move. A call that waits for the clock, or runs for more than ten real seconds, is left
        running, and `advance` can take it to its time limit. An exception of a window job is raised here.

        Args:
            stuck: The real seconds after which a call that has set a timer is assumed to wait for the clock.
                Default: 0.1.
        """
        await self._settle(stuck)
        self._failures.raise_first()

    async def _settle(self, stuck: float) -> None:
        await self._settle_calls(stuck)
        while await self._step_windows():
            await self._settle_calls(stuck)

    async def _step_windows(self) -> bool:
        """Give each window job a turn, and return whether one has stored something or has more to do."""
        before, has_more = self._store.runner.storage.max_index(), False
        for job in self.app.running.windows:
            has_more |= await in_thread(job.step, self._time.clock.monotonic())
        return has_more or self._store.runner.storage.max_index() != before

    async def _settle_calls(self, stuck: float) -> None:
        seen: object = None
        still = 0
        quiet = Stopwatch()
        while True:
            await asyncio.sleep(0 if still < IDLE_ITERATIONS else 0.001)
            self._store.maintenance.work(full_round=False)
            state = (self._store.runner.storage.max_index(), len(self._running), sum(map(len, self._calls.values())))
            if state != seen:
                seen, still, quiet = state, 0, Stopwatch()
                continue
            still += 1
            if still < IDLE_ITERATIONS or (self._chaos is not None and self._chaos.waiting):
                continue
            if not self._running and not self._store.runner.engine.leases:
                return
            waited = quiet.read()
            if waited > stuck and self._waits_for_clock():
                return
            if waited > PATIENCE:
                for each in self._running:
                    each.hangs = True
                return

    def _waits_for_clock(self) -> bool:
        """Whether only the clock can end the running calls: one has set a timer, or all hang."""
        alive = {each for each in self._running if not each.is_lost()}
        if any(each.threaded for each in alive):
            return False
        if self._running and not alive:
            return True
        left = [seconds for each, seconds in self._time.timers() if _current in each and each[_current] in alive]
        return min(left, default=0.0) > 0  # on a busy machine a short timer may be due and not have fired yet

    def _watch(self, callee: Callee | TaskDefinition, planned: Planned) -> Planned:
        calls = self._calls.setdefault(callee.function, [])
        threaded = not waits(callee.function)
        if self._chaos is not None:
            planned = self._chaos.interrupting(callee, planned)

        async def call(body: Any, message: Any, context: Any) -> Any:
            running = _Running(context, threaded=threaded)
            self._running.add(running)
            _current.set(running)
            try:
                result = await planned(body, message, context)
            except BaseException as error:
                calls.append(Call(body, message, error=error))
                raise
            else:
                calls.append(Call(body, message, result))
                return result
            finally:
                self._running.remove(running)

        return call

    def _next_deadline(self) -> float | None:
        """Seconds until the store has something to do."""
        runner = self._store.runner
        due_ms = runner.next_due_ms()
        return None if due_ms is None else (due_ms - runner.clock.now_ms()) / 1000

    def _close(self) -> None:
        self._cleanup.close()
        if self._chaos is not None:
            self.app.middlewares.remove(self._chaos.middleware)
        self._driver.close()
        self._time.close()
