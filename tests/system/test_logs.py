"""The package's loggers."""

import json
import logging
import re
from pathlib import Path

import pytest

import openmessaging
from openmessaging.system.logs import SHARED_LOGGERS, escape_for_terminal, get_logger


def test_every_logger_of_the_package_is_protected():
    package = Path(openmessaging.__file__).parent
    disabled_on_purpose = package / "benchmark" / "workers" / "server.py"

    for path in set(package.rglob("*.py")) - {disabled_on_purpose}:
        names = re.findall(r'getLogger\("?(openmessaging[\w.]*|__name__)', path.read_text("utf-8"))
        assert set(names) <= set(SHARED_LOGGERS), f"{path} must use get_logger"


@pytest.mark.parametrize(
    ("raw", "shown"), [("\x1b[2J", r"\x1b[2J"), ("\r", r"\r"), ("\x9b", r"\u009b"), ("\u202e", r"\u202e")]
)
def test_messages_and_tracebacks_are_escaped_for_any_handler(caplog, raw, shown):
    failure = ValueError(f"text {raw}.")
    failure.__cause__ = KeyboardInterrupt(f"cause {raw}.")

    logging.getLogger("openmessaging.app").error("100%% of key %s.", raw, exc_info=failure)

    assert raw not in caplog.text
    for part in ("100% of key", "text", "cause"):
        assert f"{part} {shown}." in caplog.text
    assert caplog.records[0].exc_info[1] is failure


def test_a_harmless_record_is_unchanged(caplog):
    logging.getLogger("openmessaging").error("key %s", "größe\t\r\n")

    [record] = caplog.records
    assert (record.msg, record.args) == ("key %s", ("größe\t\r\n",))
    assert record.filename == "test_logs.py"


def test_json_keeps_its_meaning():
    text = "\x1b\x7f\x9b\u202e"
    assert json.loads(escape_for_terminal(json.dumps(text, ensure_ascii=False))) == text


def test_a_logger_keeps_the_class_that_the_program_has_set(monkeypatch):
    class Custom(logging.Logger):
        pass

    monkeypatch.setattr(logging.root.manager, "loggerClass", Custom)
    assert isinstance(get_logger("openmessaging.of_custom_class"), Custom)
