"""The checked arguments of `App.window`."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Literal

import duckdb
import msgspec

from openmessaging.model.arguments.conversion import shown
from openmessaging.model.arguments.signatures import signature_of
from openmessaging.model.destination import check_name, full_name
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.model.formats.window_checkpoint import PREFIX, Layout
from openmessaging.model.timing import Seconds, seconds
from openmessaging.streaming.columns import declared
from openmessaging.streaming.queries.database import open_database
from openmessaging.streaming.rows import KEY, TIME
from openmessaging.streaming.windows.units import offsets_of, zone_of

_LONGEST = 100 * 365 * 86_400
_MOST_OVERLAP = 10_000
"""The most windows that a message may be in."""
_CALENDAR = re.compile(r"([0-9]{1,9}) (day|week|month)s?")
_Unit = Literal["ms", "day", "month"]


class Definition(msgspec.Struct, eq=False):
    """A window job as it was declared. Queues have the names that the user wrote, and lengths are in ms."""

    name: str
    times: dict[str, str]
    """The event time's column or expression, by queue."""
    sends_to: str
    size: int | None
    every: int | None
    unit: _Unit
    """The unit of `size` and `every`."""
    timezone: str
    offset: int
    """As in `Layout`."""
    gap: int | None
    grace: int
    idle: int | None
    key: str | None
    sql: str | None
    tables: tuple[str, ...]
    schemas: dict[str, Any]
    changes: bool
    """Whether each captured change is a row, instead of being applied to one."""
    start: str
    function: Callable[..., Any] | None = None

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues that it reads."""
        return tuple(self.times)

    @property
    def checkpoint_queue(self) -> str:
        """The queue of its checkpoints, and the group that holds back retention."""
        return PREFIX + self.name

    @property
    def late_queue(self) -> str:
        """The queue of the messages that came after their window had closed."""
        return f"{self.name}.late"

    @property
    def invalid_queue(self) -> str:
        """The queue of the messages without a readable body, time or key."""
        return f"{self.name}.invalid"

    @property
    def session_key(self) -> str | None:
        """The column that sessions are formed by; None for other windows."""
        return None if self.gap is None else self.key or KEY

    def layout(self, full: Callable[[str], str]) -> Layout:
        """The settings that a checkpoint must agree with. `full` gives the full name of a queue."""
        times = {full(queue): time for queue, time in self.times.items()}
        return Layout(times, self.size, self.every, self.gap, self.session_key, self.unit, self.timezone, self.offset)

    def attach(self, function: Callable[..., Any]) -> None:
        """Set the function that gets each window. Raises OMSRuntimeException (`Code.BAD_PARAMETER`)."""
        if self.sql is not None:
            raise _wrong("sql", "a window has a query or a function, not both", "Leave out sql=, or the @")
        names = (*self.queues, *self.tables)
        try:
            signature_of(function).bind(*names)
        except TypeError:
            text = f"the function of {self.name} must take {len(names)} Arrow table(s): {', '.join(names)}"
            raise _wrong("function", text, "Give it one parameter for each") from None
        self.function = function


def define(
    queues: tuple[str, ...],
    *,
    sends_to: str,
    size: Seconds | str | None,
    every: Seconds | str | None,
    gap: Seconds | None,
    timezone: str,
    grace: Seconds,
    idle: Seconds | None,
    time: str | Mapping[str, str],
    key: str | None,
    sql: str | None,
    tables: str | Iterable[str],
    schema: Any,
    changes: bool,
    start: str,
    name: str | None,
) -> Definition:
    """Check the arguments of `App.window`, and return the window's definition.

    Raises:
        OMSRuntimeException: An argument is wrong (`ErrorKind.BAD_ARGUMENT`). The error names it.
    """
    lookups = _lookups(tables)
    _check_queues(queues, lookups, sends_to)
    length, hop, unit = _shape(size, every, gap)

    times = _by_queue("time", time, queues, queues)
    schemas = _by_queue("schema", schema, queues, (*queues, *lookups))
    _check_schemas(schemas.values())
    if not isinstance(changes, bool):
        raise _wrong("changes", f"{shown(changes)} is not True or False", "Write changes=True, or leave it out")

    made = Definition(
        name=check_name(sends_to.rpartition("://")[2] if name is None else name, "name"),
        times={queue: _text("time", times.get(queue, TIME)) for queue in queues},
        sends_to=sends_to,
        size=length,
        every=hop,
        unit=unit,
        timezone=_zone(timezone),
        offset=_offset("size" if every is None else "every", hop, timezone) if hop and unit == "ms" else 0,
        gap=_ms("gap", gap),
        grace=_ms("grace", grace, least=0) or 0,
        idle=_ms("idle", idle),
        key=None if key is None else _text("key", key),
        sql=None if sql is None else _one_select(_text("sql", sql)),
        tables=lookups,
        schemas=schemas,
        changes=changes,
        start=_text("start", start),
    )

    for queue in (made.checkpoint_queue, made.invalid_queue):
        check_name(queue, "name")
    return made


def _lookups(tables: str | Iterable[str]) -> tuple[str, ...]:
    if not isinstance(tables, Iterable) or isinstance(tables, Mapping):
        raise _wrong("tables", f"{shown(tables)} is not a list of queues", 'Write tables=["airports"]')
    return (tables,) if isinstance(tables, str) else tuple(tables)


def _check_queues(queues: tuple[str, ...], lookups: tuple[str, ...], sends_to: str) -> None:
    names = [full_name(each, "default") for each in (*queues, *lookups, _text("sends_to", sends_to))]
    has_repeats = len({each.lower() for each in names}) < len(names)
    if not queues or has_repeats:
        step = "Name at least one queue, and each only once among the queues, tables and sends_to"
        raise _wrong("queue", f"the queues are {shown([*queues, *lookups, sends_to])}", step)


def _shape(
    size: Seconds | str | None, every: Seconds | str | None, gap: Seconds | None
) -> tuple[int | None, int | None, _Unit]:
    """Return the length of a window, the distance between two starts, and their unit. Sessions have neither."""
    if (size is None) == (gap is None) or (gap is not None and every is not None):
        step = "Write size=60 for tumbling windows, size=60, every=10 for hopping ones, or gap=60 for sessions"
        raise _wrong("size", "a window has either a size or a gap", step)

    length, unit = _length("size", size)
    hop, hop_unit = _length("every", size if every is None else every)
    if unit != hop_unit:
        step = "Give both in seconds, both in days or weeks, or both in months"
        raise _wrong("every", f"{shown(every)} is not a fixed fraction of {shown(size)}", step)

    if length and hop and not hop <= length <= _MOST_OVERLAP * hop:
        raise _wrong("every", f"it must be from size / {_MOST_OVERLAP:,} to size", "Change it or the size")
    return length, hop, unit


def _check_schemas(schemas: Iterable[Any]) -> None:
    for kind in schemas:
        if kind not in (None, str, bytes) and declared(kind) is None:
            step = "Give a dataclass, a msgspec Struct, a TypedDict, str or bytes"
            raise _wrong("schema", f"{shown(kind)} has no fields to make columns of", step)


def _length(field: str, given: Any) -> tuple[int | None, _Unit]:
    if not isinstance(given, str):
        return _ms(field, given), "ms"
    if (found := _CALENDAR.fullmatch(given)) is None:
        step = 'Give seconds, a timedelta, or days, weeks or months, as in "1 day" and "3 months"'
        raise _wrong(field, f"{shown(given)} is not a valid duration", step)
    count, is_months = int(found[1]) * (7 if found[2] == "week" else 1), found[2] == "month"
    if not 1 <= count <= 100 * (12 if is_months else 365):
        raise _wrong(field, f"{shown(given)} is not from 1 day to 100 years", "Change the number")
    return count, "month" if is_months else "day"


def _zone(given: str) -> str:
    try:
        zone_of(given)
    except KeyError, ValueError, OSError, TypeError:
        step = 'Give a name such as "Europe/Berlin". If the system has no zones, install tzdata'
        raise _wrong("timezone", f"{shown(given)} is not a time zone", step) from None
    return _text("timezone", given)


def _offset(field: str, every: int, zone: str) -> int:
    """The offset that makes windows begin at the same times on a zone's clock all year."""
    offset, *others = {each % every for each in offsets_of(zone)}
    if others:
        text = f"windows that begin every {every / 1000:.12g} s would shift when the clocks change in {zone}"
        step = 'Write days as "1 day" and group by hour in the query, or give a length that divides the change'
        raise _wrong(field, text, step)
    return offset


def _ms(field: str, given: Seconds | None, least: int = 1) -> int | None:
    if given is None:
        return None
    length = seconds(given, field)
    if isinstance(given, bool) or not math.isfinite(length) or not least <= round(length * 1000) <= _LONGEST * 1000:
        raise _wrong(field, f"{shown(given)} is not from {least} ms to 100 years", "Give seconds or a timedelta")
    return round(length * 1000)


def _text(field: str, given: object) -> str:
    if not isinstance(given, str) or not given.strip():
        raise _wrong(field, f"{shown(given)} is not a string", "Write it in quotes")
    return given


def _by_queue(field: str, given: Any, queues: tuple[str, ...], known: tuple[str, ...]) -> dict[str, Any]:
    if not isinstance(given, Mapping):
        return dict.fromkeys(queues, given)
    if unknown := [each for each in given if each not in known]:
        raise _wrong(field, f"{shown(unknown[0])} is not a queue of this window", f"There are: {', '.join(known)}")
    return dict(given)


def _one_select(sql: str) -> str:
    try:
        with open_database(threads=1) as database:  # parsing runs pragmas, which may call for an extension
            statements = database.extract_statements(sql)
    except duckdb.Error as cause:
        raise _wrong("sql", str(cause), "Correct the query") from None
    if [each.type for each in statements] != [duckdb.StatementType.SELECT]:
        raise _wrong("sql", "it must be one SELECT", "Join several with WITH, and list the values of a PIVOT with IN")
    query: bytes = statements[0].query.encode()  # DuckDB gives the places of tokens in bytes
    for place, _ in reversed(duckdb.tokenize(query.decode())):
        if not query.startswith((b";", b"--", b"/*"), place):
            break
        query = query[:place]
    return query.decode().strip()


def _wrong(field: str, text: str, step: str) -> OMSRuntimeException:
    return bad_argument(f"{field}: {text}", next_step=step, field=field)
