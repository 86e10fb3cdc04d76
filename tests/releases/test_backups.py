"""Backups go on in the directory that a release has begun, and the release's stay restorable."""

import json
from pathlib import Path

import pytest

from openmessaging import blocking
from tests.released import FOURTH, ROOT, THIRD, oms, run, since

pytestmark = pytest.mark.slow

WORK = """
import pathlib, sys, time
import openmessaging.blocking as oms

store, invoice = sys.argv[1:]
with oms.connect(store, {"segment_bytes": 1 << 18}) as mq, mq.create_pull_consumer("work", "crew") as consumer:
    mq.send("invoices", invoice)
    for _ in range(10):
        mq.send("work", bytes(1 << 19))
    middle = sorted(pathlib.Path(store).glob("log/*.seg"))[-3]
    for _ in range(10):
        consumer.receive(timeout=60).ack()
    while middle.exists():
        time.sleep(0.05)
"""
"""Stores an invoice, and works until a part of the log is freed. The next backup must then begin a series."""


def work_and_back_up(sources: Path, store: Path, invoice: str) -> list[dict] | None:
    run(sources, "-c", WORK, str(store), invoice)
    printed = oms(sources, "backup", str(store.parent / "backup"), "--url", str(store), "--json")
    return json.loads(printed).get("restorable")


def invoices_in(all_series: list[dict], directory: Path) -> list[list[str]]:
    """Restore the end of each series, and return its invoices."""
    backup = str(directory / "backup")
    invoices = []
    for number, series in enumerate(all_series):
        restored = str(directory / f"restored-{number}")
        printed = oms(ROOT, "restore", backup, "--store", restored, "--to", str(series["last_index"]), "--json")
        assert json.loads(printed)["verified"]
        with blocking.connect(restored) as mq:
            invoices.append([message.text for message in mq.resource_manager().browse("invoices")])
    return invoices


@pytest.mark.parametrize("then", since(FOURTH), indirect=True)
def test_series_of_backups_go_on_and_each_is_restored(then: Path, tmp_path: Path) -> None:
    work_and_back_up(then, tmp_path / "store", "first")
    series_before = work_and_back_up(then, tmp_path / "store", "second")
    all_series = work_and_back_up(ROOT, tmp_path / "store", "third")
    assert all_series[:2] == series_before
    assert invoices_in(all_series, tmp_path) == [["first"], ["first", "second"], ["first", "second", "third"]]

    with pytest.raises(AssertionError, match="of another store, or of this one before it was restored"):
        work_and_back_up(ROOT, tmp_path / "restored-2", "fourth")


@pytest.mark.parametrize("then", [THIRD], indirect=True)
def test_backups_go_on_in_a_directory_that_does_not_name_its_store(then: Path, tmp_path: Path) -> None:
    work_and_back_up(then, tmp_path / "store", "first")
    all_series = work_and_back_up(ROOT, tmp_path / "store", "second")
    assert invoices_in(all_series, tmp_path) == [["first"], ["first", "second"]]
    oms(then, "restore", str(tmp_path / "backup"), "--store", str(tmp_path / "downgraded"))

    with pytest.raises(AssertionError, match="of another store"):
        work_and_back_up(ROOT, tmp_path / "restored-1", "third")
