"""Commands that only look leave the data of an earlier release as it is, and still show it."""

import json
import sys
from contextlib import closing

import httpx
import psycopg2
import pytest
import redis

import openmessaging as oms
from openmessaging.cli.options import connection
from openmessaging.drivers.postgresql import migrations
from openmessaging.runtime.drivers import resolve
from openmessaging.server.standalone import dashboard
from tests.cli.conftest import invoke, logging_as_before
from tests.released import FOURTH, since
from tests.releases.shop import HOUR, PATIENCE
from tests.releases.upgrading import on

pytestmark = pytest.mark.slow
with_each_release = pytest.mark.parametrize("then", since(FOURTH), indirect=True)

APP = """
import openmessaging as oms

app = oms.App({url!r})
app.task(lambda value: value, name="echo")
app.task(lambda value: value, name="fails_until_upgrade")
app.queue("orders")
"""
LOOKS = {
    "queue list": "default://orders",
    "queue describe orders": "orders",
    "group list": "default://tasks",
    "group describe tasks default": "default",
    "receive orders --peek": "two pizzas",
    "dead-letter list tasks default": "out of paper",
    "schedule list": "billing",
    "rpc list": "",
    "job list": "out of paper",
    "job list --app looked_at:app": "out of paper",
    "job count": "echo",
    "job errors": "out of paper",
    "job show done": "done",
    "job show done --app looked_at:app": "done",
    "job count --app looked_at:app": "echo",
    "check looked_at:app": "can run",
}
"""Commands, each with a text that it shows after `fill`."""
PAGES = {
    "namespaces": "default",
    "queues": "default://orders",
    "queues/orders": "default://orders",
    "queues/orders/delayed": "",
    "queues/orders/messages": "two pizzas",
    "groups": "default://tasks",
    "queues/tasks/groups/default": "default://tasks",
    "queues/tasks/groups/default/dead-letters": "out of paper",
    "schedules": "billing",
    "schedules/billing": "billing",
    "jobs": "out of paper",
    "jobs?state=failed": "out of paper",
    "jobs/done": "echo",
    "jobs/failed": "out of paper",
    "../metrics": 'state="failed"} 1',
    "job-counts": "echo",
    "job-errors": "out of paper",
    "job-failures": "out of paper",
    "job-timeline": "echo",
    "job-workers": "default://tasks",
}
"""The same for the routes of `oms dashboard`."""


async def fill(shop):
    shop.app.schedule("billing", shop.echo.step("bill"), every=HOUR)
    async with shop.app:
        await shop.app.send("orders", "two pizzas")
        await shop.echo.using(job_id="done").aenqueue("done")
        await shop.fails_until_upgrade.using(job_id="failed").aenqueue("failed")
        await shop.wait_for("done", "done")
        await shop.wait_for("failed", "failed")


@pytest.fixture
def command(url, tmp_path, monkeypatch):
    """A function that runs a command line on the test's store, beside the module `looked_at`."""
    (tmp_path / "looked_at.py").write_text(APP.format(url=url))
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "looked_at", raising=False)

    def run(*arguments, code=0):
        with logging_as_before():
            result = invoke(arguments, {"OMS_URL": url, "COLUMNS": "200"})
        assert result.exit_code == code, f"{arguments}: {result.output}"
        return result.stdout

    return run


@pytest.fixture
def version(url, postgresql_server):
    """A function that returns the version of the test's schema, or None if that does not exist."""
    schema = resolve(url).options["schema"]

    def read():
        dsn = f"postgresql://postgres@127.0.0.1:{postgresql_server.database_port}/local"
        with closing(psycopg2.connect(dsn)) as database, database.cursor() as cursor:
            cursor.execute("SELECT FROM pg_namespace WHERE nspname = %s", [schema])
            if not cursor.rowcount:
                return None

            cursor.execute(f"SELECT version FROM {schema}.installation")
            return cursor.fetchone()[0]

    return read


@with_each_release
@on("postgresql+emulated")
def test_looking_at_postgresql_shows_everything_and_keeps_the_schemas_version(release, command, version):
    release.run(fill)
    before = version()

    for line, expected in LOOKS.items():
        assert expected in command(*line.split()), line
        assert version() == before, line

    command("delayed", "list", "orders")
    assert "two pizzas" in command("sql", "select * from orders")
    assert version() == before


@with_each_release
@on("postgresql+emulated")
async def test_a_dashboard_shows_everything_and_keeps_the_schemas_version(release, url, version):
    release.run(fill)
    before = version()

    where, attributes, emulate = connection(url, create=False)
    async with (
        oms.connect(where, attributes, emulate=emulate) as access_point,
        dashboard(access_point, "127.0.0.1", 0) as address,
        httpx.AsyncClient(base_url=f"{address}/v1/", timeout=PATIENCE, trust_env=False) as client,
    ):
        for route, expected in PAGES.items():
            response = await client.get(route)
            assert response.is_success, f"{route}: {response.text}"
            assert expected in response.text, route
            assert version() == before, route


@with_each_release
@on("postgresql+emulated")
def test_check_reports_a_pending_upgrade_as_advice(release, command, version):
    release.run(fill)
    if version() == migrations.VERSION:
        pytest.skip("this release has today's schema")

    report = json.loads(command("check", "looked_at:app", "--strict", "--json"))

    [advice] = report["advice"]
    assert f"will be upgraded from version {version()} to {migrations.VERSION}" in advice["reason"]


@with_each_release
@on("postgresql+emulated")
@pytest.mark.parametrize("line", ["upgrade", "job retry failed", "group pause tasks default"])
def test_a_command_that_writes_upgrades_the_schema_first(release, command, version, line):
    release.run(fill)

    command(*line.split())

    assert version() == migrations.VERSION


@on("postgresql")
def test_looking_at_an_empty_database_creates_no_schema(command, version):
    assert json.loads(command("queue", "list", "--json")) == []
    assert json.loads(command("group", "list", "--json")) == []
    assert json.loads(command("job", "list", "--json"))["jobs"] == []
    assert json.loads(command("check", "looked_at:app", "--strict", "--json"))["problems"] == []
    command("queue", "describe", "orders", code=1)

    assert version() is None


@pytest.mark.parametrize("then", [FOURTH], indirect=True)
@on("redis+emulated")
def test_looking_at_redis_begins_no_job_table(release, command, url):
    release.run(fill)

    [(host, port)] = resolve(url).addresses
    with redis.Redis(host, port) as client:
        for line, expected in LOOKS.items():
            assert expected in command(*line.split()), line
            assert not client.keys("__oms:job-*"), line
