"""Server logging, as text or as one JSON object per line."""

from __future__ import annotations

import json
import logging
import time
from typing import Literal, TextIO

import msgspec

from openmessaging.system.logs import escape_for_terminal

_TIME = "%Y-%m-%dT%H:%M:%S"
_LINE = "%(asctime)s.%(msecs)03dZ %(levelname)s %(name)s: %(message)s"


class LogSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Logging to standard error."""

    format: Literal["text", "json"] = "text"
    """The log format. `json` writes one object per line, with `time`, `level`, `logger`, `message`, and `exception`
    where there is one."""
    level: Literal["debug", "info", "warning", "error"] = "info"
    """The lowest level that is logged."""


class JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON."""

    def format(self, record: logging.LogRecord) -> str:
        """Format the record."""
        shown = {
            "time": f"{self.formatTime(record, _TIME)}.{int(record.msecs):03}Z",
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            shown["exception"] = self.formatException(record.exc_info)
        shown |= getattr(record, "fields", {})
        return escape_for_terminal(json.dumps(shown, ensure_ascii=False, default=str))


class TextFormatter(logging.Formatter):
    """Formats a record as text, escaping control characters so that clients cannot forge log lines."""

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - overridden
        """Format the record without its exception."""
        if not record.message.isprintable():
            record.message = "".join(each if each.isprintable() else repr(each)[1:-1] for each in record.message)
        return super().formatMessage(record)


def configure(section: LogSection, stream: TextIO | None = None) -> None:
    """Send this package's log to `stream` only (default: standard error)."""
    handler = logging.StreamHandler(stream)
    formatter = JsonFormatter() if section.format == "json" else TextFormatter(_LINE, _TIME)
    formatter.converter = time.gmtime
    handler.setFormatter(formatter)
    root = logging.getLogger("openmessaging")
    root.handlers = [handler]
    root.propagate = False
    root.setLevel(section.level.upper())
