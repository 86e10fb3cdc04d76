"""A running app and its health: a connection, the workers of its tasks, and the consumers of its other parts."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from types import NoneType
from typing import TYPE_CHECKING, Any

from openmessaging.app.declare.callee import Handler, Watch
from openmessaging.app.declare.declared import Declared, runs_in_child
from openmessaging.app.declare.listener import Listener, job_queue
from openmessaging.app.declare.selection import Selection
from openmessaging.app.declare.service import Service
from openmessaging.app.describe import checking
from openmessaging.app.describe.working_url import with_working_url
from openmessaging.app.run import announcement
from openmessaging.app.run.draining import Backlog, any_has_work
from openmessaging.app.run.handler import handler, with_rules
from openmessaging.app.run.health import Health as Health
from openmessaging.app.run.injection import waits
from openmessaging.app.run.limits import OTHER_TASKS, Limits
from openmessaging.app.run.postponing import PostponedSteps
from openmessaging.app.run.providing import create_queues, provide
from openmessaging.app.run.results import replies_of
from openmessaging.app.run.routes import routing
from openmessaging.app.run.services import answering
from openmessaging.app.run.state import StateKeeper, provide_state
from openmessaging.app.run.store_directory import StoreDirectory
from openmessaging.app.run.tasks import task_handler
from openmessaging.app.run.tracker import Tracker
from openmessaging.app.run.windows import have_caught_up, open_job
from openmessaging.app.sender import Connection
from openmessaging.model.arguments.rate import rate_text
from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Message
from openmessaging.model.spi import Capability, GroupInfo
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.consuming.dispatcher import make_way
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.consuming.push import PushConsumer
from openmessaging.runtime.aio.consuming.results import send_result
from openmessaging.runtime.aio.consuming.router import Router
from openmessaging.runtime.aio.primitives import settled
from openmessaging.runtime.aio.requesting.service import ServiceEndpoint
from openmessaging.runtime.listener import ListenerContext
from openmessaging.runtime.requirements import require
from openmessaging.runtime.sending import send_and_ack, send_each
from openmessaging.runtime.slots import Slots
from openmessaging.system import supervisor
from openmessaging.system.machine import used_memory
from openmessaging.system.threads import in_thread
from openmessaging.tasks.definition import TaskDefinition
from openmessaging.tasks.presence import present
from openmessaging.tasks.store.queues import driver_for_jobs
from openmessaging.tasks.worker.metrics import TaskStats
from openmessaging.tasks.worker.worker import Worker
from openmessaging.tasks.worker_report import Reporter

if TYPE_CHECKING:
    from openmessaging.app.declare.callee import Callee
    from openmessaging.app.run.pool.pool import Pool
    from openmessaging.schemas import Registry
    from openmessaging.streaming.windows.job import Job

logger = logging.getLogger("openmessaging.app")
POLL_INTERVAL = 0.1
"""Seconds between checks of the backlog."""


class AppResources(Connection):
    """The resources of an app between start and stop."""

    def __init__(
        self, app: Declared, access_point: AccessPoint, watch: Watch, chosen: Selection | None, *, is_test: bool
    ) -> None:
        super().__init__(access_point, asyncio.get_running_loop())
        self._app = app
        self._watch = watch
        self._is_test = is_test
        self._pool: Pool | None = None
        self._child_slots: Slots | None = None
        self._task_slots: Slots | None = None
        self._new_store = announcement.missing_store(access_point.url)
        self._schemas: bool | str | Registry = False
        self._stack = AsyncExitStack()
        self._postponed = PostponedSteps()
        self._trackers: list[Tracker] = []
        self.chosen = chosen
        """What runs here; None if the app only sends."""
        self.consumers: dict[Listener, PushConsumer | Worker] = {}
        self.endpoints: dict[Service, ServiceEndpoint] = {}
        self.windows: list[Job] = []
        self.router: Router | None = None
        """Runs the routes, if there are any."""
        self.ready = False
        """Whether all listeners have started and none is stopping."""

    async def open(self, schemas: bool | str | Registry) -> None:
        """Start everything, cleaning up on failure. `schemas` is as for `App`."""
        self._schemas = schemas
        try:
            self._limits = limits = Limits(self._app)
            if self.chosen is not None and not self._is_test:
                self._child_slots = Slots(limits.children)
                self._task_slots = self._child_slots if limits.concurrency else Slots(OTHER_TASKS)
                if any(map(self._uses_children, self.chosen.listeners)):
                    self._children()
            await self._stack.enter_async_context(self.access_point)
            self.directory = StoreDirectory(self.access_point.url)
            if schemas:
                from openmessaging.app.run.schemas import register_types  # most apps need none of the registry

                await register_types(self._app, self.access_point, schemas)
            await self._stack.enter_async_context(self.producer)
            self._stack.push_async_callback(self._finish_unawaited)
            if self.chosen is None:
                await create_queues(self._app, self.access_point)
            else:
                await self._check_and_start(self.chosen)
            self.ready = True
        except BaseException:
            await self.close()
            raise

    async def _check_and_start(self, chosen: Selection) -> None:
        """Start, or raise one error that names all that the app lacks.

        A missing right on a queue that only `app.send` or a publisher uses is logged: this process may never send.
        """
        missing = await checking.missing_features(self._app, chosen, self.access_point)
        asked = await checking.asked_of_system(self._app, chosen, self.access_point)
        problems = missing + checking.without_unchecked(asked)
        if (len(problems) > 1 or self._app.tasks.by_name) and any(each.fatal for each in missing):
            raise checking.refusal(self._app.url, await self._with_working_url(chosen, problems))
        with checking.naming_all(self._app.url, problems):
            await self._provide(chosen)
        # Each message would be worked on, and then fail. Asked again, since the lifespan may have created a queue.
        if any(each.fatal for each in problems) and await checking.results_would_fail(chosen, self.access_point):
            raise checking.refusal(self._app.url, problems)
        with checking.naming_all(self._app.url, problems):
            await self._start(chosen)
        checking.log(problems)

    async def _with_working_url(self, chosen: Selection, problems: list[Problem]) -> list[Problem]:
        if self._is_test:  # A test must not reach the app's own system.
            return problems

        async def check(url: str) -> list[Problem]:
            return checking.without_unchecked(await checking.problems_on(self._app, chosen, url))

        return await with_working_url(self._app.url, problems, check)

    async def _provide(self, chosen: Selection) -> None:
        """Create what the app declares, and enter its lifespan."""
        await provide(self._app, self.access_point, self._postponed)
        for listener in chosen.listeners:
            await self._prepare(listener)
        if self._app.lifespan is not None:
            await self._stack.enter_async_context(self._app.lifespan(self._app))
        self._stack.enter_context(self._app._at_work())

    def _uses_children(self, listener: Listener) -> bool:
        if not listener.has_tasks:
            return runs_in_child(listener)
        tasks = [each for each in self._app.tasks.by_name.values() if listener.name in each.queues]
        return any(map(runs_in_child, tasks)) if tasks else self._app.tasks.defaults.run_in == "process"

    def _children(self) -> Pool:
        if self._pool is None:
            from openmessaging.app.run.pool.pool import Pool  # a process that only sends needs none of it

            assert self.chosen is not None
            self._pool = Pool(self._app, self.chosen, self._limits, self._hold)
        return self._pool

    def restart_reason(self) -> str | None:
        """Return why jobs cannot run in child processes until the worker restarts, or None."""
        return None if self._pool is None else self._pool.restart_reason()

    def _hold(self, is_held: bool) -> None:
        """Suspend or resume the consumers that need children."""
        for listener, consumer in self.consumers.items():
            if self._uses_children(listener):
                with suppress(OMSRuntimeException):  # it has stopped, or was not suspended
                    (consumer.suspend if is_held else consumer.resume)()

    async def _start(self, chosen: Selection) -> None:
        if not self._is_test:
            self._log_parts(chosen)
        if self._pool is not None:
            await self._pool.open()
        for definition in chosen.windows:  # before a listener acknowledges messages that a window needs
            self.windows.append(await open_job(self._app, self.access_point, definition, self._schemas))
        for job in () if self._is_test else self.windows:
            job.start()
        for relay in chosen.relays:
            await relay.start()
            self._stack.push_async_callback(relay.stop)
        for listener in chosen.listeners:
            if listener.is_cron:
                await self._postponed.run(f"the cron function {listener.name}", partial(self._start_cron, listener))
                continue

            consumer = await (self._worker(listener) if listener.has_tasks else self._consumer(listener))
            self.consumers[listener] = consumer
            await consumer.start()
        for service in chosen.services:
            endpoint = self.endpoints[service] = self._endpoint(service)
            await endpoint.start()
        if chosen.routes:
            functions = {route.title: routing(route, self._app, self._watch) for route in chosen.routes}
            self.router = self.access_point.create_router(functions)
            await self.router.start()
        await self._send_added_schedules()
        if Capability.PAUSE in self.access_point.capabilities:
            with suppress(OMSRuntimeException):  # only a hint
                await self._warn_of_held_groups()

    async def _send_added_schedules(self) -> None:
        """Start the scheduler when a schedule is added at run time, unless a declared one has started it already."""
        if self._is_test or self._app.schedules or not self._app.tasks.by_name:
            return

        driver = await self.access_point.get_driver()
        if driver.clients_send_schedules:
            from openmessaging.app.run.scheduler import sending_schedules  # Our own broker needs none of it.

            queues = set(map(self.access_point.full, self._app.tasks.queues))
            interval = self.access_point.intervals.first_schedule
            await self._stack.enter_async_context(sending_schedules(driver, queues, interval))

    async def _start_cron(self, listener: Listener) -> None:
        """Start a cron function's worker. A failed attempt leaves nothing behind, so it can be repeated."""
        from openmessaging.app.run.cron_store import CronClient  # Most apps have no cron function.
        from openmessaging.app.run.cron_worker import CronWorker

        client = CronClient(self.access_point, self.producer, listener)
        keep_results = self._app.tasks.defaults.keep_results
        if keep_results is not None and not await client.keep_records(keep_results):
            keep_results = None

        call = self._replying(*self._call_of(listener))
        slots = self._slots_of_worker(listener)
        worker = CronWorker(client, self.producer, listener, call, keep_results, slots, self._app.grace)
        await worker.start()
        self.consumers[listener] = worker

    async def _prepare(self, listener: Listener) -> None:
        """Create what a listener needs, before any listener runs."""
        if listener.keep_results is not None:
            store = await self.jobs.store()
            for queue in map(self.access_point.full, listener.queues):
                await store.prepare(job_queue(listener, queue), update=True)
        if listener.state is not None:
            await provide_state(self.access_point, listener, listener.state)
        if listener.rate_limit is not None:
            require(self.access_point.capabilities, Capability.RATE_LIMIT)
            # This creates the group without receiving, so that the very first messages are limited too.
            async with self.access_point.create_pull_consumer(listener.queues, **_group_settings(listener)):
                for queue in listener.queues:
                    await self.access_point.resource_manager().limit_group(queue, listener.group, listener.rate_limit)

    async def _warn_of_held_groups(self) -> None:
        for listener, group in await self._groups():
            where = f"{group.queue} {group.name}"
            if group.paused:
                logger.warning("%s gets no messages until `oms group resume %s`", listener.name, where)
            if group.rate_limit is not None and listener.rate_limit is None:
                text = "%s has no rate_limit=, but its group is limited to %s until `oms group limit %s none`"
                logger.warning(text, listener.name, rate_text(group.rate_limit), where)

    async def _finish_unawaited(self) -> None:
        if self.unawaited:
            await asyncio.wait(self.unawaited)

    async def close(self) -> None:
        """Stop listeners and services, then close the rest in reverse order."""
        try:
            await self.rest()
        finally:
            if (pool := self._pool) is not None:
                self._pool = None
                self._stack.push_async_callback(pool.close)  # first, since children may send until they end
            await self._stack.aclose()

    async def rest(self) -> None:
        """Stop listeners, services and windows, all at once."""
        self.ready = False
        await self._postponed.cancel()
        while self._trackers:
            self._trackers.pop().announce_shutdown()

        parts = [*self.consumers.values(), *self.endpoints.values(), *([self.router] if self.router else [])]
        jobs, self.windows = self.windows, []
        stops = [each.stop() for each in parts] + [in_thread(each.close, self._app.grace) for each in jobs]
        failures = [each for each in await asyncio.gather(*stops, return_exceptions=True) if each is not None]
        if failures:
            raise failures[0]

    async def drain(self, stop: asyncio.Event) -> None:
        """Wait until two checks in a row find nothing that can start and no progress, or until `stop` is set."""
        before: object = None
        for job in self.windows:
            job.counts_pause = True  # or no run would last long enough to see a partition fall silent
        since = busy_at = time.monotonic()
        was_due = True

        while not stop.is_set():
            are_idle = have_caught_up(self.windows, since)
            results = [each.results for each in self.windows]
            backlogs = await self._backlogs()
            done = [each.progress() for each in backlogs], results
            if done != before or any(each.is_being_handled() for each in backlogs):
                busy_at = time.monotonic()

            due = await any_has_work(backlogs, time.monotonic() - busy_at)
            if done != before or due:
                before, since = done, time.monotonic()
            elif are_idle and not was_due:
                for job in self.windows:
                    job.check_has_counted()
                for backlog in backlogs:
                    backlog.log_waiting_jobs()
                return

            was_due = due
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL):
                    await stop.wait()

    async def _backlogs(self) -> list[Backlog]:
        traits = (await self.access_point.get_driver()).traits
        return [Backlog(group, self.consumers[listener], traits) for listener, group in await self._groups()]

    def _log_parts(self, chosen: Selection) -> None:
        if self._new_store is not None:
            logger.info("created a new, empty store in %s", self._new_store)

        slots = {queue.name: self._slots_of_worker(queue) for queue in chosen.listeners if queue.has_tasks}
        announcement.log_parts(self._app, chosen, slots)

    def log_started(self) -> None:
        """Log that the app is at work, unless it only sends."""
        if self.chosen is not None:
            announcement.log_started(self._app, self.chosen)

    def job_stats(self) -> list[TaskStats]:
        """Return the figures of the jobs that have run here. Any thread may ask."""
        workers = [consumer for consumer in list(self.consumers.values()) if isinstance(consumer, Worker)]
        return [stats for worker in workers for stats in worker.stats()]

    async def _groups(self) -> list[tuple[Listener, GroupInfo]]:
        bound = [(consumer.get_bind_queues() or (), listener) for listener, consumer in self.consumers.items()]
        pairs = [(queue, listener) for queues, listener in bound for queue in sorted(queues)]
        return [(listener, await self._describe_group(queue, listener)) for queue, listener in pairs]

    async def _describe_group(self, queue: str, listener: Listener) -> GroupInfo:
        driver = await self.access_point.get_driver()
        if listener.has_tasks and driver.job_table is None:
            driver = driver_for_jobs(self.access_point, driver)
            return await driver.describe_group(self.access_point.full(queue), listener.group)
        return await self.access_point.resource_manager().describe_group(queue, listener.group)

    def _slots_of(self, listener: Listener) -> Slots | None:
        if self._limits.concurrency or self._uses_children(listener):
            return self._child_slots
        return self._task_slots if listener.has_tasks else None

    def _slots_of_worker(self, queue: Listener) -> Slots:
        return self._slots_of(queue) or Slots(queue.concurrency or 1)

    async def _consumer(self, listener: Listener) -> PushConsumer:
        consumer = self.access_point.create_push_consumer(
            **_group_settings(listener),
            concurrency=listener.concurrency,
            batch_size=listener.batch or 1,
            prefetch=listener.prefetch,
            max_processing=listener.max_processing,
            grace=self._app.grace,
        )
        consumer._slots = self._slots_of(listener)
        consumer._has_runs = self._has_runs(listener)
        await self._bind(consumer, listener)
        return consumer

    def _has_runs(self, listener: Listener) -> bool:
        """Whether a listener takes its messages in runs. A test kit controls each call, and has a clock of its own."""
        is_in_thread = not waits(listener.function) and not runs_in_child(listener)
        commits_each_call = listener.state is not None or listener.keep_results is not None
        return is_in_thread and not listener.takes_batches and not commits_each_call and not self._is_test

    def _endpoint(self, service: Service) -> ServiceEndpoint:
        return self.access_point.create_service(
            service.queue,
            answering(service, self._app, self._watch),
            group=service.group,
            concurrency=service.concurrency,
            invisible_time=service.invisible_time,
            backoff=service.retry,
            grace=self._app.grace,
        )

    async def _worker(self, queue: Listener) -> Worker:
        slots = self._slots_of_worker(queue)
        if queue.keep_results is not None:
            reporter = Reporter(slots, self._used_memory)
            await self._stack.enter_async_context(present(self.access_point, queue.name, queue.group, reporter))

        return Worker(
            self.jobs,
            self._app.tasks,
            queue.name,
            self._task_handler,
            slots,
            self._app.grace,
            has_middleware=bool(self._app.middlewares),
        )

    def _used_memory(self) -> int:
        return used_memory() + (0 if self._pool is None else self._pool.used_memory())

    def _task_handler(self, task: TaskDefinition) -> Handler:
        if runs_in_child(task) and not self._is_test:
            return self._children().handler(task)
        return task_handler(task, self._app, self._watch)

    def _call_of(self, listener: Listener, *, in_runs: bool = False) -> tuple[Listener, Handler]:
        """Return the call of a function inside its middleware and rules, and the listener that reads its results."""
        if runs_in_child(listener) and not self._is_test:
            from openmessaging.app.run.pool.calls import with_encoded_results

            return with_encoded_results(listener), self._children().handler(listener)

        handle = handler(listener, self._app, self._app.dependency_overrides, self._watch, in_runs=in_runs)
        if listener.rules or self._app.rules:
            handle = with_rules(handle, listener, self._app)
        return listener, handle

    async def _bind(self, consumer: PushConsumer, listener: Listener) -> None:
        """Bind the function that calls the handler, applies exception rules and sends the result."""
        if listener.state is not None:
            await self._bind_with_state(consumer, listener, listener.state)
            return

        listener, call = self._call_of(listener, in_runs=consumer._has_runs)
        if listener.keep_results is not None:
            await self._bind_with_jobs(consumer, listener, call)
            return

        has_rules = listener.rules or self._app.rules
        may_have_result = listener.sends_to is not None or listener.signature.result is not NoneType or has_rules
        if may_have_result:
            call = self._replying(listener, call)
        await consumer.bind_queue(listener.queues, call, batch=listener.takes_batches)

    async def _bind_with_state(self, consumer: PushConsumer, listener: Listener, table: str) -> None:
        keeper = StateKeeper(listener, await self.access_point.table(table).follow(), self.producer)
        overrides = self._app.dependency_overrides
        handle = handler(listener, self._app, overrides, lambda of, call: self._watch(of, keeper.around(call)))
        call = with_rules(keeper.dropping(handle), listener, self._app)
        await consumer.bind_queue(listener.queues, keeper.committing(call))

    async def _bind_with_jobs(self, consumer: PushConsumer, listener: Listener, call: Handler) -> None:
        state = await self.jobs.state_connection()
        for queue in map(self.access_point.full, listener.queues):
            tracker = Tracker(listener, queue, state, self.producer, call)
            self._trackers.append(tracker)
            self._stack.push_async_callback(tracker.stop)
            consumer.add_interceptor(tracker)
            await consumer.bind_queue(queue, tracker.serve, batch=listener.takes_batches)

    def _replying(self, listener: Listener, call: Callable[[Any, ListenerContext], Awaitable[Any]]) -> Handler:
        """Wrap a call to send its result, atomically with the acknowledgement if the system has transactions."""

        async def serve(message: Any, context: ListenerContext) -> None:
            result = await call(message, context)
            if result is None:
                return
            received = message if listener.takes_batches else [message]
            if replies := replies_of(listener, self.producer, received, result):
                if Capability.TRANSACTIONS in self.access_point.capabilities:
                    await send_result(context, partial(self._commit, received, replies))
                elif Capability.ATOMIC_BATCH in self.access_point.capabilities:
                    await send_result(context, partial(self.producer.send, replies))
                else:  # if one is refused, the listener runs again and all are sent again
                    await send_result(context, partial(send_each, self.producer, replies))

        return serve

    async def _commit(self, received: list[ReceivedMessage], replies: list[Message]) -> None:
        """Commit replies with the acknowledgement. The listener goes on meanwhile, where that makes commits fast."""
        driver = await self.access_point.get_driver()
        if driver.shares_commits:
            for queue in {each.destination for each in replies}:  # later replies could overtake during a lookup
                await settled(driver.partition_count(self.access_point.full(queue)))
            make_way.get()()
        await send_and_ack(self.producer, received, replies)


def _group_settings(listener: Listener) -> dict[str, Any]:
    return {
        "group": listener.group,
        "order": listener.order,
        "start": listener.start,
        "invisible_time": listener.invisible_time,
        "backoff": listener.retry,
        "update": True,
        "filter": listener.filter,
    }


def check(running: AppResources | None) -> Health:
    """Check an app's health; `running` is None if it is not started."""
    if running is None or not running.ready:
        return Health(live=True, ready=False, reasons=["the app is starting, stopping or stopped"])
    parts: list[tuple[Callee, PushConsumer | Worker | ServiceEndpoint]] = [
        *running.consumers.items(),
        *running.endpoints.items(),
    ]

    def problems(*, outages: bool) -> list[str]:
        found = [f"{what.name}, {each}" for what, at_work in parts for each in at_work.problems(outages=outages)]
        for job in running.windows:
            found += [f"window {job.definition.name}, {each}" for each in job.problems(outages=outages)]
        if running.router is not None:
            found += running.router.problems(outages=outages)
        return found + running.directory.problems() + supervisor.problems()

    reasons = problems(outages=True)
    live = not reasons or not problems(outages=False)
    reasons += [f"{what.name}, {each}" for what, consumer in running.consumers.items() for each in consumer.obstacles()]
    if running._pool is not None:  # it stays live: the cause may be a database that the lifespan needs
        reasons += running._pool.problems()
    reasons += running._postponed.problems()  # It stays live, because only its work can make room.
    return Health(live=live, ready=not reasons, reasons=reasons)
