"""URLs that name a database of Django: `django://ALIAS[?name=value&…]`. Django is not needed to parse one."""

from __future__ import annotations

import re

from openmessaging.drivers.postgresql import url as postgresql
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.errors import Code, error

_URL = re.compile(r"(?:oms:)?django://([\w.-]+)/?(?:\?(.*))?", re.IGNORECASE)


def parse_url(url: str) -> AccessPoint:
    """Parse a URL. The alias becomes its region. Raises `Code.ACCESS_POINT_URL_ILLEGAL`."""
    found = _URL.fullmatch(url)
    if found is None:
        step = "Write `django://default`, with a key of DATABASES"
        raise error(Code.ACCESS_POINT_URL_ILLEGAL, "the URL does not name a Django database", next_step=step)

    alias, query = found.groups("")
    if postgresql.parse_url(f"postgresql://localhost?{query}").query != query:
        step = "Set it in DATABASES. The URL takes options of the queues, as in `django://default?schema=jobs`"
        raise error(Code.ACCESS_POINT_URL_ILLEGAL, "the URL has an option of Django's connection", next_step=step)

    return AccessPoint(url, "django", region=alias, query=query)
