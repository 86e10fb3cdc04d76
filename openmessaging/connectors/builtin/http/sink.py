"""The sink that sends records to an HTTP endpoint."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from openmessaging.connectors.builtin.http.client import Client
from openmessaging.connectors.interface import ConnectException, Secret
from openmessaging.records.record import Record
from openmessaging.records.typed_json import dumps


class HttpSink:
    """Sends the data of records to an HTTP endpoint, in order and at least once.

    Args:
        url: The URL of the endpoint.
        method: The HTTP method of the requests.
        format: How records are sent. `array` sends a batch as a JSON array, and `lines` as JSON Lines. `single` sends
            one request for each record, with bytes and strings unchanged and other data as JSON.
        headers: Further request headers.
        token: A bearer token.
        username: The user name for basic authentication.
        password: The password for basic authentication.
        timeout: The seconds that one request may take.
    """

    def __init__(
        self,
        *,
        url: str,
        method: Literal["POST", "PUT", "PATCH"] = "POST",
        format: Literal["array", "lines", "single"] = "array",
        headers: dict[str, str] | None = None,
        token: Secret | None = None,
        username: str | None = None,
        password: Secret | None = None,
        timeout: Annotated[float, Meta(gt=0)] = 30.0,
    ) -> None:
        self._client = Client(url, headers, token, username, password, timeout)
        self._method = method
        self._format = format
        # With one request per batch, the search for a bad record repeats none that the server has accepted.
        self.batch = {"count": 1 if format == "single" else 500, "bytes": 512 << 10}

    async def put(self, records: list[Record]) -> None:
        """Send a batch."""
        for index, (body, content_type) in enumerate(self._bodies(records)):
            try:
                await self._client.request(self._method, self._client.url, body, content_type)
            except ConnectException as failure:
                failure.put_index = index
                raise

    async def stop(self) -> None:
        """Close the connections."""
        await self._client.close()

    def _bodies(self, records: list[Record]) -> list[tuple[bytes, str]]:
        if self._format == "single":
            return [_body(record.data) for record in records]
        values = [dumps(record.data)[0] for record in records]
        if self._format == "lines":
            return [(b"\n".join(values) + b"\n", "application/x-ndjson")]
        return [(b"[" + b",".join(values) + b"]", "application/json")]


def _body(data: object) -> tuple[bytes, str]:
    if isinstance(data, bytes):
        return data, "application/octet-stream"
    if isinstance(data, str):
        return data.encode(), "text/plain; charset=utf-8"
    return dumps(data)[0], "application/json"
