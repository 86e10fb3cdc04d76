"""The examples through `oms connect run`, while rows change, the worker is killed and the databases restart."""

import os
import random
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec
import pytest

from openmessaging.demo import data
from tests.connectors.databases.servers import Postgres, execute, select
from tests.waiting import until

EXAMPLES = Path(__file__).parents[3] / "examples/connect"
COLUMNS = "date, delay, distance, origin, destination"


class Copy:
    """The flights in a source database, and an example that copies them. `keyless` is CDC without a primary key."""

    def __init__(self, kind, source, target, folder, count):
        from psycopg2 import connect
        from psycopg2.extras import execute_values

        self.example = "query" if kind == "query" else "cdc"
        self.source, self.folder, self.count = source, folder, count
        self.targets = [target, f"sqlite:///{folder}/flights.db"]
        self.random = random.Random(1)
        columns = "date text, delay int, distance int, origin text, destination text"
        execute(source, f"CREATE TABLE flights (id serial, {columns}, updated_at timestamptz DEFAULT now())")
        execute(
            source, f"ALTER TABLE flights {'REPLICA IDENTITY FULL' if kind == 'keyless' else 'ADD PRIMARY KEY (id)'}"
        )
        flights = map(msgspec.structs.astuple, data.read(None)[:count])
        with closing(connect(source)) as connection, connection:
            execute_values(connection.cursor(), f"INSERT INTO flights ({COLUMNS}) VALUES %s", flights)

    @contextmanager
    def running(self):
        """Run the worker, and end it with SIGKILL."""
        example = EXAMPLES / f"postgres-{self.example}.yaml"
        command = [Path(sys.executable).with_name("oms"), "connect", "run", example, "--url", self.folder / "store"]
        # With a single writer, no transaction commits out of order.
        environment = os.environ | {"SOURCE": self.source, "TARGET": self.targets[0], "LAG": "0"}
        with subprocess.Popen(command, cwd=self.folder, env=environment) as self.worker:
            try:
                yield
            finally:
                self.worker.kill()

    def change(self):
        a, b, c = (self.random.randrange(self.count) for _ in range(3))
        execute(
            self.source,
            f"UPDATE flights SET delay = delay + 1, updated_at = now() WHERE id BETWEEN {a} AND {a + 5}",
            f"INSERT INTO flights ({COLUMNS}) SELECT {COLUMNS} FROM flights LIMIT 2",
        )
        if self.example == "cdc":
            execute(self.source, f"DELETE FROM flights WHERE id = {b}", f"UPDATE flights SET id = -id WHERE id = {c}")

    def wait(self, condition, changing=False):
        def holds():
            assert self.worker.poll() is None
            if changing:
                self.change()
            return condition()

        until(holds, seconds=200)

    def wait_for_progress(self):
        statement = "SELECT count(*), sum(delay) FROM flights HAVING count(*) > 0"
        before = select(self.targets[0], statement)
        self.wait(lambda: select(self.targets[0], statement) != before, changing=True)

    def wait_until_equal(self):
        self.change()
        statement = f"SELECT id, {COLUMNS} FROM flights ORDER BY id"
        expected = execute(self.source, statement)
        self.wait(lambda: all(select(target, statement) == expected for target in self.targets))
        everything = "SELECT * FROM flights ORDER BY id"
        assert execute(self.targets[0], everything) == execute(self.source, everything)


def test_some_flights_are_equal_after_a_kill(postgres, postgres_server, tmp_path):
    copy = Copy("cdc", postgres, postgres_server.create_database(), tmp_path, 600)
    with copy.running():
        copy.wait_for_progress()
    with copy.running():
        copy.wait_until_equal()


@pytest.mark.soak
@pytest.mark.system("postgres")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", ["query", "cdc", "keyless"])
def test_all_flights_are_equal_after_five_kills_and_restarts(kind, tmp_path):
    with Postgres() as source, Postgres() as target:
        copy = Copy(kind, source.url, target.url, tmp_path, 20_000)
        for _ in range(5):
            with copy.running():
                copy.wait_for_progress()
            print("killed at", select(target.url, "SELECT count(*) FROM flights"))
        with copy.running():
            for server in (target, source):
                copy.wait_for_progress()
                server.restart()
            copy.wait_until_equal()
