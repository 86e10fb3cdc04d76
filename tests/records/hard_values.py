"""Columns that are easy to get wrong, and what it means that one is kept."""

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from math import inf, nan
from uuid import UUID

import openmessaging as oms
from openmessaging.connectors.interface import ConnectException
from openmessaging.records.digits import Number, warn_of_rounding
from openmessaging.records.typed_json import as_text, loads

FIELD = "hard"
INDIA = timezone(timedelta(hours=5, minutes=30))
HARD = {
    "int64": [2**53 + 1, 2**63 - 1, -(2**63)],
    "int65": [1, 2**64 + 1],
    "int170": [10**51 + 1],
    "int-then-float": [2**53 + 1, 1.5],
    "float-then-int": [1.5, 2**53 + 1],
    "floats": [0.1 + 0.2, 5e-324, 1.7976931348623157e308],
    "nan": [1.5, nan],
    "infinity": [inf, -inf],
    "long-number": [Number("12345678901234567.89")],
    "money": [Decimal("0.10"), Decimal("-12345678901234567.89")],
    "17-digits": [Decimal("0.10000000000000001")],
    "scales": [Decimal("1E+3"), Decimal("0E-8"), Decimal("1E-20")],
    "50-digits": [Decimal("1" * 25 + "." + "1" * 25)],
    "decimal-nan": [Decimal("1.5"), Decimal("NaN")],
    "uuid": [UUID(int=0), UUID(int=2**127 + 5)],
    "dates": [date(1, 1, 1), date(1582, 10, 10), date.max],
    "local": [datetime(1969, 12, 31, 23, 59, 59, 999999), datetime.max],
    "zones": [datetime(2026, 1, 1, 0, 0, 0, 1, INDIA), datetime(1890, 1, 1, tzinfo=UTC)],
    "zone-or-not": [datetime(2026, 1, 1, tzinfo=INDIA), datetime(2026, 1, 1)],
    "times": [time.min, time.max],
    "zoned-time": [time(1, 2, 3, tzinfo=INDIA)],
    "bytes": [b"\0\xff", b""],
    "text": ["007", "NULL", "2026-01-01", ' é😀,"\r\n\\ '],
    "empty-text": ["a", "", None],
    "nul": ["a\0b"],
    "null-first": [None, False],
    "lists": [[], [None, 1], None],
}


def nested(column):
    return [{"inner": [each]} for each in column]


def is_kept(sent, found):
    """Whether a value is the same, or is text from which it can be read again."""
    if sent is None or found is None:
        return sent is found
    if isinstance(found, str) and not isinstance(sent, str):
        if found in (as_text(sent), str(sent)):
            return True
        if isinstance(sent, dict | list):
            return is_kept(sent, loads(found.encode()))
        if isinstance(sent, datetime):
            return sent == datetime.fromisoformat(found)
    if isinstance(sent, dict):
        return sent.keys() == found.keys() and all(is_kept(sent[name], found[name]) for name in sent)
    if isinstance(sent, list):
        return len(sent) == len(found) and all(map(is_kept, sent, found, strict=False))
    if isinstance(sent, int | float | Decimal) and not isinstance(sent, bool):
        one, other = Decimal(str(sent)), Decimal(str(found))
        return (isinstance(sent, int) and sent == found) or one == other or (one.is_nan() and other.is_nan())
    return sent == found


def not_kept(route, caplog, shape=list, becomes=None):
    """The names of the columns that a route refuses or warns of. Fails for one that it changes in silence.

    `route` takes a new name and rows, and returns the rows that have arrived. `becomes` has the columns that a rule of
    the route changes.
    """
    names, faults = set(), []
    for number, (name, column) in enumerate(HARD.items()):
        warn_of_rounding.cache_clear()
        caplog.clear()
        rows = [{"id": at, FIELD: each} for at, each in enumerate(shape(column))]
        try:
            found = [row.get(FIELD) for row in sorted(route(f"t{number}", rows), key=lambda row: int(row["id"]))]
        except (ValueError, ConnectException, oms.OMSRuntimeException) as refusal:
            names.add(name)
            if FIELD not in str(refusal):
                faults.append(f"{name} is refused without its field: {refusal}")
            continue
        if not is_kept(shape((becomes or {}).get(name, column)), found):
            names.add(name)
            if name != "long-number" or "is rounded" not in caplog.text:
                faults.append(f"{name} has become {found}")
    assert not faults, "\n".join(faults)
    return names
