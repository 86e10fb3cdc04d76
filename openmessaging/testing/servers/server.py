"""A messaging system run as processes of this machine, in a directory and on ports of its own."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Self

from openmessaging.system.logs import escape_for_terminal
from openmessaging.system.processes import OWN_GROUP, SIGCONT, SIGKILL, SIGSTOP, Tether, signal_group, spawn

PORTS = range(20_000, 32_768)
"""Ports for servers. Higher ones go to outgoing connections, which could take one while a server starts."""
MAX_RESERVED = 64
"""The number of port reservations that a process keeps. The servers of older ones are listening or gone by then."""
_reserved: list[int] = []
_STACK_FRAME = re.compile(r"\s+(at |\.\.\. \d+ )")


class Missing(Exception):
    """A system is not installed; the message says how to install it."""


class NotStarted(TimeoutError):
    """A server ended while it started, or did not answer in time."""

    server: Server


class Server(ABC):
    """A local server, usable as a context manager. Its data survives `kill` and another `start`.

    Everything it writes is under `folder` (None: a temporary directory, deleted at the end).
    """

    name: ClassVar[str]
    driver: ClassVar[str] = ""
    """The driver in its URL, if different from the name."""
    programs: ClassVar[Mapping[str, str]] = {}
    """Required programs, each with its install command."""
    places: ClassVar[list[str]] = []
    """Directories to search before PATH."""
    ready_within: ClassVar[float] = 30.0
    """Seconds until it must answer."""
    restarts_under_load: ClassVar[bool] = True
    """Whether clients that stay connected during a restart find everything that it had stored."""
    refuses_root: ClassVar[bool] = False
    """Whether root has to run it as `nobody`, who must be able to reach its folder."""

    def __init__(self, folder: Path | None = None) -> None:
        self._temporary = None if folder else tempfile.TemporaryDirectory(prefix=f"oms-{self.name}-")
        self.folder = folder or Path(self._temporary.name if self._temporary else "")
        self.processes: list[subprocess.Popen[bytes]] = []
        self.outlives = False
        """Whether it outlives this process. If not, it is stopped even when this process gets SIGKILL."""
        self._tethers: list[Tether] = []
        self.port = free_port()

    @property
    def url(self) -> str:
        """The access point's URL."""
        return f"oms:{self.driver or self.name}://127.0.0.1:{self.port}/local"

    @property
    def between(self) -> tuple[int, int]:
        """The ports for a proxy in front of it: the upstream port, and the port that the proxy must listen on (0:
        any)."""
        return self.port, 0

    @property
    def attributes(self) -> dict[str, Any]:
        """Attributes that an access point needs in addition to the URL."""
        return {}

    @property
    def all_processes(self) -> list[subprocess.Popen[bytes]]:
        """The processes that it consists of."""
        return self.processes

    @classmethod
    def program(cls, name: str) -> str:
        """Find a required program. Raises Missing, which says how to install it.

        Also searches the programs of Python packages, and root's PATH, where Debian installs servers.
        """
        refuse_on_windows(name)
        places = [*cls.places, str(Path(sys.executable).parent), os.environ.get("PATH", ""), "/usr/sbin"]
        found = shutil.which(name, path=os.pathsep.join(places))
        if found is None:
            raise Missing(f"{name} is not installed; try `{cls.programs[name]}`")
        return found

    @classmethod
    def require(cls) -> None:
        """Check that it is installed. Raises Missing."""
        for name in cls.programs:
            cls.program(name)

    @abstractmethod
    def launch(self) -> None:
        """Write the configuration and start the processes (`spawn`)."""

    @abstractmethod
    def answers(self) -> bool:
        """Whether it serves clients by now; an OSError counts as no."""

    def start(self) -> Self:
        """Start it and wait until it answers. Raises Missing; TimeoutError with the end of its log."""
        self.begin()
        return self.wait()

    def begin(self) -> None:
        """Start it, and do not wait. Raises Missing."""
        self.require()
        self.launch()

    def wait(self) -> Self:
        """Wait until it answers. Otherwise kill it, and raise TimeoutError with the end of its log."""
        deadline = time.monotonic() + self.ready_within
        while not self._answers():
            dead = [process for process in self.all_processes if process.poll() is not None]
            if dead or time.monotonic() > deadline:
                self.kill()
                what = f"ended with {dead[0].returncode}" if dead else f"did not answer in {self.ready_within:g} s"
                failure = NotStarted(f"{self.name} {what}: {self.log_tail()}")
                failure.server = self
                raise failure
            time.sleep(0.05)
        return self

    def _answers(self) -> bool:
        try:
            return self.answers()
        except OSError:
            return False

    def spawn(self, command: Sequence[str], environment: Mapping[str, str] | None = None, inherit: bool = True) -> None:
        """Start a process in the folder, its output in `<folder>/log`. `inherit` adds this process's variables."""
        variables = {**(os.environ if inherit else {}), **(environment or {})}
        with (self.folder / "log").open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": subprocess.STDOUT}
            self.processes.append(spawn(command, variables, cwd=self.folder, **streams, **OWN_GROUP))
        if not self.outlives:
            self._tethers.append(Tether(self.processes[-1]))

    def stop(self) -> None:
        """Stop it gracefully: SIGTERM (Ctrl-Break on Windows), then SIGKILL after ten seconds."""
        self._signal(signal.SIGTERM)
        deadline = time.monotonic() + 10
        for process in self.all_processes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(deadline - time.monotonic(), 0.1))
        self.kill()

    def kill(self) -> None:
        """Kill it with SIGKILL, as a crash would."""
        while self._tethers:
            self._tethers.pop().close()
        self._signal(SIGKILL)
        for process in self.processes:
            process.wait()
        self.processes.clear()

    def restart(self) -> None:
        """Kill it and start it again, on its data. Raises TimeoutError with the end of its log."""
        self.kill()
        self.start()

    def pause(self) -> None:
        """Suspend it (SIGSTOP) until `resume`."""
        self._signal(SIGSTOP)
        for process in self.all_processes:
            wait_until_stopped(process.pid)

    def resume(self) -> None:
        """Resume it (SIGCONT)."""
        self._signal(SIGCONT)

    def _signal(self, number: int) -> None:
        for process in self.all_processes:
            signal_group(process, number)

    def log_tail(self) -> str:
        """The last lines of its log."""
        log = self.folder / "log"
        if not log.exists():
            return "it wrote nothing"

        return escape_for_terminal(log.read_text(errors="replace")[-2000:])

    def diagnosis(self) -> str:
        """A few lines for the report of a failure: free disk space, exit codes, and the end of each node's log."""
        if not self.folder.exists():
            return f"{self.name}: its directory is gone"
        disk = shutil.disk_usage(self.folder)
        states = ["running" if each.poll() is None else f"ended with {each.returncode}" for each in self.all_processes]
        space = f"{disk.free >> 20:,} of {disk.total >> 20:,} MiB of disk free"
        lines = [f"{self.name} at {time.strftime('%H:%M:%S')}: {', '.join(states) or 'no process'}; {space}"]
        logs = [log for log in (self.folder / "log", *sorted(self.folder.glob("*/log"))) if log.is_file()]
        for log in logs:
            lines += [f"{log.relative_to(self.folder)}: {line}" for line in _last_lines(log, max(10 // len(logs), 3))]
        return escape_for_terminal("\n".join(lines))

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *raised: object) -> None:
        if raised and isinstance(raised[1], Exception) and self._temporary is not None:  # the log is about to go
            raised[1].add_note(self.diagnosis())
        self.stop()
        if self._temporary is not None:
            self._temporary.cleanup()


def refuse_on_windows(name: str) -> None:
    """Raise Missing there: the start scripts and settings of other systems are those for Linux and macOS."""
    if sys.platform == "win32":
        raise Missing(f"{name} cannot be started on Windows; use WSL, or start the server yourself")


def _last_lines(log: Path, count: int) -> list[str]:
    """The end of a log without Java's stack frames. Of lines that differ only in numbers, the last is kept."""
    with log.open("rb") as file:
        file.seek(max(log.stat().st_size - (1 << 18), 0))
        lines = file.read().decode(errors="replace").splitlines()
    distinct: dict[str, str] = {}
    for line in reversed(lines):
        if line.strip() and not _STACK_FRAME.match(line):
            distinct.setdefault(re.sub(r"\d+", "0", line[:240]), line[:240])
    return list(distinct.values())[:count][::-1]


def wait_until_stopped(pid: int) -> None:
    """Wait until a child has stopped or ended. After SIGSTOP its other threads run on until one of them gets the
    signal, which on a busy machine is long enough to answer a request."""
    if hasattr(os, "waitid"):  # not on Windows
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


def free_port(*neighbours: int) -> int:
    """Reserve a loopback port for a server that starts later, and the ports at these distances from it.

    Raises OSError if none is free.
    """
    for _ in range(1000):
        port = secrets.choice(PORTS)
        if all(port + distance in PORTS and _reserve(port + distance) for distance in (0, *neighbours)):
            return port
    raise OSError(f"no port from {PORTS[0]} to {PORTS[-1]} can be bound on 127.0.0.1")


def _reserve(port: int) -> bool:
    """Take a free TCP port. Holding the UDP port of the same number keeps `free_port` of other processes off it."""
    with socket.socket(type=socket.SOCK_DGRAM) as lock, socket.socket() as probe:
        try:
            lock.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        _reserved.append(lock.detach())
    if len(_reserved) > MAX_RESERVED:
        socket.close(_reserved.pop(0))
    return True


def listens(port: int, host: str = "127.0.0.1") -> bool:
    """Whether something accepts connections at a port."""
    try:
        with socket.create_connection((host, port), 0.5):
            return True
    except OSError:
        return False
