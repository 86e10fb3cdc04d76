"""Makes `breakpoint()` work in a job: the debugger gets the worker's terminal, and the job loses its time limit."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from openmessaging.runtime.failures import is_debugger_quit
from openmessaging.system.terminal import attach_input, detach_input
from openmessaging.tasks.context import current_job, link_of

logger = logging.getLogger("openmessaging.app")


class BreakpointHook:
    """Replaces `sys.breakpointhook`. In a child, which has no input of its own, `terminal` is the worker's."""

    def __init__(self, terminal: str | None = None) -> None:
        self._terminal = terminal
        self._debugger = sys.breakpointhook
        self.has_terminal = False
        """Whether it has taken the terminal, for which other children then wait."""

        if isinstance(self._debugger, BreakpointHook):  # A fork inherits the worker's.
            self._debugger = self._debugger._debugger

    @property
    def __call__(self) -> Callable[..., Any]:
        """Prepare for the debugger, and return it.

        A debugger stops in the frame that has called it. With a method, that would be ours instead of the task's.
        """
        chosen = os.environ.get("PYTHONBREAKPOINT")
        if chosen != "0":
            self._prepare()

        is_default = not chosen and self._debugger is sys.__breakpointhook__
        return _set_trace if is_default else self._debugger

    def _prepare(self) -> None:
        if self._terminal is None and not os.isatty(0):
            return

        link_of(current_job()).lift_time_limit()
        if self._terminal is not None and not self.has_terminal:
            with suppress(OSError):  # The debugger then quits, which `explain` reports.
                attach_input(self._terminal)
                self.has_terminal = True

    def release_terminal(self) -> None:
        """Leave the terminal to the next job that stops at a breakpoint."""
        sys.settrace(None)
        detach_input()
        self.has_terminal = False

    def explain(self, failure: BaseException) -> None:
        """Log how to get a debugger, if a job has failed because its debugger had no input."""
        if is_debugger_quit(failure) and not self.has_terminal:
            logger.warning(
                "the debugger has no input in this child process. Start the worker in a terminal, and write "
                'breakpoint(). On Windows, or for pdb.set_trace(), also give the task run_in="thread"'
            )


def _set_trace(*, header: str | None = None, **options: Any) -> None:
    """Do what `pdb.set_trace` does, but leave Ctrl-C to the worker. After `continue`, pdb would keep it for good."""
    import pdb

    debugger = pdb.Pdb(nosigint=True)
    if header is not None:
        debugger.message(header)
    debugger.set_trace(sys._getframe(1), **options)
