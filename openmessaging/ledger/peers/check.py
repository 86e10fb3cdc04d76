"""Link checks: whether a new connection to a peer would work now, and carry large packets both ways.

Open connections prove neither. They outlast an expired certificate, heartbeats are small, and followers talk to each
other only in an election.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from functools import partial

import msgspec

from openmessaging.ledger.peers.dialler import Dialler, reason_of
from openmessaging.ledger.peers.frames import FrameReader, PeerError, encode_frame
from openmessaging.ledger.peers.handshake import Identity, introduce
from openmessaging.system.supervisor import SupervisedThread

CHECKS = 4
"""The channel."""
LARGE_BYTES = 16 << 10
"""More than a jumbo frame holds."""


class Echo(msgspec.Struct, frozen=True, array_like=True):
    """The answer to each frame of a check."""

    time: float
    """The sender's wall clock, in seconds."""
    note: str
    payload: bytes


class Outcome(msgspec.Struct, frozen=True):
    """The result of a link check."""

    address: str
    began: float
    """In monotonic seconds."""
    problem: str | None = None
    skew: float | None = None
    """Seconds by which the peer's clock is at least ahead, or if negative behind. None if it has not told its time."""
    note: str | None = None
    """What the peer's application says about itself."""


class Check:
    """One check of the link to a peer, on a thread of its own."""

    def __init__(self, own: Identity, peer: str, address: str, clock: Callable[[], float]) -> None:
        self.outcome: Outcome | None = None
        """Set when it has ended."""
        self._dialler = Dialler(own, address)
        self._clock = clock

        begun = Outcome(address, time.monotonic())
        run = partial(self._run, own, peer, begun)
        self._thread = SupervisedThread("peer-check", run, on_failure=partial(self._on_failure, begun))
        self._thread.start()

    def close(self) -> None:
        """End the check, and wait for its thread."""
        self._dialler.interrupt()
        self._thread.join()

    def _run(self, own: Identity, peer: str, found: Outcome) -> None:
        context = ""
        try:
            connection = self._dialler.connect()
            if introduce(connection, own, peer, CHECKS).checks:
                before, echo, after = self._clock(), _exchange(connection, b""), self._clock()
                # The peer read its clock between the two readings here, so a slow answer never looks like a skew.
                skew = max(echo.time - after, 0.0) or min(echo.time - before, 0.0)
                found = msgspec.structs.replace(found, skew=skew, note=echo.note)
                context = "small packets pass and large ones do not: "
                _exchange(connection, bytes(LARGE_BYTES))
        except (OSError, ValueError) as failure:  # ValueError: a host name that cannot be encoded
            found = msgspec.structs.replace(found, problem=context + reason_of(failure))
        finally:
            self._dialler.close()
        self.outcome = found

    def _on_failure(self, begun: Outcome, failure: BaseException) -> None:
        self.outcome = msgspec.structs.replace(begun, problem=f"the check failed with {type(failure).__name__}")


def answer(connection: socket.socket, clock: Callable[[], float], note: str) -> None:
    """The accepting side of a check. Raises OSError, also at its regular end."""
    while True:
        payload = _read(connection)
        _write(connection, msgspec.msgpack.encode(Echo(clock(), note, payload)))


def _exchange(connection: socket.socket, payload: bytes) -> Echo:
    _write(connection, payload)
    try:
        return msgspec.msgpack.decode(_read(connection), type=Echo)
    except msgspec.DecodeError as failure:
        raise PeerError("this is not the answer to a check") from failure


def _write(connection: socket.socket, payload: bytes) -> None:
    connection.sendall(b"".join(encode_frame([payload])))


def _read(connection: socket.socket) -> bytes:
    reader = FrameReader(2 * LARGE_BYTES)
    while not (payloads := reader.feed(connection.recv(reader.missing))):
        pass
    return payloads[0]
