"""A cluster's incremental backups continue in the same directory after a fail-over."""

import pytest

from openmessaging import blocking as oms
from openmessaging.storage import backup_series
from tests.cli.conftest import Oms
from tests.server.cluster.nodes import PATIENT, Nodes


@pytest.fixture
def nodes(tmp_path):
    with Nodes(tmp_path, "ab") as made:
        made.start("ab")
        made.leader()
        yield made


def send(nodes, body: bytes) -> None:
    with oms.connect(nodes.url, PATIENT) as mq:
        mq.send("orders", body)


def restored(cli, backup, store, *more) -> int:
    assert cli.json("restore", backup, "--store", str(store), *more)["verified"]
    with oms.connect(store) as mq:
        return mq.resource_manager().describe_queue("orders").messages


def test_a_scheduled_backup_survives_elections_and_restores_to_each_of_its_moments(nodes, tmp_path) -> None:
    cli, backup, points = Oms(tmp_path), str(tmp_path / "backup"), []
    for _ in range(4):
        send(nodes, b"x")
        points.append(cli.json("backup", backup, "--url", nodes.url))
        nodes.transfer(nodes.follower())
    assert [each.name for each in (tmp_path / "backup").glob("series-*")] == ["series-2"]
    assert restored(cli, backup, tmp_path / "last") == 4
    assert restored(cli, backup, tmp_path / "first", "--to", str(points[0]["index"])) == 1

    (tmp_path / "backup" / "cluster").write_text("0123456789abcdef\n")
    (tmp_path / "backup" / "series-2" / "backup.json").unlink()
    nodes.transfer(nodes.follower())
    assert "restored or recovered" in cli("backup", backup, "--url", nodes.url, code=1).stderr


def test_a_backup_begins_again_when_the_leader_changes_under_it(nodes, tmp_path, monkeypatch) -> None:
    write, calls = backup_series.write_backup, []

    def interrupted(*arguments):
        calls.append(arguments)
        if len(calls) == 1:
            nodes.transfer(nodes.follower())
        return write(*arguments)

    monkeypatch.setattr(backup_series, "write_backup", interrupted)
    send(nodes, b"x")
    cli, backup = Oms(tmp_path), str(tmp_path / "backup")
    assert "beginning again" in cli("backup", backup, "--url", nodes.url).stderr
    assert restored(cli, backup, tmp_path / "restored") == 1
