"""`JobFailures`: brings the exceptions of tasks to the test that has caused them."""

from __future__ import annotations

import traceback
import warnings
from typing import NamedTuple

from openmessaging.model.jobs.call import job_id_of, read_call_or_empty, task_name_of
from openmessaging.model.message import Message
from openmessaging.runtime.interceptor import ConsumerInterceptor, InterceptContext
from openmessaging.runtime.listener import Retry, cause_of
from openmessaging.system.logs import escape_for_terminal


class _Failure(NamedTuple):
    job_id: str
    task: str | None
    error: BaseException


def _workflow_of(message: Message) -> str:
    return read_call_or_empty(message.data).part_of if task_name_of(message) else ""


class JobFailures(ConsumerInterceptor):
    """Collects what the attempts of an app under test raise. `raise_errors` is as for `TestApp`."""

    def __init__(self, raise_errors: bool | None) -> None:
        self.by_job: dict[str, BaseException] = {}
        """The exception of each job whose latest attempt has failed. It also stands under the id of its workflow."""
        self._raise_errors = raise_errors
        self._unseen: list[_Failure] = []

    def on_error(self, message: Message, context: InterceptContext, error: BaseException) -> None:  # noqa: ARG002
        """Note a failed attempt. A retry that a task or a rule has asked for is nothing to report."""
        failure = _Failure(job_id_of(message), task_name_of(message), cause_of(error))
        self.by_job[failure.job_id] = failure.error
        if workflow_id := _workflow_of(message):
            self.by_job[workflow_id] = failure.error

        if not isinstance(error, Retry):
            self._unseen.append(failure)

    def post_receive(self, message: Message, context: InterceptContext) -> None:  # noqa: ARG002
        """Note that a job has recovered."""
        error = self.by_job.pop(job_id_of(message), None)
        if error is not None and self.by_job.get(_workflow_of(message)) is error:
            del self.by_job[_workflow_of(message)]

    def mark_seen(self) -> None:
        """Note that the test has looked at failures, so that those so far need no warning."""
        if not self._raise_errors:
            self._unseen.clear()

    def raise_first(self) -> None:
        """Raise the first exception since the last call, if the test has asked for that."""
        if self._raise_errors and self._unseen:
            first = self._unseen[0]
            self._unseen.clear()
            raise first.error

    def conclude(self) -> None:
        """Raise or warn of a failure that the test has missed."""
        self.raise_first()
        missed = [failure for failure in self._unseen if failure.job_id in self.by_job]
        if not missed or self._raise_errors is False:
            return

        text = (
            f"a job of {missed[0].task} has failed, and the test has not looked at it. Give the test kit "
            "raise_errors=True to fail such a test, or raise_errors=False if the failure is intended\n"
        )
        text += "".join(traceback.format_exception(missed[0].error))
        with warnings.catch_warnings():
            warnings.simplefilter("always")  # Tests of earlier releases must pass under `-W error` too.
            warnings.warn(escape_for_terminal(text), RuntimeWarning, stacklevel=3)
