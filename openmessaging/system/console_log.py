"""The log that `oms run` writes to standard error unless the app configures another."""

from __future__ import annotations

import logging
import sys
import time
from types import FunctionType
from typing import TextIO

from openmessaging.system.logs import EscapingFormatter

FORMAT = "%(asctime)s %(levelname)s %(message)s"


class ConsoleHandler(logging.StreamHandler[TextIO]):
    """Writes records to standard error, without terminal escapes."""

    def __init__(self) -> None:
        super().__init__()
        self._own_formatter = EscapingFormatter(FORMAT)
        self.setFormatter(self._own_formatter)
        self._second = (0, "")
        """The second of the last line of `write_info`, and its text."""

    def emit(self, record: logging.LogRecord) -> None:
        """Write a record, unless it is on standard error already."""
        if _is_unprinted(record):
            super().emit(record)

    def write_info(self, message: str) -> None:
        """Write the line that a record at the level INFO would become. The message must be printable."""
        second, milliseconds = divmod(time.time_ns() // 1_000_000, 1000)
        if second != self._second[0]:
            formatter = self._own_formatter
            self._second = (second, time.strftime(formatter.default_time_format, formatter.converter(second)))

        self.acquire()
        try:
            self.stream.write(f"{self._second[1]},{milliseconds:03} INFO {message}\n")
            self.stream.flush()
        except OSError, ValueError:
            pass  # Logging must not raise, and with standard error gone there is nowhere to report this.
        finally:
            self.release()


def sole_console(logger: logging.Logger) -> ConsoleHandler | None:
    """Return the console's handler if nothing else would see a logger's records, so that none need be made."""
    # Error trackers such as Sentry get records by replacing this method.
    method = logging.Logger.callHandlers
    is_patched = type(method) is not FunctionType or method.__globals__ is not vars(logging)
    if is_patched or logger.filters or logger.disabled or logging.getLogRecordFactory() is not logging.LogRecord:
        return None

    while logger.parent is not None:
        if logger.handlers or not logger.propagate:
            return None
        logger = logger.parent

    if len(logger.handlers) != 1 or not isinstance(console := logger.handlers[0], ConsoleHandler):
        return None

    is_customized = console.level or console.filters or console.formatter is not console._own_formatter
    return None if is_customized else console


def _is_unprinted(record: logging.LogRecord) -> bool:
    """Whether no logger below the root has written a record to standard error, as Django's does with DEBUG."""
    logger = logging.getLogger(record.name)
    while logger.parent is not None:
        for each in logger.handlers:
            if getattr(each, "stream", None) is sys.stderr and record.levelno >= each.level and each.filter(record):
                return False
        logger = logger.parent
    return True
