"""The server side of request/reply: consumes requests in a consumer group, calls a handler and sends the reply.

Handlers run in `worker_pool.py`. A request is acknowledged after its reply is sent. If its handler never finishes, it
is handled again only if it is idempotent; see `docs/design/runtime.md`.

Source: runtime interface 0.1.0, "ServiceEndPoint" (publish, bind, load balance); its form is this project's.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.drivers.interface import complete_subscription
from openmessaging.model.batch import is_at_most_once
from openmessaging.model.driver.rpc import DirectRequest, RpcKind, RpcMessage
from openmessaging.model.driver.transaction import Settlement
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.model.message import Record
from openmessaging.runtime import clock
from openmessaging.runtime.aio.consuming.message import flush_and_close
from openmessaging.runtime.aio.lifecycle import Service
from openmessaging.runtime.aio.primitives import (
    Event,
    Heartbeat,
    Interrupted,
    Interruptible,
    Subscription,
    Task,
    call,
    is_failure,
    settled,
    when_ready,
)
from openmessaging.runtime.aio.requesting.durable_calls import keep
from openmessaging.runtime.aio.requesting.mailboxes import mailboxes_of
from openmessaging.runtime.aio.requesting.worker_pool import Job, WorkerPool
from openmessaging.runtime.aio.waits import as_stream, end_stream, in_scope
from openmessaging.runtime.failures import text_of
from openmessaging.runtime.interceptor import (
    ON_ERROR,
    POST_RECEIVE,
    PRE_RECEIVE,
    ConsumerInterceptor,
    InterceptContext,
    around,
    for_consumers,
    logger,
    run_post,
    run_pre,
)
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.packer import Packer
from openmessaging.runtime.rpc import (
    ActiveRequest,
    Arrived,
    Cancelled,
    Request,
    Statistics,
    answer_record,
    direct_request,
    error_record,
    queued_request,
)

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint

STALL = 60.0
"""Seconds that a stream waits for a stalled reader."""


class ServiceEndpoint(Service):
    """A service that answers requests. Create one with `AccessPoint.create_service`, which describes the options."""

    _kind = "service"

    def __init__(
        self,
        access_point: AccessPoint,
        membership: Membership,
        queue: str,
        handler: Callable[[Request], Any],
        *,
        concurrency: int,
        grace: float,
    ) -> None:
        super().__init__()
        self.queue = access_point.full(queue)
        """The full name of the queue that receives the requests."""
        self.group = membership.group
        """The consumer group whose members share the requests."""
        self.concurrency = concurrency
        """The maximum number of requests that are handled at a time."""
        self.statistics = Statistics()
        """The counters of handled, failed, expired and cancelled requests."""
        self.address = ""
        """The address of the service's mailbox. It is empty until the service has started."""
        self._access_point = access_point
        self._membership = membership
        self._handler = handler
        self._grace = grace
        self._interceptors: list[ConsumerInterceptor] = [make(access_point.server) for make in for_consumers]
        self._invisible_time = membership.config.invisible_time

    def add_interceptor(self, interceptor: ConsumerInterceptor) -> None:
        """Add an interceptor, whose hooks run around every call of the handler."""
        self._interceptors = [*self._interceptors, interceptor]

    def problems(self, *, outages: bool = True) -> list[str]:
        """List the service's current problems, for a health check.

        A service has a problem if receiving fails, or if all its handlers are busy with expired requests. The argument
        and the result are the same as for `PushConsumer.problems`.
        """
        found = self._workers.problems(outages=outages)
        now_ms = clock.time_ns() // 1_000_000
        # A handler that has returned is not stuck, though its reply may wait for the broker.
        handled = [request for request, running in list(self._running.values()) if not running.answering]
        overdue = sum(0 < request.deadline_ms <= now_ms for request in handled)
        if overdue >= self.concurrency:
            found.append(f"{overdue} handler(s) are busy with expired requests")
        return [f"{self.queue}: {problem}" for problem in found]

    troubles = problems  # its name up to 0.2.0

    def remove_interceptor(self, interceptor: ConsumerInterceptor) -> None:
        """Remove an interceptor. Nothing happens if it was not added."""
        self._interceptors = [each for each in self._interceptors if each is not interceptor]

    async def _open(self) -> None:
        driver = self._driver = await self._access_point.get_driver()
        self._packer = Packer(self._access_point.namespace, "none")
        self._packer.capabilities = driver.capabilities
        self._max_body = driver.max_body_bytes
        self._mailboxes: Any = mailboxes_of(driver)
        self._subscription: Subscription = complete_subscription(
            await driver.subscribe(self._membership.spec(self.queue))
        )
        self._running: dict[str, tuple[Request, ActiveRequest]] = {}
        self._cancelled = Cancelled()
        self._workers = WorkerPool(self._subscription, self.concurrency, self._serve, self._access_point.intervals)
        serves = (self.queue, self.group)
        self.address = await call(self._mailboxes.open_mailbox, in_scope(self._on_rpc_message), serves, self._workers)
        anywhere = self._subscription.extends_anywhere
        self._keeper = Heartbeat(self._invisible_time / 3, self._keep, self._renew if anywhere else _nothing)
        self._workers.start(self.queue, self.group)
        self._access_point.attach(self)

    async def _serve(self, job: Job, waits: Interruptible) -> None:
        """Handle a request, or skip or refuse it, then settle it."""
        if isinstance(job, DirectRequest):
            running = ActiveRequest(None, waits.interrupt)
            request = direct_request(job, running.is_cancelled)
            key = job.call_id
        else:
            running = ActiveRequest(job, waits.interrupt)
            request = queued_request(job, running.is_cancelled)
            key = request.call_id or f"{job.delivery.lease_id}.{job.offset}"
        self._running[key] = request, running
        try:
            refused: str | None = "" if self._is_past(request) else None
            if refused is None and running.arrived is not None:
                refused = await self._refusal(request, running.arrived)
            if refused is None:
                if running.arrived is not None:
                    await self._settle_first(request, running, running.arrived)
                with around(self._interceptors, "process", [request], self.group):
                    posted = await self._handle(request, running, waits)
                if not request.idempotent:
                    self._ack(running)  # it goes out together with the answer
                if posted is True:
                    pass
                elif running.arrived is None:
                    when_ready(posted, self._count_if_orphaned)  # nothing to settle, so no need to wait
                else:
                    self._count_if_orphaned(await settled(posted))
            elif refused:
                await self._refuse(request, running, refused)
            self._ack(running)
        except BaseException as failure:
            if not self._has_failed(failure):
                await self._abandon(request, running)
                raise
            logger.error("a request will be delivered again: %s", text_of(failure), exc_info=failure)
            self._requeue(running, counted=True)
        finally:
            self._running.pop(key, None)

    def _has_failed(self, raised: BaseException) -> bool:
        """Whether an exception is a failure of the handler or a hook, rather than the worker shutting down."""
        return is_failure(raised, ending=self._workers.is_ending())

    def _count_if_orphaned(self, found: bool) -> None:
        """Count a reply whose requester was gone."""
        self.statistics.orphaned += found is False

    def _is_past(self, request: Request) -> bool:
        """Whether the request has expired or was cancelled."""
        if request.deadline_ms and request.deadline_ms <= clock.time_ns() // 1_000_000:
            self.statistics.expired += 1
            return True
        if self._cancelled.take(request.call_id):
            self.statistics.cancelled += 1
            return True
        return False

    async def _refusal(self, request: Request, arrived: Arrived) -> str | None:
        """Why a queued request must not be handled: an error text, or "" if the requester is gone. None: handle it."""
        statistics = self.statistics
        if request.reply_to is None:
            return None
        exists = request.kept or self._mailboxes.has_mailbox(request.reply_to, arrived.delivery.store_ms)
        if exists is not True and not await settled(exists):
            statistics.orphaned += 1
            return ""
        if arrived.delivery.attempt > 1 and not request.idempotent:
            statistics.interrupted += 1
            return "the service that had the request is gone"
        return None

    async def _handle(self, request: Request, running: ActiveRequest, waits: Interruptible) -> Any:
        """Call the handler and reply. Returns as `_answer`, or True if no reply is due."""
        statistics = self.statistics
        statistics.requests += 1
        interceptors = self._interceptors
        context: InterceptContext | None = None
        started = monotonic()
        try:
            if interceptors:
                context = run_pre(interceptors, PRE_RECEIVE, request)
            result = await waits.run(self._handler(request))
            stream = as_stream(result)
            if stream is not None:
                rpc_message = await waits.run(self._stream(request, running, stream))
            else:
                record = answer_record(result, self._max_body)
                rpc_message = RpcMessage(RpcKind.ANSWER, request.call_id, 0, self.address, self.group, record)
        except Interrupted:
            rpc_message = None
        except BaseException as failure:
            if not self._has_failed(failure):
                raise
            statistics.errors += 1
            if context is not None:
                run_post(interceptors, ON_ERROR, request, context, failure)
            if request.reply_to is None:
                raise
            record = error_record(failure)
            rpc_message = RpcMessage(RpcKind.ERROR, request.call_id, running.sent, self.address, self.group, record)
        else:
            if context is not None:
                run_post(interceptors, POST_RECEIVE, request, context)
        finally:
            statistics.seconds += monotonic() - started
        if running.cancelled or rpc_message is None:
            statistics.cancelled += 1
        elif request.reply_to is not None and not running.settled:
            return self._answer(request, running, rpc_message)
        return True

    def _answer(self, request: Request, running: ActiveRequest, rpc_message: RpcMessage) -> Any:
        """Send a reply, or store it for a durable call. Returns (perhaps as an awaitable) False if the requester is
        gone."""
        running.answering = True
        arrived = running.arrived
        if not request.kept or arrived is None:
            return self._mailboxes.post(request.reply_to, rpc_message)
        running.settled = True  # if the commit fails, the request is redelivered when its lease expires
        settlement = Settlement(self._subscription, arrived.delivery.lease_id, (arrived.offset,))
        return keep(self._driver, self._packer, self.queue, request.call_id, rpc_message, settlement)

    async def _stream(self, request: Request, running: ActiveRequest, items: Any) -> RpcMessage:
        """Send a stream's items within the reader's window, and return the END message."""
        changed = Event()
        running.progress = changed.set
        try:
            if request.reply_to is not None and not request.window:
                step = "Use request_stream"
                raise error(
                    Code.BAD_REQUEST,
                    "the service answers with a stream, but the request expects one reply",
                    next_step=step,
                )
            async for item in items:
                record = answer_record(item, self._max_body)
                while running.sent >= running.credit + request.window and not running.cancelled:
                    changed.clear()
                    if running.sent >= running.credit + request.window and not await changed.wait_within(STALL):
                        raise error(Code.REQUEST_TIMEOUT, f"the reader of the stream has read nothing for {STALL:g} s")
                rpc_message = RpcMessage(RpcKind.ITEM, request.call_id, running.sent, self.address, self.group, record)
                if running.cancelled or not await call(self._mailboxes.post, request.reply_to, rpc_message):
                    break
                running.sent += 1
        finally:
            await end_stream(items)
        return RpcMessage(RpcKind.END, request.call_id, running.sent, self.address, self.group)

    async def _refuse(self, request: Request, running: ActiveRequest, why: str) -> None:
        step = "It may have been handled, fully or in part. Only idempotent requests are handled again"
        record = error_record(error(Code.SERVICE_NOT_AVAILABLE, f"{why}. {step}"))
        rpc_message = RpcMessage(RpcKind.ERROR, request.call_id, 0, self.address, self.group, record)
        await settled(self._answer(request, running, rpc_message))

    async def _abandon(self, request: Request, running: ActiveRequest) -> None:
        """Give up on an unfinished request: release it if it may be redelivered, otherwise reply with an error."""
        if running.settled:
            return
        if request.idempotent or request.reply_to is None:
            self._requeue(running, counted=False)
        else:
            if not request.kept:
                self._ack(running)
            await self._refuse(request, running, "the service was stopped while it handled the request")

    async def _settle_first(self, request: Request, running: ActiveRequest, arrived: Arrived) -> None:
        """Acknowledge a plain qos 1 message before it is handled; if that raises OMSRuntimeException, it is not
        handled.

        A request does not need this: after a crash its requester is gone, unless the call is durable.
        """
        if request.reply_to is None and is_at_most_once(request.record):
            self._subscription.ack(arrived.delivery.lease_id, (arrived.offset,))
            running.settled = True
            await self._subscription.flush()
        elif request.kept and not request.idempotent:
            await self._subscription.flush()  # the delivery count must survive a crash

    def _ack(self, running: ActiveRequest) -> None:
        if not running.settled:
            running.settled = True
            arrived = running.arrived
            if arrived is None:
                return
            try:
                self._subscription.ack(arrived.delivery.lease_id, (arrived.offset,))
            except OMSRuntimeException as failure:
                logger.warning("a request will be delivered again: %s", failure)

    def _requeue(self, running: ActiveRequest, *, counted: bool) -> None:
        arrived = running.arrived
        if not running.settled and arrived is not None:
            running.settled = True
            lease_id, offsets = arrived.delivery.lease_id, (arrived.offset,)
            try:
                if counted:
                    self._subscription.nack(lease_id, offsets, None, "the service failed")
                else:
                    self._subscription.release(lease_id, offsets)
            except OMSRuntimeException as failure:
                logger.debug("releasing a request failed: %s", failure)

    def _on_rpc_message(self, rpc_message: RpcMessage) -> None:
        """Handle a ping, cancellation or credit from a requester."""
        if rpc_message.kind == RpcKind.PING:
            Task(self._pong, rpc_message)
            return
        _, running = self._running.get(rpc_message.correlation_id, (None, None))
        if running is None:
            if rpc_message.kind == RpcKind.CANCEL:
                self._cancelled.add(rpc_message.correlation_id)
        elif rpc_message.kind == RpcKind.CANCEL:
            running.cancel()
        elif rpc_message.kind == RpcKind.CREDIT:
            running.advance(rpc_message.sequence)

    async def _pong(self, ping: RpcMessage) -> None:
        record = Record(msgspec.json.encode(self.statistics))
        answer = RpcMessage(RpcKind.ANSWER, ping.correlation_id, 0, self.address, self.group, record)
        await call(self._mailboxes.post, ping.source, answer)

    def _keep(self) -> None:
        """Renew leases, and cancel the handlers of expired requests: a requester that has died sends no cancellation.

        Streams and durable calls may outlast their deadline.
        """
        self._renew()
        for request, running in list(self._running.values()):
            if request.reply_to is not None and not (request.kept or request.window or request.time_left):
                running.cancel()

    def _renew(self) -> None:
        """Renew the leases of running and waiting requests. A handler continues even if its lease is lost."""
        running = [each.arrived for _, each in list(self._running.values()) if not each.settled]
        arrived = [*running, *self._workers.ready]
        for lease_id in {each.delivery.lease_id for each in arrived if isinstance(each, Arrived)}:
            try:
                self._subscription.extend(lease_id, self._invisible_time)
            except OMSRuntimeException as failure:
                logger.debug("a lease was lost: %s", failure)

    async def _close(self) -> None:
        self._access_point.detach(self)
        self._subscription.forget_failures()  # their requests came again long ago
        pool = self._workers
        pool.stop()
        deadline = monotonic() + self._grace
        await pool.join(lambda: deadline - monotonic())
        while pool.ready:  # not started, so another service may take them
            job = pool.ready.popleft()
            if isinstance(job, Arrived):  # the sender of a direct request sees that no reply comes
                self._requeue(ActiveRequest(job, _nothing), counted=False)
        if late := sum(not running.settled for _, running in list(self._running.values())):
            logger.warning("%d running handler(s) of %s are given up. Give a longer `grace`", late, self.queue)
        for request, running in list(self._running.values()):
            await self._abandon(request, running)
            running.cancelled = True
        await pool.cancel()
        self._keeper.stop()
        await call(self._mailboxes.close_mailbox, self.address)
        await flush_and_close(self._subscription)


def _nothing() -> None:
    """A callback that does nothing."""
