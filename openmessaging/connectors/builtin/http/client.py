"""The HTTP client of the source and the sink, which tells an outage from wrong settings and from a bad request."""

from __future__ import annotations

import asyncio
import time
from base64 import b64encode
from collections.abc import Mapping
from urllib.request import getproxies, proxy_bypass

import aiohttp
from yarl import URL

from openmessaging.connectors.builtin.http.headers import is_rate_limit, seconds_to_wait
from openmessaging.connectors.builtin.http.urls import as_written
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.secrets import redact, remember
from openmessaging.model.access_point import is_loopback
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

MAX_RESPONSE_BYTES = 64 << 20
MAX_RETRY_AFTER = 60
"""A sink's longest wait in seconds. It is short, because its task cannot stop meanwhile."""
_ERROR_BYTES = 8192
_WRONG_SETTINGS = {
    401: "Check `token`, or `username` and `password`",
    403: "Check the permissions of the account",
    404: "Check `url`",
    405: "Check `method`",
    407: "Check the credentials of the proxy",
    415: "Check `format`, or set content-type in `headers`",
}


class Client:
    """Sends requests to one server. Its errors name only the origin, because a path or query may be a secret."""

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str] | None = None,
        token: str | None = None,
        username: str | None = None,
        password: str | None = None,
        timeout: float = 30.0,
    ) -> None:
        given = as_written(url)
        if given.scheme not in ("http", "https") or not given.host:
            raise ValueError("`url` must begin with http:// or https:// and a host")
        self.url = given.with_user(None)
        self.origin = self.url.origin()
        self._timeout = timeout
        self._session: aiohttp.ClientSession | None = None
        self._headers = {name.lower(): value for name, value in (headers or {}).items()}
        username, password = username or given.user, password or given.password
        if token and (username or password):
            raise ValueError("give either `token`, or `username` and `password`")
        if token:
            self._headers["authorization"] = f"Bearer {token}"
        elif username or password:
            encoded = b64encode(f"{username or ''}:{password or ''}".encode()).decode()
            remember(encoded)
            self._headers["authorization"] = f"Basic {encoded}"
        for name, value in self._headers.items():
            if not (name + value).isprintable():
                raise ValueError(f"the header {name!r} has a line break or control character. Remove it")

    async def request(
        self, method: str, url: URL, body: bytes | None, content_type: str = "application/json"
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        """Return a successful response and its body. Raises RetriableException, ConnectException or ValueError."""
        answer, content = await self.send(method, url, body, content_type)
        if answer.status < 300:
            return answer, content
        if is_busy(answer):
            await self.wait(answer, MAX_RETRY_AFTER)
        raise self.failure(answer, content)

    async def send(
        self, method: str, url: URL, body: bytes | None, content_type: str = "application/json"
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        """Return the response, whatever its status, and its body. Raises RetriableException or ConnectException."""
        if self._session is None:
            host = self.url.host or ""
            proxy = None if is_loopback(host) or proxy_bypass(host) else getproxies().get(self.url.scheme)
            self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(self._timeout), proxy=proxy)
        headers = self._headers if body is None else {"content-type": content_type, **self._headers}
        try:
            # A redirect would carry the headers to another server, or turn a POST into a GET that stores nothing.
            async with self._session.request(method, url, data=body, headers=headers, allow_redirects=False) as answer:
                content = await self._read(answer)
        except aiohttp.ClientSSLError as cause:
            step = "Check `url`. For a private certificate authority, set SSL_CERT_FILE"
            raise ConnectException(f"TLS with {self.origin} failed: {cause.__cause__}. {step}") from None
        except TimeoutError:
            raise RetriableException(f"{self.origin} did not answer within {self._timeout:g} s") from None
        except aiohttp.ClientPayloadError:
            raise RetriableException(
                f"the response from {self.origin} is incomplete, or cannot be decompressed"
            ) from None
        except (aiohttp.ClientError, OSError) as cause:
            reason = cause.strerror if isinstance(cause, aiohttp.ClientConnectorError) else type(cause).__name__
            raise RetriableException(f"{self.origin} cannot be reached: {reason}") from None
        return answer, content

    async def wait(self, answer: aiohttp.ClientResponse, most: float, least: float = 0) -> None:
        """Wait for as long as a busy server asks, within bounds in seconds."""
        if seconds := min(most, max(least, seconds_to_wait(answer.headers, time.time()))):
            _log.warning("%s answered %d. Waiting for %.0f s", self.origin, answer.status, seconds)
            await asyncio.sleep(seconds)

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            session, self._session = self._session, None
            await session.close()

    async def _read(self, answer: aiohttp.ClientResponse) -> bytes:
        content = bytearray()
        async for chunk in answer.content.iter_any():
            content += chunk
            if answer.status >= 300 and len(content) >= _ERROR_BYTES:
                break
            if max(len(content), answer.content_length or 0) > MAX_RESPONSE_BYTES:
                limit = f"{MAX_RESPONSE_BYTES >> 20} MiB"
                raise ConnectException(f"{self.origin} answered with more than {limit}. Ask for smaller pages")
        return bytes(content)

    def failure(self, answer: aiohttp.ClientResponse, content: bytes) -> Exception:
        """The exception for a status from 300: RetriableException, ConnectException, or ValueError for the request."""
        status = answer.status
        reason = f"{self.origin} answered {status}"
        if status < 400:
            return ConnectException(f"{reason}, and redirects are not followed. Set `url` to the final address")
        if is_busy(answer):
            return RetriableException(
                f"{reason}: its rate limit is reached" if is_rate_limit(status, answer.headers) else reason
            )
        if status in _WRONG_SETTINGS:
            return ConnectException(f"{reason}. {_WRONG_SETTINGS[status]}")
        return ValueError(f"{reason}: {redact(content[:_ERROR_BYTES].decode(errors='replace'))[:200]!r}")


def is_busy(answer: aiohttp.ClientResponse) -> bool:
    """Whether an answer says that the same request may succeed later."""
    return answer.status >= 500 or answer.status == 408 or is_rate_limit(answer.status, answer.headers)
