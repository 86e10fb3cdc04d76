"""Files from an HTTP server, requested with the session and the options of fsspec's file system.

fsspec's own files need a length and ranges, and it reports every refusal as a missing file.
"""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import aiohttp
from fsspec.asyn import sync

from openmessaging.connectors.builtin.files.formats import HTML, NOT_DATA, named_format
from openmessaging.connectors.builtin.files.streams import Spool
from openmessaging.connectors.builtin.http.client import is_busy
from openmessaging.connectors.builtin.http.urls import as_written
from openmessaging.connectors.interface import ConnectException, RetriableException
from openmessaging.connectors.secrets import redact

_ENCODINGS = ("", "identity", "gzip", "x-gzip")


class Server:
    """The requests for files. `silence` is the seconds for which the server may send nothing."""

    def __init__(self, system: Any, silence: float) -> None:
        self._system = system
        self._options = dict(system.kwargs)
        if "timeout" not in system.client_kwargs:  # aiohttp's own ends any download after five minutes
            self._options.setdefault("timeout", aiohttp.ClientTimeout(sock_connect=silence, sock_read=silence))

    def describe(self, url: str) -> Mapping[str, str] | None:
        """The headers of a file, or None if there is none."""
        for method in ("HEAD", "GET"):  # a signed URL allows only one method
            answer = self._request(method, url, "identity")
            self._close(answer)
            if answer.status == 200:
                return answer.headers
        if answer.status in (404, 410):
            return None
        raise _refusal(url, answer)

    def download(self, url: str) -> Spool:
        """The content of a file. Raises FileNotFoundError if there is none."""
        answer = self._request("GET", url, "gzip")
        encoding = answer.headers.get("content-encoding", "").lower()
        if answer.status != 200 or encoding not in _ENCODINGS:
            self._close(answer)
            if answer.status == 200:
                reason = f"{_shown(url)} came with the Content-Encoding {encoding}, which was not asked for"
                raise ConnectException(f"{reason}. Have the server send gzip or none")
            raise FileNotFoundError(url) if answer.status in (404, 410) else _refusal(url, answer)

        async def receive(size: int) -> bytes:
            # aiohttp logs a stack trace for repeated reads at the end.
            is_done = answer.content.at_eof() and answer.content.exception() is None
            return b"" if is_done else await answer.content.read(size)

        body: Any = SimpleNamespace(read=lambda size: sync(self._system.loop, receive, size))
        if encoding.endswith("gzip"):  # unlike aiohttp, this notices an early end
            body = gzip.GzipFile(fileobj=_Exact(body), mode="rb")  # type: ignore[call-overload]

        # Many servers call everything text/html, so the content has to agree.
        is_suspect = answer.content_type == "text/html" and named_format(url) is not None

        def read(size: int) -> Any:
            nonlocal is_suspect
            try:
                data = (_Exact(body) if is_suspect else body).read(size)
            except (gzip.BadGzipFile, zlib.error) as error:
                reason = f"{_shown(url)} came with the Content-Encoding gzip, but is not valid gzip ({error})"
                raise ConnectException(f"{reason}. Check the server") from None
            if is_suspect and HTML.match(data):
                raise ConnectException(f"{_shown(url)} {NOT_DATA}")
            is_suspect = False
            return data

        return Spool(read, lambda: self._close(answer))

    def _request(self, method: str, url: str, encoding: str) -> aiohttp.ClientResponse:
        async def send() -> Any:
            session = await self._system.set_session()
            headers = {**self._options.get("headers", {}), "Accept-Encoding": encoding}
            options = {**self._options, "headers": headers, "auto_decompress": False}
            return await session.request(
                method, self._system.encode_url(url) if self._system.encoded else as_written(url), **options
            )

        try:
            answer: aiohttp.ClientResponse = sync(self._system.loop, send)
        except aiohttp.ClientSSLError as cause:
            step = "Check `path`. For a private certificate authority, set SSL_CERT_FILE"
            raise ConnectException(f"{_shown(url)}: TLS failed: {cause.__cause__}. {step}") from None
        except aiohttp.TooManyRedirects:
            raise ConnectException(f"{_shown(url)} is redirected too many times. Check `path`") from None
        return answer

    def _close(self, answer: aiohttp.ClientResponse) -> None:
        self._system.loop.call_soon_threadsafe(answer.release)


class _Exact:
    """A stream whose reads are short only at its end, as `gzip` expects."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def read(self, size: int) -> bytes:
        data = b""
        while len(data) < size and (more := self._stream.read(size - len(data))):
            data += more
        return data


def _shown(url: str) -> str:
    return redact(url.partition("?")[0])  # the query may be a signature


def _refusal(url: str, answer: aiohttp.ClientResponse) -> ConnectException:
    reason = f"{_shown(url)}: the server answered {answer.status} {answer.reason or ''}".rstrip()
    if is_busy(answer):
        return RetriableException(reason)
    if answer.status in (401, 403):
        return ConnectException(f"{reason}. Check the credentials in `path`, or in `headers` of `storage_options`")
    return ConnectException(f"{reason}. Check `path`")
