"""`ListenerJob`: what a listener with `keep_results` knows of its job."""

from __future__ import annotations

from collections.abc import Callable

from openmessaging.model.message import Message
from openmessaging.runtime.listener import ListenerContext
from openmessaging.tasks.context import JobContext


class ListenerJob(JobContext):
    """The context of a listener's job. Such a job cannot resume, so checkpoints and `suspend` are refused.

    `is_stopping` tells whether the worker shuts down, or the call's time limit is near.
    """

    def __init__(
        self,
        message: Message,
        context: ListenerContext,
        report: Callable[[str, bytes], object],
        is_stopping: Callable[[], bool],
    ) -> None:
        super().__init__(message, context, report)
        self._is_stopping = is_stopping

    @property
    def stopping(self) -> bool:
        """See `JobContext.stopping`."""
        return self.cancelled or self._is_stopping()
