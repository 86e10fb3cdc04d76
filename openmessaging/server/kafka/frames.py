"""The frames of requests and responses.

A frame is its length, then a header (request key, version, correlation id, client id), then the request. The protocol
has no answer to a frame that cannot be read, so the connection is closed.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from openmessaging.server.kafka import messages
from openmessaging.server.kafka.codec import Api, Message, Parts, Reader, encode
from openmessaging.server.kafka.refusals import Hangup

_HEADER = struct.Struct(">hhih")
_ANSWER = struct.Struct(">ii")
_APIS = {api.key: api for api in messages.APIS}


class Request(NamedTuple):
    """A decoded request with its header."""

    api: Api
    version: int
    correlation_id: int
    client_id: str
    body: Message | None
    """None for an ApiVersions request of an unknown version, which is answered in version 0."""

    def answer(self, response: Message) -> Parts:
        """The frame of its response."""
        flexible = self.version >= self.api.flexible_since
        tags = b"\0" if flexible and self.api.request is not messages.ApiVersionsRequest else b""
        parts = encode(response, self.version, flexible)
        return [_ANSWER.pack(4 + len(tags) + sum(map(len, parts)), self.correlation_id), tags, *parts]


def parse(frame: bytes) -> Request:
    """Decode a frame without its length. Raises Hangup."""
    if len(frame) < _HEADER.size:
        raise Hangup("it sent a request without a header")
    key, version, correlation_id, id_bytes = _HEADER.unpack_from(frame)
    api = _APIS.get(key)
    if api is None or not api.oldest <= version <= api.newest:
        if api is not None and api.request is messages.ApiVersionsRequest:
            return Request(api, 0, correlation_id, "", None)
        name = f"the request {key}" if api is None else api.request.__name__
        raise Hangup(f"{name} is not served in version {version}. Let it ask for the versions, or upgrade it")
    reader, flexible = Reader(frame, _HEADER.size), version >= api.flexible_since
    try:
        client_id = reader.take(max(id_bytes, 0))[:255].decode(errors="replace")
        if flexible:
            reader.skip_tags()
        return Request(api, version, correlation_id, client_id, reader.message(api.request, version, flexible))
    except ValueError as cause:
        raise Hangup(f"its {api.request.__name__} cannot be read: {cause}") from cause
