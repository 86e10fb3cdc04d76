"""A member that may have lost entries or votes counts for no majority; one that has only crashed does."""

from random import Random

import msgspec
import pytest

from openmessaging.ledger import messages
from openmessaging.ledger.membership_file import MEMBER
from openmessaging.ledger.raft import Doubt
from openmessaging.ledger.recovery import inspect, recover
from openmessaging.ledger.watermark import SYNC_INTERVAL, WATERMARK
from openmessaging.storage.files import contents, write_whole
from openmessaging.system.disk import SystemDisk
from tests.ledger.replicas import ROOT, Replicas, led_by_a
from tests.ledger.test_replica import refused

LATE = [b"late %02d" % number + bytes(1000) for number in range(20)]


def kill(cluster: Replicas, nodes: str) -> None:
    for node in nodes:
        del cluster.running[node]
        cluster.disks[node].kill()


def lose_end(disk, how: str = "shorter") -> None:
    path = f"{ROOT}/log/{max(name for name in disk.list(f'{ROOT}/log') if name.endswith('.seg'))}"
    data = contents(disk, path)
    at = data.rindex(b"late ")
    if how == "missing":
        disk.remove(path)
    else:
        write_whole(disk, path, [data[:at], bytes(len(data) - at) if how == "zeroed" else b""])


def only_on_a_and_c():
    """A cluster whose nodes are down, and a copy of c from before it got the entries that b lacks."""
    cluster = led_by_a()
    cluster.append(b"early")
    cluster.run(0.5)
    old = cluster.disks["c"].fork()
    kill(cluster, "b")
    for body in LATE:
        cluster.append(body)
    kill(cluster, "ac")
    return cluster, old


@pytest.mark.parametrize("how", ["shorter", "zeroed", "missing", "old copy", "shorter, without a sound watermark"])
def test_a_node_that_lost_entries_does_not_elect_one_that_lacks_them(how, caplog):
    cluster, old = only_on_a_and_c()
    disk = cluster.disks["c"]
    if how == "old copy":
        disk.put_back(old)
    else:
        lose_end(disk, how)
    if "watermark" in how:
        disk.flip_bit(f"{ROOT}/{WATERMARK}", 20, 0)
    cluster.start("c")
    assert "node c counts for no majority until it is refilled" in caplog.text
    cluster.crash("c")  # the doubt outlasts the evidence
    cluster.start("bc").run(10)
    assert (cluster.leaders(), cluster["c"].status().role) == ([], "joining")
    cluster.start("a").run(5)
    assert [cluster.bodies(node) for node in "abc"] == [[b"early", *LATE]] * 3
    assert cluster["c"].status().problem is None


def test_a_power_cut_sets_the_watermark_back_by_no_more_than_its_interval():
    cluster = led_by_a()
    cluster.append(*LATE)
    cluster.run(SYNC_INTERVAL + 0.2)
    cluster.crash("c")
    lose_end(cluster.disks["c"])
    assert cluster.start("c")["c"].core.doubt is Doubt.SHORTER


def test_an_old_vote_is_noticed():
    cluster = led_by_a()
    old = contents(cluster.disks["c"], f"{ROOT}/{MEMBER}")
    cluster["a"].transfer("b")
    cluster.run(0.5)
    kill(cluster, "c")
    write_whole(cluster.disks["c"], f"{ROOT}/{MEMBER}", [old])
    assert cluster.start("c")["c"].core.doubt is Doubt.OLDER


def test_a_node_without_its_vote_does_not_vote():
    cluster, _ = only_on_a_and_c()
    cluster.disks["c"].remove(f"{ROOT}/{MEMBER}")
    cluster.start("bc").run(10)
    assert not cluster.leaders()
    assert "give this one an empty directory" in str(cluster["c"].failure)


def test_the_leader_notices_a_volume_that_was_set_back(caplog):
    cluster = led_by_a()
    old = cluster.disks["c"].fork()
    cluster.append(b"forgotten")
    cluster.run(0.5)
    kill(cluster, "c")
    cluster.disks["c"].put_back(old, same_ids=True)
    cluster.start("c").append(b"next")
    assert cluster.wait(lambda: cluster["c"].core.doubt is Doubt.OLDER, 3)
    cluster.run()
    assert "node a no longer counts on node c, which had acknowledged" in caplog.text
    assert (cluster.bodies("c"), cluster["c"].core.doubt) == ([b"forgotten", b"next"], None)


def test_copies_of_all_nodes_elect_the_best_once_all_run():
    cluster, _ = only_on_a_and_c()
    for node in "abc":
        cluster.disks[node].put_back(cluster.disks[node].fork())
    cluster.start("bc").run(10)
    assert "an election needs all of a, b, c" in cluster["b"].status().problem
    cluster.start("a").append(b"moved")
    cluster.run()
    cluster.crash(cluster.leader().node)
    assert cluster.bodies(cluster.leader().node) == [b"early", *LATE, b"moved"]


@pytest.mark.parametrize("lost", ["entries", "files"])
def test_a_node_keeps_committed_entries_that_a_leader_lacks(lost):
    cluster = led_by_a()
    old = {node: cluster.disks[node].fork() for node in "bc"}
    cluster.append(b"the last copy")
    cluster.run(0.5)
    kill(cluster, "abc")
    for node in "bc":
        cluster.disks[node].put_back(old[node], same_ids=True)
    cluster.cut_off = {"a"}  # its last heartbeats would tell them what they have lost
    cluster.start("bc").append(*[bytes(2000)] * (60 if lost == "files" else 1))
    cluster.cut_off = set()
    for _ in range(2):
        cluster.start("a").run()
        assert "Keep this directory" in str(cluster["a"].failure)
        assert cluster.bodies("a") == [b"the last copy"]
        kill(cluster, "a")


@pytest.mark.parametrize("step", range(1, 12))
def test_a_crash_in_a_truncation_raises_no_doubt(step):
    cluster = led_by_a()
    cluster.cut_off = {"a"}
    cluster["a"].storage.append([b"never committed"])
    cluster["a"].sync(force=True)
    cluster.append(b"kept")
    disk, truncate = cluster.disks["a"], cluster["a"].log.truncate_after

    def fail_in_truncation(index):
        disk.fail_sync_in = step
        truncate(index)

    cluster["a"].log.truncate_after = fail_in_truncation
    cluster.cut_off = set()
    cluster.run(0.5)
    cluster.crash("a")
    assert cluster.start("a")["a"].core.doubt is None


def test_a_commit_waits_for_one_sync_on_each_node():
    cluster = led_by_a()
    cluster.run(2 * SYNC_INTERVAL)
    cluster.append(b"begins an interval")
    for disk in cluster.disks.values():
        disk.lines.clear()
    cluster.append(b"one")
    assert [line for line in cluster.disks["a"].lines if line.startswith("sync")] == [
        f"sync {cluster['a'].log.segments()[-1].path}"
    ]


def test_a_node_starts_on_a_full_disk_and_is_marked_later():
    cluster = led_by_a()
    kill(cluster, "c")
    disk = cluster.disks["c"]
    disk.remove(f"{ROOT}/{WATERMARK}")  # as an earlier release leaves it
    disk.capacity_bytes = 0
    cluster.start("c").run()
    assert (cluster["c"].failure, cluster["c"].core.doubt) == (None, None)
    disk.capacity_bytes = 1 << 30
    cluster.append(*LATE)
    cluster.run()
    kill(cluster, "c")
    lose_end(disk)
    assert cluster.start("c")["c"].core.doubt is Doubt.SHORTER


def test_directories_are_ranked_by_term_before_length():
    cluster = led_by_a()
    cluster.cut_off = {"a"}
    for body in LATE:
        cluster["a"].storage.append([body])
    cluster["a"].sync(force=True)
    index = cluster.append(b"confirmed")
    cluster.run(0.5)
    kill(cluster, "abc")
    before = contents(cluster.disks["a"], f"{ROOT}/{WATERMARK}")
    long, right = (inspect(cluster.disks[node], ROOT) for node in "ab")
    assert long.last_index > right.last_index == right.commit_index == index
    assert right.rank > long.rank
    assert (right.node, right.members, right.doubt) == ("b", ("a", "b", "c"), None)
    assert contents(cluster.disks["a"], f"{ROOT}/{WATERMARK}") == before


def test_a_forced_recovery_accepts_a_shorter_log_and_refuses_an_empty_one():
    cluster, _ = only_on_a_and_c()
    lose_end(cluster.disks["c"])
    assert inspect(cluster.disks["c"], ROOT).doubt is Doubt.SHORTER
    recover(cluster.disks["c"], ROOT, Random(1))
    assert cluster.bodies(cluster.start("c").leader().node) == [b"early", *LATE[:-1]]
    new = Replicas().start("abc")
    assert new.wait(lambda: new.disks["b"].exists(f"{ROOT}/{MEMBER}"), 5)
    with refused("1418.*holds no entries"):
        recover(new.disks["b"], ROOT, Random(1))


def test_a_file_keeps_its_id_and_a_copy_has_another(tmp_path):
    disk, one, other = SystemDisk(), tmp_path / "one", tmp_path / "other"
    one.write_bytes(b"1")
    first = disk.file_id(str(one))
    other.write_bytes(b"1")
    assert disk.file_id(str(other)) != first
    one.write_bytes(b"2")
    one.chmod(0o640)
    one.replace(other)
    assert disk.file_id(str(other)) == first


def test_a_copy_does_not_support_a_candidate_of_a_release_that_would_count_it_like_any_node():
    cluster, old = only_on_a_and_c()
    cluster.disks["c"].put_back(old)
    core = cluster.start("c")["c"].core
    for fields, granted in (([], False), ([True], True)):
        sent = msgspec.msgpack.encode([0, 0, 0, [1, core.term, 1_000, core.term, 7, *fields]])
        core.receive("b", messages.decode(sent).message, cluster.clock.monotonic())
        assert [reply.granted for _, reply in core.duties().messages] == [granted]
