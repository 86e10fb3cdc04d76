"""After today's worker is killed, 0.5.0 does not repeat the jobs that this worker had started.

Today's worker reports which jobs it has started. 0.5.0 reads only the last of them, and counts all earlier ones too.
"""

import pytest

from tests.released import FIFTH, released, server
from tests.tasks.test_counted_attempts import JOBS, python, worker
from tests.waiting import PATIENCE, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(240)]

TASKS = ["late", "held", "prompt", "held"]


@pytest.fixture(params=["directory", "server"])
def store(request, tmp_path):
    """The URL of a directory, or of a server of 0.5.0."""
    if request.param == "directory":
        yield str(tmp_path / "store")
        return

    with server(released(FIFTH), tmp_path / "server") as old:
        yield old.url


def test_the_release_repeats_no_job_that_todays_worker_had_started(store, tmp_path):
    old = {"PYTHONPATH": str(released(FIFTH))}
    (tmp_path / "jobs.py").write_text(JOBS.format(url=store))
    assert python(tmp_path, "print(oms.__file__)", **old)[0].startswith(old["PYTHONPATH"])

    ids = python(tmp_path, "\n".join(f"print({task}.enqueue().id)" for task in TASKS), **old)
    events = tmp_path / "events"
    with worker(tmp_path, DOOMED="1"):
        until(lambda: events.exists() and len(events.read_text().split()) == len(TASKS))

    with worker(tmp_path, **old):
        states = python(tmp_path, f"for each in {ids}: print(app.handle(each).job({2 * PATIENCE}).state)", **old)

    # The second job had not started, but 0.5.0 counts it as started because a later one had.
    assert states == ["failed", "failed", "failed", "done"]
    assert sorted(each for each in events.read_text().split() if each != "holding") == ["held", "late", "prompt"]
