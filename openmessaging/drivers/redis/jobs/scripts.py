"""Puts the job table's scripts together from their files, since a script cannot import anything."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import msgspec

from openmessaging.drivers.redis.scripts import EVEN_IF_FULL

_FOLDER = Path(__file__).parent / "lua"

_STREAMS = ("base",)
_QUEUE = (*_STREAMS, "queue")
_ROWS = (*_QUEUE, "rows", "records", "notes", "messages", "feeds")
_LIMITS = (*_ROWS, "consumers", "limits", "lanes", "places")
_LISTS = (*_ROWS, "listing")


class Script(msgspec.Struct, frozen=True):
    """A file of `lua/`, with the files of `lua/lib/` that it needs."""

    name: str
    libraries: tuple[str, ...]
    is_confirmed: bool = False
    """Whether the replicas are waited for."""
    is_repeatable: bool = True
    """Whether the same call may be sent again after its answer was lost."""
    needs_room: bool = False
    """Whether a server at `maxmemory` refuses it. All but new jobs are let through, so that a backlog can drain."""


@cache
def text_of(script: Script) -> str:
    """Return the whole text of a script."""
    names = [f"lib/{name}" for name in script.libraries]
    names.append(script.name)

    first_line = "#!lua\n" if script.needs_room else EVEN_IF_FULL
    return first_line + "".join(map(_read, names))


@cache
def _read(name: str) -> str:
    return (_FOLDER / f"{name}.lua").read_text(encoding="utf-8")


ADOPT = Script("adopt", _LIMITS, is_confirmed=True)
APPEND = Script("append", (), needs_room=True)
CANCEL = Script("cancel", (*_ROWS, "cancelling"), is_confirmed=True)
CHECKPOINT = Script("checkpoint", (*_QUEUE, "rows"))
CLAIM = Script("claim", (*_LIMITS, "ready", "turns", "leases"), is_confirmed=True, is_repeatable=False)
COUNT = Script("count", _LISTS)
DECLARE = Script("declare", _LIMITS, is_confirmed=True)
DRAIN = Script("drain", _STREAMS, is_confirmed=True)
ENQUEUE = Script("write", _LIMITS, is_confirmed=True, needs_room=True)
EXPIRED = Script("expired", (*_ROWS, "consumers"))
FETCH = Script("fetch", _STREAMS)
FORGET = Script("forget", _LISTS)
GET = Script("get", _LISTS)
GROUP = Script("group", _ROWS)
HASTEN = Script("hasten", _ROWS, is_confirmed=True)
IMPORT = Script("import", _ROWS)
INTERRUPT = Script("interrupt", ())
LETTER = Script("letter", _STREAMS)
MOVING = Script("moving", _ROWS)
NOTES = Script("notes", _ROWS)
PAGE = Script("page", _LISTS)
PURGE = Script("purge", _LIMITS, is_confirmed=True)
READY_AGE = Script("ready_age", (*_LIMITS, "ready"))
RELEASE = Script("release", _ROWS)
STATUS = Script("status", _QUEUE)
SWEEP = Script("sweep", (*_LIMITS, "listing"), is_confirmed=True)
TIDY = Script("tidy", _LISTS)
TIMELINE = Script("timeline", _LISTS)
USAGE = Script("usage", _LIMITS)
WAKE = Script("wake", _QUEUE)
WITHDRAW = Script("write", (*_LIMITS, "ready", "cancelling", "withdrawals"), is_confirmed=True)
WORKERS = Script("workers", _QUEUE)
WRITE = Script("write", _LIMITS, is_confirmed=True)
