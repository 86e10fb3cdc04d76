"""The newest result of each nightly part, in a committed file."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

FILE = ".ci/results.toml"
_HEAD = "# The newest result of each nightly part. `make nightly-next` and `make nightly-NAME` write it.\n"


class Outcome(StrEnum):
    """How a part ended."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_STARTED = "not started"
    """No test failed, but a foreign server or program could not be installed or did not start."""
    TIMED_OUT = "timed out"

    @property
    def exit_code(self) -> int:
        """The exit code for it. 75 is EX_TEMPFAIL, which pytest does not use."""
        return {Outcome.PASSED: 0, Outcome.NOT_STARTED: 75}.get(self, 1)


class Result(NamedTuple):
    """One run of a part."""

    outcome: Outcome
    commit: str
    at: datetime
    seconds: int


def worst(outcomes: Iterable[Outcome]) -> Outcome:
    """The outcome of several together. A failure is never hidden behind a server that did not start."""
    order = (Outcome.PASSED, Outcome.NOT_STARTED, Outcome.TIMED_OUT, Outcome.FAILED)
    return max(outcomes, key=order.index, default=Outcome.PASSED)


def read(root: Path) -> dict[str, Result]:
    """The results in a checkout, by part."""
    try:
        rows = tomllib.loads((root / FILE).read_text())
        return {name: _result(**row) for name, row in rows.items()}
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError) as wrong:
        raise SystemExit(f"ci: {FILE} cannot be read ({wrong}). After a merge, keep each part's newer line") from None


def _result(outcome: str, commit: str, at: Any, seconds: int) -> Result:
    if not (re.fullmatch("[0-9a-f]{7,}", commit) and isinstance(at, datetime)):
        raise ValueError(f"{commit!r} and {at!r} are not a commit's hash and a time")
    return Result(Outcome(outcome), commit, at.astimezone(UTC), int(seconds))


def record(root: Path, name: str, result: Result) -> None:
    """Replace the result of a part."""
    lines = [
        f'"{part}" = {{ outcome = "{outcome}", commit = "{commit}", at = {at:%FT%TZ}, seconds = {seconds} }}\n'
        for part, (outcome, commit, at, seconds) in sorted((read(root) | {name: result}).items())
    ]
    (root / FILE).write_text("\n".join([_HEAD, *lines]))  # git merges changed lines only if they are not neighbours


def oldest_first(names: Iterable[str], results: dict[str, Result]) -> list[str]:
    """Parts by the time of their last run. Those that never ran come first."""
    return sorted(names, key=lambda name: results[name].at if name in results else datetime.min.replace(tzinfo=UTC))
