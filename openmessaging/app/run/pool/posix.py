"""Starts and ends children on POSIX, through a fork server.

The server is forked before the worker connects or enters its lifespan, so its forks have only what the import has
opened. It runs no users' code, and so is always able to kill them when the worker has died.

Each child has a lifeline, a socket on which the server tells its pid and later its exit status. When the worker's end
closes, the child is killed.
"""

from __future__ import annotations

import asyncio
import gc
import os
import select
import signal
import socket
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from struct import Struct

from openmessaging.app.run.pool.status import STOP, Status
from openmessaging.system.fork import exit_if_forked, keep_private
from openmessaging.system.threads import in_thread

_NUMBER = Struct("<i")
_STOPS = (signal.SIGTERM, signal.SIGINT)
Main = Callable[[int, int], object]
"""A child's program. It gets the descriptors of its socket and its `Status`, with SIGTERM and SIGINT blocked."""


class Process:
    """A child, which leads a session of its own."""

    def __init__(self, pid: int, lifeline: socket.socket) -> None:
        self.pid = pid
        self._lifeline = lifeline
        self._groups = {pid}

    def interrupt(self, status: Status, why: int) -> None:
        """Have it record its stack, and raise in its main thread."""
        self._groups |= _groups_of(self.pid)  # now, since a `finally` may end the link to some
        status.flags[STOP] = why
        with suppress(OSError):
            os.kill(self.pid, signal.SIGUSR1)

    def kill(self) -> None:
        """Kill it and what it has started."""
        _kill(self._groups)

    async def wait(self) -> int | None:
        """Wait for its exit status, negative for a signal. None: the server has died, and the child may live."""
        return await _number(self._lifeline)

    def close(self) -> None:
        """Let go of it."""
        self._lifeline.close()


class Launcher:
    """The worker's side of a fork server, which calls `before_fork` ahead of each child."""

    def __init__(self, main: Main, before_fork: Callable[[], object] = lambda: None) -> None:
        self._socket, theirs = socket.socketpair()
        keep_private(self._socket)
        with theirs:
            self._pid = _fork(partial(_serve, theirs, main, before_fork))
        self._socket.setblocking(False)

    @property
    def is_alive(self) -> bool:
        """Whether the server is still there."""
        try:
            return bool(self._socket.recv(1))
        except OSError as failure:
            return isinstance(failure, BlockingIOError)

    async def launch(self, channel: socket.socket, status: Status) -> Process:
        """Start a child. Raises OSError."""
        lifeline, theirs = socket.socketpair()
        keep_private(lifeline)
        keep_private(theirs)
        lifeline.setblocking(False)
        try:
            with theirs:
                socket.send_fds(self._socket, [b"+"], [theirs.fileno(), channel.fileno(), status.file.fileno()])
                if sys.platform != "darwin":  # which needs it open until it has arrived
                    theirs.close()
                pid = await _number(lifeline)
            if pid is None or pid < 0:
                raise OSError("the fork server has died" if pid is None else os.strerror(-pid))
        except BaseException:
            lifeline.close()
            raise
        return Process(pid, lifeline)

    async def close(self) -> None:
        """Start no more, and wait until the server has ended after its last child. If cancelled, kill it."""
        self._socket.close()
        try:
            with suppress(ChildProcessError):  # the program reaps all children itself
                await in_thread(os.waitpid, self._pid, 0)
        except asyncio.CancelledError:
            with suppress(OSError):
                os.kill(self._pid, signal.SIGKILL)
            raise


def executing(command: list[str]) -> Main:
    """The program of a child that runs a command, to which the descriptors are appended."""

    def main(*descriptors: int) -> None:
        for each in descriptors:
            os.set_inheritable(each, True)
        os.execv(command[0], [*command, *map(str, descriptors)])  # noqa: S606 - this very interpreter

    return main


async def _number(lifeline: socket.socket) -> int | None:
    with suppress(OSError):
        if data := await asyncio.get_running_loop().sock_recv(lifeline, _NUMBER.size):
            return int(_NUMBER.unpack(data)[0])
    return None


def flush_streams() -> None:
    """Write what was printed, which a fork would print again and a kill would lose."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except Exception:  # closed, or None
        return


def _fork(main: Callable[[], object]) -> int:
    """Run a function in a new process and session, which no signal to the worker's group reaches."""
    flush_streams()
    parent, mask = os.getpid(), signal.pthread_sigmask(signal.SIG_BLOCK, _STOPS)
    try:
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # about any other thread
            pid = os.fork()
        if not pid:
            os.setsid()
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            main()
    finally:
        exit_if_forked(parent, None if os.getpid() == parent else sys.exception())
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return pid


def _serve(requests: socket.socket, main: Main, before_fork: Callable[[], object]) -> None:
    """The fork server."""
    gc.freeze()  # collections would copy the shared pages, and close what the worker has dropped
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    woken, waker = socket.socketpair()
    waker.setblocking(False)
    signal.set_wakeup_fd(waker.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    lifelines: dict[int, socket.socket] = {}
    watched = {woken, requests}

    def child(lifeline: socket.socket, *descriptors: int) -> None:
        for each in (requests, woken, waker, lifeline, *lifelines.values()):
            each.close()
        main(*descriptors)

    while requests in watched or lifelines:
        ready = _readable(watched)
        for pid, lifeline in list(lifelines.items()):
            if lifeline in ready:
                watched.remove(lifeline)
                _kill(_groups_of(pid))
                os.kill(pid, signal.SIGKILL)  # it may have no group yet
        if woken in ready:
            woken.recv(4096)
            while lifelines and (ended := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = ended
                _kill(_groups_of(pid) if status else {pid})
                with lifelines.pop(pid) as lifeline, suppress(OSError):
                    watched.discard(lifeline)
                    lifeline.send(_NUMBER.pack(os.waitstatus_to_exitcode(status)))
        if requests in ready:
            if len(given := socket.recv_fds(requests, 1, 3)[1]) < 3:
                watched.remove(requests)
                requests.close()
                continue
            lifeline = socket.socket(fileno=given[0])
            try:
                before_fork()
                pid = _fork(partial(child, lifeline, *given[1:]))
            except OSError as failure:
                pid = -(failure.errno or 1)
            else:
                lifelines[pid] = lifeline
                watched.add(lifeline)
            with suppress(OSError):
                lifeline.send(_NUMBER.pack(pid))
            for each in given[1:]:
                os.close(each)


def _readable(sockets: set[socket.socket]) -> set[socket.socket]:
    poll = select.poll()
    for each in sockets:
        poll.register(each, select.POLLIN)
    ready = dict(poll.poll())
    return {each for each in sockets if each.fileno() in ready}


def _groups_of(child: int) -> set[int]:
    """A child's process group and, on Linux, those that its offspring have made, as `timeout` and browsers do."""
    below: dict[int, list[tuple[int, int]]] = {}
    with suppress(OSError):
        # A /proc of another pid namespace has other processes under these numbers.
        for name in filter(str.isdigit, os.listdir("/proc") if os.readlink("/proc/self") == str(os.getpid()) else ()):
            with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb", buffering=0) as file:
                parent, group, session = map(int, file.read(512).rpartition(b")")[2].split()[1:4])
                below.setdefault(child if session == child else parent, []).append((int(name), group))
    found = [(child, child)]
    for pid, _ in found:
        found += below.pop(pid, ())
    return {group for _, group in found if group > 1}


def _kill(groups: set[int]) -> None:
    for group in groups:
        with suppress(OSError):
            os.killpg(group, signal.SIGKILL)
