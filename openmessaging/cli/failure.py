"""Error output on standard error, and exit codes."""

from __future__ import annotations

import json
import sys
from typing import Any

import click

from openmessaging.model.errors import CODES, Code, OMSRuntimeException, bad_argument, error

FAILED = 1
USAGE = 2
NOTHING = 3
"""Exit codes, see `oms --help`."""


def report(failure: Exception, as_json: bool) -> int:
    """Print an error and return its exit code."""
    if isinstance(failure, OMSRuntimeException):
        _print(as_json, f"error {failure}", document(failure))
        return FAILED
    if isinstance(failure, click.ClickException):
        if as_json:
            step = "See `oms --help`"
            if isinstance(failure, click.UsageError) and failure.ctx is not None:
                step = f"See `{failure.ctx.command_path} --help`"
            _print(True, "", document(bad_argument(failure.format_message(), next_step=step)))
        else:
            failure.show()
        return failure.exit_code
    if isinstance(failure, UnicodeEncodeError):
        reason = f"this locale cannot write {failure.object!r} as {failure.encoding}"
        step = "Set PYTHONUTF8=1, or a locale such as LC_ALL=C.UTF-8"
        _print(as_json, f"error 1418 {CODES[1418]}: {reason}. {step}", document(bad_argument(reason, next_step=step)))
        return FAILED
    if isinstance(failure, PermissionError) and isinstance(failure.filename, str):
        from openmessaging.storage.files import failed
        from openmessaging.system.ownership import explain

        explain(failure, failure.filename)
        return report(failed(f"cannot use {failure.filename}", failure), as_json)
    reason = f"unexpected {type(failure).__name__}: {failure}"
    step = "Run it again with OMS_DEBUG=1 to see the traceback"
    _print(
        as_json,
        f"error 1500 {CODES[1500]}: {reason}. {step}",
        document(error(Code.SERVER_ERROR, reason, next_step=step)),
    )
    return FAILED


def document(failure: OMSRuntimeException) -> dict[str, Any]:
    """An error as a JSON document."""
    return {
        "error": {
            "code": failure.code,
            "meaning": CODES.get(failure.code, "unknown code"),
            "kind": failure.kind,
            "reason": failure.reason,
            "next_step": failure.next_step,
            "field": failure.field,
        }
    }


def _print(as_json: bool, text: str, parts: dict[str, Any]) -> None:
    from openmessaging.system.logs import escape_for_terminal  # `oms --help` needs none of that package

    if as_json:
        text = json.dumps(parts, ensure_ascii=False)
    print(escape_for_terminal(text), file=sys.stderr)
