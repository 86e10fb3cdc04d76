"""The metrics and spans of jobs, as Prometheus' parser and OpenTelemetry's SDK read them."""

import asyncio
import os
import subprocess
import sys

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client.parser import text_string_to_metric_families

import openmessaging as oms
from openmessaging import tracing
from openmessaging.app.asgi import Endpoints
from openmessaging.jobs import current_job
from openmessaging.model.jobs.call import TASK
from openmessaging.system.processes import SIGKILL
from openmessaging.testing import TestApp
from tests.app.run.test_stuck import shop as shop
from tests.test_tracing import spans as spans
from tests.waiting import PATIENCE, until

GATED = """
@app.task(name="work")
async def work(gate):
    import asyncio
    note("began")
    while not os.path.exists(gate):
        await asyncio.sleep(0.02)
"""


def value_of(text, name, **labels):
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    [value] = [sample.value for sample in samples if sample.name == name and labels.items() <= sample.labels.items()]
    return value


async def scrape(app):
    return (await Endpoints(app).get("/metrics"))[2].decode()


def failing_once(app, name):
    @app.task(name=name)
    async def pay():
        await asyncio.sleep(3)  # The clock is virtual.
        if current_job().attempt == 1:
            raise ValueError

    return pay


async def test_attempts_are_counted_and_timed_by_task(app):
    pay = failing_once(app, 'pay "now" \\')
    async with TestApp(app) as test:
        before = await scrape(app)
        await pay.using(delay=60).aenqueue()
        await test.advance(61)
        during = await scrape(app)
        await test.advance(20)
        after = await scrape(app)

    assert [value_of(text, "oms_jobs_running", task=pay.name) for text in (before, during, after)] == [0, 1, 0]
    for outcome, count in {"done": 1, "retrying": 1, "failed": 0}.items():
        assert value_of(before, "oms_job_attempts_total", outcome=outcome) == 0
        assert value_of(after, "oms_job_attempts_total", outcome=outcome, queue="default://tasks") == count

    assert [value_of(after, "oms_job_run_seconds_bucket", le=bound) for bound in ("2.5", "30.0", "+Inf")] == [0, 2, 2]
    assert value_of(after, "oms_job_wait_seconds_count") == 1, "a back-off is no backlog"
    assert value_of(after, "oms_job_wait_seconds_sum") < 30, "nor is a delay"


async def test_the_names_of_unknown_tasks_make_no_series(app):
    failing_once(app, "pay")
    async with TestApp(app) as test:
        for number in range(3):
            await app.send("tasks", b"{}", properties={TASK: f"newer{number}"})
        await test.settle()
        text = await scrape(app)

    assert "newer" not in text
    assert value_of(text, "oms_job_attempts_total", task="(unknown)", outcome="postponed") >= 3


@pytest.mark.slow
def test_workers_are_summed_and_a_killed_one_keeps_its_counts(shop):
    def enqueue_two(gate):
        program = f"from jobs import work; work.enqueue({gate!r}); work.enqueue({gate!r})"
        subprocess.run([sys.executable, "-c", program], cwd=shop.folder, check=True, timeout=PATIENCE)

    def running_and_done():
        text = until(lambda: shop.get("/metrics")[1], lambda text: "oms_jobs_running" in text)
        return value_of(text, "oms_jobs_running"), value_of(text, "oms_job_attempts_total", outcome="done")

    shop.run(GATED, "--workers=2", "--concurrency=1", "--health=127.0.0.1:0")
    enqueue_two("first")
    until(lambda: running_and_done() == (2, 0))
    (shop.folder / "first").touch()
    until(lambda: running_and_done() == (0, 2))

    enqueue_two("second")
    until(lambda: running_and_done() == (2, 2))
    os.kill(shop.noted("began")[0], SIGKILL)
    (shop.folder / "second").touch()
    until(lambda: running_and_done() == (0, 4))


async def test_opentelemetry_gets_the_task_the_job_and_both_times(app, spans):
    reader = InMemoryMetricReader()
    tracing.instrument(spans.provider, meter_provider=MeterProvider([reader]))
    pay = failing_once(app, "pay")
    async with TestApp(app) as test:
        handle = await pay.aenqueue()
        await test.advance(20)

    sent, first, second = [span.attributes for span in spans.named("send pay") + spans.named("process pay")]
    for span in (sent, first, second):
        assert (span["openmessaging.task.name"], span["openmessaging.job.id"]) == ("pay", handle.id)
    assert [span["openmessaging.job.outcome"] for span in (first, second)] == ["retrying", "done"]
    assert second["openmessaging.job.wait.duration"] > 12
    assert second["openmessaging.job.run.duration"] > 2.9

    [scope] = reader.get_metrics_data().resource_metrics[0].scope_metrics
    points = {metric.name.removeprefix("openmessaging.job."): metric.data.data_points for metric in scope.metrics}
    assert [point.value for point in points["attempts"]] == [1, 1]
    assert (points["wait.duration"][0].count, points["run.duration"][0].count) == (1, 2)
    assert points["run.duration"][0].attributes["openmessaging.task.name"] == "pay"


async def test_the_runs_of_a_cron_function_are_counted_and_logged(app, caplog):
    caplog.set_level("INFO")
    stock = [1]

    @app.cron(every=60, retry=oms.Backoff(max_delivery=1))
    async def tidy():
        stock.pop()

    async with TestApp(app) as test:
        await test.advance(125)
        text = await scrape(app)

    for outcome in ("done", "failed"):
        assert value_of(text, "oms_job_attempts_total", task="cron.tidy", outcome=outcome) == 1
    assert caplog.text.count(" of cron.tidy is done ") == 1


async def test_a_job_that_resumes_has_waited_once(new_app):
    app = new_app()

    @app.task
    async def export():
        job = current_job()
        if await job.aload_checkpoint() is None:
            await job.asave_checkpoint(1)
            job.suspend()

    async with app:
        handle = await export.aenqueue()
        await handle.aresult(PATIENCE)
        await app.running.rest()
        text = await scrape(app)

    assert value_of(text, "oms_job_attempts_total", outcome="interrupted") == 1
    assert [value_of(text, f"oms_job_{time}_seconds_count") for time in ("wait", "run")] == [1, 2]
    assert value_of(text, "oms_job_wait_seconds_sum") < PATIENCE
