"""What the commands for namespaces, queues and groups share: the options for limits, and the counts of messages."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import click

from openmessaging.cli.options import byte_count
from openmessaging.cli.output import as_size, counted
from openmessaging.model.spi import Backlog, MessageCounts

_NO_LIMIT = "none"

max_backlog_option = click.option(
    "--max-backlog",
    metavar="COUNT",
    help="Refuse sends while this many messages are waiting, delayed or in flight. `none` removes the limit.",
)
max_backlog_bytes_option = click.option(
    "--max-backlog-bytes",
    metavar="SIZE",
    help="Refuse sends while those messages take this much, such as 500MB or 2GiB. `none` removes the limit.",
)


def given_limits(max_backlog: str | None, max_backlog_bytes: str | None) -> dict[str, Any]:
    """Return the settings that the two options ask for. Raises click.BadParameter."""
    limits = {}
    if max_backlog is not None:
        limits["max_backlog"] = _limit(max_backlog, _count, "--max-backlog", "a number such as 10000")
    if max_backlog_bytes is not None:
        example = "a size such as 500MB or 2GiB"
        limits["max_backlog_bytes"] = _limit(max_backlog_bytes, byte_count, "--max-backlog-bytes", example)
    return limits


def _limit(text: str, parse: Callable[[str], int | None], option: str, example: str) -> int | None:
    if text.lower() == _NO_LIMIT:
        return None

    limit = parse(text)
    if limit is None:
        raise click.BadParameter(f"{text!r} is not a limit; give {example}, or {_NO_LIMIT}.", param_hint=option)
    return limit


def _count(text: str) -> int | None:
    is_number = text.isascii() and text.isdigit() and len(text) <= 18
    return int(text) if is_number else None


def count_fields(counts: MessageCounts | None) -> dict[str, object]:
    """Return the rows that say where messages are and where they went."""
    if counts is None:
        return {}

    fields: dict[str, object] = {
        "accepted": counts.accepted,
        "  waiting": counts.waiting,
        "  in flight": counts.in_flight,
        "  settled": counts.settled,
        "  dead": counts.dead,
        "  dropped": sum(counts.dropped.values()),
    }
    return fields | {f"    {reason}": count for reason, count in sorted(counts.dropped.items())}


def backlog_fields(backlog: Backlog | None, config: Mapping[str, Any]) -> dict[str, object]:
    """Return the rows that show a backlog beside its limits."""
    if backlog is None:
        return {}

    fields: dict[str, object] = {
        "backlog": _use(backlog.messages, config.get("max_backlog"), "{:,}".format),
        "backlog size": _use(backlog.bytes, config.get("max_backlog_bytes"), as_size),
    }
    if backlog.refused:
        fields["refused"] = counted(backlog.refused, "message")
    return fields


def _use(used: int, limit: int | None, as_text: Callable[[int], str]) -> str:
    """Say how much of a limit is used, as in `750 of 1,000 (75%)`."""
    if limit is None:
        return as_text(used)

    share = "full" if used >= limit else f"{100 * used // limit}%"
    return f"{as_text(used)} of {as_text(limit)} ({share})"
