"""Logging in a child. Its own handlers write, so that filters see the job's context and exception.

Records go to the worker only for handlers that a child cannot have: those that feed a thread of the worker, and those
that were not made by importing the app.
"""

from __future__ import annotations

import logging
import queue
from collections.abc import Callable
from contextlib import suppress
from logging.handlers import QueueHandler

from openmessaging.app.run.pool.protocol import Logged
from openmessaging.app.run.supervision.channel import printable

Settings = dict[str, tuple[int, bool, bool]]
"""For each logger, its level, whether it propagates, and whether it has handlers."""


class _ToWorker(QueueHandler):
    def __init__(self, send: Callable[[Logged], object], logger: str, *, only_queue_handlers: bool) -> None:
        logging.Handler.__init__(self)
        self._send = send
        self._logger = logger
        self._only_queue_handlers = only_queue_handlers

    def enqueue(self, record: logging.LogRecord) -> None:
        fields = {
            name: value if type(value) in (int, float, bool, type(None)) else printable(str(value))
            for name, value in vars(record).items()
        }
        with suppress(OSError):  # the worker is gone, or this is a job's own fork
            self._send(Logged(self._logger, self._only_queue_handlers, fields))


def settings() -> Settings:
    """How this process logs."""
    return {name: (each.level, each.propagate, bool(each.handlers)) for name, each in _loggers().items()}


def after_fork(send: Callable[[Logged], object]) -> None:
    """Set up a child that has inherited the worker's handlers."""
    for name, logger in _loggers().items():
        if any(map(_feeds_thread, logger.handlers)):
            kept = [each for each in logger.handlers if not _feeds_thread(each)]
            logger.handlers = [*kept, _ToWorker(send, name, only_queue_handlers=True)]


def after_import(send: Callable[[Logged], object], of_worker: Settings) -> None:
    """Set up a child that has imported the app."""
    for name, (level, propagates, has_handlers) in of_worker.items():
        logger = logging.getLogger(name)
        logger.setLevel(level)
        logger.propagate = propagates
        if has_handlers and not logger.handlers:
            logger.addHandler(_ToWorker(send, name, only_queue_handlers=False))


def write(logged: Logged) -> None:
    """In the worker, handle a child's record."""
    record = logging.makeLogRecord(logged.fields)
    for handler in logging.getLogger(logged.logger).handlers:
        if record.levelno >= handler.level and (not logged.only_queue_handlers or _feeds_thread(handler)):
            handler.handle(record)


def _feeds_thread(handler: logging.Handler) -> bool:
    return isinstance(getattr(handler, "queue", None), queue.Queue | queue.SimpleQueue)


def _loggers() -> dict[str, logging.Logger]:
    known = {"": logging.root, **logging.root.manager.loggerDict}
    return {name: each for name, each in known.items() if isinstance(each, logging.Logger)}
