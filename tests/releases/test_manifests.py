"""What a source has stored about its captured tables still protects their readers after an upgrade or a rollback.

Each side captures with the stand-in for a database in its own tests. `test_captured_tables.py` uses real ones.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.captured.processes import Processes
from tests.released import FIFTH, run
from tests.releases.upgrading import Deploy, deploys

pytestmark = [pytest.mark.slow, deploys(FIFTH)]

CAPTURE = """
import json, sys
from openmessaging import blocking
from tests.streaming.copying import BY_TABLE, Shop

with blocking.connect("./store") as mq:
    shop = Shop(mq, {"orders": 3, "refunds": 0}, transforms=[BY_TABLE])
"""


def with_shop(sources: Path, folder: Path, expression: str) -> Any:
    """Evaluate an expression that uses `shop` or `mq`, and return its value if that is JSON."""
    program = f"{CAPTURE}    print(json.dumps({expression}, default=repr))"
    return json.loads(run(sources, "-c", program, directory=folder))


def query(sources: Path, folder: Path, sql: str) -> tuple[int, list[str], str]:
    """Return the exit code of `oms sql`, its lines of CSV, and its warnings and errors."""
    with Processes(folder, "./store", sources) as processes:
        status = processes.run("query", "sql", sql, "--csv")
        return status, processes.output("query").split(), processes.log("query")


def test_an_interrupted_copy_counts_as_incomplete_and_is_resumed(deploy: Deploy, tmp_path: Path) -> None:
    with_shop(deploy.before, tmp_path, "shop.run(stop_after=1)")
    incomplete = with_shop(deploy.after, tmp_path, "shop.incomplete_tables()")
    assert incomplete == {"public.orders": "its copy has not ended", "public.refunds": "its copy has not ended"}

    assert with_shop(deploy.after, tmp_path, "shop.run().incomplete_tables()") == {}
    status, lines, warnings = query(deploy.after, tmp_path, "select count(*), sum(n) from changes(orders)")
    assert (status, lines[-1], warnings) == (0, "3,60", "")


def test_an_empty_table_keeps_its_columns(deploy: Deploy, tmp_path: Path) -> None:
    with_shop(deploy.before, tmp_path, "shop.run()")
    status, lines, warnings = query(deploy.after, tmp_path, "select count(id), count(n) from refunds")
    assert (status, lines[-1], warnings) == (0, "0,0", "")


def test_a_table_that_has_lost_its_changes_is_refused(deploy: Deploy, tmp_path: Path) -> None:
    with_shop(deploy.before, tmp_path, "[shop.run(), mq.resource_manager().purge_queue('orders')]")
    status, lines, error = query(deploy.after, tmp_path, "select count(*) from orders")
    assert status != 0
    assert lines == []
    assert "recopy" in error
