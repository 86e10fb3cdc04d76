"""DescribeAcls: says that there are no ACLs, which tools such as MirrorMaker must be told to go on."""

from __future__ import annotations

from openmessaging.model.kafka.errors import Error
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client


async def handle(_: Client, __: m.DescribeAclsRequest) -> m.DescribeAclsResponse:
    """Refuse as a broker without an authorizer does."""
    return m.DescribeAclsResponse(0, Error.SECURITY_DISABLED, "this server has no ACLs: see `oms user grant`")
