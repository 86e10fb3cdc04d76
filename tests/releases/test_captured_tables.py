"""A release and today's code take turns on a table that is captured from a real database."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from openmessaging import blocking
from tests.captured.processes import Processes
from tests.connectors.databases.servers import DatabaseServer, MySql, Postgres, execute, select
from tests.released import FOURTH, since

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(FOURTH), indirect=True)]

ROWS = 1500
"""Enough for queries to keep a checkpoint."""
SUMS = "select count(*) as orders, sum(id) as ids, sum(amount) as total from orders"
APP = f"""
import openmessaging as oms

app = oms.App("./store")
app.window("orders", size="1 day", time="placed", idle=None, sql="{SUMS}", sends_to="daily")
"""


class Orders:
    """A table that is captured into a queue, and copied from there to SQLite. Each step takes the version to run."""

    def __init__(self, url: str, folder: Path) -> None:
        self._url = url
        self._store = folder / "store"
        self._copy = f"sqlite:///{folder}/copy.db"
        self._last_id = ROWS
        (folder / "report.py").write_text(APP)

        rows = ", ".join(f"({number}, '2025-03-01', 'Open', 1.25)" for number in range(1, ROWS + 1))
        execute(url, "CREATE TABLE orders (id int PRIMARY KEY, placed date, status varchar(9), amount decimal(9,2))")
        execute(url, f"INSERT INTO orders VALUES {rows}")

    def create_queue(self, version: Processes, *options: str) -> None:
        assert version.run("create", "queue", "create", "orders", *options) == 0

    def change(self, first: int, *, day: int = 1) -> None:
        """Update, delete and renumber an order each, from an id on. Then insert one for a day of March."""
        self._last_id += 1
        execute(
            self._url,
            f"UPDATE orders SET amount = 10.50 WHERE id = {first}",
            f"DELETE FROM orders WHERE id = {first + 1}",
            f"UPDATE orders SET id = -id WHERE id = {first + 2}",
            f"INSERT INTO orders VALUES ({self._last_id}, '2025-03-{day:02}', 'Open', 2.75)",
        )

    def capture(self, version: Processes) -> None:
        """Run the pipeline until the copy has the last order, and compare the copy with the table."""
        kind = "postgres_cdc" if self._url.startswith("postgres") else "mysql_cdc"
        definition = {
            "name": self._url.rpartition("/")[2],
            "source": {"type": kind, "url": self._url, "tables": ["orders"]},
            "queue": "orders",
            "sink": {"type": "sql", "url": self._copy},
        }
        version.start_pipeline("capture", definition)

        last_order = f"SELECT 1 FROM orders WHERE id = {self._last_id}"
        assert version.wait_for("capture", lambda: select(self._copy, last_order))
        version.stop("capture")
        assert execute(self._copy, SUMS) == self.sums()

    def sums(self, where: str = "true") -> list[tuple]:
        return execute(self._url, f"{SUMS} where {where}")

    def query(self, version: Processes, query: str = SUMS) -> list[tuple]:
        """Return the one row of numbers that `oms sql` gives. It must not warn."""
        assert version.run("query", "sql", query, "--csv") == 0
        assert version.log("query") == ""
        last_line = version.output("query").splitlines()[-1]
        return [tuple(map(float, last_line.split(",")))]

    def daily(self, version: Processes) -> list[tuple]:
        """Run the window job, which must not warn, and return all its results so far."""
        assert version.run("job", "run", "report:app", "--once", "--quiet") == 0
        assert version.log("job") == ""

        with blocking.connect(self._store) as mq:
            results = [message.json() for message in mq.resource_manager().browse("daily")]
        return [(result["orders"], result["ids"], result["total"]) for result in results]


@pytest.fixture(
    scope="module",
    params=[
        # The driver's system has the same programs as the connectors', and CI installs it.
        pytest.param(Postgres, marks=pytest.mark.system("postgresql")),
        pytest.param(MySql, marks=pytest.mark.system("mariadb")),
    ],
)
def server(request: pytest.FixtureRequest) -> Iterator[DatabaseServer]:
    with request.param() as started:
        yield started


@pytest.fixture
def orders(server: DatabaseServer, tmp_path: Path) -> Orders:
    return Orders(server.create_database(), tmp_path)


@pytest.fixture
def old(then: Path, tmp_path: Path) -> Iterator[Processes]:
    with Processes(tmp_path, "./store", then) as processes:
        yield processes


@pytest.fixture
def new(tmp_path: Path) -> Iterator[Processes]:
    with Processes(tmp_path, "./store") as processes:
        yield processes


def test_the_queue_offsets_and_checkpoint_of_a_release_go_on(orders: Orders, old: Processes, new: Processes) -> None:
    orders.create_queue(old, "--retention", "keep")
    orders.capture(old)
    assert orders.query(old) == orders.sums()  # Since 0.5.0 this leaves a checkpoint, which the next changes outdate.

    orders.change(10)
    orders.capture(old)
    assert orders.daily(old) == []
    assert orders.query(new) == orders.sums()

    orders.change(20, day=2)
    orders.capture(new)
    assert orders.query(new) == orders.sums()
    assert orders.daily(new) == orders.sums("placed = '2025-03-01'")

    # Nothing was copied again: each call of `change` has made five messages.
    assert orders.query(new, "select count(*) from changes(orders)") == [(ROWS + 10,)]


def test_the_compacted_queue_of_a_release_goes_on(orders: Orders, old: Processes, new: Processes) -> None:
    orders.create_queue(old, "--compact")
    orders.capture(old)
    orders.change(1)
    orders.capture(old)
    assert orders.query(new) == orders.sums()

    orders.change(20)
    orders.capture(new)
    assert orders.query(new) == orders.sums()
    assert orders.query(old) == orders.sums()


def test_a_release_reads_and_resumes_a_capture_of_today(orders: Orders, old: Processes, new: Processes) -> None:
    orders.create_queue(old, "--retention", "keep")
    orders.capture(new)
    orders.change(10, day=2)
    orders.capture(new)
    assert orders.query(old) == orders.sums()
    assert orders.daily(old) == orders.sums("placed = '2025-03-01'")

    orders.change(20, day=2)
    orders.capture(old)
    assert orders.query(new) == orders.sums()
