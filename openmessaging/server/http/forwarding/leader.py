"""The leader's side: it unwraps a follower's request, and serves it as if the client had come itself."""

from __future__ import annotations

from openmessaging.server.http.forwarding import envelope
from openmessaging.server.http.protocol.request import Request, Response
from openmessaging.server.http.protocol.router import Route


def unwrapped(outer: Request) -> Request:
    """Return the client's request.

    Raises OMSSecurityException (`Code.FORBIDDEN`), or HttpError 421 if it is for another leader.
    """
    node = outer.app.node
    if node.cluster is None:
        raise envelope.not_from_a_node()
    secret, leadership = outer.app.listener.secret, node.cluster.leadership
    found = envelope.unseal(secret, outer.headers.get(envelope.HEADER, ""))
    if found.to != envelope.Addressee.of(leadership.view(http=True)) or leadership.other_leader:
        raise envelope.misdirected()
    # Without a secret, any local program can sign. That matters once users have been added to the running node.
    origin = found if secret or not node.security.active else outer
    request = Request(found.method, found.target, found.headers, outer.body, origin.client, origin.scheme, origin.peer)
    request.forwarded = True
    request.seat = outer.seat
    return request


async def serve(outer: Request) -> Response:
    """POST /v1/forwarded"""
    response = await outer.app.respond(unwrapped(outer))
    if response.status != envelope.MISDIRECTED:
        response.headers = [(envelope.HEADER, envelope.pack_headers(response.headers))]
    return response


ROUTES = [
    Route(
        method="POST", path=envelope.PATH, handler=serve, summary="A request that a follower passes on", public=True,
        any_node=True, hidden=True,
    ),
]  # fmt: skip
