"""What running nodes measure, and how it reaches the status, the probes, the metrics and the log."""

import re
import shutil
import subprocess
import time
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from openmessaging import blocking
from openmessaging.ledger.raft import Append
from openmessaging.model.errors import error
from openmessaging.testing.servers import free_port
from tests.endpoint.security.test_tls import Files
from tests.server.cluster.nodes import PATIENT, Nodes
from tests.server.http.clients import CLIENT
from tests.test_docs import blocks, environment
from tests.waiting import PATIENCE, until

WHOLE = "cluster", "status", "--wait", str(PATIENCE)
PAGE = Path(__file__).parents[3] / "docs/how-to/monitor-a-cluster.md"
RULES = Path(__file__).parents[3] / "deploy/monitoring/rules.yml"
"""The page refers to this file for the metrics that have an alert."""


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("watch")) as made:
        made.start("abc")
        yield made


@pytest.fixture
def nodes(running):
    running.leader()
    return running


def get(nodes, name, path):
    return CLIENT.get(f"{nodes[name].http_url}{path}")


def metric(nodes, name, sample):
    found = re.search(rf"^{re.escape(sample)} (\S+)$", get(nodes, name, "/metrics").text, re.MULTILINE)
    return found and float(found[1])


def losing_entries(nodes, names):
    """Let heartbeats through to these nodes, and no entries."""
    replica = nodes[nodes.leader()].leadership.replica
    send = replica._send

    def lossy(peer, message):
        if not (peer in names and isinstance(message, Append) and message.payload):
            send(peer, message)

    return patch.object(replica, "_send", lossy)


def test_a_healthy_cluster_has_every_metric_of_the_page(nodes):
    found = nodes.cli().json(*WHOLE)
    assert (found["findings"], found["mayStop"], sorted(found["nodes"])) == ([], list("abc"), list("abc"))
    assert found["lastTerm"] == found["term"]
    assert "any one node may be stopped" in nodes.cli()(*WHOLE).stdout
    served = set(re.findall(r"^oms_cluster_\w+", get(nodes, nodes.leader(), "/metrics").text, re.MULTILINE))
    assert served == set(re.findall(r"oms_cluster_\w+[a-z]\b", PAGE.read_text() + RULES.read_text()))


def test_a_wrong_clock_is_reported_and_not_made_the_leaders(nodes):
    leader, odd, cli = nodes.leader(), nodes.follower(), nodes.cli()
    now_ms = nodes[odd].now_ms
    with patch.object(nodes[odd], "now_ms", lambda: now_ms() + 7_200_000):
        until(nodes.verdict, lambda it: {each["kind"] for each in it["findings"]} == {"clock"})
        assert metric(nodes, leader, f'oms_cluster_clock_skew_seconds{{member="{odd}"}}') > 7_000
        assert get(nodes, odd, "/readyz").is_success
        assert f"the clock of node {odd} is wrong" in cli("cluster", "transfer", odd, code=1).stderr
    cli(*WHOLE)


def test_a_leader_that_is_short_of_space_hands_over_before_a_write_fails(nodes):
    old = nodes[nodes.leader()]
    with patch.object(old, "config", replace(old.config, health=replace(old.config.health, disk_free_bytes=1 << 62))):
        until(
            lambda: (
                any(get(nodes, name, "/readyz?leader=true").is_success for name in "abc") and not old.leadership.serving
            )
        )
    nodes.cli()(*WHOLE)


def test_the_status_has_each_disk_written_to(nodes):
    began = time.monotonic()
    with patch.object(nodes.timing, "link_check", 1000.0):
        until(nodes.verdict, lambda _: all(nodes[name].leadership.replica.disk_checked_at > began for name in "abc"))


def test_a_follower_that_falls_behind_is_not_ready_and_the_others_are(nodes):
    leader, slow = nodes.leader(), nodes.follower()
    with losing_entries(nodes, slow):
        with blocking.connect(nodes.url, PATIENT) as mq:
            mq.send("orders", bytes(100_000))
        until(lambda: (metric(nodes, leader, f'oms_cluster_member_lag_bytes{{member="{slow}"}}') or 0) > 100_000)
        assert get(nodes, slow, "/readyz").is_success  # not for a moment's lag
        with patch.object(nodes.timing, "behind", 1.0):
            until(lambda: get(nodes, slow, "/readyz").json()["reasons"] == ["it is catching up with the leader"])
            until(nodes.verdict, lambda it: it["mayStop"] == [slow])
    nodes.cli()(*WHOLE)


def test_a_leader_that_cannot_commit_is_not_ready(nodes):
    """The commit is awaited in a thread after slow ones, and in the event loop after quick ones."""
    leader = nodes.leader()
    storage, loop = nodes[leader].leadership.storage, nodes.running[leader].loop
    with blocking.connect(nodes.url, PATIENT) as mq, mq.create_producer() as producer:
        producer.send("orders", b"first")
        nodes[leader]._store.store.runner._committer.note_flush(time.monotonic() - PATIENCE)
        with losing_entries(nodes, "abc"), patch.object(nodes.timing, "commit_stall", 0.0):
            sending = producer.send_async(producer.create_message("orders", b"second"))
            until(lambda: "cannot commit" in get(nodes, leader, "/readyz?leader=true").text)
            until(lambda: metric(nodes, leader, "oms_cluster_is_leader") == 0)
            loop.call_soon_threadsafe(storage.flush)
            until(lambda: nodes[leader].disk_watch._loop_thread in storage.awaited)
            blocked = get(nodes, leader, "/readyz?leader=true")
            assert (blocked.status_code, "cannot commit" in blocked.text) == (503, True)
            assert get(nodes, leader, "/healthz").is_success
        sending.result()
    until(lambda: get(nodes, leader, "/readyz?leader=true").is_success)


def test_a_link_between_followers_is_checked_at_the_address_in_the_file_as_it_is_now(nodes, caplog):
    leader = nodes.leader()
    one, other = sorted(set("abc") - {leader})
    right = nodes[one].file.nodes[other].peer.rpartition(":")[2]
    (wrong := nodes.folder / "wrong.toml").write_text(nodes.file.read_text().replace(f'"{right}"', f'"{free_port()}"'))
    config = nodes[one].config
    with patch.object(nodes[one], "config", replace(config, cluster=replace(config.cluster, file=str(wrong)))):
        found = until(nodes.verdict, lambda it: [each["kind"] for each in it["findings"]] == ["link"])
        assert (found["findings"][0]["node"], found["mayStop"]) == (one, [one, other])
        assert metric(nodes, one, f'oms_cluster_link_up{{member="{other}"}}') == 0
        assert all(get(nodes, name, "/readyz").is_success for name in "abc")
        until(lambda: f"node {other} cannot be reached" in caplog.text)
        wrong.write_text("[nodes")
        until(lambda: "could not reload the nodes' addresses" in caplog.text)
    nodes.cli()(*WHOLE)


def test_a_transfer_that_fails_blames_no_disk(nodes):
    failure = error(1504, "node b has not taken over")
    with patch.object(nodes[nodes.leader()].leadership.replica, "transfer", side_effect=failure):
        assert nodes.cli()("cluster", "transfer", code=1).stderr.startswith("error 1410 ")


def test_a_node_that_has_failed_is_not_live(tmp_path):
    with Nodes(tmp_path, "a") as nodes:
        nodes.start("a")
        nodes.leader()
        nodes["a"].leadership.replica.fail(error(1501, "the disk has failed"))
        assert get(nodes, "a", "/healthz").status_code == 503
        until(nodes["a"].failed.is_set)


@pytest.mark.slow
def test_a_new_machine_takes_the_old_name(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.start("abc")
        old, cli = nodes.follower(), nodes.cli()
        nodes.stop(old)
        shutil.rmtree(tmp_path / old)
        cli("cluster", "remove", old)
        nodes.describe(old)
        nodes.start(old)
        cli("cluster", "add", old, "--cluster", str(nodes.file), "--timeout", "200")
        nodes.cli()(*WHOLE)


@pytest.mark.slow
def test_a_certificate_warns_and_then_fails_new_connections_while_all_stay_ready(tmp_path, caplog):
    files = Files(tmp_path)

    def certify(days):
        issued = files.authority.issue_cert("127.0.0.1", not_after=datetime.now(UTC) + timedelta(days))
        issued.private_key_and_cert_chain_pem.write_to_path(str(tmp_path / "new.pem"))
        (tmp_path / "new.pem").replace(files.certificate)

    certify(3)
    head = f'authority_file = "{files.authorities.name}"'
    with Nodes(tmp_path, "abc", head, tls={"certificate": str(files.certificate)}) as nodes:
        nodes.start("abc")
        nodes.leader()
        cli = nodes.cli()
        cli.env["OMS_TLS_AUTHORITY"] = str(files.authorities)
        found = cli.json(*WHOLE)["findings"]
        assert [(each["kind"], each["warning"]) for each in found] == [("certificate", True)] * 3
        until(lambda: "expires in less than 3 days" in caplog.text)
        certify(-1)
        until(lambda: any("not accepted: certificate has expired" in each for each in nodes["a"].status().problems))
        assert all(nodes[name].health().ready for name in "abc")
        until(lambda: "Renew its certificate" in cli("cluster", "status", code=1).stderr)


@pytest.mark.slow
def test_the_first_block_of_the_page_works_when_pasted_whole(tmp_path):
    ports = defaultdict(free_port)
    file, script = (
        re.sub(r"(?<=127.0.0.1:)\d+", lambda port: str(ports[port[0]]), text)
        for _, _, text in blocks(PAGE.with_name("cluster.md"))[:2]
    )
    (tmp_path / "cluster.toml").write_text(file)
    command = "bash", "-c", f"trap 'kill -9 $(jobs -p); wait' EXIT\nset -e\n{script}"
    done = subprocess.run(command, cwd=tmp_path, env=environment(tmp_path), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "any one node may be stopped" in done.stdout
