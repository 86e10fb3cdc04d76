"""The source that polls a JSON API."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator, Mapping
from hashlib import sha256
from typing import Annotated, Any

import aiohttp
import jmespath
import msgspec
from msgspec import Meta
from yarl import URL

from openmessaging.connectors.builtin.http.client import Client, is_busy
from openmessaging.connectors.builtin.http.headers import is_rate_limit, next_link
from openmessaging.connectors.builtin.http.incremental import Incremental, Watermark
from openmessaging.connectors.builtin.http.paging import Pager, Pagination, Position, Request
from openmessaging.connectors.builtin.http.paths import check_path, error_in, unfiltered
from openmessaging.connectors.builtin.http.urls import with_parameter
from openmessaging.connectors.interface import Checkpoint, ConnectException, Context, Secret
from openmessaging.connectors.secrets import redact
from openmessaging.records.record import Record
from openmessaging.records.typed_json import as_text, dumps, loads
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

MAX_CONTAINERS = 2_000_000
MAX_RECORDS = 1_000_000
"""The limits of a page: its objects and arrays, and its records. Each takes many times the bytes of its JSON."""
MAX_WAIT = 3600
"""The source's longest wait for a rate limit, in seconds."""


class _Offset(Position, omit_defaults=True, forbid_unknown_fields=True):
    since: Watermark = msgspec.field(default_factory=Watermark)
    highest: Watermark | None = None
    """Becomes `since` only after the last page, because many APIs return the newest records first."""


async def poll(
    context: Context,
    *,
    url: str,
    params: dict[str, str | int | float | bool | list[str | int | float | bool]] | None = None,
    body: dict[str, Any] | None = None,
    records: str = "@",
    pagination: Pagination | None = None,
    incremental: Incremental | None = None,
    interval: Annotated[float, Meta(gt=0)] | None = None,
    headers: dict[str, str] | None = None,
    token: Secret | None = None,
    username: str | None = None,
    password: Secret | None = None,
    timeout: Annotated[float, Meta(gt=0)] = 30.0,
) -> AsyncIterator[list[Record | Checkpoint]]:
    """Reads a JSON API page by page, and resumes at the first page that was not stored.

    Args:
        url: The URL of the first page.
        params: Further query parameters. A list repeats the parameter for each of its values.
        body: A JSON body, for an API that is queried with POST.
        records: A JMESPath that selects the records in a response. If it selects a list, each item becomes a record.
        pagination: How to find the next page. Its `type` is `link` (the Link header, and the default), `url` or
            `cursor` (found at the JMESPath `path`), `page` or `offset` (counted from `start`), or `none`. `param` names
            the query parameter, if its name differs from the type. With `into: body`, `param` is a key of the body,
            such as `variables.after`. `more` is a JMESPath that says whether another page follows. `end` lists what the
            API sends after its last page: `empty`, `repeat`, `error` (an error in the body) or a status code. `items`
            is the JMESPath of all items on a page, for when `records` selects only some.
        incremental: Asks only for new records. The source sends the highest value of `field` so far as the query
            parameter `param`, or in the body with `into: body`. The first poll sends `start`, if that is set.
        interval: The seconds between two polls. Without this setting, the source ends after one poll.
        headers: Further request headers.
        token: A bearer token.
        username: The user name for basic authentication.
        password: The password for basic authentication.
        timeout: The seconds that one request may take.
    """
    client = Client(url, {"accept": "application/json", **(headers or {})}, token, username, password, timeout)
    base = Request(_with_params(client.url, params or {}), body)
    partition = f"{base.url.host}/{sha256(URL(url).raw_path.encode()).hexdigest()[:8]}"
    try:
        offset = msgspec.convert(context.offsets.get(partition, {}), _Offset)
        pager = Pager(pagination, records, offset, str(client.origin), context.skip)
        since, highest = offset.since, offset.highest
        while True:
            first = base if incremental is None else incremental.request(base, since)
            items = await _next_page(client, pager, first, records, has_worked=since.value is not None)

            # `since` stays the same for all pages of a poll, and moves up to `highest` after the last one.
            highest = copy.copy(highest or since)
            if incremental is not None:
                items = incremental.new(items, since, highest)
            if pager.has_ended:
                since = highest
                highest = None

            offset = _Offset(**msgspec.structs.asdict(pager.position), since=since, highest=highest)
            yield [*map(Record, items), Checkpoint(partition, msgspec.to_builtins(offset, enc_hook=float))]

            if not pager.has_ended:
                await asyncio.sleep(pager.pause)
            elif interval is None or context.dry_run:
                return
            else:
                await asyncio.sleep(interval)
    except (ValueError, msgspec.ValidationError) as cause:  # not of one record, so it cannot be tolerated
        raise ConnectException(f"{cause}. Check the settings and the offsets of the source") from None
    finally:
        await client.close()


def _with_params(address: URL, params: Mapping[str, Any]) -> URL:
    """An address with further query parameters. A list repeats its name."""
    for name, value in params.items():
        values = value if isinstance(value, list) else [value]
        address = with_parameter(address, name, list(map(as_text, values)))
    return address


async def _next_page(client: Client, pager: Pager, first: Request, records: str, *, has_worked: bool) -> list[Any]:
    """Fetch the next page, and return its new items. An error that marks the end of the pages gives none."""
    answer, content = await _fetch(client, pager.request(first), in_place=pager.position.scroll is not None)
    if answer.status >= 300:
        if pager.ends_with(answer.status, has_worked=has_worked):
            return []
        raise pager.explained(answer.status, client.failure(answer, content))

    document = _document(client, answer, content)
    link = next_link(answer.headers.getall("link", ())) if pager.rules.type == "link" else None
    if _ends_with_error(client, pager, document, records):
        return []

    items = _items(document, records)
    is_new = pager.turn(first, document, items, link)
    return items if is_new else []


def _validate(*, url: str, records: str = "@", **settings: Any) -> None:
    Client(url, **{name: settings[name] for name in settings.keys() & {"headers", "token", "username", "password"}})
    check_path(records)
    for name in ("pagination", "incremental"):
        if settings.get(name) and settings[name].into == "body" and settings.get("body") is None:
            raise ValueError(f"`{name}.into: body` needs a `body`. Set one, even if it is only {{}}")


poll.validate = _validate  # type: ignore[attr-defined]


async def _fetch(client: Client, request: Request, *, in_place: bool) -> tuple[aiohttp.ClientResponse, bytes]:
    """An answer that is not that of a busy server.

    With `in_place`, a rate limit is waited for here. A source that is started again could not go on with a scroll.
    """
    method, sent = ("GET", None) if request.body is None else ("POST", dumps(request.body)[0])
    least = 1
    while True:
        answer, content = await client.send(method, request.url, sent)
        if not is_busy(answer):
            return answer, content
        if not (in_place and is_rate_limit(answer.status, answer.headers)):
            await client.wait(answer, MAX_WAIT)
            raise client.failure(answer, content)
        await client.wait(answer, MAX_WAIT, 0 if least == 1 and "retry-after" in answer.headers else least)
        least = min(2 * least, 60)


def _document(client: Client, answer: aiohttp.ClientResponse, content: bytes) -> Any:
    """A page's JSON, or None if it is empty."""
    if content.count(b"{") + content.count(b"[") > MAX_CONTAINERS:
        reason = f"{client.origin} answered with more than {MAX_CONTAINERS:,} objects and arrays"
        raise ConnectException(f"{reason}. Ask for smaller pages")
    try:
        return loads(content) if content else None
    except ValueError:
        reason = f"{client.origin} answered with {answer.content_type} that is not JSON in UTF-8"
        raise ConnectException(f"{reason}. Check `url`; the file source reads CSV and JSON Lines") from None


def _ends_with_error(client: Client, pager: Pager, document: Any, path: str) -> bool:
    """Whether a page is an error with which the API ends. Raises ConnectException for any other in place of items."""
    if (error := error_in(document)) is None:
        return False
    said = redact(as_text(error))[:200]
    if path == "@":  # the answer is the record, and may well be about an error
        return pager.ends_with_error()
    if unfiltered(path, document) or jmespath.search(path, document):
        _log.warning("%s sent an error with a page, which may be incomplete: %r", client.origin, said)
        return False
    if pager.ends_with_error():
        return True
    step = "The next run asks for this page again. If the API marks its end in this way, set `pagination.end: [error]`"
    raise ConnectException(f"{client.origin} answered with an error in place of a page: {said!r}. {step}")


def _items(document: Any, path: str) -> list[Any]:
    found = [] if document is None else jmespath.search(path, document)
    if found is None:
        has = f"has the keys {list(document)[:20]}" if isinstance(document, dict) else "is not an object"
        step = f'Correct `records`, or write "{path} || `[]`" if empty pages lack it'
        raise ConnectException(f"there is nothing at {path} in the response, which {has}. {step}")
    if isinstance(found, list) and len(found) > MAX_RECORDS:
        raise ConnectException(f"a page has more than {MAX_RECORDS:,} records. Ask for smaller pages")
    return found if isinstance(found, list) else [found]
