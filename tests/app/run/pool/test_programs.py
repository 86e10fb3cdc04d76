"""Workers as programs: their signals, and children that import the app, as on Windows and macOS."""

import os
import runpy
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import psutil
import pytest

from tests.app.run.pool.conftest import are_gone
from tests.platforms import (
    WINDOWS,
    send_signal,
)
from tests.waiting import PATIENCE, until

pytestmark = pytest.mark.slow
forking = pytest.mark.skipif(sys.platform != "linux", reason="children are forks only on Linux")
HEAD = """
import logging, os, re, subprocess, sys, time
import openmessaging as oms
from openmessaging.app.run.pool import pool
pool.FORKS = {forks}
app = oms.App("./store", concurrency=2, tasks=dict(retry=oms.Backoff(0.01, max_delivery=2)))
def note(word):
    with open("notes", "a") as file: print(word, file=file)
@app.task(name="mail")
def mail():
    logging.getLogger("shop").info("a mail is sent")
    return app.url
@app.task(name="match")
def match():
    if os.name == "posix": os.nice(10)
    note(subprocess.Popen([sys.executable, "-c", "import time; time.sleep(300)"], start_new_session=True).pid)
    re.match(r"(\\w+\\s?)+$", "a" * 40 + "!")
@app.task(name="slow")
def slow():
    note("begun")
    while not os.path.exists("go"): time.sleep(0.01)
"""
both_kinds = pytest.mark.parametrize("forks", [pytest.param(True, marks=forking), False])


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Write shop.py, and return the names of its head."""
    monkeypatch.chdir(tmp_path)

    def write(forks, tail=""):
        (tmp_path / "shop.py").write_text(HEAD.format(forks=sys.platform == "linux"))
        names = runpy.run_path("shop.py")
        (tmp_path / "shop.py").write_text(HEAD.format(forks=forks) + tail)
        return names

    return write


@contextmanager
def running(*arguments):
    with open("log", "w") as log, subprocess.Popen([sys.executable, *arguments], stderr=log) as process:
        try:
            until(lambda: "runs on" in logged() or process.poll() is not None)
            yield process
        finally:
            with suppress(psutil.NoSuchProcess):
                for each in family(process):
                    each.kill()
            print(logged())


def logged():
    with open("log") as log:
        return log.read()


def family(process):
    return [*reversed(psutil.Process(process.pid).children(recursive=True)), psutil.Process(process.pid)]


UNGUARDED = "logging.basicConfig(level='INFO')\napp.run_sync()"


@pytest.mark.parametrize(
    ("forks", "workers"), [pytest.param(True, 1, marks=forking), pytest.param(True, 2, marks=forking), (False, 1)]
)
async def test_a_job_that_holds_the_gil_stops_no_sender_and_no_worker(write, notes, forks, workers):
    shop = write(forks)
    shop["app"].url = "./other"
    with running("-m", "openmessaging.cli", "run", "shop:app", "--url=./other", f"--workers={workers}"):
        async with shop["app"].sending():
            stuck = await shop["match"].using(max_processing=1).aenqueue()
            await notes.at_least(1)
            assert (await (await shop["mail"].aenqueue()).aresult(PATIENCE)).endswith(f"{os.sep}other")
            job = await stuck.ajob(PATIENCE)
            assert job.state == "failed"
            assert WINDOWS or "re.match(" in job.attempts[0].traceback  # it takes a signal to get that without the GIL
            await (await shop["mail"].aenqueue()).aresult(PATIENCE)
        until(lambda: are_gone(*notes()))
    assert logged().count("INFO a mail is sent") == 2
    assert "3 task(s) in 1 queue(s), 0 listener(s)" in logged()


@both_kinds
async def test_children_and_their_offspring_die_with_a_killed_worker(write, notes, forks):
    shop = write(forks, UNGUARDED)
    with running("shop.py") as worker:
        async with shop["app"].sending():
            await shop["match"].aenqueue()
        await notes.at_least(1)
        pids = [each.pid for each in family(worker)]
        worker.kill()
        until(lambda: are_gone(*pids))
    assert len(pids) >= 3 if WINDOWS else len(pids) == 4  # no fork server there


@pytest.mark.parametrize(
    ("forks", "number"), [pytest.param(True, signal.SIGTERM, marks=forking), (False, signal.SIGINT)]
)
async def test_a_signal_to_all_processes_lets_a_job_finish(write, notes, tmp_path, forks, number):
    shop = write(forks, "if __name__ == '__main__':\n " + UNGUARDED.replace("\n", "\n "))
    async with shop["app"].sending():
        with running("shop.py") as worker:
            handle = await shop["slow"].aenqueue()
            await notes.at_least(1)
            for each in (everyone := family(worker)):
                send_signal(each.pid, number)
            until(lambda: "stops" in logged())
            (tmp_path / "go").touch()
            assert worker.wait(PATIENCE) == 0
        assert ((await handle.ajob()).state, notes()) == ("done", ["begun"])
    assert are_gone(*(each.pid for each in everyone))


@pytest.mark.parametrize(
    ("tail", "text"),
    [
        ("mail.enqueue()", "Put that under `if __name__"),
        ("if __name__ == '__main__': app.task(note)", "does not declare the task shop.note"),
        ("if __name__ == '__main__': app.middleware(lambda it: it)", "does not declare middleware number 1"),
        ("if __name__ != '__main__': os._exit(7)", "it ended with exit code 7"),
    ],
)
def test_an_app_that_a_child_cannot_import_is_refused_at_the_start(write, tail, text):
    write(False, f"{tail}\napp.run_sync()")
    with running("shop.py") as worker:
        assert worker.wait(PATIENCE) == 1
    assert text in logged().splitlines()[-1]


DJANGO = """
import django.conf
django.conf.settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": None}}
)
from django.db import connection
connection.cursor().execute("create temp table of_worker (n)")
@app.task
def query():
    note(connection.cursor().execute("select count(*) from sqlite_temp_master").fetchone()[0])
query.enqueue()
app.run_sync(once=True)
query()
"""


@forking
def test_a_child_does_not_use_the_database_connection_of_its_worker(write, notes):
    write(True, DJANGO)
    with running("shop.py") as worker:
        assert (worker.wait(PATIENCE), notes()) == (0, ["0", "1"])


@forking
def test_bad_jobs_harm_no_others():
    from measurements import bad_jobs

    [table] = bad_jobs.measure(0.03)
    assert [count for _, count in table.rows[:4]] == ["297 of 297", "1 of 1", "1 of 1", "1 of 1"]


METERED = """
from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider, export
metrics.set_meter_provider(MeterProvider([export.PeriodicExportingMetricReader(export.ConsoleMetricExporter())]))
@app.task
def count():
    metrics.get_meter("shop").create_counter("mails_sent").add(1)
if __name__ == "__main__":
    count.enqueue()
    app.run_sync(once=True)
"""


@both_kinds
def test_a_child_exports_its_pending_metrics_when_it_ends(write, forks):
    write(forks, METERED)
    assert "mails_sent" in subprocess.check_output([sys.executable, "shop.py"], text=True, timeout=PATIENCE)


def test_a_worker_says_how_to_avoid_a_slow_lifespan_in_its_children(write):
    write(False, "import contextlib\napp.lifespan = contextlib.nullcontext\npool.SLOW_START = 0")
    with running("-m", "openmessaging.cli", "run", "shop:app"):
        until(lambda: "has entered the lifespan again" in logged())
