"""What sources have found of changes that their database logs no rows for.

They note it with their offsets, because in the queue it would be a message that every consumer has to know.
A manifest repeats it, so this is read only for a table that has none.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

from openmessaging.connectors.captured import COLUMNS, CONFIGS, OFFSETS, UNLOGGED
from openmessaging.connectors.migrations import read_migrations
from openmessaging.model.errors import OMSDestinationException, OMSSecurityException
from openmessaging.model.formats.stored import PIPELINE_STATE
from openmessaging.runtime.threads.access_point import AccessPoint
from openmessaging.runtime.threads.consuming.consumer import matches
from openmessaging.streaming import chunks

UNTOLD = "its columns were altered, which the rows show only from the table's next change on"


def findings(mq: AccessPoint, queue: str, table: str, migrations: str | None = None) -> dict[str, str]:
    """By pipeline, why a queue's changes may not add up to their table.

    `migrations` is that note of the table's last row, or empty if it has none. By default they are not checked.
    """
    prefixes = tuple(f"[{json.dumps(each + table)},".encode() for each in (UNLOGGED, COLUMNS))
    found = {}
    for key, (_, offset) in _entries(mq, OFFSETS, prefixes).items():
        pipeline = key.rpartition("/")[0]
        if not offset:
            continue
        if "reason" in offset:
            found[pipeline] = offset["reason"]
        elif migrations is not None and len(offset.get("migrations", ())) > len(read_migrations(migrations)):
            found.setdefault(pipeline, UNTOLD)

    configs = _entries(mq, CONFIGS, b"{") if found else {}
    # If no pipeline names the queue, any may route its records there.
    senders = [name for name, config in configs.items() if _sends_to(mq, config["definition"], queue)]
    return {name: reason for name, reason in found.items() if name in senders or not senders}


def _sends_to(mq: AccessPoint, definition: dict[str, Any], queue: str) -> bool:
    names = definition["queue"] if "source" in definition else []
    return any(matches(mq.full(name), queue) for name in ([names] if isinstance(names, str) else names))


def _entries(mq: AccessPoint, queue: str, prefix: bytes | tuple[bytes, ...]) -> dict[str, Any]:
    """The entries of one of the workers' tables whose JSON has a prefix; none without the right to read it."""
    driver = chunks.driver_of(mq)
    records = {}
    with suppress(OMSDestinationException, OMSSecurityException):
        info = driver.describe_queue(mq.full(queue))
        for chunk in chunks.read(driver, info.name, 0, *info.offsets[0], may_shrink=True):
            records.update({record.message_key or "": record for record in chunk.records})

    for record in records.values():
        PIPELINE_STATE.check_message(record, queue)

    return {key: json.loads(record.data) for key, record in records.items() if record.data.startswith(prefix)}
