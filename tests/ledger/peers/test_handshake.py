import hmac
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec
import pytest

from openmessaging.ledger.peers import handshake
from openmessaging.ledger.peers.frames import PeerError, encode_frame

OWN = handshake.Identity("orders", "a", "a:1", b"secret", timeout=300)
HELLO = {"type": "hello", "cluster": "orders", "sender": "b", "receiver": "a", "address": "b:1", "channel": 0}


class Peer:
    """The other side, written from the specification."""

    def __init__(self, connection: socket.socket, theirs: socket.socket, pool: ThreadPoolExecutor) -> None:
        self.connection = connection
        self.run = lambda side, *arguments: pool.submit(side, theirs, OWN, *arguments)
        self.transcript = b""

    def write(self, **fields: Any) -> None:
        payload = msgspec.msgpack.encode(fields)
        self.transcript += payload
        self.connection.sendall(*encode_frame([payload]))

    def read(self) -> dict[str, Any]:
        header = self.connection.recv(8, socket.MSG_WAITALL)
        payload = self.connection.recv(int.from_bytes(header[:4]), socket.MSG_WAITALL)
        self.transcript += payload
        return msgspec.msgpack.decode(payload)


@pytest.fixture
def peer() -> Iterator[Peer]:
    ours, theirs = socket.socketpair()
    with theirs, ThreadPoolExecutor(1) as pool, ours:
        yield Peer(ours, theirs, pool)


def test_a_later_release_is_admitted_with_the_common_version(peer: Peer) -> None:
    admitted = peer.run(handshake.admit)
    peer.write(**HELLO, versions=[1, 2], nonce=bytes(16), novelty=True)
    assert peer.read()["version"] == 1
    transcript = peer.transcript
    peer.write(type="proof", mac=hmac.digest(b"secret", b"dial" + transcript, "sha256"))
    assert peer.read()["mac"] == hmac.digest(b"secret", b"accept" + transcript, "sha256")
    assert admitted.result().sender == "b"


def test_without_a_common_version_the_peer_is_told(peer: Peer) -> None:
    admitted = peer.run(handshake.admit)
    peer.write(**HELLO, versions=[2], nonce=bytes(16))
    assert "one release at a time" in peer.read()["reason"]
    assert isinstance(admitted.exception(), PeerError)


def test_the_accepting_side_must_know_the_secret_too(peer: Peer) -> None:
    introduced = peer.run(handshake.introduce, "b", 0)
    peer.read()
    peer.write(type="challenge", version=1, nonce=bytes(16))
    peer.write(**peer.read())
    assert "secrets differ" in str(introduced.exception())
