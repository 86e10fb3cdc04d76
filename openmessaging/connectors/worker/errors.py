"""The three kinds of failure: a system is down, a record is bad, or the connector itself is at fault."""

from __future__ import annotations

import asyncio
import errno
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from openmessaging.connectors import plugins
from openmessaging.connectors.converters import SchemaNeeded
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.pipeline import Errors, Stage
from openmessaging.connectors.secrets import redact
from openmessaging.connectors.step import TransformError
from openmessaging.connectors.worker.status import State, TaskStatus
from openmessaging.model.driver.settings import Backoff
from openmessaging.model.errors import Code, OMSMessageFormatException, OMSRuntimeException

logger = logging.getLogger("openmessaging.connect")
_MAX_TEXT = 2_000
_DISK_FAULTS = (errno.ENOSPC, errno.EROFS, errno.EACCES, errno.EIO, errno.EMFILE)


class Stopped(BaseException):
    """The task was told to stop while it waited. Like a cancellation, it passes every handler of errors."""


class RecordError(Exception):
    """A record has failed at a stage, and has no retries left."""

    def __init__(self, stage: Stage, cause: Exception) -> None:
        super().__init__(stage, cause)
        self.stage = stage
        self.cause = cause


@dataclass(eq=False)
class ErrorHandler:
    """Applies a pipeline's `errors` for one task, and shows the outcome in its status and the log."""

    name: str
    errors: Errors
    status: TaskStatus
    stopping: asyncio.Event
    backoff: Backoff
    draw: Callable[[], float] = random.random
    _waits: int = field(default=0, init=False)

    def tolerates(self, stage: Stage) -> bool:
        """Whether a bad record becomes a dead letter."""
        return self.errors.at(stage).tolerance == "all"

    def may_retry(self, stage: Stage, retried: int) -> bool:
        """Whether a record that was retried so many times gets another try."""
        retries = self.errors.at(stage).retries
        return retries == "forever" or retried < retries

    def check(self, failure: RecordError, place: str) -> None:
        """Raise ConnectException for a bad record, unless its stage tolerates it."""
        if not self.tolerates(failure.stage):
            text = f"{failure.stage} failed for {place}: {describe(failure.cause).rstrip('.')}"
            step = "`errors: {tolerance: all}` sends bad records to a dead-letter queue"
            raise ConnectException(f"{text}. {step}") from failure.cause

    async def wait(self, failure: Exception) -> None:
        """Back off after a failure, for longer each time until `recovered`. Raises Stopped."""
        self._waits += 1
        delay = self.backoff.delay(self._waits, self.draw())
        self.status.state, self.status.error = State.RETRYING, describe(failure)
        if not self.stopping.is_set():
            logger.warning("%s: %s. Trying again in %.1f s", self.name, self.status.error.rstrip("."), delay)
            await wait_for(self.stopping, delay)
        if self.stopping.is_set():
            raise Stopped
        self.status.retries += 1

    def recovered(self) -> None:
        """Note that the task makes progress again."""
        if self._waits:
            self._waits = 0
            self.status.state, self.status.error = State.RUNNING, None

    async def persist[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat a call for as long as its system is down."""
        while True:
            try:
                result = await call()
            except Exception as failure:
                if not is_outage(failure):
                    raise
                await self.wait(failure)
            else:
                self.recovered()
                return result

    async def retry[T](self, stage: Stage, failure: Exception, call: Callable[[], T]) -> T:
        """Repeat a call that has failed for one record. Raises RecordError, or the connector's ConnectException."""
        retried = 0
        while True:
            if is_fatal(failure):
                raise failure
            if is_outage(failure):
                await self.wait(failure)
            elif not isinstance(failure, SchemaNeeded):
                if not self.may_retry(stage, retried):
                    self.recovered()
                    raise RecordError(stage, failure)
                retried += 1
                await self.wait(failure)
            try:
                if isinstance(failure, SchemaNeeded):
                    await failure.fetch()
                result = call()
            except Exception as again:
                failure = again
            else:
                self.recovered()
                return result


def is_outage(failure: BaseException) -> bool:
    """Whether an exception says that a system is down or busy."""
    if isinstance(failure, OMSRuntimeException):
        return failure.retryable
    return isinstance(failure, RetriableException | ConnectionError | TimeoutError)


def is_refusal(failure: OMSRuntimeException) -> bool:
    """Whether the broker has refused a send because of one of its messages."""
    return isinstance(failure, OMSMessageFormatException) or failure.code in (Code.BAD_REQUEST, Code.BAD_PARAMETER)


def is_fatal(failure: BaseException) -> bool:
    """Whether an exception would meet every record, and waiting does not help."""
    if isinstance(failure, OSError) and failure.errno in _DISK_FAULTS:
        return True
    return isinstance(failure, ConnectException | ImportError | MemoryError) and not is_outage(failure)


def describe(failure: BaseException) -> str:
    """An exception as text without secrets. An unexpected one also says where it was raised."""
    if type(failure) is ValueError or isinstance(failure, ConnectException | OMSRuntimeException | TransformError):
        text = str(failure) or type(failure).__name__
    else:
        text = plugins.explain(failure)
    return storable(text)[:_MAX_TEXT]


def storable(text: str) -> str:
    """Text without secrets, and without the surrogates of undecodable input."""
    return redact(text).encode(errors="backslashreplace").decode()


async def wait_for(event: asyncio.Event, seconds: float) -> None:
    """Wait for an event, but no longer than so many seconds."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
