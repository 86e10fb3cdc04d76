"""The start of a peer connection: both sides agree on a version and prove that they know the cluster's secret."""

from __future__ import annotations

import hmac
import secrets
import socket
import time
from collections.abc import Callable
from ssl import SSLContext
from typing import NoReturn

import msgspec

from openmessaging.ledger.peers.frames import FrameReader, PeerError, encode_frame

PeerTls = tuple[SSLContext, SSLContext | Callable[[], SSLContext]]
"""The contexts for accepting and for dialling. A function is called for each connection, so authorities can change."""
VERSIONS = (1,)
_MAX_FRAME_BYTES = 4096
_OTHER_SECRET = "the secrets differ; give all nodes the same one"  # noqa: S105 - a message


class Identity(msgspec.Struct, frozen=True):
    """Who a node is to its peers, and how it proves that."""

    cluster: str
    node: str
    address: str
    secret: bytes = b""
    tls: PeerTls | None = None
    timeout: float = 3.0
    """Seconds for each step of a handshake."""

    def __repr__(self) -> str:
        return f"<node {self.node} of {self.cluster}>"  # without the secret


class Hello(msgspec.Struct, tag="hello"):
    """The dialling node's first frame."""

    versions: tuple[int, ...]
    cluster: str
    sender: str
    receiver: str
    address: str
    channel: int
    nonce: bytes


class Challenge(msgspec.Struct, tag="challenge"):
    """The accepting node's answer: the highest version that both speak."""

    version: int
    nonce: bytes
    checks: bool = False
    """Whether it answers link checks."""


class Proof(msgspec.Struct, tag="proof"):
    """An HMAC over both nonces. The dialling node's comes first, so that a stranger gets nothing to guess from."""

    mac: bytes


class Refusal(msgspec.Struct, tag="refusal"):
    """Why the accepting node closes the connection."""

    reason: str


_decode = msgspec.msgpack.Decoder(Hello | Challenge | Proof | Refusal).decode


def introduce(connection: socket.socket, own: Identity, receiver: str, channel: int) -> Challenge:
    """The dialling side; returns what the peer has said about itself. Raises OSError."""
    nonce = secrets.token_bytes(16)
    sent = _write(connection, Hello(VERSIONS, own.cluster, own.node, receiver, own.address, channel, nonce))
    challenge, received = _read(connection, Challenge, own.timeout)
    if challenge.version not in VERSIONS:
        raise PeerError(f"it chose version {challenge.version}, which was not offered")
    _write(connection, Proof(_mac(own, b"dial", sent + received)))
    proof, _ = _read(connection, Proof, own.timeout)
    if not hmac.compare_digest(proof.mac, _mac(own, b"accept", sent + received)):
        raise PeerError(_OTHER_SECRET)
    return challenge


def admit(connection: socket.socket, own: Identity) -> Hello:
    """The accepting side; returns who has dialled. Raises OSError."""
    hello, received = _read(connection, Hello, own.timeout)
    common = set(hello.versions) & set(VERSIONS)
    if not common:
        versions = f"{list(hello.versions)} and {list(VERSIONS)}"
        _refuse(connection, f"the protocol versions {versions} have none in common; upgrade one release at a time")
    sent = _write(connection, Challenge(max(common), secrets.token_bytes(16), checks=True))
    proof, _ = _read(connection, Proof, own.timeout)
    if not hmac.compare_digest(proof.mac, _mac(own, b"dial", received + sent)):
        _refuse(connection, _OTHER_SECRET)
    if (hello.cluster, hello.receiver) != (own.cluster, own.node):
        found, wanted = f"node {own.node} of {own.cluster!r}", f"node {hello.receiver} of {hello.cluster!r}"
        _refuse(connection, f"the address leads to {found}, not to {wanted}; check names and addresses")
    _write(connection, Proof(_mac(own, b"accept", received + sent)))
    return hello


def _mac(own: Identity, side: bytes, transcript: bytes) -> bytes:
    return hmac.digest(own.secret, side + transcript, "sha256")


def _refuse(connection: socket.socket, reason: str) -> NoReturn:
    _write(connection, Refusal(reason))
    raise PeerError(reason)


def _write(connection: socket.socket, step: msgspec.Struct) -> bytes:
    payload = msgspec.msgpack.encode(step)
    connection.sendall(b"".join(encode_frame([payload])))
    return payload


def _read[Step: (Hello, Challenge, Proof)](
    connection: socket.socket, expected: type[Step], timeout: float
) -> tuple[Step, bytes]:
    reader = FrameReader(_MAX_FRAME_BYTES)
    deadline = time.monotonic() + timeout
    while not (payloads := reader.feed(connection.recv(reader.missing))):
        if time.monotonic() > deadline:
            raise TimeoutError("timed out")
    try:
        step = _decode(payloads[0])
    except (msgspec.DecodeError, UnicodeError, RecursionError) as failure:
        raise PeerError("this is not the peer protocol; check the port") from failure
    if isinstance(step, Refusal):
        raise PeerError(step.reason)
    if not isinstance(step, expected):
        raise PeerError(f"expected {expected.__name__}, got {type(step).__name__}")
    return step, payloads[0]
