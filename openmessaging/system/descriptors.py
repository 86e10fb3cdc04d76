"""Lists and replaces the open descriptors of this process, whichever library has opened them. POSIX only."""

from __future__ import annotations

import os
import socket
import stat
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

if sys.platform != "win32":
    import fcntl

_LISTING = "/proc/self/fd"
_MAX_PROBED = 65536
"""How many descriptor numbers are tried where the system does not list them."""
_SQLITE_HEADER = b"SQLite format 3\0"


@dataclass(frozen=True)
class Descriptor:
    """An open descriptor. It differs from a later one that has the same number but is for something else."""

    number: int
    inode: tuple[int, int]
    file_type: int

    @classmethod
    def of(cls, number: int) -> Descriptor:
        """Look up a descriptor. Raises OSError if it is not open."""
        status = os.fstat(number)
        return cls(number, (status.st_dev, status.st_ino), stat.S_IFMT(status.st_mode))

    def is_open(self) -> bool:
        """Whether the number still stands for the same file or socket."""
        try:
            return Descriptor.of(self.number) == self
        except OSError:
            return False

    def path(self) -> str:
        """The path of a file, or the descriptor's number where the system does not tell."""
        try:
            return os.readlink(f"{_LISTING}/{self.number}")
        except OSError:
            return f"at descriptor {self.number}"


@dataclass(frozen=True)
class StreamSocket:
    """The addresses of a TCP or Unix stream socket. `peer` is None unless it is connected."""

    local: Any
    peer: Any
    is_listening: bool

    @property
    def is_pair(self) -> bool:
        """Whether `socketpair` has made it."""
        return not self.local and self.peer is not None and not self.peer

    def has_accepted(self, other: StreamSocket) -> bool:
        """Whether this socket listens at the port or path of another."""
        if not self.is_listening:
            return False
        if isinstance(self.local, tuple) and isinstance(other.local, tuple):
            return bool(self.local[1] == other.local[1])
        return bool(self.local == other.local)


def open_descriptors() -> list[Descriptor]:
    """List the open descriptors, except for the standard streams and their duplicates."""
    try:
        numbers = [int(name) for name in os.listdir(_LISTING)]
    except OSError:
        numbers = list(range(_MAX_PROBED))

    found = []
    for number in numbers:
        with suppress(OSError):
            found.append(Descriptor.of(number))

    standard = {each.inode for each in found if each.number <= 2}
    return [each for each in found if each.inode not in standard]


def stream_sockets(descriptors: list[Descriptor]) -> dict[Descriptor, StreamSocket]:
    """Describe those of the descriptors that are stream sockets."""
    found = {}
    for descriptor in descriptors:
        with suppress(OSError):  # Another thread has closed it.
            if descriptor.file_type == stat.S_IFSOCK and (stream := _stream_socket(descriptor.number)):
                found[descriptor] = stream
    return found


def _stream_socket(number: int) -> StreamSocket | None:
    # Unless it is told that the socket is non-blocking, Python makes it so when the program has a default timeout.
    borrowed = socket.socket(type=socket.SOCK_STREAM | getattr(socket, "SOCK_NONBLOCK", 0), fileno=number)
    try:
        if borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) not in (socket.SOCK_STREAM, socket.SOCK_SEQPACKET):
            return None

        peer = None
        with suppress(OSError):
            peer = borrowed.getpeername()

        is_listening = bool(borrowed.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))
        return StreamSocket(borrowed.getsockname(), peer, is_listening)
    finally:
        borrowed.detach()


def is_sqlite(descriptor: Descriptor, *, may_be_empty: bool) -> bool:
    """Whether a descriptor is for an SQLite database that can be written.

    A database has no header until its first table. With `may_be_empty`, a file counts if it is opened as SQLite does.
    """
    if descriptor.file_type != stat.S_IFREG:
        return False

    try:
        flags = fcntl.fcntl(descriptor.number, fcntl.F_GETFL)
        if flags & os.O_ACCMODE != os.O_RDWR:
            return False

        # Opening the file and closing it again would release this process's locks on it.
        header = os.pread(descriptor.number, len(_SQLITE_HEADER), 0)
        if header:
            return header == _SQLITE_HEADER

        has_name = os.fstat(descriptor.number).st_nlink > 0
        return may_be_empty and has_name and bool(flags & os.O_NOFOLLOW)
    except OSError:
        return False


def disconnect(descriptor: Descriptor) -> None:
    """Make a connection look closed by its peer, in this process only.

    The number stays taken, so that the connection's owner cannot write to, or close, something that is opened later.
    """
    if not descriptor.is_open():
        return

    dead, peer = socket.socketpair()
    with dead, peer:
        os.dup2(dead.fileno(), descriptor.number, inheritable=False)


def unshare_position(descriptor: Descriptor) -> None:
    """Give a file that is open for reading only a position of its own in this process. This needs Linux."""
    if descriptor.file_type != stat.S_IFREG or not descriptor.is_open():
        return

    number = descriptor.number
    if fcntl.fcntl(number, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY:
        return

    with suppress(OSError), open(f"{_LISTING}/{number}", "rb", buffering=0) as reopened:
        reopened.seek(os.lseek(number, 0, os.SEEK_CUR))
        os.dup2(reopened.fileno(), number, inheritable=os.get_inheritable(number))
