"""`enqueue_many`: enqueues the steps of an iterable in a few large writes, and keeps count of what is stored."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.runtime.listener import function_of
from openmessaging.tasks.handle import JobHandle
from openmessaging.tasks.steps import Step, submission_of
from openmessaging.tasks.submission import JobWrite, Submission
from openmessaging.tasks.write_buffer import WriteBuffer, is_stored_atomically

_CAUSED_BY_ONE_STEP = (ErrorKind.ALREADY_EXISTS, ErrorKind.TOO_LARGE, ErrorKind.UNSUPPORTED)
"""The refusals for which a single step of a write may be to blame. None of them aborts a database transaction."""
_EXAMPLE = "task.step(x) for x in …"

type _Submissions = Sequence[Submission[Any]]


class EnqueueProgress:
    """How far `enqueue_many` has come. Pass one as its `progress`, and read it after a failure.

    ```python
    progress = oms.jobs.EnqueueProgress()
    try:
        oms.jobs.enqueue_many(steps, progress=progress)
    finally:
        print(progress.stored, progress.uncertain)
    ```

    The first `stored` steps are stored. Each of the next `len(uncertain)` steps may be stored, and no later step is.
    """

    def __init__(self) -> None:
        # A single value, so that neither Ctrl-C nor another thread can find one half changed without the other.
        self._state: tuple[int, _Submissions] = 0, ()

    @property
    def stored(self) -> int:
        """The number of steps that are stored. Each call that gets this object counts from 0."""
        return self._state[0]

    @property
    def uncertain(self) -> list[JobHandle[Any]]:
        """The handles of the steps that were sent last, if it is unknown whether they are stored. At most 1,000."""
        return [each.handle for each in self._state[1]]

    def __repr__(self) -> str:
        stored, uncertain = self._state
        return f"<EnqueueProgress: {stored} stored, {len(uncertain)} uncertain>"


def enqueue_many[T](
    steps: Iterable[Step[T]],
    *,
    on_stored: Callable[[JobHandle[T]], object] | None = None,
    progress: EnqueueProgress | None = None,
) -> int:
    """Enqueue many independent jobs, and block until they are stored.

    ```python
    oms.jobs.enqueue_many(welcome.step(user) for user in users)
    ```

    This has the effect of calling `enqueue` on each step in turn, but up to 1,000 jobs or 1 MiB share a write. The
    iterable is read while the jobs are stored, so it may be larger than memory. The call as a whole is atomic only
    inside a database transaction that the jobs join. In an `async def`, await `aenqueue_many` instead.

    If the iterable raises or a step is invalid, the steps before it are stored first. Every exception keeps its class,
    and gets a note that says how many steps are stored.

    Args:
        steps: The calls to enqueue, from `Task.step`. They may have different tasks and options, and may be chains or
            groups.
        on_stored: A function that is called with the handle of each step, in order, once that step is stored. Default:
            the handles are not kept.
        progress: An `EnqueueProgress`, which tells after any exception which steps are stored. Default: none.

    Returns:
        The number of steps. This includes the unique and debounced ones for which a job already existed.

    Raises:
        TypeError: An item is not a step, or `on_stored` is not a plain function.
        OMSRuntimeException: A step was refused, or the store is unavailable. See `Task.enqueue`.
    """
    if isinstance(steps, AsyncIterable) and not isinstance(steps, Iterable):
        raise TypeError("enqueue_many() cannot read an async iterable. Write `await oms.jobs.aenqueue_many(…)`")

    run = _Run(on_stored, progress)
    with run.noting_progress():
        try:
            for step in _checked_iterable(steps):
                run.put(step)
        except Exception as failure:
            with _noted_on(failure):
                run.flush()
            raise

        run.flush()
    return run.stored


async def aenqueue_many[T](
    steps: Iterable[Step[T]] | AsyncIterable[Step[T]],
    *,
    on_stored: Callable[[JobHandle[T]], object] | None = None,
    progress: EnqueueProgress | None = None,
) -> int:
    """Enqueue many independent jobs from asyncio. `steps` may also be an async iterable. See `enqueue_many`."""
    run = _Run(on_stored, progress)
    with run.noting_progress():
        try:
            if isinstance(steps, AsyncIterable):
                async for step in steps:
                    await run.aput(step)
            else:
                for step in _checked_iterable(steps):
                    await run.aput(step)
        except Exception as failure:
            with _noted_on(failure):
                await run.aflush()
            raise

        await run.aflush()
    return run.stored


class _Run:
    """One call of `enqueue_many`. After a write has failed, its buffer is empty, so that no later step is sent."""

    def __init__(self, on_stored: Callable[[JobHandle[Any]], object] | None, progress: EnqueueProgress | None) -> None:
        if on_stored is not None and (not callable(on_stored) or inspect.iscoroutinefunction(function_of(on_stored))):
            raise TypeError(f"on_stored takes a plain function, not {shown(on_stored)}. Write on_stored=handles.append")
        if not isinstance(progress, EnqueueProgress | None):
            raise TypeError(f"progress cannot be {shown(progress)}. Give an oms.jobs.EnqueueProgress()")

        self._on_stored = on_stored
        self._progress = progress or EnqueueProgress()
        self._progress._state = 0, ()
        self._buffer: WriteBuffer | None = None

    @property
    def stored(self) -> int:
        """The number of steps that this call has stored."""
        return self._progress.stored

    def put(self, step: Step[Any]) -> None:
        """Add a step to the next write, and send what is ready."""
        submission = _checked_submission(step)
        if self._buffer is None or not self._buffer.add(submission):
            self.flush()
            self._buffer = WriteBuffer(submission)

        if self._buffer.is_full:
            self.flush()

    async def aput(self, step: Step[Any]) -> None:
        """Do as `put`, for asyncio."""
        submission = _checked_submission(step)
        if self._buffer is None or not self._buffer.add(submission):
            await self.aflush()
            self._buffer = WriteBuffer(submission)

        if self._buffer.is_full:
            await self.aflush()

    def flush(self) -> None:
        """Send the buffered steps."""
        unsent = self._take_buffer()
        while unsent:
            with self._sending_next(unsent) as write:
                write.send()

    async def aflush(self) -> None:
        """Do as `flush`, for asyncio."""
        unsent = self._take_buffer()
        while unsent:
            with self._sending_next(unsent) as write:
                await write.asend()

    def _take_buffer(self) -> list[_Submissions]:
        buffer = self._buffer
        self._buffer = None
        return [] if buffer is None else [buffer.submissions]

    @contextmanager
    def _sending_next(self, unsent: list[_Submissions]) -> Iterator[JobWrite]:
        """Take the first of some writes, and account for its outcome.

        If one of its steps may be to blame for a refusal, its halves are put back instead. So in the end, all steps
        before that one are stored.
        """
        submissions = unsent.pop(0)
        write = JobWrite(submissions)
        self._report(uncertain=submissions)

        try:
            yield write
        except OMSRuntimeException as failure:
            if _may_be_stored(submissions, failure):
                raise

            self._report(uncertain=())
            if len(submissions) == 1 or failure.kind not in _CAUSED_BY_ONE_STEP:
                raise

            middle = len(submissions) // 2
            unsent[:0] = submissions[:middle], submissions[middle:]
            return

        self._report(newly_stored=len(submissions), uncertain=())
        if self._on_stored is not None:
            for each in submissions:
                self._on_stored(each.handle)

    def _report(self, *, newly_stored: int = 0, uncertain: _Submissions) -> None:
        self._progress._state = self._progress.stored + newly_stored, uncertain

    @contextmanager
    def noting_progress(self) -> Iterator[None]:
        """Say in the traceback of any exception which steps are stored, also for a caller without `progress`."""
        try:
            yield
        except BaseException as failure:
            note = f"enqueue_many has stored {self.stored:,} of its steps"
            if uncertain := len(self._progress.uncertain):
                note += f", and perhaps some of the next {uncertain:,}"
            failure.add_note(note)
            raise


def _may_be_stored(submissions: _Submissions, failure: OMSRuntimeException) -> bool:
    """Return whether a write that has failed may have stored some of its jobs."""
    if failure.indefinite:
        return True
    if len(submissions) == 1 and failure.kind in _CAUSED_BY_ONE_STEP:  # Every store checks these before it writes.
        return False
    return is_stored_atomically(submissions[0]) is False


@contextmanager
def _noted_on(first_failure: Exception) -> Iterator[None]:
    """Keep a second exception from hiding the first, which may have caused it by aborting a transaction."""
    try:
        yield
    except Exception as failure:
        first_failure.add_note(f"Storing the steps before it has failed too: {type(failure).__name__}: {failure}")


def _checked_iterable[T](steps: Iterable[Step[T]]) -> Iterable[Step[T]]:
    if not isinstance(steps, Iterable):
        raise TypeError(f"enqueue_many() takes an iterable of steps, not {shown(steps)}. Give it ({_EXAMPLE})")
    return steps


def _checked_submission(step: object) -> Submission[Any]:
    if not isinstance(step, Step):
        raise TypeError(f"enqueue_many() takes steps, not {shown(step)}. Give it ({_EXAMPLE})")
    return submission_of(step)
