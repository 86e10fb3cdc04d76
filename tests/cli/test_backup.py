"""`oms backup`: from a store that nobody has open, from a server, on a terminal; and what may go wrong."""

import json
import os
import re
import shutil
import stat
import time
import uuid
from pathlib import Path

import pytest

from openmessaging.cli.backup import bar, when
from tests.broker.maintenance.test_disk_space import churn
from tests.broker.stores import open_client
from tests.cli.conftest import Oms, Terminal
from tests.platforms import (
    WINDOWS,
)
from tests.servers import Serving, serving


@pytest.fixture
def filled(oms_cli: Oms) -> Oms:
    oms_cli("send", "orders", "first", "second")
    return oms_cli


def test_a_store_that_nobody_has_open(filled: Oms, tmp_path: Path) -> None:
    target = str(tmp_path / "backup")
    text = filled("backup", target).stdout
    assert "any entry\n" in text
    filled("send", "orders", "third")
    found = filled.json("backup", target, "--store", str(filled.directory))
    assert found["copied_bytes"] < found["size_bytes"]
    assert found["digest"] not in text
    restored = filled.json("restore", target, "--store", str(tmp_path / "restored"))
    assert (restored["digest"], restored["verified"]) == (found["digest"], True)


def test_a_store_that_a_server_has(oms_cli: Oms, tmp_path: Path) -> None:
    with serving(f"oms:embedded://{tmp_path}/served", http={"listen": "127.0.0.1:0"}) as server:
        for number, url in enumerate((server.url, f"oms:{server.http}/test")):
            oms_cli("send", "orders", "x", "--url", url)
            oms_cli("backup", str(tmp_path / "backup"), "--url", url)
            where = str(tmp_path / f"restored{number}")
            oms_cli("restore", str(tmp_path / "backup"), "--store", where)
            (queue,) = oms_cli.json("queue", "list", "--url", f"oms:embedded://{where}")
            assert queue["messages"] == number + 1


def test_the_time_of_the_last_complete_backup_survives_a_restart(filled: Oms, tmp_path: Path) -> None:
    def last_backup(server: Serving) -> list[float]:
        scrape = server.run(server.node.metrics.text())
        return list(map(float, re.findall(r"^oms_last_backup_timestamp_seconds (.+)", scrape, re.MULTILINE)))

    foreign = str(tmp_path / "foreign")
    filled("backup", foreign)

    with serving(f"oms:embedded://{tmp_path}/served") as server:
        filled("send", "orders", "x", "--url", server.url)
        filled.error("backup", foreign, "--url", server.url)
        assert last_backup(server) == []

        began = int(time.time())
        filled("backup", str(tmp_path / "backup"), "--url", server.url)
        [completed] = last_backup(server)
        assert began <= completed <= time.time()

    with serving(f"oms:embedded://{tmp_path}/served") as server:
        assert last_backup(server) == [completed]


def free_segments(directory: Path) -> None:
    client = open_client(directory)
    churn(client, 3)
    client.send("invoice", queue="default://invoices")
    client.close()


def test_backups_go_on_when_the_store_has_freed_what_follows_the_last(oms_cli: Oms, tmp_path: Path) -> None:
    target = tmp_path / "backup"
    for _ in range(3):
        free_segments(oms_cli.directory)
        spans = oms_cli.json("backup", str(target))["restorable"]
    for count, span in zip((1, 2, 3), spans, strict=True):
        where = str(tmp_path / f"restored{count}")
        assert oms_cli.json("restore", str(target), "--store", where, "--to", when(span["to_ms"]))["verified"]
        assert oms_cli.json("queue", "describe", "invoices", "--url", where)["messages"] == count
    for to in (str(spans[0]["last_index"] + 1), when(spans[0]["to_ms"] + 1)):
        refusal = oms_cli.error("restore", str(target), "--store", str(tmp_path / "gap"), "--to", to)
        assert f"`--to {spans[1]['first_index']}`" in refusal["next_step"]
    (target / "backup.json").unlink()
    for name in ("log", "snapshots", "series-2"):
        shutil.rmtree(target / name)
    free_segments(oms_cli.directory)
    assert when(spans[2]["from_ms"]) in oms_cli("backup", str(target)).stdout
    assert sorted(each.name for each in target.glob("series-*")) == ["series-3", "series-4"]
    for _ in range(2):
        free_segments(tmp_path / "restored3")
    assert "before it was restored" in oms_cli.error("backup", str(target), "--store", where)["reason"]


def test_a_copy_of_the_store_does_not_take_over_its_backups(oms_cli: Oms, tmp_path: Path) -> None:
    target = str(tmp_path / "backup")
    free_segments(oms_cli.directory)
    oms_cli("backup", target)
    free_segments(shutil.copytree(oms_cli.directory, tmp_path / "copy"))
    assert "or copied" in oms_cli.error("backup", target, "--store", str(tmp_path / "copy"))["reason"]


def test_the_time_of_an_idle_stores_backup_can_be_restored(filled: Oms, tmp_path: Path) -> None:
    for _ in range(3):
        made = filled.json("backup", str(tmp_path / "backup"))
    found = filled.json("restore", made["target"], "--store", str(tmp_path / "again"), "--to", when(made["time_ms"]))
    assert found["verified"]


def test_a_refused_backup_does_not_keep_the_store_from_freeing_space(filled: Oms, tmp_path: Path) -> None:
    filled("backup", str(tmp_path / "backup"))
    with serving(str(tmp_path / "another")) as server:
        filled.error("backup", str(tmp_path / "backup"), "--url", server.url)
        assert not server.node.driver.runner.backup_pins.any(0)


def test_a_bar_on_a_terminal(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stderr", terminal.stream)
    with bar("backed up") as show:
        show(500, 1_000)
    assert "backed up" in terminal.shown()


def test_a_store_in_memory(oms_cli: Oms, tmp_path: Path) -> None:
    found = oms_cli.error("backup", str(tmp_path / "backup"), "--url", f"oms:memory:{uuid.uuid4().hex}")
    assert "in memory" in found["reason"]


def test_where_it_may_not_go(filled: Oms, tmp_path: Path) -> None:
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "notes").write_text("x")
    assert "notes" in filled.error("backup", str(tmp_path / "mine"))["reason"]
    assert os.listdir(tmp_path / "mine") == ["notes"]
    (tmp_path / "file").write_text("x")
    assert filled.error("backup", str(tmp_path / "file"))["code"] == 1501
    found = filled.error("backup", str(tmp_path / "b"), "--store", "x", "--url", "oms:memory:", code=2)
    assert "not both" in found["reason"]


def test_users_come_along_and_a_revoked_token_stays_revoked(
    oms_cli: Oms, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, backup, restored = (tmp_path / name for name in ("served", "backup", "restored"))
    oms_cli("send", "orders", "first", "--url", f"oms:embedded://{store}")
    old = oms_cli("user", "add", "alice", "--role", "admin", "--store", str(store)).stdout.strip()
    with serving(f"oms:embedded://{store}") as server:
        monkeypatch.setenv("OMS_ACCOUNT_KEY", old)
        oms_cli("backup", str(backup), "--url", server.url)
    point = str(json.loads((backup / "backup.json").read_bytes())["manifest"]["points"][0]["index"])
    new = oms_cli("user", "rotate", "alice", "--keep", "0h", "--store", str(store)).stdout.strip()
    oms_cli("backup", str(backup), "--store", str(store))
    assert WINDOWS or stat.S_IMODE((backup / "backup.json").stat().st_mode) == 0o600

    assert "as at the last backup" in oms_cli("restore", str(backup), "--store", str(restored), "--to", point).stdout
    assert (restored / "users.json").read_bytes() == (store / "users.json").read_bytes()
    assert WINDOWS or stat.S_IMODE((restored / "users.json").stat().st_mode) == 0o600
    with serving(f"oms:embedded://{restored}") as server:
        assert oms_cli.error("queue", "list", "--url", server.url)["code"] == 1401
        monkeypatch.setenv("OMS_ACCOUNT_KEY", new)
        assert oms_cli.json("queue", "list", "--url", server.url)[0]["messages"] == 1
