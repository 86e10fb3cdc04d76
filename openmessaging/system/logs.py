"""The package's loggers, which survive a program's logging configuration and write no terminal escapes.

Both are properties of the loggers, because the handlers belong to the program, which may replace them at any time.
"""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

SHARED_LOGGERS = (
    "openmessaging",
    "openmessaging.app",
    "openmessaging.audit",
    "openmessaging.cluster",
    "openmessaging.connect",
    "openmessaging.connectors",
    "openmessaging.driver",
    "openmessaging.driver.kafka",
    "openmessaging.emulation",
    "openmessaging.jobs",
    "openmessaging.ledger",
    "openmessaging.mirror",
    "openmessaging.postgresql",
    "openmessaging.schemas",
    "openmessaging.server",
    "openmessaging.server.http",
    "openmessaging.store",
    "openmessaging.streaming",
    "openmessaging.testing",
    "openmessaging.transport",
)
"""The loggers that any module may take from `logging.getLogger`. All others must come from `get_logger`."""

_CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)")
"""Control characters other than tabs and line endings, and the characters that reorder text."""


def escape_for_terminal(text: str) -> str:
    r"""Replace each character that a terminal would obey with a visible form, such as `\x1b`. Lines are kept."""
    return _CONTROLS.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    code = ord(match[0])
    if code < ord(" "):
        return repr(match[0])[1:-1]

    # JSON may contain these characters unescaped. This form keeps a line of the audit log valid.
    return f"\\u{code:04x}"


class EscapingFormatter(logging.Formatter):
    """A formatter for the handlers of our commands, which also write the records of other loggers."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a record without terminal escapes."""
        return escape_for_terminal(super().format(record))


class _PackageLogger(logging.Logger):
    def __setattr__(self, name: str, value: object) -> None:
        # By default, `dictConfig` and `fileConfig` disable every logger that they do not name, which would hide failed
        # jobs. They offer no hook, and only the caller tells them from a program that sets `disabled` on purpose.
        if name == "disabled" and value and sys._getframe(1).f_globals.get("__name__") == "logging.config":
            return

        super().__setattr__(name, value)

    def makeRecord(self, *args: Any, **kwargs: Any) -> logging.LogRecord:  # noqa: N802 - overridden
        record = super().makeRecord(*args, **kwargs)
        with suppress(Exception):  # Logging must not raise. The handler reports a record that cannot be formatted.
            _escape_record(record)
        return record


def _escape_record(record: logging.LogRecord) -> None:
    """Escape a record's message and traceback. A harmless record keeps the template by which error trackers group."""
    message = record.getMessage()
    if _CONTROLS.search(message):
        record.msg = escape_for_terminal(message)
        record.args = ()

    if record.exc_info:
        traceback = logging.Formatter().formatException(record.exc_info)
        if _CONTROLS.search(traceback):
            record.exc_text = escape_for_terminal(traceback)


def get_logger(name: str) -> logging.Logger:
    """Return a logger of this package. It stays an instance of the class that `logging.setLoggerClass` has set."""
    logger = logging.getLogger(name)
    if not isinstance(logger, _PackageLogger):
        base = type(logger)
        logger.__class__ = type(base.__name__, (_PackageLogger, base), {})
    return logger


def log_with_fields(
    logger: logging.Logger,
    level: int,
    text: str,
    arguments: tuple[object, ...],
    fields: Mapping[str, object],
    failure: BaseException | None = None,
) -> None:
    """Log a record with extra attributes. The caller checks that the level is enabled.

    Unlike `extra=`, this does not raise if the program's record factory sets an attribute of the same name.
    """
    exc_info = None if failure is None else (type(failure), failure, failure.__traceback__)
    record = logger.makeRecord(logger.name, level, __file__, 0, text, arguments, exc_info, "log_with_fields")
    vars(record).update(fields)
    logger.handle(record)


def create_shared_loggers() -> None:
    """Create the loggers of `SHARED_LOGGERS`."""
    for name in SHARED_LOGGERS:
        get_logger(name)
