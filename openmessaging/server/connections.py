"""Tells an admin who holds a node's connections."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, cast

from openmessaging.wire.connections import ConnectionHolder

if TYPE_CHECKING:
    from openmessaging.endpoint.native.state import ClientInfo
    from openmessaging.server.host import Host
    from openmessaging.server.http.listener import HttpListener
    from openmessaging.server.kafka.listener import KafkaListener

_MOST = 1_000


def holders(node: Host) -> list[ConnectionHolder]:
    """Count the connections of all listeners by their holders, and return the largest counts first."""
    counts = Counter(_holder("native", each) for each in node.server.clients())
    if kafka := cast("KafkaListener | None", node.listener("kafka")):
        counts.update(_holder("kafka", each.info()) for each in kafka.open)
    if http := cast("HttpListener | None", node.listener("http")):
        counts.update(("http", user, host, "") for user, host in http.users_and_hosts())

    return [ConnectionHolder(*holder, count) for holder, count in counts.most_common(_MOST)]


def _holder(protocol: str, info: ClientInfo) -> tuple[str, str, str, str]:
    host = info.address.rpartition(":")[0].strip("[]")
    return protocol, info.user, host, info.client
