"""The response headers that give the next page and the time to retry."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC
from email.utils import parsedate_to_datetime

_QUOTED = r'"(?:[^"\\]|\\.)*+"'
_LINK = re.compile(rf'<([^<>]*+)>((?:{_QUOTED}|[^,"<])*+)')
_PARAMETER = re.compile(rf';\s*+([^\s;=]++)\s*+(?:=\s*+({_QUOTED}|[^;"]*+))?')
_LIMITS = ("x-ratelimit", "x-rate-limit", "ratelimit")


def next_link(values: Iterable[str]) -> str | None:
    """The target of the relation `next` in Link headers (RFC 8288). Raises ValueError if it is not written as one."""
    for value in values:
        for target, rest in _LINK.findall(value):
            # Of a parameter that is repeated, the first counts.
            given = {name.lower(): text.strip("\"' \t") for name, text in reversed(_PARAMETER.findall(rest))}
            if "next" in given.get("rel", "").lower().split() and not given.get("anchor"):
                return str(target).strip()
        if re.search(r'rel\s*=\s*"?next', _LINK.sub("", value), re.IGNORECASE):
            raise ValueError("the Link header names a next page, but not as <URL>; rel=next")
    return None


def is_rate_limit(status: int, headers: Mapping[str, str]) -> bool:
    """Whether an answer says that too much was asked. Some services, such as GitHub, say so with 403."""
    return status == 429 or (status == 403 and ("retry-after" in headers or _exhausted(headers) is not None))


def seconds_to_wait(headers: Mapping[str, str], now: float) -> float:
    """The time until Retry-After, or until a rate limit is reset. The server's own clock counts, if it gives that."""
    now = _moment(headers.get("date", "")) or now
    after = headers.get("retry-after", "")
    if (seconds := _number(after)) is not None:
        return seconds
    if (moment := _moment(after)) is not None:
        return max(0, moment - now)
    reset = _number(headers.get(f"{_exhausted(headers)}-reset", "")) or 0
    # Services give seconds from now, or seconds or milliseconds since 1970.
    return reset if reset < 1e9 else max(0, (reset if reset < 1e12 else reset / 1000) - now)


def _exhausted(headers: Mapping[str, str]) -> str | None:
    return next((name for name in _LIMITS if _number(headers.get(f"{name}-remaining", "")) == 0), None)


def _number(text: str) -> float | None:
    return float(text) if re.fullmatch(r"\s*[0-9]+(\.[0-9]+)?\s*", text) else None


def _moment(text: str) -> float | None:
    with suppress(ValueError, OverflowError):
        moment = parsedate_to_datetime(text)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    return None
