"""The default log skips making a record only where nobody could tell."""

import io
import logging
import re
from functools import partial

import pytest

from openmessaging.system.console_log import ConsoleHandler, sole_console

CALL_HANDLERS = logging.Logger.callHandlers


@pytest.fixture
def logger(monkeypatch):
    """A logger below a root of its own, in a process where no earlier test has set up Sentry."""
    monkeypatch.setattr(logging.Logger, "callHandlers", CALL_HANDLERS)
    made = logging.Logger("jobs")
    made.parent = logging.RootLogger(logging.INFO)
    made.parent.addHandler(ConsoleHandler())
    return made


def test_a_line_looks_like_that_of_a_record(logger):
    sole_console(logger).setStream(stream := io.StringIO())
    logger.info("done")
    sole_console(logger).write_info("done")

    first, second = re.sub(r"\d", "0", stream.getvalue()).splitlines()
    assert first == second

    stream.close()
    sole_console(logger).write_info("this does not raise")


@pytest.mark.parametrize(
    "configure",
    [
        lambda logger, _: logger.addFilter(bool),
        lambda logger, _: logger.addHandler(logging.NullHandler()),
        lambda logger, _: logger.parent.addHandler(logging.NullHandler()),
        lambda logger, _: logger.parent.handlers[0].addFilter(bool),
        lambda logger, _: logger.parent.handlers[0].setLevel(logging.ERROR),
        lambda logger, _: logger.parent.handlers[0].setFormatter(logging.Formatter()),
        lambda logger, patch: patch.setattr(logger, "propagate", False),
        lambda _, patch: patch.setattr(logging.Logger, "callHandlers", lambda *_: None),
        lambda _, patch: patch.setattr(logging, "_logRecordFactory", partial(logging.LogRecord)),
    ],
)
def test_any_configuration_gets_records(logger, configure, monkeypatch):
    assert sole_console(logger) is not None
    configure(logger, monkeypatch)
    assert sole_console(logger) is None
