"""Background event loops under gevent, whose threads are greenlets that share one real thread.

asyncio keeps the running loop per real thread. Every greenlet would seem to run in ours: sync calls and Django's ORM
would be refused, and no second loop could start. So asyncio's state is exchanged whenever the loop's greenlet is
entered or left. Nothing here imports gevent.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any


def is_patched() -> bool:
    """Whether gevent has replaced threads with greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def run_forever(loop: asyncio.AbstractEventLoop) -> None:
    """Run an event loop in a background thread, which may be a greenlet."""
    if not is_patched():
        loop.run_forever()
        return
    with PrivateLoop():
        loop.run_forever()


class PrivateLoop:
    """Inside it, the current greenlet and all others do not see each other's running event loop."""

    def __init__(self) -> None:
        self._greenlets: Any = sys.modules["greenlet"]
        self._own = self._greenlets.getcurrent()
        self._hidden: tuple[Any, Any, Any] = None, None, (None, None)
        """Loop, task and hooks for async generators of the side that does not run."""

    def __enter__(self) -> None:
        self._exchange()
        self._earlier = self._greenlets.settrace(self._on_switch)

    def __exit__(self, *_: object) -> None:
        self._exchange()
        self._own = None
        if self._greenlets.gettrace() == self._on_switch:  # or a later tracer calls this one
            self._greenlets.settrace(self._earlier)

    def _on_switch(self, event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if origin is self._own:
            self._exchange()
        if self._earlier is not None:
            self._earlier(event, greenlets)
        if target is self._own:
            self._exchange()

    def _exchange(self) -> None:
        loop, task, hooks = self._hidden
        running = asyncio._get_running_loop()
        self._hidden = running, _swap_task(running, None), sys.get_asyncgen_hooks()
        asyncio._set_running_loop(loop)
        _swap_task(loop, task)
        sys.set_asyncgen_hooks(*hooks)


def _swap_task(loop: asyncio.AbstractEventLoop | None, task: object) -> object:
    """Set asyncio's current task and return the previous one. All greenlets of a thread share that setting."""
    if loop is not None:
        return vars(asyncio.tasks)["_swap_current_task"](loop, task)
    return task
