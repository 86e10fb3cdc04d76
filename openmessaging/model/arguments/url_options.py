"""The options of a URL, which are attributes of its access point: `kafka://a,b?replicas=3&KAFKA_SETTINGS.linger.ms=5`.

Values are percent-decoded. `true`, `false` and numbers have those types. A dot after a name leads into a dictionary.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

from openmessaging.model.errors import bad_url

_NUMBER = re.compile(r"-?(?:0|[1-9]\d{0,17})(\.\d*[1-9])?", re.ASCII)
"""Only numbers that are written as Python would, so that `str` gives the text back."""
_SECRET = re.compile(r"password|secret|token\Z|account_key|state_url|jaas|\.key\.pem|seed\Z", re.IGNORECASE)


def options_of(query: str, url: str) -> dict[str, Any]:
    """Parse what follows the `?` of a URL; `url` is what comes before it. The values of `emulate` add up.

    Raises `Code.ACCESS_POINT_URL_ILLEGAL` for a part that is not NAME=VALUE, another name given twice, or a secret.
    """
    options: dict[str, Any] = {}
    for part in filter(None, query.split("&")):
        name, equals, text = map(unquote, part.partition("="))
        if _SECRET.search(name):  # URLs appear in logs, errors and documents
            step = "Give it in the attributes of `connect`; the command line reads OMS_ACCOUNT_KEY and OMS_ATTRIBUTES"
            raise bad_url(url, f"the option {name} is a secret", next_step=step)
        if not (name and equals):
            raise bad_url(url, "an option has no name or no value", next_step="Write `?NAME=VALUE&NAME=VALUE`")
        if name == "emulate" and name in options:  # Each error that asks for an emulation names only its own.
            text = f"{options.pop(name)},{text}"
        outer, dot, inner = name.partition(".")
        place, key = (options.setdefault(outer, {}), inner) if dot else (options, name)
        if not isinstance(place, dict) or key in place:
            raise bad_url(url, f"the option {name} is given twice", next_step="Give it once")
        place[key] = typed(text)
    return options


def typed(text: str) -> str | bool | int | float:
    """The value that the text of an option stands for."""
    if number := _NUMBER.fullmatch(text):
        return float(text) if number[1] else int(text)
    return {"true": True, "false": False}.get(text.lower(), text)


def merged(attributes: Mapping[str, Any], more: Mapping[str, Any]) -> dict[str, Any]:
    """Attributes with `more` on top. Dictionaries of the same name are joined."""
    joined = dict(attributes)
    for name, value in more.items():
        below = joined.get(name)
        joined[name] = {**below, **value} if isinstance(below, Mapping) and isinstance(value, Mapping) else value
    return joined


def with_options(url: str, options: Mapping[str, Any]) -> str:
    """A URL with options added. Secrets are left out."""
    pairs = []
    for name, value in options.items():
        pairs += (
            [(f"{name}.{key}", each) for key, each in value.items()] if isinstance(value, Mapping) else [(name, value)]
        )
    parts = [f"{name}={_text(value)}" for name, value in pairs if not _SECRET.search(name)]
    return f"{url}{'&' if '?' in url else '?'}{'&'.join(parts)}" if parts else url


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else quote(str(value), safe=":/,")
