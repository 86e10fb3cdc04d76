"""A client for RabbitMQ's HTTP management API, for listing queues and reading policies, which AMQP cannot do."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

import msgspec

from openmessaging.drivers.connecting import Servers
from openmessaging.model.errors import Code, bad_argument, error, unsupported
from openmessaging.system.attempts import Attempts
from openmessaging.transport.credentials import check_cleartext
from openmessaging.transport.http import HttpClient, RequestFailed, Response

TIMEOUT = 10.0
"""Seconds to wait for one node."""
POLICY_WAIT = 2.0
"""Seconds that connecting, or joining a group, waits to see a policy. Both can do without it."""
_RETRY_FOR = 2.0
"""Seconds for which a request is repeated after its first status 500."""
_EXAMPLE = "management=http://HOST:15672"
_TLS_EXAMPLE = "management=https://HOST:15671 (port 443 on managed services)"


class Management:
    """A client for one virtual host. `urls`: those of the nodes, separated by commas; None if there is no such API."""

    def __init__(self, urls: object, servers: Servers, vhost: str, attributes: Mapping[str, Any]) -> None:
        """Raises `Code.BAD_PARAMETER` for a wrong URL, and if the password would be sent in cleartext."""
        self._servers = servers
        self._vhost = vhost
        # The nodes are reached directly, as with AMQP, and one that redirects is passed over.
        self._client = HttpClient(TIMEOUT, servers.tls, max_redirects=0, uses_proxies=False)
        self._nodes = [_node(url.strip()) for url in str(urls).split(",")] if urls else []
        check_cleartext([node.hostname or "" for node in self._nodes if node.scheme == "http"], None, attributes)

    def __bool__(self) -> bool:
        return bool(self._nodes)

    def require(self, what: str) -> None:
        """Raise OMSUnsupportException if the attribute `management` is not set."""
        if not self._nodes:
            example = _TLS_EXAMPLE if self._servers.tls else _EXAMPLE
            step = f"Name RabbitMQ's management API: add ?{example} to the URL. The user needs the tag `management`"
            raise unsupported(f"{what} over AMQP alone", next_step=step)

    async def get(self, kind: str, *path: str, query: str = "") -> Any:
        """Read `/api/KIND/VHOST/PATH`; None if it is missing.

        Raises `Code.FORBIDDEN` or `Code.SERVICE_NOT_AVAILABLE`.
        """
        where = "/".join(quote(part, safe="") for part in (kind, self._vhost, *path))
        account = base64.b64encode(f"{self._servers.user}:{self._servers.key()}".encode()).decode()
        reason = ""
        for node in list(self._nodes):
            try:
                status, body, _ = await self._ask(node, f"/api/{where}?{query}", account)
                if status in (401, 403):
                    step = "Give the user the tag `management` (rabbitmqctl set_user_tags)"
                    raise error(Code.FORBIDDEN, f"{node.geturl()} refuses {self._servers.user}", next_step=step)
                if status == 200 or (status == 404 and path):
                    return msgspec.json.decode(body) if status == 200 else None
                reason = f"{node.geturl()}: status {status}"
            except (RequestFailed, msgspec.DecodeError) as cause:
                reason = f"{node.geturl()}: {cause}"
            self._nodes = [*(each for each in self._nodes if each is not node), node]
        step = "Check the attribute `management`, and that the plugin rabbitmq_management is enabled"
        raise error(Code.SERVICE_NOT_AVAILABLE, f"RabbitMQ's management API at {reason}", next_step=step)

    async def _ask(self, node: SplitResult, path: str, account: str) -> Response:
        """Ask one node, and again after status 500, which a listing can get while queues are created and deleted."""
        url = f"{node.scheme}://{node.netloc}{node.path.rstrip('/')}{path}"
        get = partial(self._client.request, "GET", url, authorization=f"Basic {account}")
        response = await asyncio.to_thread(get)
        attempts = Attempts(_RETRY_FOR, longest=1.0)
        while response.status == 500 and await attempts.pause():
            response = await asyncio.to_thread(get)
        return response


def _node(url: str) -> SplitResult:
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and parts.username is None:
            return parts
    reason = "management: must be an http or https URL without a user name or password"
    raise bad_argument(reason, next_step=f"Write {_EXAMPLE}", field="management")
