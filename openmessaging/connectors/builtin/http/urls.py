"""URLs that are sent as they were written. Left to itself, yarl makes `/` of `%2F`, which breaks a signature."""

from __future__ import annotations

import re
from urllib.parse import quote, unquote_plus

from yarl import URL

_SERVER = re.compile(r"(?:[A-Za-z][\w+.-]*:)?//[^/?#]*")
_LONE_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")


def as_written(text: str) -> URL:
    """A URL, also a relative one, in which only what a URL cannot hold is encoded."""
    text = text.strip()
    server = found[0] if (found := _SERVER.match(text)) else ""
    rest = quote(_LONE_PERCENT.sub("%25", text[len(server) :]), safe="%/?#:@!$&'()*+,;=")
    return URL(str(URL(server)).removesuffix("/") + rest, encoded=True)


def pairs_of(url: URL) -> list[str]:
    """The parts `name=value` of a query, still encoded."""
    return [pair for pair in url.raw_query_string.split("&") if pair]


def name_of(pair: str) -> str:
    """The decoded name in such a part."""
    return unquote_plus(pair.partition("=")[0])


def with_pairs(url: URL, pairs: list[str]) -> URL:
    """A URL with another query."""
    return URL(str(url.with_query(None).with_fragment(None)) + "?" * bool(pairs) + "&".join(pairs), encoded=True)


def with_parameter(url: URL, name: str, values: list[str]) -> URL:
    """A URL in which a parameter has other values. The rest of the query stays as it is."""
    pairs = pairs_of(url)
    place = next((index for index, pair in enumerate(pairs) if name_of(pair) == name), len(pairs))
    new = pairs_of(URL().with_query([(name, value) for value in values]))
    return with_pairs(url, [*pairs[:place], *new, *(pair for pair in pairs[place:] if name_of(pair) != name)])
