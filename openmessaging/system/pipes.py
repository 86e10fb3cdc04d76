"""Standard output as a pipe: whether its reader has taken what was written, and whether it has exited."""

from __future__ import annotations

import errno
import io
import os
import select
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

if sys.platform == "win32":
    import _winapi
    import msvcrt
else:
    import fcntl
    import termios

BROKEN = errno.EINVAL if sys.platform == "win32" else errno.EPIPE
"""The error of a write to a pipe without a reader."""
_PAGE = 4096
"""Size in bytes of a one-page pipe, which is writable again only once it has been read."""


def write_utf8() -> None:
    """Set stdout and stderr to write each line at once, in UTF-8 and with LF.

    By default Python holds back output to a pipe or file, and on Windows uses the code page and CRLF.
    """
    for stream, errors in ((sys.stdout, "surrogateescape"), (sys.stderr, "backslashreplace")):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=errors, newline="\n", line_buffering=True)


def discard_without_console() -> None:
    """Send output to the null device under pythonw, which has no standard streams."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None and os.name == "nt":
            setattr(sys, name, open(os.devnull, "w", encoding="utf-8"))  # noqa: SIM115 - open until the exit


def require_stdout() -> None:
    """Raise BrokenPipeError under pythonw, where messages written to standard output would be lost."""
    if sys.__stdout__ is None and getattr(sys.stdout, "name", None) == os.devnull:
        raise BrokenPipeError(errno.EPIPE, "there is no console")


@contextmanager
def outlet() -> Iterator[Callable[[], None]]:
    """Yields a function that waits until all output has been consumed.

    It waits for a pipe's reader, so `oms receive … | head -1` acknowledges one message. It raises BrokenPipeError if
    the reader has exited.
    """
    require_stdout()
    try:
        descriptor = sys.stdout.fileno()
        is_pipe = stat.S_ISFIFO(os.fstat(descriptor).st_mode)
    except OSError:  # stdout was replaced
        is_pipe = False
    with ExitStack() as stack:
        is_read = _becomes_empty
        if is_pipe and sys.platform == "linux":
            size = fcntl.fcntl(descriptor, fcntl.F_GETPIPE_SZ)
            with suppress(OSError):  # the pipe holds another process's output
                fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, _PAGE)
                stack.callback(fcntl.fcntl, descriptor, fcntl.F_SETPIPE_SZ, size)
                is_read = _becomes_writable

        def taken() -> None:
            sys.stdout.flush()
            if is_pipe and not is_read(descriptor):
                raise BrokenPipeError

        yield taken


def is_broken(failure: OSError) -> bool:
    """Whether an error is that of a write to a pipe without a reader."""
    return isinstance(failure, BrokenPipeError) or (failure.errno == BROKEN and reader_has_exited())


def reader_has_exited(descriptor: int = 1) -> bool:
    """Whether nobody reads a pipe any more."""
    if sys.platform == "win32":
        try:
            _winapi.WriteFile(msvcrt.get_osfhandle(descriptor), b"")
        except OSError as failure:
            return isinstance(failure, BrokenPipeError)
        return False
    return bool(_events(descriptor, 0) & (select.POLLERR | select.POLLHUP))


def _events(descriptor: int, timeout_ms: int | None) -> int:
    poll = select.poll()
    poll.register(descriptor, select.POLLOUT)
    return dict(poll.poll(timeout_ms)).get(descriptor, 0)


def _becomes_writable(descriptor: int) -> bool:
    return bool(_events(descriptor, None) & select.POLLOUT)


def _becomes_empty(descriptor: int) -> bool:
    if sys.platform == "win32":
        with suppress(OSError):
            os.fsync(descriptor)  # FlushFileBuffers waits for a pipe's reader
            return True
        return False
    since = time.monotonic()
    # macOS tells the writer the unread bytes as the size, Linux by FIONREAD. Neither has an event for the last one.
    while os.fstat(descriptor).st_size or any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4))):
        if reader_has_exited(descriptor):
            return False
        time.sleep(min((time.monotonic() - since) / 10, 0.05))
    return sys.platform != "darwin" or not reader_has_exited(descriptor)  # there the unread bytes go with the reader
