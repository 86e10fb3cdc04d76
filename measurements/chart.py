"""The README's chart, drawn from the tables of results.md.

The chart shows only clean figures: medians without a warning, all from the machine that the page names.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple
from xml.sax.saxutils import escape

from measurements import page
from measurements.sections import SECTIONS

OURS = "OpenMessaging"
CLEAN_FIGURE = re.compile(r"\d[\d,]*(?:\.\d+)?(?=$|<br>| \()")
"""A median, which its range or its ratio may follow. A warning mark or a bare range does not match."""

PANEL_WIDTH = 420
LABEL_WIDTH = 176
LONGEST_BAR = 176
ROW_HEIGHT = 21
HEADING_HEIGHT = 46
MARGIN = 16
OUR_COLOUR = "#3f51b5"
PEER_COLOUR = "#a9afbc"


class NotCleanError(Exception):
    """A figure of the chart is missing, has a warning, or comes from another machine."""


class Bar(NamedTuple):
    """A bar, and the place of its figure in a table."""

    label: str
    row: str
    """A pattern for the start of the row."""
    column: str


class Panel(NamedTuple):
    """Bars whose figures come from one section of the results."""

    title: str
    subtitle: str
    section: str
    bars: tuple[Bar, ...]


def _message_bars(workload: str) -> tuple[Bar, ...]:
    columns = {
        f"{OURS}, directory": "embedded",
        f"{OURS}, server": "`oms serve`",
        "Kafka": "kafka",
        "Kafka, not synced": "kafka, no flush",
        "Redis": "redis",
        "NATS": "nats",
        "RabbitMQ": "rabbitmq",
    }
    return tuple(Bar(label, workload, column) for label, column in columns.items())


_JOB_RATE = "jobs a second, back to back"
JOBS = Panel(
    "Jobs a second",
    "enqueued one by one, run, and their results stored",
    "tasks",
    (
        Bar(f"{OURS}, directory", r"OpenMessaging \| a directory \| process", _JOB_RATE),
        Bar(f"{OURS}, Redis", r"OpenMessaging \| Redis \| process", _JOB_RATE),
        Bar("Huey, SQLite", r"Huey \S+ \| SQLite", _JOB_RATE),
        Bar("Huey, Redis", r"Huey \S+ \| Redis", _JOB_RATE),
        Bar("Dramatiq, Redis", "Dramatiq", _JOB_RATE),
        Bar("Celery, Redis", "Celery", _JOB_RATE),
    ),
)
JOBS_ON_POSTGRESQL = Panel(
    "Jobs a second on PostgreSQL",
    "enqueued in batches, and run",
    "postgresql",
    (
        Bar(OURS, r"OpenMessaging \|", "done"),
        Bar("PgQueuer", "PgQueuer", "done"),
        Bar("Procrastinate", "Procrastinate", "done"),
    ),
)
SINGLE_MESSAGES = Panel(
    "Messages a second",
    "1 KiB each, sent one by one",
    "systems",
    _message_bars("one sender, 1 KiB"),
)
BATCHES = Panel(
    "Messages a second in batches",
    "1 KiB each, produced and consumed",
    "systems",
    _message_bars("produce and consume batches, 1 KiB"),
)
_DRAIN_RATE = "jobs drained a second"
ASYNC_JOBS = Panel(
    "Async jobs a second",
    "run from a backlog; Redis syncs once a second",
    "async_jobs",
    (
        Bar(f"{OURS}, directory", r"OpenMessaging \| a directory", _DRAIN_RATE),
        Bar(f"{OURS}, Redis", r"OpenMessaging \| Redis", _DRAIN_RATE),
        Bar("ArdiQ, Redis", "ArdiQ", _DRAIN_RATE),
    ),
)
CLIENTS = Panel(
    "CPU µs for a message on Redis",
    "sent and received with properties; less is better",
    "ordinary_clients",
    (
        Bar(OURS, r"redis \S+ \| pipelined", "this library's"),
        Bar("redis-py, pipelined", r"redis \S+ \| pipelined", "its CPU"),
        Bar("redis-py, one by one", r"redis \S+ \| a call for each", "its CPU"),
    ),
)
LAYOUT = ((JOBS, JOBS_ON_POSTGRESQL), (ASYNC_JOBS, CLIENTS), (SINGLE_MESSAGES, BATCHES))


def draw(results: str) -> str:
    """Return the chart as SVG, given the text of results.md.

    Raises:
        NotCleanError: A figure that the chart needs is not clean. The message names it.
    """
    shapes: list[str] = []
    top = MARGIN
    for panels in LAYOUT:
        for place, panel in enumerate(panels):
            left = MARGIN + place * PANEL_WIDTH
            shapes += _draw_panel(panel, _figures(results, panel), left, top)

        rows = max(len(panel.bars) for panel in panels)
        top += HEADING_HEIGHT + rows * ROW_HEIGHT + MARGIN

    width = 2 * PANEL_WIDTH + MARGIN
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{top}" viewBox="0 0 {width} {top}" '
        'font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">'
    )
    # The background keeps the dark text readable on a dark page.
    background = f'<rect width="{width}" height="{top}" rx="6" fill="#fff"/>'
    return "\n".join((opening, background, *shapes, "</svg>\n"))


def _figures(results: str, panel: Panel) -> list[str]:
    """Return the figures of a panel's bars, as the results print them."""
    title = next(section.title for section in SECTIONS if section.name == panel.section)
    body = page.bodies(results).get(title, "")
    if page.ELSEWHERE in body:
        raise NotCleanError(f"the section {panel.section} was measured on another machine")

    figures = []
    for bar in panel.bars:
        found = CLEAN_FIGURE.match(_cell(body, bar))
        if found is None:
            raise NotCleanError(f"the section {panel.section} has no clean figure for {bar.label} ({panel.subtitle})")
        figures.append(found[0])

    return figures


def _cell(body: str, bar: Bar) -> str:
    """Return a bar's cell in the first table of a section, or an empty string if the table lacks it."""
    table = re.search(r"(?:^\|.*\n)+", f"{body}\n", re.MULTILINE)
    if table is None:
        return ""

    heading, *rows = table[0].splitlines()
    for row in rows:
        if re.match(rf"\| {bar.row}", row):
            cells = dict(zip(_split(heading), _split(row), strict=True))
            return cells.get(bar.column, "")

    return ""


def _split(row: str) -> list[str]:
    return [cell.strip() for cell in row.split("|")[1:-1]]


def _draw_panel(panel: Panel, figures: list[str], left: int, top: int) -> Iterator[str]:
    """Yield the shapes of a panel, whose bars begin at zero and stand longest first."""
    yield f'<text x="{left}" y="{top + 14}" font-size="15" font-weight="bold">{escape(panel.title)}</text>'
    yield f'<text x="{left}" y="{top + 32}" fill="#59636e">{escape(panel.subtitle)}</text>'

    values = [float(figure.replace(",", "")) for figure in figures]
    longest_first = sorted(zip(values, figures, panel.bars, strict=True), reverse=True)
    start = left + LABEL_WIDTH
    for place, (value, figure, bar) in enumerate(longest_first):
        y = top + HEADING_HEIGHT + place * ROW_HEIGHT
        length = round(LONGEST_BAR * value / max(values))
        colour = OUR_COLOUR if bar.label.startswith(OURS) else PEER_COLOUR

        yield f'<text x="{left}" y="{y + 12}">{escape(bar.label)}</text>'
        yield f'<rect x="{start}" y="{y}" width="{length}" height="15" fill="{colour}"/>'
        yield f'<text x="{start + length + 6}" y="{y + 12}">{figure}</text>'
