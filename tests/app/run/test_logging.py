"""A worker's log under the logging configurations of apps."""

import subprocess
import sys

import pytest

from tests.waiting import PATIENCE

pytestmark = pytest.mark.slow
APP = """
import contextlib, logging.config
import openmessaging as oms

CONFIG = dict(version=1, handlers=dict(out={{"class": "logging.StreamHandler"}}), root=dict(handlers=["out"]))
{at_import}

@contextlib.asynccontextmanager
async def lifespan(app):
    {in_lifespan}
    await fail.aenqueue()
    yield

app = oms.App("./store", lifespan=lifespan)

@app.task(retry=oms.Backoff(max_delivery=1), run_in={run_in!r})
def fail():
    {in_job}
    raise ValueError("out of " + "stock" + chr(27) + "[2J")
"""
INI = """
[loggers]
keys = root
[handlers]
keys = out
[formatters]
keys =
[logger_root]
handlers = out
[handler_out]
class = StreamHandler
"""
DICT_CONFIG = "logging.config.dictConfig(CONFIG)"


def log_of_worker(folder, at_import="", in_lifespan="", in_job="", run_in="process", exit_code=0):
    source = APP.format(at_import=at_import, in_lifespan=in_lifespan, in_job=in_job, run_in=run_in)
    (folder / "shop.py").write_text(source)
    (folder / "log.ini").write_text(INI)

    command = [sys.executable, "-m", "openmessaging.cli", "run", "shop:app", "--once"]
    worker = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert worker.returncode == exit_code, worker.stderr
    return worker.stderr


@pytest.mark.parametrize(
    "setup",
    [
        {"at_import": DICT_CONFIG},
        {"at_import": "import django.conf; django.conf.settings.configure(LOGGING=CONFIG); django.setup()"},
        {"in_lifespan": "logging.config.fileConfig('log.ini')"},
        {"in_job": DICT_CONFIG, "run_in": "thread"},
        {"in_job": "logging.getLogger('shop').error(chr(27))"},
        {"at_import": "raise ValueError('out of stock' + chr(27) + '[2J')", "exit_code": 1},
    ],
)
def test_a_failure_is_logged_without_terminal_escapes(tmp_path, setup):
    log = log_of_worker(tmp_path, **setup)

    assert r"ValueError: out of stock\x1b[2J" in log
    assert "\x1b" not in log


@pytest.mark.parametrize(
    "silence",
    [
        "CONFIG['loggers'] = {'openmessaging': {'level': 'CRITICAL'}}",
        "logging.getLogger('openmessaging').disabled = True",
    ],
)
def test_the_log_can_be_silenced_on_purpose(tmp_path, silence):
    assert "out of stock" not in log_of_worker(tmp_path, at_import=f"{silence}; {DICT_CONFIG}")
