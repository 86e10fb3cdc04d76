"""How a request and its response are wrapped between a follower and its leader.

A follower posts to `PATH`. The client's request line, headers, address and certificate are in one signed header, so a
server that is not that leader finds no request to run. The response's headers come back in a header of the same name.
"""

from __future__ import annotations

import base64
import hmac
from typing import Any

import msgspec

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.server.http.problem import HttpError
from openmessaging.wire.bodies import ClusterView

PATH = "/v1/forwarded"
HEADER = "x-oms-forwarded"
MISDIRECTED = 421
"""The status with which a node says that it has not run a forwarded request, since it is not the leader meant."""


class Addressee(msgspec.Struct, array_like=True, frozen=True):
    """The leader of one term of one cluster."""

    cluster: str
    cluster_id: str
    term: int
    node: str | None

    @classmethod
    def of(cls, view: ClusterView) -> Addressee:
        """Return the leader in a node's view."""
        return cls(view.name, view.id, view.term, view.leader)


class Envelope(msgspec.Struct, array_like=True, frozen=True):
    """A client's request without its body. The fields are those of `Request`."""

    to: Addressee
    method: str
    target: str
    headers: dict[str, str]
    client: str
    scheme: str
    peer: dict[str, Any] | None


def seal(secret: bytes, envelope: Envelope) -> str:
    """Encode and sign an envelope with the cluster's secret."""
    text = base64.b64encode(msgspec.msgpack.encode(envelope)).decode()
    return f"{_signature(secret, text)}.{text}"


def unseal(secret: bytes, sealed: str) -> Envelope:
    """Decode an envelope. Raises OMSSecurityException (`Code.FORBIDDEN`) unless it was signed with this secret."""
    signature, _, text = sealed.partition(".")
    if not hmac.compare_digest(signature.encode(), _signature(secret, text).encode()):
        raise not_from_a_node()
    try:
        return msgspec.msgpack.decode(base64.b64decode(text), type=Envelope)
    except (ValueError, msgspec.DecodeError, RecursionError) as cause:
        raise not_from_a_node() from cause


def _signature(secret: bytes, text: str) -> str:
    return hmac.digest(secret, b"forwarded request " + text.encode(), "sha256").hex()


def pack_headers(headers: list[tuple[str, str]]) -> str:
    """Encode a response's headers, which keeps their bytes and frees them from an HTTP client's limits."""
    return base64.b64encode(msgspec.msgpack.encode(headers)).decode()


def unpack_headers(packed: str) -> list[tuple[str, str]]:
    """Undo `pack_headers`."""
    return msgspec.msgpack.decode(base64.b64decode(packed), type=list[tuple[str, str]])


def not_from_a_node() -> OMSRuntimeException:
    """Build the error for a request to `PATH` that no node of this server's cluster has signed."""
    return error(
        Code.FORBIDDEN, "this request is not from a node of this server's cluster", next_step="See /v1/openapi.json"
    )


def misdirected() -> HttpError:
    """Build the answer to a forwarded request that this node does not run."""
    return HttpError(
        MISDIRECTED, Code.SERVICE_NOT_AVAILABLE, "this node does not serve that term", kind=ErrorKind.NOT_LEADER
    )
