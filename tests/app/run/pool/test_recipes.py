"""The manual's recipes for Sentry, structlog and Flask, with the real libraries under `oms run`."""

import json
import subprocess
import sys

import pytest

from openmessaging.testing.servers.oms import child_environment
from tests.test_docs import ROOT, blocks

PLACES = ("child", "thread", "coroutine")
SHOP = """
import json, os, uuid
from pathlib import Path
import flask, structlog

def note(kind, value):
    Path(f"{uuid.uuid4()}.{kind}").write_text(json.dumps(value))

class ToFiles(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            note("event", [event["exception"]["values"][-1]["type"], event.get("tags", {})])

def to_file(logger, method, line):
    note("line", line)
    raise structlog.DropEvent

def work(place):
    flask.g.setdefault("places", []).append(place)
    structlog.get_logger().info(flask.current_app.name)
    raise KeyError(place)

jobs = oms.jobs.Module()

@jobs.task
def child():
    work("child")

@jobs.task(run_in="thread", on_error={KeyError: oms.Reject})
def thread():
    work("thread")

@jobs.task
async def coroutine():
    work("coroutine")

@jobs.task
def crash():
    os._exit(3)

def create_jobs():
    site = Flask("the site")
    site.teardown_appcontext(lambda _: note("teardown", flask.g.places))
    structlog.configure(processors=[structlog.contextvars.merge_contextvars, to_file])

    app = oms.App("./store", tasks={"retry": oms.Backoff(max_delivery=1)}, concurrency=1)
    app.include(jobs)
    use_sentry(app, dsn="http://key@localhost/1", transport=ToFiles, auto_enabling_integrations=False)
    use_structlog(app)
    use_flask(app, site)
    return app

if __name__ == "__main__":
    create_jobs()
    for task in (child, thread, coroutine, crash):
        bind_contextvars(request_id=f"for {task.__name__}")
        task.using(job_id=task.__name__).enqueue()
"""


@pytest.fixture(scope="module", params=["as usual", pytest.param("importing children", marks=pytest.mark.slow)])
def noted(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("recipes")
    recipes = [text for _, _, text in blocks(ROOT / "docs/how-to/job-context.md") if "def use_" in text]
    if request.param == "importing children":
        recipes.append("from openmessaging.app.run.pool import pool; pool.FORKS = False")
    (folder / "shop.py").write_text("\n".join([*recipes, SHOP]))

    for arguments in (["shop.py"], ["-m", "openmessaging", "run", "shop:create_jobs()", "--once"]):
        subprocess.run([sys.executable, *arguments], cwd=folder, env=child_environment(), check=True)
    return lambda kind: [json.loads(path.read_text()) for path in folder.glob(f"*.{kind}")]


def test_sentry_gets_each_failure_once(noted):
    assert sorted(kind for kind, _ in noted("event")) == ["ChildProcessError", *["KeyError"] * 3]


@pytest.mark.parametrize("place", PLACES)
def test_sentry_events_name_the_task_and_the_job(noted, place):
    assert ["KeyError", {"task": f"shop.{place}", "job": place}] in noted("event")


@pytest.mark.parametrize("place", PLACES)
def test_structlog_has_the_request_id_of_the_sender(noted, place):
    assert {"event": "the site", "task": f"shop.{place}", "job": place, "request_id": f"for {place}"} in noted("line")


def test_each_job_has_a_flask_context_of_its_own(noted):
    assert sorted(noted("teardown")) == [[place] for place in sorted(PLACES)]
