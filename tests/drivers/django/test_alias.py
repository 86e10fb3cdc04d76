"""A Django project whose app has the URL `django://default`. It is in `project/`."""

import json
import os
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import pytest
from django.db.backends.postgresql.features import DatabaseFeatures

import openmessaging as oms
from openmessaging.testing.servers import Postgresql

PROJECT = Path(__file__).with_name("project")
PASSWORD = "a@b/c?d &%"
CASES = ("checks.RolledBack", "checks.Flushed")
ROUND_TRIP = "from shop import welcome; assert welcome.enqueue('ann').job().state == 'waiting'"


class Project:
    """The project, on a new database."""

    def __init__(self, server):
        if (int(server.execute("SHOW server_version_num")) // 10_000,) < DatabaseFeatures.minimum_database_version:
            pytest.skip("Django does not run on this PostgreSQL")

        self.server = server
        self.name = f"shop_{uuid.uuid4().hex[:8]}"
        server.execute(f"CREATE ROLE {self.name} LOGIN CREATEDB PASSWORD '{PASSWORD}'")
        server.execute(f"CREATE DATABASE {self.name} OWNER {self.name}")

        place = {"HOST": "127.0.0.1", "PORT": server.port, "NAME": self.name, "USER": self.name, "PASSWORD": PASSWORD}
        self.database = {"ENGINE": "django.db.backends.postgresql", **place}
        self.environment = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings"}

    def run(self, *command, succeeds=True):
        environment = {**self.environment, "DATABASE": json.dumps(self.database)}
        done = subprocess.run(
            [sys.executable, "-m", *command], cwd=PROJECT, env=environment, capture_output=True, text=True, check=False
        )
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        return done.stdout + done.stderr

    def shell(self, code, **options):
        return self.run("django", "shell", "-c", code, **options)

    def query(self, sql):
        return self.server.execute(sql, database=self.name)

    def assert_tests_left_nothing(self):
        assert not self.query("SELECT 1 FROM pg_tables WHERE tablename = 'installation'")
        assert not self.query(f"SELECT 1 FROM pg_database WHERE datname LIKE 'test_{self.name}%'")


@pytest.fixture
def project(postgresql_server):
    return Project(postgresql_server)


@pytest.mark.parametrize("options", [[], ["--parallel=2"]])
def test_its_tests_use_the_test_database(project, options):
    project.run("django", "test", "--noinput", *CASES, *options)
    project.assert_tests_left_nothing()


def test_a_kept_database_keeps_no_jobs_with_psycopg2(project):
    project.environment["WITH_PSYCOPG2"] = "1"
    project.run("django", "test", "--keepdb", *CASES)
    project.run("django", "test", "--keepdb", "-k", "seen_and_run", *CASES)


def test_a_run_without_a_test_database(project):
    project.run("django", "test", "checks.WithoutDatabase")
    project.assert_tests_left_nothing()


def test_pytest_django(project):
    alone = ("-c", os.devnull, "--rootdir=.", "--noconftest", "-p", "no:cacheprovider")
    project.run("pytest", *alone, "checks.py", "marked.py", "-k", "not WithoutDatabase")
    project.assert_tests_left_nothing()


def test_a_worker_its_children_and_the_commands_behind_a_pooler(pgbouncer):
    project = Project(pgbouncer)
    pgbouncer.execute(f"ALTER DATABASE {project.name} OWNER TO guest")
    project.database |= {"USER": "guest", "PASSWORD": pgbouncer.attributes["ACCOUNT_KEY"]}

    project.run("django", "migrate")
    project.shell("from shop import sign_up; sign_up.enqueue('ann'); sign_up.enqueue('bob', fails=True)")
    project.run("openmessaging", "check", "shop:app")
    project.run("openmessaging", "run", "shop:app", "--once")

    jobs = project.query("SELECT task, state FROM openmessaging.jobs ORDER BY 1, 2").split()
    assert jobs == ["shop.sign_up|done", "shop.sign_up|failed", "shop.welcome|done"]
    assert "shop.welcome" in project.run("openmessaging", "job", "list", "--url", "django://default")


def test_the_backend_and_its_command(project):
    pytest.importorskip("django.tasks")
    project.run("django", "migrate")
    project.shell("from shop import count_users; count_users.using(priority=50).enqueue(1)")
    project.run("django", "check", "--deploy", "--tag=openmessaging")
    project.run("django", "oms_run", "--once")
    assert project.query("SELECT state FROM of_backend.jobs") == "done"


def test_a_migration_can_enqueue_in_sql(project):
    project.environment["WITH_SEEDS"] = "1"
    project.run("django", "test", "seeds.checks")
    project.assert_tests_left_nothing()

    project.run("django", "migrate", "--skip-checks")
    assert project.query("SELECT task FROM openmessaging.jobs") == "shop.create"


def test_migrate_creates_the_schema_of_an_unused_backend(project):
    pytest.importorskip("django.tasks")
    project.run("django", "migrate", "--skip-checks")
    assert project.query("SELECT count(*) FROM of_backend.jobs") == "0"


def test_migrate_goes_on_without_the_right_to_create_the_schema(project):
    project.query(f"REVOKE CREATE ON DATABASE {project.name} FROM {project.name}")
    assert "are not set up" in project.run("django", "migrate")


def test_a_service_a_role_and_djangos_own_options(project, tmp_path):
    services = tmp_path / "services"
    services.write_text(f"[shop]\nhost=127.0.0.1\nport={project.server.port}\nuser=postgres\ndbname={project.name}\n")
    project.environment["PGSERVICEFILE"] = str(services)

    options = {"service": "shop", "assume_role": project.name, "isolation_level": 4, "server_side_binding": True}
    options |= {"sslmode": "disable", "options": "-c search_path=public", "connect_timeout": 20, "keepalives": 1}
    project.database = {"ENGINE": project.database["ENGINE"], "OPTIONS": options}

    project.shell(ROUND_TRIP)
    assert project.query("SELECT tableowner FROM pg_tables WHERE tablename = 'installation'") == project.name


@pytest.mark.usefixtures("postgresql_server")
def test_a_socket():
    with tempfile.TemporaryDirectory() as sockets:
        os.chmod(sockets, 0o777)
        access = Path(sockets, "pg_hba.conf")
        access.write_text("local all all scram-sha-256\nhost all postgres 127.0.0.1/32 trust\n")

        server = Postgresql()
        server.settings = [f"--unix_socket_directories={sockets}", f"--hba_file={access}"]
        with server:
            project = Project(server)
            project.database["HOST"] = sockets
            project.shell(ROUND_TRIP)


SECOND_ALIAS = """
from django.db import connections, transaction
from shop import create, welcome

connections.settings["second"] = dict(connections.settings["default"])
with transaction.atomic():
    create.enqueue("ann")
    welcome.using(connection=connections["second"]).enqueue("ann")
    transaction.set_rollback(True)
"""


def test_a_job_on_a_second_alias_outlives_a_rollback(project):
    project.shell(SECOND_ALIAS)
    assert project.query("SELECT task FROM openmessaging.jobs") == "shop.welcome"


ON_COMMIT = """
import openmessaging as oms
from django.db import transaction

app = oms.App("postgresql://nobody@127.0.0.1:{port}/local")
with transaction.atomic():
    app.task(lambda: None, name="later", on_commit=True).enqueue()
    transaction.set_rollback(True)
"""


def test_on_commit_with_a_url_does_not_connect_during_the_transaction(project):
    project.shell(ON_COMMIT.format(port=project.server.port))


def test_djangos_pool(project):
    project.database["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 1}}
    project.shell(ROUND_TRIP)


DEAD_POOL = """
import asyncio
import openmessaging as oms
import psycopg
from django.db import connection, transaction

app = oms.App("django://default", concurrency=1)

@app.task(name="query", run_in="thread", retry=oms.Backoff(0.001, max_delivery=2))
def query():
    with transaction.atomic():
        connection.cursor().execute("SELECT 1")

@app.task(name="disconnect", run_in="thread")
def disconnect():
    with psycopg.connect(**connection.get_connection_params()) as other:
        other.execute("SELECT pg_terminate_backend(pid, 60000) FROM unnest(%s::int[]) pid", [pids])

handle = query.enqueue() if {is_idle} else disconnect.step().then(query.step()).enqueue()
connection.close()
pooled = [connection.pool.getconn() for _ in range(4)]
pids = [each.info.backend_pid for each in pooled]
for each in pooled:
    connection.pool.putconn(each)
if {is_idle}:
    disconnect()

async def work():
    async with app:
        await handle.aresult()

asyncio.run(work())
"""


@pytest.mark.parametrize(("is_idle", "most_attempts"), [(True, 1), (False, 2)])
def test_dead_connections_in_djangos_pool_do_not_use_up_attempts(project, is_idle, most_attempts):
    project.database["OPTIONS"] = {"pool": True}
    project.shell(DEAD_POOL.format(is_idle=is_idle))
    assert (
        project.query(f"SELECT state FROM openmessaging.jobs WHERE task = 'query' AND attempt <= {most_attempts}")
        == "done"
    )


def test_a_worker_obeys_sslmode(project):
    project.database["OPTIONS"] = {"sslmode": "require"}
    assert "has no TLS" in project.run("openmessaging", "check", "shop:app", succeeds=False)


@pytest.mark.parametrize(
    ("alias", "advice"), [("lite", "its engine is sqlite"), ("other", "Choose from default, lite")]
)
def test_an_unusable_alias_is_refused(project, alias, advice):
    code = f"import openmessaging as oms; oms.App('django://{alias}').send_sync('orders', 1)"
    assert advice in project.shell(code, succeeds=False)


@pytest.mark.parametrize("url", ["django://", "django://ann:secret@localhost/shop", "django://default?password=secret"])
def test_a_url_with_more_or_less_than_an_alias_is_refused(url):
    with pytest.raises(oms.OMSRuntimeException, match="django://default") as raised:
        oms.App(url)
    assert "secret" not in str(raised.value)


def test_a_mistyped_option_is_refused():
    with pytest.raises(oms.OMSRuntimeException, match="unknown option shema"):
        oms.App("django://default?shema=jobs")
