"""Pagination of the HTTP source: finding the next page, and recognising the last."""

from __future__ import annotations

import re
from collections.abc import Callable
from difflib import SequenceMatcher
from hashlib import sha256
from itertools import zip_longest
from typing import Annotated, Any, Literal, NamedTuple

import jmespath
import msgspec
from msgspec import Meta
from yarl import URL

from openmessaging.connectors.builtin.http.paths import check_path, keys_of, leaves, unfiltered
from openmessaging.connectors.builtin.http.urls import as_written, name_of, pairs_of, with_pairs, with_parameter
from openmessaging.connectors.interface import ConnectException
from openmessaging.system.logs import get_logger

_log = get_logger(__name__)

MAX_EMPTY_PAGES = 50
"""The number of empty pages in a row that are followed without a word from `more`."""
_REMEMBERED_PAGES = 100_000
_LIKE_NEXT = re.compile("next|cursor|continuation|has_?more", re.IGNORECASE)
_LIKE_TOTAL = re.compile(
    "total_?(count|items|results|elements|records|hits|entries)?|count|nb_?hits|num_?found", re.IGNORECASE
)

Place = Literal["query", "body"]
End = Literal["empty", "repeat", "error"] | Annotated[int, Meta(ge=400, lt=500)]


class Request(NamedTuple):
    """A request for a page: a GET, or a POST of JSON."""

    url: URL
    body: dict[str, Any] | None

    def carrying(self, place: Place, name: str, value: Any) -> Request:
        """The same request with a query parameter, or with a value in its body under keys joined by dots."""
        if place == "body":
            return Request(self.url, _with_value(self.body, name.split("."), value))
        text = value if isinstance(value, str) else msgspec.json.encode(value, enc_hook=float).decode()
        return Request(with_parameter(self.url, name, [text]), self.body)


def _with_value(body: Any, keys: list[str], value: Any) -> Any:
    if not keys:
        return value
    if not isinstance(body, dict | None):
        raise ValueError(f"`body` has no object in which {keys[0]} could be set")
    return {**(body or {}), keys[0]: _with_value((body or {}).get(keys[0]), keys[1:], value)}


def _url_of(page: dict[str, Any], start: URL) -> URL:
    """The URL of a stored page. `encoded` is its query as the server wrote it, if yarl would write another."""
    own = {name_of(pair): pair for pair in reversed(pairs_of(start))}
    pairs = []
    for (name, value), written in zip_longest(page["query"], page.get("encoded", ())):
        written = own.get(name) if value is None else written
        pairs.append(written or URL().with_query({name: value or ""}).raw_query_string)
    return with_pairs(start.with_path(page["path"] or start.raw_path, encoded=True), pairs)


class Pagination(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The setting `pagination`. A page is named by a JSON value, and the first one by None."""

    type: Literal["link", "url", "cursor", "page", "offset", "none"] = "link"
    path: str = ""
    param: str = ""
    start: int | None = None
    into: Place = "query"
    more: str = ""
    end: tuple[End, ...] = ()
    items: str = ""

    def __post_init__(self) -> None:
        if bool(self.path) != (self.type in ("url", "cursor")):
            raise ValueError(
                "the types url and cursor need `path`, which says where the response has that value. Other types take "
                "no `path`"
            )
        if self.into == "body" and self.type not in ("cursor", "page", "offset"):
            raise ValueError("only the types cursor, page and offset can be sent `into: body`")
        for path in (self.path, self.more, self.items):
            check_path(path or "@")

    @property
    def counts(self) -> bool:
        """Whether the source numbers the pages itself."""
        return self.type in ("page", "offset")

    def request(self, first: Request, page: Any) -> Request:
        """The request for a page."""
        if self.counts:
            page = self.number(page)
        if page is None:
            return first
        if self.type not in ("link", "url") or not isinstance(page, dict):
            return first.carrying(self.into, self.param or self.type, page)
        return Request(_url_of(page, first.url), first.body)

    def following(self, first: Request, page: Any, document: Any, count: int, link: str | None) -> Any:
        """The page after one that had `count` items, or None. `link` is the next URL of its Link header."""
        if self.counts:
            return self.number(page) + (1 if self.type == "page" else count)
        found = jmespath.search(self.path, document) if self.path else link
        if not found or self.type == "none":
            return None
        if self.type == "cursor":
            return found if self.into == "body" or isinstance(found, list | dict) else str(found)
        if not isinstance(found, str):
            raise ConnectException(f"there is no URL at {self.path}. Check `pagination.path`, or set `type: cursor`")
        url, start = self.request(first, page).url.join(as_written(found)), first.url
        if (url.scheme, url.host, url.port) != (start.scheme, start.host, start.port):
            reason = f"the next page is not at {start.origin()}, and credentials are not sent to other hosts"
            raise ConnectException(f"{reason}. Check `url` and `pagination`")
        # Offsets are stored and shown, so they leave out what repeats the settings, such as an API key.
        page = {
            "path": None if url.raw_path == start.raw_path else url.raw_path,
            "query": [[name, None if start.query.get(name) == value else value] for name, value in url.query.items()],
        }
        if pairs_of(_url_of(page, start)) != (pairs := pairs_of(url)):
            page["encoded"] = [
                None if value is None else pair for pair, (_, value) in zip(pairs, page["query"], strict=True)
            ]
        return page

    def number(self, page: int | None) -> int:
        """The number or the offset of a page."""
        return next(each for each in (page, self.start, int(self.type == "page")) if each is not None)


class Position(msgspec.Struct, omit_defaults=True):
    """The position at which a poll resumes."""

    page: Any = None
    digest: str | None = None
    """Of the last page with items, so that its repeat is known after a restart too."""
    scroll: Literal["maybe", "yes"] | None = None
    """Whether the server keeps the position: it gives the same cursor for each page."""
    works: str | None = None
    """The parameter, once it has been seen to bring another page than the first."""


class Pager:
    """Takes the pages of polls one by one, and decides where each poll ends.

    Args:
        rules: the setting `pagination`, if there is one.
        records: the setting `records`.
        position: where the last run has stopped.
        origin: the server, for messages.
        skip: counts what is left out.
    """

    def __init__(
        self, rules: Pagination | None, records: str, position: Position, origin: str, skip: Callable[[str, int], None]
    ) -> None:
        self.rules, self._is_default = rules or Pagination(), rules is None
        self._records, self._origin, self._skip = records, origin, skip
        self._param = self.rules.param or self.rules.path or self.rules.type
        self._warned: set[str] = set()
        self._begin(Position(position.page, position.digest, position.scroll, position.works))
        self._is_resumed = position.page is not None
        self.has_ended = False
        """Whether the page that was taken last has ended a poll."""
        if position.scroll == "yes":
            self._start_again()

    def _begin(self, position: Position) -> None:
        self.position = position
        self._seen = {position.digest} if position.digest and position.page is not None else set()
        position.digest = position.digest if self._seen else None
        self._empty = self._repeats = self._unselected = 0
        """The pages in a row that were empty, had come before, or had no record that `records` selects."""
        self._is_promised = self._is_resumed = False
        self._hollow = 0
        """The pages in a row that were one record each, with nothing in its lists."""
        self._missing: int | None = None
        """The number of items still expected from the first page's total, if that is page 1 only by default."""
        self._beyond: int | None = None
        """The page after a repeat. It is not stored, so that a poll whose `param` is corrected skips nothing."""

    @property
    def pause(self) -> float:
        """The seconds before the next page: none, unless the API has long had only empty ones."""
        return float(self._empty >= MAX_EMPTY_PAGES)

    @property
    def _page(self) -> Any:
        return self.position.page if self._beyond is None else self._beyond

    def request(self, first: Request) -> Request:
        """The request for the next page."""
        return self.rules.request(first, self._page)

    def turn(self, first: Request, document: Any, records: list[Any], link: str | None) -> bool:
        """Take a page, and move to the next one or end the poll. Returns whether the page's records are new.

        They are not new if the same items came before in this poll, or if the poll has to start again because it was
        resumed with a scroll cursor. Raises ConnectException if the answers do not fit `pagination`.
        """
        rules, position = self.rules, self.position
        items = self._items(document, records)
        count = len(items) if rules.items else max(len(items), len(records))
        following = rules.following(first, self._page, document, count, link)
        is_echo = not rules.counts and following is not None and following == position.page

        was_resumed = self._is_resumed
        self._is_resumed = False
        self.has_ended = False
        if was_resumed and is_echo and position.scroll:
            # The server keeps the place of such a cursor, and may have moved past pages that were never stored.
            self._start_again()
            return False

        more = self._more(document, bool(count)) if rules.more else None
        self._is_promised = bool(more)
        if rules.counts and more is None and isinstance(document, dict) and len(records) == 1:
            self._check_envelope(document, records[0])

        digest = sha256(msgspec.json.encode(items, enc_hook=float)).hexdigest()[:16] if count else None
        if digest in self._seen:
            self._repeat(following, more, is_echo=is_echo, has_records=bool(records))
            return False

        self._beyond = None
        self._count_down(document, count)
        if digest is not None:
            self._remember(digest)
            self._note_unselected(bool(records))
        self._advance(document, following, more, is_empty=not count, is_echo=is_echo)
        return True

    def _remember(self, digest: str) -> None:
        """Record a new page that has items."""
        self._skip("repeated pages", self._repeats)
        self._repeats = self._empty = 0
        if len(self._seen) >= _REMEMBERED_PAGES:
            self._seen.clear()
        self._seen.add(digest)

        if self.position.digest:
            self.position.works = self._param  # a second, different page shows that the API heeds the parameter
        self.position.digest = digest

    def _advance(self, document: Any, following: Any, more: bool | None, *, is_empty: bool, is_echo: bool) -> None:
        """Move to the page `following`, or end the poll if this page was the last."""
        position = self.position
        if following is None:
            if more:
                reason = f"{self._origin} says at {self.rules.more} that another page follows, but does not say which"
                raise ConnectException(f"{reason}. Check `pagination`")
            if more is None and not is_empty and position.page is None:
                self._check_lone_page(document)
            self._end()
            return

        if more is False or (is_empty and self._ends_when_empty(more, is_echo=is_echo)):
            self._end()
            return

        if not self.rules.counts:
            if is_echo:
                position.scroll = "yes"
            else:
                position.scroll = "maybe" if position.page is None else None
        position.page = following

    def ends_with(self, status: int, *, has_worked: bool) -> bool:
        """Whether an error status is how the API says that there is no more. If so, the poll ends.

        Args:
            status: that of the answer.
            has_worked: whether an earlier poll has shown that the URL is right.
        """
        is_later = self.position.page is not None
        is_declared = status in self.rules.end and (is_later or has_worked)
        if self._is_promised or not (is_declared or (status == 404 and is_later and self.rules.counts)):
            return False
        self._end()
        return True

    def ends_with_error(self) -> bool:
        """Whether an error in the body is how the API says that there is no more. If so, the poll ends."""
        if self._is_promised or "error" not in self.rules.end:
            return False
        self._end()
        return True

    def explained(self, status: int, failure: Exception) -> Exception:
        """The exception for a refused request. After the first page, `url` is not to blame."""
        if self.position.page is None or status not in (400, 404, 410, 416, 422):
            return failure
        said = f" ({failure})" if isinstance(failure, ValueError) else ""
        step = f"If it does so after its last page, set `pagination.end: [{status}]` or `pagination.more`"
        if self._is_promised:
            step = f"The page before it says at {self.rules.more} that it exists. Run the pipeline again"
        if not self.rules.counts:
            step += ". If it has forgotten the page, remove `page` from the source's offset, and the poll starts again"
        return ConnectException(f"{self._origin} answered {status} for a page after the first{said}. {step}")

    def _end(self) -> None:
        if self._missing is not None and self._missing > 0:
            reason = (
                f"the poll of {self._origin} returned {self._missing:,} items fewer than the total on its first page"
            )
            self._warn(
                "start", f"{reason}. If pages are numbered from 0, set `pagination.start: 0`; if not, set it to 1"
            )
        self._begin(Position(works=self.position.works))
        self.has_ended = True

    def _start_again(self) -> None:
        _log.warning(
            "%s keeps the position of a poll on the server, and may have sent a page that was not stored. The "
            "interrupted poll starts again, so its first records come twice",
            self._origin,
        )
        self._begin(Position(works=self.position.works))

    def _items(self, document: Any, records: list[Any]) -> list[Any]:
        """All that a page holds, of which `records` may select a part."""
        if document is None or not self.rules.items:
            return (document is not None and unfiltered(self._records, document)) or records
        found = jmespath.search(self.rules.items, document)
        if not isinstance(found, list) and (found is not None or records):
            raise ConnectException(f"there is no list at {self.rules.items} in the response. Check `pagination.items`")
        return found or []

    def _more(self, document: Any, has_items: bool) -> bool:
        found = jmespath.search(self.rules.more, document)
        if found is None and has_items and self.position.page is None:
            self._check_absent("more", self.rules.more, document)
        if found is None and not has_items and self._is_promised:
            reason = f"{self._origin} announced another page, but that page has neither items nor {self.rules.more}"
            self._warn("promise", f"{reason}, so the poll ends there. It may have been an error")
        return bool(found) and str(found).lower() != "false"

    def _ends_when_empty(self, more: bool | None, *, is_echo: bool) -> bool:
        rules = self.rules
        if "empty" in rules.end or (not more and (rules.counts or is_echo)):
            return True
        if rules.type == "offset":
            reason = f"{self._origin} says at {rules.more} that a page follows an empty one, whose offset is not known"
            raise ConnectException(f"{reason}. Check `pagination.more`, or set `pagination.end: [empty]`")
        self._empty += 1
        if self._empty % MAX_EMPTY_PAGES == 0:
            reason = f"{self._origin} has sent {self._empty} empty pages in a row, each of which points to another page"
            step = "If its first empty page is its last, set `pagination.end: [empty]`"
            if not more:
                raise ConnectException(f"{reason}. {step}; to continue, set `pagination.more`")
            _log.warning("%s. Continuing at one page per second. %s", reason, step)
        return False

    def _repeat(self, following: Any, more: bool | None, *, is_echo: bool, has_records: bool) -> None:
        """Take a page that has come before."""
        rules, position = self.rules, self.position
        self._repeats += 1
        if more is False or "repeat" in rules.end:
            self._end()
        elif rules.counts and self._repeats == 1:  # new items may have pushed the old ones a page further
            self._beyond = following
        elif not has_records and rules.counts and not more:
            self._end()
        elif more or position.works != self._param or not (rules.counts or is_echo or following is None):
            raise ConnectException(
                f"{self._origin} returned the same page twice. Check `pagination`, especially its `param`. "
                "If the API repeats its last page, set `pagination.end: [repeat]`"
            )
        else:
            step = "If the API always repeats its last page, set `pagination.end: [repeat]`"
            self._warn("repeat", f"{self._origin} repeats a page, so the poll ends there. {step}")
            self._end()

    def _count_down(self, document: Any, count: int) -> None:
        if self.rules.type == "page" and self.rules.start is None and self.position.page is None:
            totals = (value for keys, value in leaves(document) if _LIKE_TOTAL.fullmatch(keys[-1]))
            self._missing = next((value for value in totals if type(value) is int), None)
        if self._missing is not None:
            self._missing -= count

    def _check_envelope(self, document: Any, record: Any) -> None:
        """Look for a missing `records` when a numbered page is one object, since such a page is never empty."""
        lists = {".".join(keys): value for keys, value in leaves(record) if isinstance(value, list)}
        if not lists or jmespath.search(self._records, document) is not record:
            return
        name = max(lists, key=lambda each: len(lists[each]))
        path = name if self._records == "@" else f"{self._records}.{name}"
        reason = (
            f"each page of {self._origin} is read as one record, so the poll would never reach an empty page and end"
        )
        step = (
            f'Set `records` to the list of records, such as {path}, or to "[{self._records}]" if a page is one record'
        )
        self._hollow = 0 if lists[name] else self._hollow + 1
        if self._hollow >= MAX_EMPTY_PAGES:
            raise ConnectException(f"{reason}. {step}")
        self._warn("envelope", f"{reason}. {step}")

    def _note_unselected(self, has_records: bool) -> None:
        self._unselected = 0 if has_records else self._unselected + 1
        if self._unselected and self._unselected % (10 * MAX_EMPTY_PAGES) == 0:
            reason = f"`records` selects nothing in {self._unselected} pages in a row from {self._origin}"
            _log.warning("%s. If these pages are empty, set `pagination.items` to the list of a page's items", reason)

    def _check_lone_page(self, document: Any) -> None:
        """Look for a mistake in the settings when a poll's first page names no second."""
        if self.rules.path:
            self._check_absent("path", self.rules.path, document)
        elif self._is_default:
            for keys, value in leaves(document):
                if _LIKE_NEXT.search(keys[-1]) and value and not isinstance(value, dict | list):
                    reason = f"{self._origin} sends no Link header, so the poll ends after one page"
                    self._warn("link", f"{reason}, although that page has {'.'.join(keys)}. Set `pagination`")

    def _check_absent(self, setting: str, path: str, document: Any) -> None:
        """Refuse a path that is nearly one of the response. Else warn, as many APIs leave it out of their last page."""
        wanted, values = keys_of(path), dict(leaves(document))
        if self.position.works == self._param or wanted in values or jmespath.search(path, document) is not None:
            return
        reason = f"there is nothing at {path} in the response of {self._origin}"
        given = [keys for keys, value in values.items() if value and not isinstance(value, dict | list)]
        if wanted and any(values.get(wanted[:size], {}) is None for size in range(1, len(wanted))):
            return  # such as `"paging": null`
        for keys in given:
            if wanted and SequenceMatcher(None, keys[-1].lower(), wanted[-1].lower()).ratio() >= 0.8:
                raise ConnectException(f"{reason}, which has {'.'.join(keys)}. Correct `pagination.{setting}`")
        hints = [".".join(keys) for keys in given if _LIKE_NEXT.search(keys[-1])]
        hint = f" (it has {', '.join(hints[:5])})" if hints else ""
        step = f"If there are more, check `pagination.{setting}`"
        self._warn(setting, f"{reason}{hint}, so the poll ends after one page. {step}")

    def _warn(self, kind: str, message: str) -> None:
        if kind not in self._warned:
            self._warned.add(kind)
            _log.warning("%s", message)
