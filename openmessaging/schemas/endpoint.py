"""JSON requests to a registry's URL, with the credentials, TLS settings and proxies of the HTTP driver."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

import msgspec

from openmessaging.drivers.http.factory import proxy_for
from openmessaging.drivers.oms.binding import Address, Binding
from openmessaging.model.access_point import operation_timeout
from openmessaging.model.errors import Code, error
from openmessaging.transport.credentials import bearer, check_cleartext, key_of, tls_source
from openmessaging.wire.bodies import ClusterView
from openmessaging.wire.cluster import ClusterStatus

_WHO = "/v1/cluster"


class Answer(NamedTuple):
    """An HTTP response."""

    status: int
    media_type: str
    document: Any
    """None if the body is not JSON."""


class _Host(NamedTuple):
    address: Address
    url: str
    proxy: str | None


_Send = Callable[[_Host, str, str, bytes | None], Awaitable[Answer]]
"""Sends a method, a path and a body to a host. Raises aiohttp's errors."""


class Endpoint:
    """A URL, `http[s]://[account@]host[:port][,host[:port]…][/path]`, to which documents of one media type are sent.

    Of several hosts, which are the nodes of one registry, it uses one that answers and is no stranger to the others.
    """

    def __init__(self, url: str, attributes: Mapping[str, Any], media_type: str) -> None:
        invalid = error(
            Code.ACCESS_POINT_URL_ILLEGAL,
            "the registry's URL is invalid",
            next_step="Write http[s]://[account[:password]@]host[:port][,host[:port]][/path]",
        )
        try:
            parts = urlsplit(url)
            places = parts.netloc.rpartition("@")[2].split(",")
            hosts = [urlsplit(f"//{place}") for place in places]
            if parts.scheme not in ("http", "https") or parts.query:
                raise invalid
            if not all(each.hostname and each.port != 0 for each in hosts):
                raise invalid
        except ValueError:
            raise invalid from None
        scheme, path, names = parts.scheme, parts.path.rstrip("/"), [each.hostname or "" for each in hosts]
        self.url = f"{scheme}://{','.join(places)}{path}"
        default_port = 443 if scheme == "https" else 80
        self._hosts = [
            _Host((name, host.port or default_port), f"{scheme}://{host.netloc}{path}", proxy_for(scheme, name))
            for host, name in zip(hosts, names, strict=True)
        ]
        """The one that has answered last comes first."""
        self._binding = Binding([each.address for each in self._hosts])
        self._surveyed = False
        if parts.password:
            attributes = {**attributes, "ACCOUNT_KEY": unquote(parts.password)}
        self._tls = tls_source(attributes, always=True) if scheme == "https" else None
        check_cleartext(names, self._tls, attributes, strict=True)
        self._account = unquote(parts.username or "") or attributes.get("ACCOUNT_ID")
        self._key = key_of(attributes)
        self._timeout = operation_timeout(attributes)
        self._media_type = media_type

    @property
    def authorization(self) -> str:
        """The value of the Authorization header; empty without credentials."""
        key = self._key()
        if self._account:
            return f"Basic {b64encode(f'{self._account}:{key}'.encode()).decode()}"
        return bearer(key)

    async def request(self, method: str, path: str, body: object = None, *, anonymous: bool = False) -> Answer:
        """Send a request.

        Raises OMSRuntimeException (`Code.SERVICE_NOT_AVAILABLE` or `Code.REQUEST_TIMEOUT`) if there is no response.
        """
        try:
            import aiohttp
        except ImportError as cause:
            step = 'Install it: pip install "openmessaging[http]"'
            raise error(
                Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{self.url}: {cause.name} is not installed", next_step=step
            ) from cause
        headers = {"accept": self._media_type, "content-type": self._media_type, "user-agent": "openmessaging"}
        if not anonymous and (authorization := self.authorization):
            headers["authorization"] = authorization
        data = None if body is None else msgspec.json.encode(body)
        step = "Check the URL, and that the server runs with HTTP"

        async def send(host: _Host, method: str, path: str, data: bytes | None) -> Answer:
            tls = self._tls() if self._tls else True
            fields = headers | {"accept": "application/json"} if path == _WHO else headers
            async with session.request(
                method, host.url + path, data=data, headers=fields, ssl=tls, proxy=host.proxy, allow_redirects=False
            ) as response:
                content = await response.read()
            try:
                return Answer(response.status, response.content_type, msgspec.json.decode(content))
            except msgspec.DecodeError, UnicodeError:
                return Answer(response.status, response.content_type, None)

        try:
            # Requests are rare, so no connection is kept between them.
            async with (
                asyncio.timeout(self._timeout),
                aiohttp.ClientSession(timeout=aiohttp.ClientTimeout()) as session,
            ):
                if len(self._hosts) == 1:
                    return await send(self._hosts[0], method, path, data)
                return await self._at_any_host(send, method, path, data)
        except TimeoutError as cause:
            raise error(
                Code.REQUEST_TIMEOUT, f"no answer from {self.url} in {self._timeout:g} s", next_step=step
            ) from cause
        except (aiohttp.ClientError, ConnectionError) as cause:
            raise error(
                Code.SERVICE_NOT_AVAILABLE, f"the registry at {self.url} cannot be reached: {cause}", next_step=step
            ) from cause

    async def _at_any_host(self, send: _Send, method: str, path: str, data: bytes | None) -> Answer:
        """Try the hosts in turn. A request goes to a second one only if the first has no leader to run it."""
        problems: dict[_Host, str | Answer | None] = {}
        if not self._surveyed:
            found = await asyncio.gather(*(self._ask_who(send, each) for each in self._hosts))
            problems, self._surveyed = dict(zip(self._hosts, found, strict=True)), self._binding.clustered
        # A host that refuses the credentials may be a node, and one that takes any a stranger.
        denied = not self._binding.clustered and any(isinstance(each, Answer) for each in problems.values())
        for host in () if denied else list(self._hosts):
            if host not in problems:
                problems[host] = await self._ask_who(send, host)
            problems[host] = problems[host] or self._binding.objection(host.address)
            if problems[host] is None:
                answer = await send(host, method, path, data)
                if answer.status not in (307, 503):
                    self._binding.bind(host.address)
                    self._hosts.sort(key=lambda each: each != host)
                    return answer
                problems[host] = answer
        for problem in problems.values():
            if isinstance(problem, Answer):
                return problem
        raise ConnectionError("; ".join(f"{host.url}: {problem}" for host, problem in problems.items()))

    async def _ask_who(self, send: _Send, host: _Host) -> str | Answer | None:
        """Learn which cluster a host is a node of, if any. Returns its refusal, or why it has not answered."""
        import aiohttp

        try:
            async with asyncio.timeout(self._timeout / (len(self._hosts) + 1)):
                answer = await send(host, "GET", _WHO, None)
        except (aiohttp.ClientError, TimeoutError) as cause:
            self._binding.silent(host.address)
            return str(cause) or "no answer"
        self._binding.hear(host.address, _view(answer))
        return answer if answer.status == 401 and answer.media_type == "application/problem+json" else None


def _view(answer: Answer) -> ClusterView | None:
    """Return a node's view of its cluster; None for a single server, or another kind of registry."""
    try:
        status = msgspec.convert(answer.document, ClusterStatus)
    except msgspec.ValidationError:
        return None
    urls = {each.node: urlsplit(each.http) for each in status.members if each.http}
    nodes = {node: (url.hostname or "", url.port or 0) for node, url in urls.items()}
    return ClusterView(status.cluster, status.term, status.serving, status.leader, nodes, status.cluster_id)
