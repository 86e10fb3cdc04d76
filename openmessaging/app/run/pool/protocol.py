"""The frames that a worker and one of its child processes exchange over their socket.

A frame is a MessagePack array with a length prefix. The array holds the class name and then the fields in order.
Nothing is pickled.

1. The worker sends `Setup`. The child sends `Ready`, or `Raised` if it cannot start.
2. The worker starts a call with `Request` or `JobRequest`. A child runs one call at a time.
3. During the call, the child may send `Progress`, `Settle` and `AtBreakpoint`, which get no response. It may also send
   a `Question`, to which the worker sends a `Reply`.
4. The child ends the call with one `Answer`: `Returned`, `TaskReturned`, `TaskSuspended` or `Raised`. The next call
   starts at step 2.

The child may send `Logged` at any time after `Setup`. It exits when the worker closes the socket.
"""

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
"""The prefix of a frame: the number of bytes that follow."""
_encode = msgspec.msgpack.Encoder().encode


class Frame(msgspec.Struct, array_like=True, tag=True, gc=False):
    """The base class of all frames, in both directions."""

    def framed(self) -> bytes:
        """Return the encoded frame with its length prefix."""
        data = _encode(self)
        return LENGTH.pack(len(data)) + data


class Setup(Frame):
    """The first frame from the worker, which configures the child."""

    url: str
    max_memory: int | None
    recipe: bytes
    """An encoded `importing.Recipe`, which tells a child how to import the app. A fork of the worker ignores it."""
    terminal: str | None
    """The path of the worker's terminal, for a debugger."""


class Request(Frame):
    """Asks the child to call a listener or a task. It carries the message with its headers and properties."""

    function: str
    queue: str
    record: Record
    headers: dict[str, Any]
    trace: dict[str, str] | None
    attempts: tuple[int, int] | None = None
    """For the job of a task, the number of this attempt and of its last one."""


class JobRequest(Frame):
    """The worker's request to run a job from its arguments alone.

    It is used when no middleware or exception handler would see the job's message. The child then needs neither the
    message nor an event loop.
    """

    function: str
    call: bytes
    job_id: str
    attempt: int
    max_attempts: int
    trace: dict[str, str] | None


class Ready(Frame):
    """The child has started and accepts calls."""


class Progress(Frame):
    """The job has called `JobContext.progress`."""

    encoding: str
    """The `EncodedValue.encoding` of `body`."""
    body: bytes


class Settle(Frame):
    """The child asks the worker to call a method of the message's lease, such as `ack`, or to cancel the call."""

    method: str
    arguments: tuple[Any, ...]


class Question(Frame):
    """The child asks the worker to run an operation (`WorkerLink.call`), and waits for the `Reply`."""

    operation: Operation
    arguments: tuple[Any, ...]


class Reply(Frame):
    """The worker's response to a `Question`: what the operation returned or raised."""

    value: Any = None
    failure: Raised | None = None


class AtBreakpoint(Frame):
    """The call has entered a debugger."""


class Logged(Frame):
    """A log record for the handlers that work only in the worker."""

    logger: str
    only_queue_handlers: bool
    """Whether only the handlers that feed an in-process queue get the record, because the child has run the others."""
    fields: dict[str, Any]


class Answer(Frame):
    """The child's response to a `Request` or `JobRequest`, which ends the call."""

    is_spent: bool
    """Whether the child uses more than `max_memory` and must be replaced. The child checks this as it answers."""


class Returned(Answer):
    """The result of a listener."""

    encoding: str
    """The `EncodedValue.encoding` of `body`, or "message" or "messages" if the result is in `messages`."""
    body: bytes = b""
    messages: tuple[tuple[str | None, Record], ...] = ()
    """The messages that the listener returned, each with its queue. The queue is None if it returned its input."""


class TaskReturned(Answer):
    """The result of a task."""

    result: TaskResult


class TaskSuspended(Answer):
    """The task has called `JobContext.suspend` or `postpone`."""

    delay: float


class Raised(Answer):
    """An exception from a call or from the child's start. A `Reply` also uses it, for an exception in the worker."""

    kind: str
    """The name of the exception's class, with its module."""
    text: str
    traceback: str
    verdict: str = ""
    """The exception's key in `_VERDICTS`, or empty if it is neither a `Reject` nor a `Retry`."""
    delay: float | None = None
    cause: Raised | None = None

    @classmethod
    def of(cls, failure: BaseException, *, is_cause: bool = False) -> Raised:
        """Describe an exception. Only a `Reject` or a `Retry` keeps its cause, and only the direct one."""
        kind, traceback = class_and_traceback(failure)
        if is_cause or not isinstance(failure, Reject | Retry):
            _class_name, _, text = storable(failure).partition(": ")
            return cls(is_spent=False, kind=kind, text=text, traceback=traceback)

        verdict = next(name for name, base in _VERDICTS.items() if isinstance(failure, base))
        cause = None
        if failure.__cause__ is not None:
            cause = cls.of(failure.__cause__, is_cause=True)

        return cls(
            is_spent=False,
            kind=kind,
            text=storable(failure.reason),
            traceback=traceback,
            verdict=verdict,
            delay=getattr(failure, "delay", None),
            cause=cause,
        )

    def exception(self) -> Exception:
        """Build an exception with the same class name and text."""
        # The class is a stand-in, because importing the real one would run the user's code.
        base = _VERDICTS.get(self.verdict, Exception)
        module, _, name = self.kind.rpartition(".")
        stand_in = type(name, (base,), {"__module__": module})

        failure: Exception = stand_in(self.delay, self.text) if issubclass(base, Retry) else stand_in(self.text)
        failure.__cause__ = None if self.cause is None else self.cause.exception()
        return raised_in_child(failure, self.traceback)


# The exceptions that decide what happens to a message. `Raised.of` takes the first match, so a subclass must come
# before its base: `ArgumentMismatch` is a `Retry`, and `Refusal` is a `Reject`.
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
