"""Detection of a stalled disk, and fallback responses to health probes during the stall.

On a fast disk the event loop writes directly, so a stalled disk blocks it. A watchdog thread detects this by sampling
thread stacks, which adds no cost per message.
"""

from __future__ import annotations

import logging
import select
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from types import FrameType

import msgspec

from openmessaging.endpoint.timing import Timing
from openmessaging.system import disk
from openmessaging.system.supervisor import SupervisedThread

logger = logging.getLogger("openmessaging.server")
SAMPLE_INTERVAL = 0.25
"""Seconds between samples."""
_SEVERE = frozenset(("background", "failed", "full", "gone"))
_SILENT = frozenset(("stopping", "closed", "leader"))
"""Reasons for not being ready that are not logged here."""

TIMEOUT = 1.0
"""Seconds for a client to send its request and read the response."""
MAX_CLIENTS = 16
"""Concurrent probe clients; others wait."""
_HEAD_BYTES = 16 << 10
_FIELDS = "content-type: application/json\r\ncache-control: no-store\r\nretry-after: 1\r\nconnection: close\r\n"


class DiskCalls:
    """Tracks which threads are in a disk call, and since when.

    Args:
        frames: returns each thread's current frame.
        clock: returns seconds.
    """

    def __init__(
        self,
        frames: Callable[[], Mapping[int, FrameType]] = sys._current_frames,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._frames = frames
        self._clock = clock
        self._threads: dict[int, tuple[FrameType | int, float, bool]] = {}
        """Per thread: the innermost frame (its id if seen only once), since when, and whether it is a disk call."""

    def sample(self) -> None:
        """Sample all threads. Only stacks unchanged since the last sample are inspected: walking the frames of a
        running thread races with it."""
        now = self._clock()
        before, self._threads = self._threads, {}
        for thread, top in self._frames().items():
            seen, since, on_disk = before.get(thread, (0, now, False))
            if seen == id(top):
                seen, on_disk = top, _is_on_disk(top)
            elif seen is not top:
                seen, since, on_disk = id(top), now, False
            self._threads[thread] = seen, since, on_disk

    def seconds(self, thread: int | None = None) -> float:
        """Return the age of the oldest disk call of one thread or of all; 0 if there is none."""
        threads = list(self._threads.items())
        now = self._clock()
        return max(
            (now - since for each, (_, since, on_disk) in threads if on_disk and thread in (None, each)), default=0.0
        )


def _is_on_disk(frame: FrameType | None) -> bool:
    while frame is not None and frame.f_code.co_filename != disk.__file__:
        frame = frame.f_back
    return frame is not None


class DiskWatch:
    """A watchdog thread that detects a stalled disk and logs why the node is not ready.

    Args:
        problems: returns the reasons, as `health.problems`; called in this thread.
        alive: called on behalf of the event loop while it is blocked on the disk or on a commit.
        timing: says when the disk counts as stalled.
    """

    def __init__(self, problems: Callable[[], dict[str, str]], alive: Callable[[], object], timing: Timing) -> None:
        self._timing = timing
        self.calls = DiskCalls()
        self.responder: ProbeResponder | None = None
        self.on_sample: Callable[[float], object] = float
        """Is told the age in seconds of the oldest disk call after each sample; 0 if there is none."""
        self.why_blocked: Callable[[int], str | None] = lambda _: None
        """Is asked at each sample whether a thread, the event loop's, has waited too long for something else."""
        self._problems = problems
        self._alive = alive
        self.found: dict[str, str] = {}
        """The reasons at the last sample. Reading them takes no call to the disk."""
        self._loop_thread = 0
        self._stopped = threading.Event()
        self._thread = SupervisedThread("disk-watch", self._run)

    @property
    def stalled(self) -> float:
        """Seconds for which the disk has been stalled; 0 if it is not."""
        seconds = self.calls.seconds()
        return seconds if seconds >= self._timing.disk_stall else 0.0

    def start(self) -> None:
        """Start the thread. Call this from the event loop."""
        self._loop_thread = threading.get_ident()
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and close the probe responder's sockets."""
        self._stopped.set()
        self._thread.stop_restarting()
        if self._thread.is_alive():
            self._thread.join()
        if self.responder is not None:
            self.responder.close()

    def _run(self) -> None:
        pause = SAMPLE_INTERVAL
        while not self._stopped.wait(pause):
            self.calls.sample()
            self.on_sample(self.calls.seconds())
            self._log_changes()
            pause = SAMPLE_INTERVAL
            why = self.why_blocked(self._loop_thread)
            if why or self.calls.seconds(self._loop_thread) >= self._timing.disk_stall:
                self._alive()
                if self.responder is not None:
                    self.responder.answer(SAMPLE_INTERVAL, self.found | {"commit": why} if why else self.found)
                    pause = 0.0
        self._log_changes()  # changes since the last sample

    def _log_changes(self) -> None:
        """Log problems that have appeared or been resolved."""
        found = {name: text for name, text in self._problems().items() if name not in _SILENT}
        for name in found.keys() - self.found.keys():
            logger.log(logging.ERROR if name in _SEVERE else logging.WARNING, "not ready: %s", found[name])
        for name in self.found.keys() - found.keys():
            logger.info("resolved: %s", self.found[name])
        self.found = found


class ProbeResponder:
    """Answers health probes while the event loop is blocked on the disk or on a commit: alive, but not ready.

    It accepts connections from the loop's own sockets, and only while the loop cannot.

    Args:
        listening: the listening sockets.
        tls: the context, for HTTPS.
    """

    def __init__(self, listening: Iterable[socket.socket], tls: ssl.SSLContext | None) -> None:
        self._listening = [socket.fromfd(each.fileno(), each.family, each.type) for each in listening]
        self._tls = tls
        self._slots = threading.Semaphore(MAX_CLIENTS)

    def close(self) -> None:
        """Close the sockets."""
        for each in self._listening:
            each.close()

    def answer(self, seconds: float, problems: Mapping[str, str]) -> None:
        """Serve clients that connect within `seconds`. `problems` are the reasons for not being ready."""
        ready, _, _ = select.select(self._listening, [], [], seconds)
        for listening in ready:
            if self._slots.acquire(timeout=seconds):
                try:
                    client, _ = listening.accept()
                except OSError:  # the event loop accepted it first
                    self._slots.release()
                else:
                    self._start_serving(client, dict(problems))

    def _start_serving(self, client: socket.socket, problems: Mapping[str, str]) -> None:
        serve = partial(self._serve, client, problems)
        SupervisedThread("probe-response", serve, on_failure=lambda _: client.close()).start()

    def _serve(self, client: socket.socket, problems: Mapping[str, str]) -> None:
        try:
            with suppress(OSError):  # includes TimeoutError and TLS errors
                client.settimeout(TIMEOUT)
                if self._tls is not None:
                    client = self._tls.wrap_socket(client, server_side=True)
                    if client.selected_alpn_protocol() == "h2":
                        return
                head = b""
                while b"\r\n\r\n" not in head and len(head) < _HEAD_BYTES:
                    data = client.recv(4096)
                    if not data:
                        return
                    head += data
                client.sendall(_response(head, problems))
        finally:
            client.close()
            self._slots.release()


def _response(head: bytes, problems: Mapping[str, str]) -> bytes:
    """Return the response to a request's head. Only the liveness probe succeeds."""
    method, _, rest = head.partition(b" ")
    target = rest.partition(b" ")[0]
    path = target.partition(b"?")[0]

    content: dict[str, object]
    if path == b"/healthz":
        status, content = "200 OK", {"live": True}
    else:
        status, content = "503 Service Unavailable", {"ready": False, "reasons": list(problems.values())}

    body = msgspec.json.encode(content)
    response_head = f"HTTP/1.1 {status}\r\ncontent-length: {len(body)}\r\n{_FIELDS}\r\n".encode()
    return response_head if method == b"HEAD" else response_head + body
