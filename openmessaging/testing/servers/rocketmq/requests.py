"""The requests of `mqadmin`, sent without it: each start of that tool takes seconds."""

from __future__ import annotations

import base64
import hmac
import json
import socket
from collections.abc import Mapping
from typing import Any

_CLUSTER, _ROUTE, _TOPIC, _GROUP = 106, 105, 17, 200
User = tuple[str, str]
"""A name and its password."""


class Refused(OSError):
    """An error response of a name server or a broker."""


def ask(port: int, code: int, fields: Mapping[str, Any], body: object = None, user: User | None = None) -> bytes:
    """Send a request to a local name server or broker, and return the body of its response. Raises OSError."""
    texts = {name: str(value) for name, value in fields.items()}
    data = b"" if body is None else json.dumps(body).encode()
    if user is not None:
        texts["AccessKey"] = user[0]
        content = "".join(texts[name] for name in sorted(texts)).encode() + data
        texts["Signature"] = base64.b64encode(hmac.digest(user[1].encode(), content, "sha1")).decode()
    header = json.dumps({"code": code, "language": "JAVA", "version": 0, "opaque": 1, "extFields": texts}).encode()
    frame = len(header).to_bytes(4, "big") + header + data
    with socket.create_connection(("127.0.0.1", port), 30) as connection, connection.makefile("rb") as responses:
        connection.sendall(len(frame).to_bytes(4, "big") + frame)
        frame = responses.read(int.from_bytes(responses.read(4), "big"))
    if not frame:
        raise ConnectionResetError(f"port {port} closed the connection")
    end = 4 + int.from_bytes(frame[1:4], "big")
    response = json.loads(frame[4:end])
    if response["code"]:
        raise Refused(f"request {code}: {response.get('remark')}")
    return frame[end:]


def ask_cluster(port: int) -> bytes:
    """Ask a name server for its brokers."""
    return ask(port, _CLUSTER, {})


def ask_route(port: int, topic: str) -> bytes:
    """Ask a name server for the brokers of a topic; empty if it has none."""
    try:
        return ask(port, _ROUTE, {"topic": topic})
    except Refused:
        return b""


def update_topic(port: int, topic: str, kind: str, queues: int, user: User | None = None) -> None:
    """Create or change a topic on one broker."""
    numbers = {"readQueueNums": queues, "writeQueueNums": queues, "perm": 6, "topicSysFlag": 0, "order": "false"}
    names = {"topic": topic, "defaultTopic": "TBW102", "topicFilterType": "SINGLE_TAG"}
    ask(port, _TOPIC, {**names, **numbers, "attributes": f"+message.type={kind}"}, user=user)


def update_group(port: int, group: str, user: User | None = None, **settings: object) -> None:
    """Create or change a consumer group on one broker."""
    ask(port, _GROUP, {}, {"groupName": group, **settings}, user)
