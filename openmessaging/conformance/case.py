"""Conformance cases: registration, outcomes and assertions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import TYPE_CHECKING, Any, NoReturn

import msgspec

if TYPE_CHECKING:
    from openmessaging.conformance.kit import Kit

SECTIONS = (
    "model",
    "access-point",
    "lifecycle",
    "produce",
    "batch",
    "one-way",
    "pull",
    "push",
    "streaming",
    "settlement",
    "order",
    "groups",
    "broadcast",
    "delay",
    "expiry",
    "priority",
    "transactions",
    "filters",
    "routing",
    "resources",
    "interceptors",
    "errors",
    "limits",
    "request-reply",
    "jobs",
    "security",
    "shutdown",
    "client",
    "faults",
)
"""Sections of the kit, in the order of running and showing."""


class Status(StrEnum):
    """The result of a case."""

    PASS = "pass"  # noqa: S105 - no password
    FAIL = "fail"
    UNSUPPORTED = "unsupported"
    """Not declared, and refused with the standard's unsupported error."""
    EMULATED = "emulated"
    """It passed through an emulation that the user allowed."""
    UNDECLARED = "undeclared"
    """It passed although a capability that it needs is not declared."""
    SKIPPED = "skipped"
    """The case cannot run in this environment; the text says why."""


PROMISES = frozenset(("keep", "share", "count", "dead-letter", "durable-ack"))
"""Capabilities that no call requests, so none can be refused as unsupported. If a system does not declare one, the
cases that need it may break."""
TRAITS = {"partitions": "has_partitions", "groups": "has_groups", "replay": "has_replay", "order": "keeps_order"}
"""What a system has unless it says that it `lacks` it, with the fields of `Traits`. Cases need these as they need
capabilities."""
CLIENT_RULES = "client-rules"
"""The capability of keeping `spec/client.md`, which is no part of the standard. Without it, its cases do not run."""


class Broken(Exception):
    """An assertion of a case failed."""


class Skip(Exception):
    """The case cannot run here."""


Function = Callable[["Kit"], Awaitable[None]]


class Case(msgspec.Struct, frozen=True):
    """A test of one rule."""

    id: str
    """`<section>.<name>`; never changes."""
    section: str
    rule: str
    """Where the standard says so: document and section."""
    title: str
    needs: frozenset[str]
    """Capabilities that it requires."""
    alone: bool
    """Whether it must run alone, because it disrupts the system or needs it undisturbed."""
    seconds: float
    """Time limit."""
    run: Function
    waits: bool = False
    """Whether it spends most of its time waiting. It then runs in the background of the others, until a restart."""
    restarts: bool = False
    """Whether it restarts the server. It then runs alone, after all cases that do not."""


class Outcome(msgspec.Struct):
    """The recorded result of a case."""

    case: str
    status: Status
    seconds: float
    text: str = ""
    """The reason if it did not pass, or a note."""
    retried: bool = False
    """Whether it failed beside other cases, and the status is that of a second run alone."""


_cases: dict[str, Case] = {}


def case(
    name: str,
    rule: str,
    *needs: str,
    alone: bool = False,
    waits: bool = False,
    restarts: bool = False,
    seconds: float = 30.0,
) -> Callable[[Function], Function]:
    """Make a case of a coroutine function; its docstring is the title."""

    def register(function: Function) -> Function:
        section = name.partition(".")[0]
        title = " ".join((function.__doc__ or "").split())
        assert section in SECTIONS, f"{name}: no such section"
        assert name not in _cases, f"{name}: there already"
        assert title, f"{name} says nothing"
        capabilities = frozenset(map(str, needs))
        _cases[name] = Case(
            name, section, rule, title, capabilities, alone or restarts, seconds, function, waits, restarts
        )
        return function

    return register


def registered() -> list[Case]:
    """All cases that were imported, in the order of sections and of writing."""
    return sorted(_cases.values(), key=lambda each: SECTIONS.index(each.section))


def fail(text: str) -> NoReturn:
    """Fail the case."""
    raise Broken(text)


def that(condition: object, text: str) -> None:
    """Assert a condition."""
    if not condition:
        raise Broken(text)


def equal(found: Any, wanted: Any, what: str) -> None:
    """Two values must be the same, of the same type."""
    if found != wanted or isinstance(found, bool) != isinstance(wanted, bool):
        raise Broken(f"{what}: {_shown(found)} instead of {_shown(wanted)}")


def _shown(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= 200 else f"{text[:197]}..."
