"""A store keeps the id that a release gave it, so the release's series of backups go on."""

import json
from pathlib import Path

import pytest

from openmessaging import blocking
from tests.released import FOURTH, ROOT, oms, run, since

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("then", since(FOURTH), indirect=True)]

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


def test_series_of_backups_go_on_and_each_is_restored(then: Path, tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")

    def work_and_back_up(sources: Path, store: str, invoice: str) -> list[dict]:
        run(sources, "-c", WORK, str(tmp_path / store), invoice)
        return json.loads(oms(sources, "backup", backup, "--url", str(tmp_path / store), "--json"))["restorable"]

    work_and_back_up(then, "store", "first")
    series_before = work_and_back_up(then, "store", "second")
    all_series = work_and_back_up(ROOT, "store", "third")
    assert all_series[:2] == series_before

    invoices = []
    for number, series in enumerate(all_series):
        restored = str(tmp_path / f"restored-{number}")
        printed = oms(ROOT, "restore", backup, "--store", restored, "--to", str(series["last_index"]), "--json")
        assert json.loads(printed)["verified"]
        with blocking.connect(restored) as mq:
            invoices.append([message.text for message in mq.resource_manager().browse("invoices")])
    assert invoices == [["first"], ["first", "second"], ["first", "second", "third"]]

    with pytest.raises(AssertionError, match="of another store, or of this one before it was restored"):
        work_and_back_up(ROOT, "restored-2", "fourth")
