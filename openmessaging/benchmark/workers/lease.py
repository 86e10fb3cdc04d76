"""A coordinator's exclusive lease on a worker, which lasts until the run ends or heartbeats stop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.system.loops import shielded

SETUP_SECONDS = 1800.0
"""The lease timeout for the Java coordinator before the load starts, while other workers create clients."""


class Caller(NamedTuple):
    """The sender of a request."""

    address: str
    run: str
    """Empty for the Java coordinator, which is known only by its address."""

    def is_same(self, other: Caller | None) -> bool:
        """Whether both are the coordinator of the same run."""
        return other is not None and (self.run or self.address) == (other.run or other.address)


class Lease:
    """Admits the calls of one coordinator at a time, and ends its run when it falls silent.

    Args:
        stop: ends the run on the worker.
        log: gets a line for each beginning and end.
        seconds: the longest silence.
    """

    def __init__(self, stop: Callable[[], Awaitable[None]], log: Callable[[str], None], seconds: float) -> None:
        self._stop, self._log, self._seconds = stop, log, seconds
        self.holder: Caller | None = None
        self.is_setting_up = False
        """Whether `SETUP_SECONDS` apply."""
        self._calls: set[asyncio.Future[Any]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._ending: asyncio.Task[OMSRuntimeException | None] | None = None
        self._abandoned: tuple[Caller, str] | None = None
        """The last coordinator whose run ended without its call, and the reason."""

    def check_free(self) -> None:
        """Raise OMSRuntimeException (`Code.PRODUCER_ID_ALREADY_EXISTS`) if there is a run."""
        if self.holder is not None:
            raise busy(self.holder.address)

    def take(self, caller: Caller) -> None:
        """Begin a run. Raises OMSRuntimeException (`Code.PRODUCER_ID_ALREADY_EXISTS`)."""
        self.check_free()
        self.holder, self.is_setting_up, self._ending, self._abandoned = caller, not caller.run, None, None
        self._log(f"a run of the coordinator at {caller.address} begins")
        self.renew(caller)

    def renew(self, caller: Caller) -> None:
        """Extend the lease, if the caller holds it."""
        if caller.is_same(self.holder) and self._ending is None:
            if self._timer is not None:
                self._timer.cancel()
            seconds = SETUP_SECONDS if self.is_setting_up else self._seconds
            why = f"its coordinator was silent for {seconds:g} s"
            self._timer = asyncio.get_running_loop().call_later(seconds, self.abandon, caller, why)

    async def call[T](self, caller: Caller, work: Callable[[], Awaitable[T]], *, needs_run: bool = True) -> T:
        """Do work that the end of the run cancels.

        Raises OMSRuntimeException (`Code.PRODUCER_ID_ALREADY_EXISTS`) if the run is not the caller's.
        """
        if self._abandoned is not None and caller.is_same(self._abandoned[0]):
            raise self._ended()
        if not caller.is_same(self.holder):
            self.check_free()
            if needs_run:
                reason = "this worker has no active run"
                raise error(Code.PRODUCER_ID_ALREADY_EXISTS, reason, next_step="Begin one with initialize-driver")
        elif self._ending is not None:
            raise self._ended()
        self.renew(caller)
        task = asyncio.ensure_future(work())
        self._calls.add(task)
        task.add_done_callback(self._forget)
        await asyncio.wait([task])  # a broken connection must not leave the work half done
        self.renew(caller)
        if task.cancelled():
            raise self._ended()
        return task.result()

    def _forget(self, task: asyncio.Future[Any]) -> None:
        self._calls.discard(task)
        if not task.cancelled():
            task.exception()  # its caller may be gone

    def _ended(self) -> OMSRuntimeException:
        why = f", as {self._abandoned[1]}" if self._abandoned else ""
        return error(
            Code.PRODUCER_ID_ALREADY_EXISTS, f"the run has ended on this worker{why}", next_step="Run it again"
        )

    def abandon(self, caller: Caller, why: str) -> None:
        """Start to end a run without its coordinator's call, if it is that coordinator's."""
        if caller.is_same(self.holder) and self._ending is None:
            self._abandoned = caller, why
            self._ending = asyncio.create_task(self._end(f", as {why}"))

    async def release(self, caller: Caller) -> OMSRuntimeException | None:
        """End a coordinator's run if it has one here, and return the error of the cleanup."""
        if not caller.is_same(self.holder):
            return None
        self._ending = self._ending or asyncio.create_task(self._end(""))
        return await shielded(self._ending)

    async def _end(self, why: str) -> OMSRuntimeException | None:
        if self._timer is not None:
            self._timer.cancel()
        for call in self._calls:
            call.cancel()
        try:
            if self._calls:
                await asyncio.wait(self._calls)
            await self._stop()
        except OMSRuntimeException as failure:
            self._log(f"topics may be left behind, as {failure.reason}")
            return failure
        finally:
            self.holder = None
            self._log(f"the run has ended{why}")
        return None


def busy(address: str) -> OMSRuntimeException:
    """The error (`Code.PRODUCER_ID_ALREADY_EXISTS`) of a worker that is in the run of a coordinator."""
    reason = f"it is in a run of the coordinator at {address}"
    return error(
        Code.PRODUCER_ID_ALREADY_EXISTS, reason, next_step="Wait for the end of that run, or restart the worker"
    )
