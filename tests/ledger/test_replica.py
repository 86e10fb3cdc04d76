from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from openmessaging import OMSRuntimeException
from openmessaging.ledger import raft_log
from openmessaging.ledger.config import ClusterConfig
from openmessaging.ledger.membership_file import MEMBER
from openmessaging.ledger.recovery import inspect, recover
from openmessaging.ledger.state_machine import Applier
from openmessaging.storage.files import contents
from tests.ledger.replicas import ROOT, Replicas, led_by_a

MEMBER_FILE = f"{ROOT}/{MEMBER}"


def refused(pattern: str) -> pytest.RaisesExc[OMSRuntimeException]:
    return pytest.raises(OMSRuntimeException, match=pattern)


def damage(cluster: Replicas, node: str, text: bytes, path: str = "") -> None:
    disk = cluster.disks[node]
    path = path or f"{ROOT}/log/{disk.list(f'{ROOT}/log')[0]}"
    disk.open(path).write_durable(contents(disk, path).index(text), [b"?"])


def test_commits_survive_a_power_cut_of_all_nodes() -> None:
    cluster = led_by_a()
    cluster.append(b"one", b"two")
    cluster.crash("abc")
    cluster.start("bc").run()
    assert cluster.bodies("b") == cluster.bodies("c") == [b"one", b"two"]


def test_large_entries_are_read_without_the_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft_log, "LARGE_ENTRY_BYTES", 1000)
    cluster = led_by_a()
    leader, locked = cluster["a"], []
    read = leader.raft_log.read_payload
    leader.raft_log.read_payload = lambda *wanted: locked.append(leader.lock._is_owned()) or read(*wanted)
    cluster.cut_off.add("c")
    bodies = [b"1" * 2000, b"2" * 2000]
    cluster.append(*bodies)
    cluster.cut_off.clear()
    cluster.run()
    assert cluster.bodies("b") == cluster.bodies("c") == bodies
    assert set(locked) == {False}


def test_a_large_entry_read_in_an_earlier_term_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft_log, "LARGE_ENTRY_BYTES", 1000)
    cluster = led_by_a()
    leader = cluster["a"]
    read = leader.raft_log.read_payload

    def read_and_lose_leadership(*wanted: int) -> tuple[int, bytes]:
        batch = read(*wanted)
        cluster.cut_off.add("a")
        cluster.stalled.add("a")
        cluster.append(b"new")
        cluster.cut_off.clear()
        cluster.run(0.5)
        cluster.stalled.clear()
        return batch

    leader.raft_log.read_payload = read_and_lose_leadership
    with refused("stopped leading"):
        cluster.append(b"old" * 1000)
    cluster.run()
    assert [cluster.bodies(node) for node in "abc"] == [[b"new"]] * 3


@pytest.mark.parametrize("seed", range(5))
def test_empty_nodes_wait_for_the_one_that_brings_a_store(seed: int) -> None:
    cluster = Replicas(seed=seed, preferred="a")
    cluster.bring_store("c", [b"old"])
    cluster.start("ab").run(5)
    assert (cluster["a"].status().role, cluster.leaders()) == ("joining", [])
    assert "needs all of a, b, c" in cluster["a"].status().problem
    cluster.start("c").run(5)
    assert [cluster.bodies(node) for node in "abc"] == [[b"old"]] * 3
    assert len({cluster[node].status().cluster_id for node in "abc"}) == 1


def test_two_stores_are_refused_and_stay_single_stores() -> None:
    cluster = Replicas()
    cluster.bring_store("a", [b"mine"])
    cluster.bring_store("b", [b"ours"])
    cluster.start("abc").run(5)
    for node in "ab":
        assert "holds a different one" in str(cluster[node].failure)
        assert not cluster.disks[node].exists(MEMBER_FILE)


def test_a_store_cannot_join_an_existing_cluster() -> None:
    cluster = led_by_a()
    cluster.wipe("c")
    cluster.bring_store("c", [b"mine"])
    cluster.start("c").run()
    assert (cluster["c"].status().role, cluster["c"].log.get(0).body) == ("failed", b"mine")
    cluster.append(b"goes on")


def test_a_node_of_another_cluster_with_the_same_name_is_kept_apart() -> None:
    cluster, other = led_by_a(), led_by_a(seed=1)
    index = other.append(b"theirs")
    other.run(1)
    cluster.disks["c"] = other.disks["c"]
    cluster.start("c").append(b"ours")
    cluster.run()
    assert cluster["c"].log.get(index).body == b"theirs"
    assert "another cluster" in cluster["c"].status().problem
    assert cluster.bodies("b") == [b"ours"]


def test_a_backup_of_a_cluster_founds_one_with_other_members() -> None:
    old, new = led_by_a(), Replicas("cde", seed=1)
    old.append(b"kept")
    old["a"].close()
    old.disks["a"].remove(MEMBER_FILE)
    new.disks["e"] = old.disks["a"]
    new.start("cde").append(b"new")
    new.run(1)
    new.crash("cde")
    new.start("cd").run()
    assert new.bodies("d") == [b"kept", b"new"]
    assert [member.id for member in new["d"].status().members] == ["c", "d", "e"]


def test_a_directory_belongs_to_its_node_and_cluster() -> None:
    cluster = led_by_a()
    cluster.crash("abc")
    cluster.disks["b"] = cluster.disks["a"]
    with refused("1418.*belongs to node a"):
        cluster.start("b")
    cluster.config = ClusterConfig("other", cluster.config.peers)
    with refused("1418.*of 'test'"):
        cluster.start("a")


def test_a_wiped_node_does_not_elect_one_that_lacks_a_commit() -> None:
    cluster = led_by_a()
    cluster.crash("b")
    cluster.append(b"on a and c")
    cluster.crash("a")
    cluster.wipe("c")
    cluster.start("bc").run(10)
    assert not cluster.leaders()
    cluster.start("a").run(5)
    assert (cluster.bodies("c"), cluster["c"].status().role) == ([b"on a and c"], "follower")


def test_forced_recovery_from_one_survivor() -> None:
    cluster = led_by_a()
    cluster.append(b"kept")
    cluster.crash("abc")
    recover(cluster.disks["a"], ROOT, Random(7))
    cluster.start("ab").append(b"alone")
    cluster.run()
    assert "another cluster" in cluster["b"].status().problem
    cluster.wipe("bc")
    cluster.start("bc").run()
    for node in "bc":
        cluster["a"].add(node, f"{node}:1")
    cluster.run(1)
    cluster.crash("a")
    assert cluster.bodies(cluster.leader().node) == [b"kept", b"alone"]
    with refused("1418.*not the store of a cluster"):
        recover(cluster.disks["e"], ROOT, Random(8))


@pytest.mark.parametrize("lost", ["entry", "vote", "log"])
def test_a_damaged_follower_refuses_to_start_and_is_refilled_once_emptied(lost: str) -> None:
    cluster = led_by_a()
    cluster.append(b"first")
    cluster.append(b"second")
    cluster.run(1)
    cluster.crash("c")
    if lost == "log":
        for name in cluster.disks["c"].list(f"{ROOT}/log"):
            cluster.disks["c"].remove(f"{ROOT}/log/{name}")
    else:
        damage(cluster, "c", *([b"first"] if lost == "entry" else [b"test", MEMBER_FILE]))
    with refused("1501.*refills it"):
        cluster.start("c")
    cluster.wipe("c")
    cluster.start("c").run()
    assert cluster.bodies("c") == [b"first", b"second"]


@pytest.mark.parametrize("more", [1, 60], ids=["entries", "files"])
def test_a_damaged_leader_helps_to_elect_one_that_refills_a_node(more: int) -> None:
    cluster, bodies = led_by_a(), [b"first", *[bytes(2000)] * more]
    cluster.append(*bodies)
    damage(cluster, "a", b"first")
    cluster.wipe("c")
    cluster.start("c").run(5)
    assert cluster.leader().node == "b"
    assert cluster.bodies("a") == cluster.bodies("c") == bodies
    assert cluster["a"].status().problem is None


def test_a_leader_whose_only_copy_is_damaged_stops() -> None:
    cluster = led_by_a()
    for body in (b"first", b"second"):
        cluster["a"].storage.append([body])
    cluster["a"].log.flush()
    damage(cluster, "a", b"first")
    cluster.run(5)
    assert "refills it" in str(cluster["a"].failure)
    cluster.append(b"goes on")


def test_the_storage_of_a_deposed_leader_stays_failed() -> None:
    cluster = led_by_a()
    storage = cluster["a"].storage
    cluster.cut_off = {"a"}
    index = storage.append([b"lost"]).index
    with refused("1503"):
        cluster["a"].read_index()
    cluster.append(b"kept")
    cluster.cut_off = set()
    cluster.run()
    cluster.leader().transfer("a")
    assert cluster.bodies(cluster.leader().node) == [b"kept"]
    assert storage.durable_index() < index == storage.max_index()
    with refused("1504"):
        storage.flush()
    with refused("1503"):
        storage.append([b"late"])
    for read in (lambda: storage.get(index), lambda: list(storage.entries(index)), lambda: storage.read(1 << 20, 1)):
        with refused("1504"):  # not the next leader's entry, and no complaint about the position
            read()


@pytest.mark.parametrize("fault", ["failed", "stalled", "full"])
def test_a_leader_with_a_bad_disk_is_replaced_within_3_seconds_and_not_restored(fault: str) -> None:
    cluster = led_by_a(preferred="a")
    start = cluster.clock.monotonic()
    if fault == "stalled":
        cluster.stalled = {"a"}
        cluster["a"].storage.append([b"x"])
    else:
        setattr(cluster.disks["a"], *(("fail_sync_in", 1) if fault == "failed" else ("capacity_bytes", 0)))
        with refused("1504" if fault == "failed" else "1503"):
            for _ in range(100):
                cluster.append(bytes(1000))
    assert cluster.wait(lambda: cluster["b"].storage or cluster["c"].storage, 10)
    assert cluster.clock.monotonic() - start <= 3
    term = cluster["b"].term
    cluster.run(40)
    cluster.append(b"goes on")
    assert cluster.leader().term == term


def test_slow_disks_on_all_nodes_cause_no_election() -> None:
    cluster = led_by_a()
    storage = cluster["a"].storage
    for _ in range(5):
        cluster.stalled = set("abc")
        storage.append([b"x"])
        cluster.run(5)
        cluster.stalled = {"a"}  # the leader's is the slowest
        cluster.run(1)
        cluster.stalled = set()
        storage.flush()
        cluster.run(0.5)
    assert cluster["a"].storage is storage


def test_a_leader_whose_followers_never_sync_steps_down_in_the_end(caplog: pytest.LogCaptureFixture) -> None:
    cluster = led_by_a()
    cluster.stalled = set("bc")
    with refused("1504"):
        cluster.append(b"x")
    assert "node a steps down: heartbeats are answered by b, c" in caplog.text


def test_a_reluctant_leader_hands_over_unless_all_are() -> None:
    cluster = led_by_a(preferred="a")
    for node in "bca":
        cluster[node].core.reluctant = True
        cluster.run()
    assert cluster.leader().node == "a"
    cluster["c"].core.reluctant = False
    cluster.run()
    assert cluster.leader().node == "c"


def test_a_damaged_follower_is_not_taken_out_for_a_refill_while_it_is_needed() -> None:
    cluster = led_by_a()
    cluster.append(b"first")
    cluster.append(b"second")
    cluster.run(0.5)
    cluster.crash("b")
    cluster.run(1)
    damage(cluster, "c", b"first")
    cluster["c"].raft_log.verify(cluster["c"].commit_index - 1)
    for _ in range(3):
        cluster.run(1)
        cluster.append(b"goes on")
    assert "refills this node" in cluster["c"].status().problem
    cluster.start("b").run()
    assert (cluster.bodies("c")[0], cluster["c"].status().problem) == (b"first", None)


def test_a_full_follower_catches_up_when_space_returns() -> None:
    cluster = led_by_a()
    cluster.disks["c"].capacity_bytes = 0
    last = cluster.append(*[bytes(1000)] * 50)
    cluster.run(1)
    assert "full" in cluster["c"].status().problem
    cluster["a"].transfer("b")  # a vote that it cannot save
    cluster.disks["c"].capacity_bytes = 1 << 30
    cluster.run()
    assert cluster["c"].commit_index > last
    assert cluster["c"].status().problem is None


def test_a_full_leader_sends_writers_on_until_no_node_has_room() -> None:
    cluster, codes = led_by_a(), []
    for disk in cluster.disks.values():
        disk.capacity_bytes -= disk.free_bytes(ROOT)
    for _ in "abc":
        with refused("150") as refusal:
            cluster.leader().storage.append([bytes(100_000)])
        codes.append(refusal.value.code)
        cluster.run(1)
    assert codes == [1503, 1503, 1501]


def test_a_check_finds_the_failed_disk_of_an_idle_node() -> None:
    cluster = led_by_a()
    cluster.run()
    cluster.disks["c"].fail_sync_in = 1
    cluster.run()
    assert cluster["c"].failure is None
    for node in "bc":
        cluster[node].check_disk()
    asked = cluster.clock.monotonic()
    cluster.run(0.1)
    assert cluster["c"].disk_checked_at < asked <= cluster["b"].disk_checked_at
    assert "cannot sync" in str(cluster["c"].failure)


def test_a_state_machine_that_meets_damage_goes_on_with_the_leaders_files() -> None:
    cluster, applied = led_by_a(), []
    bodies = [b"first", b"second", b"third"]
    cluster.append(*bodies)
    cluster.run(0.5)
    damage(cluster, "c", b"second")
    applier = Applier(cluster["c"], SimpleNamespace(apply=lambda entry: applied.append(entry.body)), 100)
    for _ in range(2):
        applier.step()
        assert applied == [b"first"]
    cluster.run()
    applier.step()
    assert (applied, cluster["c"].status().problem) == (bodies, None)


@pytest.mark.parametrize("more", [0, 1, 60], ids=["last entry", "last segment", "earlier segment"])
def test_a_forced_recovery_counts_the_entries_after_damage_and_changes_nothing(more: int) -> None:
    cluster = led_by_a()
    first = last = cluster.append(b"first")
    for _ in range(more):
        last = cluster.append(bytes(2000))
    cluster.crash("abc")
    disk = cluster.disks["a"]
    assert inspect(disk, ROOT).damaged_index is None
    damage(cluster, "a", b"first")
    held = inspect(disk, ROOT)
    assert (held.damaged_index, held.last_index, held.doubt) == (first, last, None)
    with refused(f"1501.*damaged at entry {first}.*oms store repair"):
        recover(disk, ROOT, Random(1))
    assert inspect(disk, ROOT) == held


def test_a_dead_node_is_replaced() -> None:
    cluster = led_by_a()
    leader = cluster["a"]
    cluster.crash("c")
    with refused("1504.*not caught up"):
        leader.add("d", "d:1", timeout=2)
    with refused("1502.*would stop"):
        leader.remove("b")
    with refused("1502"):
        leader.transfer("c")
    with refused("1418.*address of node 'b'"):
        leader.add("e", "b:1")
    with refused("1418.*not a member"):
        leader.remove("e")
    with refused("1503.*Use node a"):
        cluster["b"].remove("c")
    cluster.start("d")
    leader.add("d", "d:1", {"tcp": "d:2"})
    leader.remove("c")
    leader.remove("a")
    members = cluster.leader().status().members
    assert [(each.id, each.voter, each.details) for each in members] == [("b", True, {}), ("d", True, {"tcp": "d:2"})]
    assert "not a member" in leader.status().problem


def test_messages_of_a_later_release_are_ignored() -> None:
    cluster = led_by_a()
    for message in (b"", b"\xc1", msgspec.msgpack.encode([0, 0, 0, [99, 1]])):
        cluster["a"].receive("b", message)
    assert cluster["a"].read_index() == cluster["a"].commit_index


def test_full_disks_still_allow_an_election() -> None:
    cluster = led_by_a()
    for disk in cluster.disks.values():
        disk.capacity_bytes -= disk.free_bytes(ROOT)
    cluster.crash("a")
    cluster.append(b"frees space")
