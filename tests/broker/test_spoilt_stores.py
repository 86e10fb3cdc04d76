"""Stores into which a release has written a value of a wrong type, and which that release could not open again."""

import json
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

import openmessaging.blocking as oms
from openmessaging.broker.maintenance.verify import verify
from openmessaging.cli import main
from openmessaging.storage.files import write_whole
from openmessaging.storage.readable import log_once
from tests.broker.cluster import DIRECTORY, Cluster
from tests.broker.spoil import SLIPS
from tests.released import SECOND, UP_TO_SECOND, released, run

QUICK = ["jitter-false", "key-int", "partitions-float"]
CASES = [
    pytest.param(commit, slip, marks=() if commit == SECOND and slip in QUICK else pytest.mark.slow)
    for commit in UP_TO_SECOND
    for slip in SLIPS
]


@pytest.fixture(scope="module")
def spoilt(tmp_path_factory):
    """Gives the folder of a slip. A release is run once for the quick slips and once for the others."""
    root = tmp_path_factory.mktemp("spoilt")

    def folder(commit, slip):
        if not (root / commit / slip).exists():
            slips = QUICK if slip in QUICK else [each for each in SLIPS if each not in QUICK]
            run(released(commit), str(Path(__file__).with_name("spoil.py")), str(root / commit), *slips)
        return root / commit / slip

    yield folder
    shutil.rmtree(root)


@pytest.fixture
def copy(tmp_path):
    yield lambda store: shutil.copytree(store, tmp_path / store.name)
    shutil.rmtree(tmp_path)


def command(*arguments):
    result = CliRunner().invoke(main, [*map(str, arguments), "--json"])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def check_messages(store, folder):
    with oms.connect(store) as mq:
        admin = mq.resource_manager()
        assert [message.text for message in admin.browse("orders")] == ["before"]
        if (folder / "confirmed").exists():
            assert [message.text for message in admin.browse("after")] == ["after"]
        mq.send("later", b"later")


@pytest.mark.parametrize(("commit", "slip"), CASES)
def test_it_opens_whole_and_is_backed_up(spoilt, copy, tmp_path, caplog, commit, slip):
    folder = spoilt(commit, slip)
    log_once.cache_clear()
    killed, closed = copy(folder / "killed"), copy(folder / "closed")
    assert any("it is converted" in each.what for each in verify(str(closed)).findings), "the slip did no harm"
    for store in (killed, closed):
        assert verify(str(store)).whole
        check_messages(store, folder)
    assert "an earlier release stored it unchecked" in caplog.text
    command("backup", tmp_path / "backup", "--store", closed)
    assert command("restore", tmp_path / "backup", "--store", tmp_path / "restored")["verified"]
    check_messages(tmp_path / "restored", folder)


@pytest.mark.parametrize(("commit", "slip"), CASES)
def test_every_node_of_a_cluster_replays_it_alike(spoilt, commit, slip):
    """The store founds the cluster without its snapshot, so that the followers get the entry itself."""
    store, cluster = spoilt(commit, slip) / "closed", Cluster()
    disk = cluster.nodes["b"].disk
    disk.make_directory(f"{DIRECTORY}/log")
    for path in (store / "log").glob("*.seg"):
        write_whole(disk, f"{DIRECTORY}/log/{path.name}", [path.read_bytes()[: 1 << 16]])
    assert cluster.start().browse() == ["before"]
    assert cluster.fail_over().browse() == ["before"]
    cluster.check_agreement()
    cluster.close()
    for node in cluster.nodes.values():
        report = verify(DIRECTORY, node.disk)
        assert report.whole
        assert any("it is converted" in each.what and each.path.endswith(".seg") for each in report.findings)


@pytest.mark.parametrize("end", ["killed", "closed"])
def test_a_key_that_was_a_number_still_finds_its_duplicate(spoilt, copy, end):
    with oms.connect(copy(spoilt(SECOND, "key-int") / end)) as mq, mq.create_producer() as producer:
        producer.send_once(producer.create_message("keyed", b"again"), key=17)
        assert [message.text for message in mq.resource_manager().browse("keyed")] == ["once"]


def test_the_settings_are_those_that_were_meant(spoilt, copy):
    with oms.connect(copy(spoilt(SECOND, "jitter-false") / "closed")) as mq:
        assert mq.resource_manager().describe_group("orders", "g").config.backoff == oms.Backoff(jitter=0.0)
