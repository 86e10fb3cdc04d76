"""What a worker and its child say to each other: MessagePack behind its length. Nothing is pickled."""

from __future__ import annotations

from struct import Struct
from typing import Any

import msgspec

from openmessaging.model.message import Record
from openmessaging.runtime.failures import class_and_traceback, raised_in_child, storable
from openmessaging.runtime.listener import Refusal, Reject, Retry
from openmessaging.tasks.arguments.parameters import ArgumentMismatch, TaskResult
from openmessaging.tasks.context import Operation

LENGTH = Struct("<I")
_encode = msgspec.msgpack.Encoder().encode


class Frame(msgspec.Struct, array_like=True, tag=True, gc=False):
    """Anything that is said."""

    def framed(self) -> bytes:
        """Its bytes on the socket."""
        data = _encode(self)
        return LENGTH.pack(len(data)) + data


class Setup(Frame):
    """The worker's first word."""

    url: str
    max_memory: int | None
    recipe: bytes
    """For a child that is no fork, see `importing.py`."""
    terminal: str | None
    """The path of the worker's terminal, for a debugger."""


class Request(Frame):
    """A call to make with a whole message."""

    function: str
    queue: str
    record: Record
    headers: dict[str, Any]
    trace: dict[str, str] | None


class JobRequest(Frame):
    """A job whose message no middleware or exception handler sees, so that it needs neither that nor an event loop."""

    function: str
    call: bytes
    job_id: str
    attempt: int
    trace: dict[str, str] | None


class Ready(Frame):
    """The child has started."""


class Progress(Frame):
    """A call of `JobContext.progress`."""

    how: str
    body: bytes


class Settle(Frame):
    """A call of a method of the message's lease."""

    method: str
    arguments: tuple[Any, ...]


class Question(Frame):
    """A call of `WorkerLink.call`. The child waits for the `Reply`."""

    operation: Operation
    arguments: tuple[Any, ...]


class Reply(Frame):
    """What the operation of a `Question` has returned or raised."""

    value: Any = None
    failure: Raised | None = None


class AtBreakpoint(Frame):
    """The call has entered a debugger."""


class Logged(Frame):
    """A log record for the handlers that work only in the worker."""

    logger: str
    only_queues: bool
    fields: dict[str, Any]


class Answer(Frame):
    """The end of a call."""

    is_spent: bool
    """Whether the child holds more than `max_memory`."""


class Returned(Answer):
    """The result of a listener. `how` is an `EncodedValue.encoding`, or `message` or `messages`."""

    how: str
    body: bytes = b""
    messages: tuple[tuple[str | None, Record], ...] = ()
    """With their queues; None for the received one."""


class TaskReturned(Answer):
    """The result of a task."""

    result: TaskResult


class TaskSuspended(Answer):
    """The task has called `JobContext.suspend`."""


class Raised(Answer):
    """An exception, also of the start."""

    kind: str
    text: str
    traceback: str
    verdict: str = ""
    """The name of the class in `_VERDICTS` that it is an instance of."""
    delay: float | None = None
    cause: Raised | None = None

    @classmethod
    def of(cls, failure: BaseException, *, is_cause: bool = False) -> Raised:
        """Describe an exception."""
        kind, traceback = class_and_traceback(failure)
        if is_cause or not isinstance(failure, Reject | Retry):
            return cls(False, kind, storable(failure).partition(": ")[2], traceback)
        verdict = next(name for name, each in _VERDICTS.items() if isinstance(failure, each))
        cause = None if failure.__cause__ is None else cls.of(failure.__cause__, is_cause=True)
        return cls(False, kind, storable(failure.reason), traceback, verdict, getattr(failure, "delay", None), cause)

    def exception(self) -> Exception:
        """An exception with the same name and text. Its real class is not looked up, which would run users' code."""
        base = _VERDICTS.get(self.verdict, Exception)
        module, _, name = self.kind.rpartition(".")
        kind = type(name, (base,), {"__module__": module})
        made: Exception = kind(self.delay, self.text) if issubclass(base, Retry) else kind(self.text)
        made.__cause__ = None if self.cause is None else self.cause.exception()
        return raised_in_child(made, self.traceback)


_VERDICTS: dict[str, type[Exception]] = {
    "ArgumentMismatch": ArgumentMismatch,
    "Refusal": Refusal,
    "Reject": Reject,
    "Retry": Retry,
}
read_setup = msgspec.msgpack.Decoder(Setup).decode
read_request = msgspec.msgpack.Decoder(Request | JobRequest).decode
read_reply = msgspec.msgpack.Decoder(Reply).decode
read_from_child = msgspec.msgpack.Decoder(
    Ready | Progress | Settle | Question | AtBreakpoint | Logged | Returned | TaskReturned | TaskSuspended | Raised
).decode
