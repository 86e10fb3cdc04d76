"""Snapshot transfer: a leader's files on their way to a follower that is empty or far behind (paper 7).

The sender keeps a window of pieces in flight, and goes back to the last acknowledged byte after a silence. Both sides
touch the disk only in `work`, outside the replica's lock, so appends and heartbeats go on beside them.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

from openmessaging.ledger.messages import Damaged, Message, SnapshotOffer, SnapshotPiece, SnapshotReply
from openmessaging.model.errors import ErrorKind, OMSRuntimeException
from openmessaging.storage.transfer import Download, Source
from openmessaging.system.disk import Disk

PIECE_BYTES = 1 << 20
WINDOW_PIECES = 4
PATIENCE = 20
"""Election timeouts of silence after which either side gives a transfer up."""

Send = Callable[[str, Message], None]
_log = logging.getLogger("openmessaging.ledger")


class SnapshotSender:
    """One transfer on the leader."""

    def __init__(self, peer: str, source: Source, offer: SnapshotOffer, send: Send, timeout: float, now: float) -> None:
        self.source = source
        self.offer = offer
        self.ended = False
        self._peer = peer
        self._send = send
        self._timeout = timeout
        self._size = source.files.size_bytes
        self._sent = self._acknowledged = 0
        self._answered = False
        self._heard_at = self._retry_at = now

    @property
    def delivered(self) -> bool:
        """Whether the follower has all files, so that they need not be kept while it installs them."""
        return self._acknowledged == self._size

    def receive(self, reply: SnapshotReply, now: float) -> bool:
        """Note how far the follower is, and return whether it has come further."""
        if reply.transfer != self.offer.transfer:
            return False
        before = self._acknowledged
        if reply.offset is None:
            self.ended = True
        elif reply.offset > self._acknowledged:
            self._acknowledged, self._retry_at = reply.offset, now + self._timeout
        elif not self._answered:  # it may have been restarted; if the reply is only late, the next one corrects this
            self._acknowledged = reply.offset
        self._heard_at, self._answered = now, True
        return self._acknowledged > before

    def work(self, now: float) -> bool:
        """Send a piece if the window has room, and return whether it had. Raises OMSRuntimeException."""
        if now > self._heard_at + PATIENCE * self._timeout:
            self.ended = True
        elif now >= self._retry_at:
            self._sent, self._answered, self._retry_at = 0, False, now + self._timeout
            self._send(self._peer, self.offer)
        elif self._answered:
            offset = max(self._sent, self._acknowledged)
            if offset < min(self._size, self._acknowledged + WINDOW_PIECES * PIECE_BYTES):
                piece = self.source.read(offset, PIECE_BYTES)
                self._sent = offset + len(piece.data)
                self._send(self._peer, SnapshotPiece(self.offer.transfer, piece))
                return True
        return False


class SnapshotReceiver:
    """The follower's side, for one transfer at a time. `accepts` tells whether an offer may replace the log."""

    def __init__(
        self, disk: Disk, directory: str, accepts: Callable[[str, SnapshotOffer], bool], send: Send, timeout: float
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._accepts = accepts
        self._send = send
        self._timeout = timeout
        self.inbox: deque[tuple[str, SnapshotOffer | SnapshotPiece]] = deque(maxlen=128)
        self.current: tuple[str, SnapshotOffer, Download] | None = None
        """Sender, offer and files of the transfer in progress."""
        self.problem: str | None = None
        """Why the last transfer failed."""
        self.too_large: tuple[str, SnapshotOffer] | None = None
        """The sender and the offer for which the disk has last had no room."""
        self._heard_at = 0.0

    @property
    def complete(self) -> bool:
        """Whether all files have arrived. They stay until `end`."""
        return self.current is not None and self.current[2].complete

    def work(self, now: float) -> bool:
        """Handle one message, and return whether there was one."""
        if not self.inbox:
            if now > self._heard_at + PATIENCE * self._timeout and not self.complete:
                self.problem = None
                self.end()
            return False
        sender, message = self.inbox.popleft()
        self._heard_at = now
        try:
            offset = self._handle(sender, message)
        except OMSRuntimeException as failure:
            if self.problem is None:
                _log.warning("cannot receive the snapshot of node %s: %s", sender, failure)
            self.problem, offset = str(failure), None
            if failure.kind == ErrorKind.DISK_FULL and isinstance(message, SnapshotOffer):
                self.too_large = sender, message
            if self.current is not None and (index := self.current[2].damaged_index) is not None:
                self._send(sender, Damaged(index))
            self.end()
        self._send(sender, SnapshotReply(message.transfer, offset))
        return True

    def _handle(self, sender: str, message: SnapshotOffer | SnapshotPiece) -> int | None:
        if self.current is None or self.current[1].transfer != message.transfer:
            if isinstance(message, SnapshotPiece) or self.complete or not self._accepts(sender, message):
                return None
            self.end()
            self.current = sender, message, Download(self._disk, self._directory, message.files)
        download = self.current[2]
        if isinstance(message, SnapshotPiece) and not download.complete:
            download.write(message.piece)
        return download.offset

    def end(self, *, discard: bool = True) -> None:
        """End the current transfer and tell its sender."""
        if self.current is not None:
            (sender, offer, download), self.current = self.current, None
            if discard:
                download.discard()
            self._send(sender, SnapshotReply(offer.transfer, None))
