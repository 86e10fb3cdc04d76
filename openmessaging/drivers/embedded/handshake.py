"""Mutual challenge-response authentication for a store's loopback TCP endpoint.

The client sends 32 random bytes. The owner replies with their HMAC and its own 32-byte challenge, which the client
answers in turn. The secret is never sent, so a process that takes over a dead owner's port learns nothing.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
import socket

_BYTES = 32
_OWNER, _CLIENT = b"holder", b"guest"
"""Role labels in the HMAC. They are part of the protocol."""


async def authenticate_as_client(connection: socket.socket, secret: str) -> None:
    """Run the client side of the handshake. Raises ConnectionError."""
    loop = asyncio.get_running_loop()
    challenge = secrets.token_bytes(_BYTES)
    await loop.sock_sendall(connection, challenge)
    answer = await _read(loop, connection, 2 * _BYTES)
    await loop.sock_sendall(connection, _client_proof(secret, challenge, answer))


def authenticate_blocking(connection: socket.socket, secret: str) -> None:
    """Run the client side of the handshake on a blocking socket. Raises OSError."""
    challenge = secrets.token_bytes(_BYTES)
    connection.sendall(challenge)
    with connection.makefile("rb") as stream:  # It cannot read too far, since the owner now waits for the proof.
        answer = stream.read(2 * _BYTES)
    connection.sendall(_client_proof(secret, challenge, answer))


def _client_proof(secret: str, challenge: bytes, answer: bytes) -> bytes:
    """Check the owner's answer to the client's challenge, and return the answer to the owner's."""
    if not hmac.compare_digest(answer[:_BYTES], _hmac(secret, _OWNER, challenge)):
        raise ConnectionRefusedError("the listening process is not the owner of the store")
    return _hmac(secret, _CLIENT, answer[_BYTES:])


async def authenticate_as_owner(connection: socket.socket, secret: str) -> None:
    """Run the owner side of the handshake. Raises ConnectionError."""
    loop = asyncio.get_running_loop()
    challenge = secrets.token_bytes(_BYTES)
    theirs = await _read(loop, connection, _BYTES)
    await loop.sock_sendall(connection, _hmac(secret, _OWNER, theirs) + challenge)
    if not hmac.compare_digest(await _read(loop, connection, _BYTES), _hmac(secret, _CLIENT, challenge)):
        raise ConnectionRefusedError("the client does not know the secret of the store")


def _hmac(secret: str, role: bytes, challenge: bytes) -> bytes:
    return hmac.digest(secret.encode(), role + challenge, "sha256")


async def _read(loop: asyncio.AbstractEventLoop, connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = await loop.sock_recv(connection, size - len(data))
        if not more:
            raise ConnectionResetError("the peer closed the connection")
        data += more
    return data
