"""The order system of examples/orders/ survives being killed."""

import csv
import operator
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import msgspec
import pytest

from openmessaging import blocking as oms
from tests.test_docs import ROOT, environment, run
from tests.waiting import until

FOLDER = ROOT / "examples" / "orders"


@pytest.mark.slow
def test_each_order_has_each_effect_once_however_often_the_system_is_killed(tmp_path: Path) -> None:
    shutil.copytree(FOLDER, tmp_path, dirs_exist_ok=True)
    run([sys.executable, "load.py"], tmp_path, "load")
    letters = tmp_path / "letters.txt"
    letters.touch()
    command = [sys.executable, "-m", "openmessaging.cli", "run", "system:app", "--quiet"]
    for moment in (30, 100, 170):
        process = subprocess.Popen(command, cwd=tmp_path, env=environment(tmp_path))
        try:
            until(lambda: letters.read_text().count("\n"), partial(operator.le, moment))
            assert process.poll() is None
        finally:
            process.kill()
            process.wait()
    run([*command, "--once"], tmp_path, "run")
    with open(tmp_path / "cdnow.csv", encoding="utf-8") as file:
        right = [row for row in csv.DictReader(file) if float(row["total"]) > 0]
    numbers = [int(row["number"]) for row in right]
    with oms.connect(f"oms:embedded://{tmp_path}/store") as access_point:
        manager = access_point.resource_manager()
        found = {
            queue: sorted(msgspec.json.decode(message.data)[field] for message in manager.browse(queue))
            for queue, field in (("orders", "number"), ("invoices", "order"), ("parcels", "order"))
        }
        stock = access_point.table("stock").get("cd")
    assert found == {"orders": numbers, "invoices": numbers, "parcels": numbers}
    assert stock is not None
    assert int(stock.data) == -sum(int(row["quantity"]) for row in right)
