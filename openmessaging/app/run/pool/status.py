"""A small file that a worker and its child both map. It costs no system call, and is still there after a crash."""

from __future__ import annotations

import mmap
import os
import re
import tempfile
from traceback import FrameSummary, format_list
from typing import IO

BEGUN, STOP, STOPPING, LEASE_LOST, _FLAGS = range(5)
"""The places of its flags: whether the child has read the call, why it is to end it, `JobContext.stopping`, and
`ListenerContext.lease_lost`."""
CANCELLED, TIMED_OUT = 1, 2
_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)
_OURS = __file__.rpartition(os.path.join("app", "run"))[0]


class Status:
    """The flags, and behind them the stack that `faulthandler` writes. Without a file, it makes one."""

    def __init__(self, file: IO[bytes] | None = None) -> None:
        if file is None:
            file = _new_file()
            file.write(bytes(_FLAGS))
        self.file = file
        self.flags = mmap.mmap(file.fileno(), _FLAGS)
        file.seek(_FLAGS)

    def traceback(self) -> str:
        """Where the function was when the child crashed or was interrupted, without a last line; empty if unknown."""
        self.file.seek(_FLAGS)
        frames: list[FrameSummary] = []
        for path, line, name in _FRAME.findall(self.file.read(1 << 16).decode(errors="replace")):
            if path.startswith(os.path.dirname(__file__)):
                break
            frames.append(FrameSummary(path, int(line), name))
        while frames and frames[-1].filename.startswith(_OURS):
            frames.pop()
        return "".join(["Traceback (most recent call last):\n", *format_list(frames[::-1])]) if frames else ""

    def close(self) -> None:
        """Let go of the file, which then disappears."""
        self.flags.close()
        self.file.close()


def _new_file() -> IO[bytes]:
    try:
        return open(os.memfd_create("openmessaging"), "r+b", buffering=0)  # a container may have nowhere to write
    except AttributeError, OSError:
        return tempfile.TemporaryFile(buffering=0)
