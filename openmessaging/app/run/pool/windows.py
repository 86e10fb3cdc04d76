"""Starts and ends children on Windows. Each is in a job object, which ends it and its offspring with the worker."""

from __future__ import annotations

import sys
from functools import partial

from openmessaging.system.supervisor import detach_thread

if sys.platform == "win32":  # pragma: no cover
    import os
    import signal
    import socket
    import subprocess
    import threading
    import time
    from traceback import walk_stack

    from openmessaging.app.run.pool.status import STOP, Status
    from openmessaging.system.processes import OWN_GROUP, Tether, spawn
    from openmessaging.system.threads import in_thread

    class Process:
        """A child, with the methods of `posix.Process`."""

        def __init__(self, process: subprocess.Popen[bytes]) -> None:
            self.pid = process.pid
            self._process = process
            self._tether = Tether(process)

        def interrupt(self, status: Status, why: int) -> None:
            """Set the flag that a thread of the child watches."""
            status.flags[STOP] = why

        def kill(self) -> None:
            """Kill it and what it has started."""
            self._tether.close()

        async def wait(self) -> int | None:
            """Wait for its exit status."""
            return await in_thread(self._process.wait)

        def close(self) -> None:
            """Let go of it."""
            self._tether.close()

    class Launcher:
        """Runs a command for each child, with the methods of `posix.Launcher`."""

        is_alive = True

        def __init__(self, command: list[str]) -> None:
            self._command = command

        async def launch(self, channel: socket.socket, status: Status) -> Process:
            """Start a child. Raises OSError."""
            process = spawn([*self._command, status.file.name], stdin=subprocess.PIPE, **OWN_GROUP)
            assert process.stdin is not None
            with process.stdin:
                made = Process(process)
                process.stdin.write(channel.share(process.pid))
            return made

        async def close(self) -> None:
            """Nothing is left to end."""

    def inherited(path: str) -> tuple[socket.socket, Status]:
        """In a child, its socket and status."""
        descriptor = os.open(path, os.O_RDWR | os.O_BINARY | os.O_TEMPORARY)
        status = Status(os.fdopen(descriptor, "r+b", buffering=0))
        detach_thread("child-interrupts", partial(_watch, status, threading.get_ident()))
        return socket.fromshare(sys.stdin.buffer.read()), status

    def _watch(status: Status, main: int) -> None:
        """Do what a signal does elsewhere."""
        while not status.flags[STOP]:
            time.sleep(0.2)
        for frame, line in walk_stack(sys._current_frames()[main]):
            text = f'  File "{frame.f_code.co_filename}", line {line} in {frame.f_code.co_name}\n'
            status.file.write(text.encode(errors="replace"))
        signal.raise_signal(signal.SIGINT)  # the only one that ends a `time.sleep`
