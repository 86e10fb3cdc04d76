"""The endpoint at which other processes reach the process that owns a store.

It is a Unix socket in the store's directory, or in a private temporary directory if the path would be too long, or
loopback TCP on systems without Unix sockets. The file DOOR holds its address. An endpoint is opened and closed only
under the store's lock, so the leftovers of a killed owner are never mistaken for a live endpoint.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import socket
import stat
import sys
import tempfile
from typing import Any

import msgspec

from openmessaging.system import ownership
from openmessaging.system.fork import keep_private

ADDRESS_FILE, SOCKET = "DOOR", "SOCKET"
LONGEST_PATH = 103
"""The socket path length, in bytes, that every system supports."""
TRANSPORT = "unix" if hasattr(socket, "AF_UNIX") and sys.platform != "win32" else "tcp"
BACKLOG = 128
_TEMPORARY = "openmessaging-"


_TOKEN = secrets.token_hex(4)


def client_name() -> str:
    """Return this process's globally unique client name."""
    return f"{socket.gethostname()}:{os.getpid()}:{_TOKEN}"


class Address(msgspec.Struct, frozen=True):
    """The owner's address and the options it opened the store with."""

    options: dict[str, Any] = {}
    unix: str = ""
    """Socket path, relative to the store's directory or absolute; empty for TCP."""
    port: int = 0
    """The TCP port on 127.0.0.1."""
    secret: str = ""
    """The shared secret for TCP, which any local user can connect to."""

    @property
    def family(self) -> int:
        """The address family of the socket."""
        return socket.AF_UNIX if self.unix else socket.AF_INET

    def socket_path(self, directory: str) -> str:
        """The path of the socket."""
        return os.path.join(directory, self.unix)


class Endpoint:
    """A listening socket with its address file."""

    def __init__(self, directory: str, listener: socket.socket, address: Address) -> None:
        self._directory = directory
        self.listener = listener
        self.address = address
        listener.setblocking(False)
        keep_private(listener)

    def close(self) -> None:
        """Stop listening and remove the files. Requires the store's lock."""
        self.listener.close()
        _clear(self._directory)


def open_endpoint(directory: str, options: dict[str, Any]) -> Endpoint:
    """Open a store's endpoint. Requires the store's lock. Raises OSError."""
    _clear(directory)
    listener, address = _listen_unix(directory) if TRANSPORT == "unix" else _listen_tcp()
    address = msgspec.structs.replace(address, options=options)
    try:
        _write(os.path.join(directory, ADDRESS_FILE), msgspec.json.encode(address))
    except OSError:
        listener.close()
        raise
    return Endpoint(directory, listener, address)


def read_endpoint(directory: str) -> Address | None:
    """Read the address file, or return None. The address may be stale."""
    try:
        with open(os.path.join(directory, ADDRESS_FILE), "rb") as file:
            return msgspec.json.decode(file.read(), type=Address)
    except OSError, msgspec.DecodeError:
        return None


def _listen_unix(directory: str) -> tuple[socket.socket, Address]:
    path = os.path.join(directory, SOCKET)
    if len(os.fsencode(path)) <= LONGEST_PATH:
        with contextlib.suppress(OSError):  # a file system without sockets
            return _bind(path, directory), Address(unix=SOCKET)
    made = tempfile.mkdtemp(prefix=_TEMPORARY)
    path = os.path.join(made, SOCKET)
    try:
        ownership.hand_over(made, directory, stat.S_IFDIR, 0o700)
        return _bind(path, directory), Address(unix=path)
    except OSError:
        shutil.rmtree(made, ignore_errors=True)
        raise


def _bind(path: str, directory: str) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.bind(path)
        ownership.hand_over(path, directory, stat.S_IFSOCK, 0o600)  # before listen(), so no other user can connect
        listener.listen(BACKLOG)
    except BaseException:
        listener.close()
        with contextlib.suppress(OSError):
            ownership.remove(path)
        raise
    return listener


def _listen_tcp() -> tuple[socket.socket, Address]:
    listener = socket.socket()
    try:
        listener.bind(("127.0.0.1", 0))
        listener.listen(BACKLOG)
    except BaseException:
        listener.close()
        raise
    return listener, Address(port=listener.getsockname()[1], secret=secrets.token_hex(32))


def _write(path: str, text: bytes) -> None:
    """Write a file atomically, accessible only to the store's user."""
    fresh = f"{path}.tmp"
    with contextlib.suppress(FileNotFoundError):
        ownership.remove(fresh)
    with open(fresh, "xb", opener=ownership.open_file) as file:
        file.write(text)
    ownership.replace(fresh, path)


def _clear(directory: str) -> None:
    """Remove the files of an endpoint that is no longer served."""
    left = read_endpoint(directory)
    for name in (ADDRESS_FILE, SOCKET):
        with contextlib.suppress(OSError):
            ownership.remove(os.path.join(directory, name))
    if left is not None and os.path.isabs(left.unix):
        made, name = os.path.split(left.unix)
        if name == SOCKET and os.path.basename(made).startswith(_TEMPORARY):
            with contextlib.suppress(OSError):
                ownership.remove(left.unix)
                os.rmdir(made)
