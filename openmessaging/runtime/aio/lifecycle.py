"""Starting, stopping and restarting producers, consumers and services.

Source: runtime interface, "lifecycle": a failed start restores the previous state; start when started and stop when not
started do nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from time import monotonic
from typing import Self
from weakref import WeakSet

from openmessaging.model.errors import Code, error
from openmessaging.runtime.aio.primitives import Entered, Lock, Task, current_scope, has_ended
from openmessaging.runtime.aio.waits import Worker
from openmessaging.runtime.shared_failure import SharedFailure
from openmessaging.runtime.state import ServiceState, not_started
from openmessaging.system.fork import at_fork

_services: WeakSet[Service] = WeakSet()


class Service(Entered):
    """Base class of producers, consumers, services and routers."""

    _kind = "service"

    def __init__(self) -> None:
        self._state = ServiceState.INITIALIZED
        self._start_failure = SharedFailure()
        self._transition = Lock()
        self._scope: object = None
        """The event loop or process it was started in."""
        _services.add(self)

    @property
    def current_state(self) -> ServiceState:
        """The current state, such as `ServiceState.STARTED`."""
        return self._state

    async def start(self) -> None:
        """Start this object. Nothing happens if it is already started.

        You can start it again after `stop`, or after its event loop has closed.
        """
        attempt = self._start_failure.attempt()
        async with self._transition:
            if self._state is ServiceState.STARTED:
                if not has_ended(self._scope):
                    return
                self.leave()
            before = self._state
            self._enter(ServiceState.STARTING)
            try:
                with attempt:
                    await self._open()
            except BaseException:
                self._enter(before)
                raise
            self._scope = current_scope()
            self._enter(ServiceState.STARTED)

    async def stop(self) -> None:
        """Finish the work in flight and release all resources. Nothing happens unless this object is started."""
        async with self._transition:
            if self._state is not ServiceState.STARTED:
                return
            if has_ended(self._scope):
                self.leave()
                self._enter(ServiceState.STOPPED)
                return
            self._enter(ServiceState.STOPPING)
            try:
                await self._close()
            finally:
                self._enter(ServiceState.STOPPED)

    async def startup(self) -> None:
        """Start this object. This is the name of `start` in older versions of the standard."""
        await self.start()

    async def shutdown(self) -> None:
        """Stop this object. This is the name of `stop` in older versions of the standard."""
        await self.stop()

    async def close(self) -> None:
        """Stop this object. This is an alias of `stop`, for helpers such as `contextlib.closing`."""
        await self.stop()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def _enter(self, state: ServiceState) -> None:
        self._state = state

    def _require_started(self) -> None:
        """Raise `ErrorKind.CLOSED` unless the service is started."""
        if self._state is not ServiceState.STARTED:
            raise not_started(self._kind, self._state)

    def _require_here(self) -> None:
        """Raise `Code.SERVICE_NOT_AVAILABLE` outside the event loop in which the service was started."""
        if current_scope() is not self._scope:
            step = "Start it again in this one" if has_ended(self._scope) else f"Create a {self._kind} for each"
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                f"the {self._kind} was started in another event loop; the call may have taken effect",
                next_step=step,
            )

    def leave(self) -> None:
        """Reset the state to `INITIALIZED` without closing anything.

        The library calls this in a forked child process, and after the event loop has closed.
        """
        self._enter(ServiceState.INITIALIZED)
        self._transition = Lock()

    async def _open(self) -> None:
        raise NotImplementedError

    async def _close(self) -> None:
        raise NotImplementedError


def _leave_services() -> None:
    for service in list(_services):
        service.leave()


at_fork(after_in_child=_leave_services)


CANCELLED = 1.0
"""Seconds to wait for cancelled tasks to finish, in total."""


async def end(work: Sequence[Task | Worker], deadline: float) -> None:
    """Wait for tasks until a monotonic deadline, then cancel those still running."""
    for each in work:
        await each.join(max(deadline - monotonic(), 0.0))
    late = [each for each in work if not each.is_done()]
    for each in late:
        each.cancel()
    limit = monotonic() + CANCELLED
    for each in late:
        await each.join(max(limit - monotonic(), 0.0))
