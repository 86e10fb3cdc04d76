"""What the documentation says of one node holds across a fail-over. After each test, all nodes have the same state."""

from __future__ import annotations

import asyncio
import json
import random
import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

from openmessaging.broker import applier, replicated
from openmessaging.broker.atomic.resends import ResendSearch
from openmessaging.broker.atomic.transactions import Settled
from openmessaging.broker.maintenance.restore import digest_of, index_at
from openmessaging.broker.store import skip_leases
from openmessaging.drivers.embedded.aio import EmbeddedDriver
from openmessaging.model.driver.routing import Route
from openmessaging.model.driver.schedule import ScheduleSpec
from openmessaging.model.driver.transaction import Preparation, TransactionCheck
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record
from openmessaging.model.spi import OutgoingBatch, SubscriptionSpec, Unique
from openmessaging.storage.backup import write_backup, write_whole
from openmessaging.storage.cache import BlockCache
from openmessaging.storage.files import contents
from openmessaging.storage.restore import restore_backup
from tests.broker.cluster import DIRECTORY, Cluster
from tests.broker.harness import decide_trim
from tests.broker.maintenance.test_compaction import TABLE, compact, put, stored, table
from tests.broker.stores import QUEUE, bodies, code_of, config, content, failure_of, open_client, simulated
from tests.broker.timers.test_delays import send_delayed
from tests.platforms import WINDOWS
from tests.released import ROOT, released, run

OTHER = "default://other"
FILLER = "default://filler"


@pytest.fixture
def cluster():
    cluster = Cluster()
    yield cluster
    try:
        cluster.check_agreement()
    finally:
        cluster.close()


@pytest.fixture
def old(cluster):
    """A client of the first leader, node a."""
    return cluster.start()


def lease(client, count=1, **settings):
    """Messages for a remote consumer, committed as a server does before it delivers them."""
    found = client.runner.receive(client.join(**settings), count, 1 << 20, None, True)
    client.runner.flush()
    return found


def drain(client):
    """Everything that is due."""
    client.store.maintenance.work(full_round=False)
    return client.receive(client.join())


def outgoing(client, body, queue=QUEUE, **named):
    return OutgoingBatch(queue, None, client.batch(body), **named)


def fill_and_reclaim(cluster, client):
    group = client.join(queue=FILLER)
    for _ in range(30):
        client.send("x" * 8_000, queue=FILLER)
        client.receive(group)
    cluster.wait(lambda: False, 1)
    client.maintain()
    cluster.settle()


# ---- leases


def test_a_remote_lease_outlives_the_leader(cluster, old):
    assert old.send("settled", "held", "expires").durability == "quorum"
    [settled], [held], _ = lease(old), lease(old), lease(old)
    old.ack(old.join(), settled)
    old.runner.flush()
    new = cluster.fail_over()
    assert not drain(new)
    new.ack(new.join(), held)
    for _ in ("lease", "back-off"):
        cluster.jump(100)
        again = lease(new)
    assert (bodies(again), again[0].attempt) == (["expires"], 2)


def test_leases_and_broadcast_groups_of_the_leaders_process_end(cluster, old):
    old.send("a")
    old.fetch(old.join())
    old.admin.join(SubscriptionSpec(QUEUE, "all", config(), broadcast=True))
    new = cluster.fail_over()
    assert [each.attempt for each in lease(new)] == [2]
    assert new.admin.describe_queue(QUEUE).groups == ["g"]


def test_a_log_that_goes_on_twice_from_one_state_gives_out_other_lease_ids(cluster, old):
    assert len({skip_leases(old.runner.engine, random.Random(seed)).next_id for seed in range(20)}) == 20


@pytest.mark.parametrize("reader", ["consumer", "browser"])
def test_a_message_that_the_leader_cannot_read_comes_from_the_next_in_its_order(cluster, old, reader):
    for body in ("before", "damaged", "after"):
        old.send(body)
    cluster.settle()
    disk, log = cluster.nodes["a"].disk, cluster.nodes["a"].replica.log
    path = log.segments()[-1].path
    disk.flip_bit(path, contents(disk, path).index(b"damaged"), 0)
    log._recent, log._blocks = (0, 0, b""), BlockCache()
    if reader == "consumer":
        assert not lease(old, 10)
    else:
        assert code_of(old.admin.read, QUEUE, 0, 0, 10) == 1503
    cluster.settle(4)
    assert cluster.leader.name != "a"
    assert cluster.nodes["a"].replica.status().problem is None
    found = lease(cluster.lead("a"), 10)
    assert (bodies(found), {each.attempt for each in found}) == (["before", "damaged", "after"], {1})


def test_a_follower_that_meets_damage_while_it_applies_is_refilled(cluster, old):
    old.send("damaged")
    old.send("after")
    cluster.wait(lambda: False, 1)
    node = cluster.nodes["b"]
    path = node.replica.log.segments()[-1].path
    node.disk.flip_bit(path, contents(node.disk, path).index(b"damaged"), 0)
    node.step()
    assert "refills this node" in node.replica.status().problem
    cluster.settle()
    assert bodies(lease(cluster.lead("b"), 10)) == ["damaged", "after"]


def test_the_receipt_of_a_lost_lease_settles_nothing(cluster, old):
    old.send("a", "b")
    [lost] = old.fetch(old.join(), 1)
    new = cluster.fail_over()
    assert bodies(lease(new, 2)) == ["a", "b"]
    assert code_of(new.runner.ack, new.join().id, lost.lease_id, None) == 1418


def test_key_order_waits_for_a_lease_of_the_old_leader(cluster, old):
    old.send(Record(b"k1", "k"), Record(b"k2", "k"), Record(b"j1", "j"))
    [held] = lease(old, order="key")
    new = cluster.fail_over()
    assert drain(new) == ["j1"]
    new.ack(new.join(), held)
    assert drain(new) == ["k2"]


@pytest.mark.parametrize("leader_changes", [True, False])
def test_a_clock_that_is_behind_prolongs_no_retry(cluster, old, leader_changes):
    old.send("a")
    old.nack(old.join(), lease(old)[0], delay=20)
    old.runner.flush()
    cluster.jump(-3_600)
    client = cluster.fail_over() if leader_changes else old
    assert not drain(client)
    cluster.check_agreement()
    cluster.jump(20)
    assert drain(client) == ["a"]


def test_time_without_a_leader_does_not_count_against_a_lease_with_a_holder(cluster, old):
    old.send("a")
    (delivery,) = old.runner.receive(old.join(invisible_time=30), 1, 1 << 20, None, remote=True, holder=2)
    old.runner.flush()
    cluster.isolate("a")
    cluster.jump(3_600)

    new = cluster.fail_over()
    cluster.jump(20)
    assert not drain(new)
    assert new.runner.lease_holders(new.join().id) == {delivery.lease_id: 2}

    cluster.jump(20)
    drain(new)
    assert delivery.lease_id not in new.runner.engine.leases


# ---- time, transactions, routes


def test_timers_fire_once_although_a_firing_is_lost(cluster, old):
    ids = send_delayed(old, ("first", 10), ("lost", 100), ("cancelled", 200), ("last", 300))
    cluster.jump(10)
    assert drain(old) == ["first"]
    old.runner.flush()
    cluster.isolate("a")
    cluster.jump(100)
    assert code_of(drain, old) == 1504
    new = cluster.fail_over()
    assert drain(new) == ["lost"]
    assert new.admin.cancel_delayed(QUEUE, ids[2])
    cluster.settle()
    cluster.jump(300)
    assert drain(cluster.lead("a")) == ["last"]


def test_a_schedule_neither_skips_nor_repeats(cluster, old):
    start_ms = old.runner.clock.now_ms() + 1
    old.admin.create_schedule(ScheduleSpec("s", QUEUE, Record(b"tick"), every_ms=100_000, start_ms=start_ms), False)
    cluster.jump(1)
    assert drain(old) == ["tick"]
    old.runner.flush()
    cluster.isolate("a")
    cluster.jump(100)
    assert code_of(drain, old) == 1504
    cluster.jump(100)
    assert drain(cluster.fail_over()) == ["tick", "tick"]


@pytest.fixture(params=[True, False], ids=["replicated", "lost"])
def arrives(request):
    """Whether the entry of a call with an unknown outcome reaches the followers."""
    return request.param


def in_doubt(cluster, arrives, call, *arguments):
    """Make a call that no follower answers, and return a client of the next leader."""
    cluster.isolate("a")
    if arrives:
        cluster.cut -= {("a", "b"), ("a", "c")}
    assert code_of(call, *arguments) == 1504
    return cluster.fail_over()


def test_a_transaction_is_all_or_nothing(cluster, old, arrives):
    old.send("input")
    old.admin.ensure_queue(OTHER)
    settled = [Settled(old.join().id, lease(old)[0].lease_id, None, None)]
    batches = [outgoing(old, "output", OTHER)]
    new = in_doubt(cluster, arrives, old.admin.transactor.commit, batches, settled)
    if arrives:
        assert code_of(new.admin.transactor.commit, batches, settled) == 1418
    else:
        assert not new.browse(OTHER)
        new.admin.transactor.commit(batches, settled)
    assert (new.browse(OTHER), new.admin.describe_group(QUEUE, "g").lag) == (["output"], 0)


def test_prepared_messages_are_committed_once_checked_and_given_up(cluster, old, arrives):
    for name in ("committed", "forgotten"):
        old.admin.prepare(Preparation(outgoing(old, name), name, "shop", TransactionCheck(expire=100)))
    new = in_doubt(cluster, arrives, old.admin.end_transaction, "committed", True)
    new.admin.end_transaction("committed", True)
    cluster.jump(10)
    assert [each.transaction_id for each in new.admin.check_transactions("shop", 10)] == ["forgotten"]
    cluster.jump(100)
    assert (new.admin.list_transactions(), new.browse()) == ([], ["committed"])
    new.runner.flush()
    assert new.browse(f"{QUEUE}.prepared.dead-letter") == ["forgotten"]


@pytest.mark.parametrize("by_key", [True, False])
def test_a_repeated_send_is_stored_once(cluster, old, arrives, by_key):
    old.admin.create_queue(QUEUE, 1, {"deduplication_window": 600})
    unique = Unique(key="k") if by_key else Unique("shop", old.admin.open_producer("shop").epoch)
    batches = [outgoing(old, "a", unique=unique)]
    new = in_doubt(cluster, arrives, old.admin.commit, batches, [])
    [placement] = new.admin.commit(batches, [])
    assert (new.browse(), placement.original is not None) == (["a"], arrives)


def test_a_resend_is_found_if_it_was_replicated(cluster, old, arrives):
    batch = outgoing(old, "a")
    new = in_doubt(cluster, arrives, old.runner.send, [batch])
    assert code_of(ResendSearch(old.runner).find, batch, 0) == 1504
    assert (ResendSearch(new.runner).find(batch, 0) is not None) is arrives


def test_a_route_forwards_each_message_once(cluster, old, arrives):
    old.admin.create_route(Route("default://r", QUEUE, [OTHER]), "earliest")
    old.send("a")
    old.maintain()
    old.send("b")
    new = in_doubt(cluster, arrives, old.maintain)
    new.send("c")
    new.maintain()
    assert new.browse(OTHER) == ["a", "b", "c"]


# ---- a deposed leader

ANSWERS = {
    "description": lambda client: client.admin.describe_queue(QUEUE),
    "list": lambda client: client.admin.list_groups(),
    "missing": lambda client: client.admin.describe_queue(OTHER),
    "exists": lambda client: client.admin.create_queue(QUEUE, 1, {}),
    "too late": lambda client: client.admin.cancel_delayed(QUEUE, "0" * 32),
    "subscription": lambda client: client.admin.subscribe(SubscriptionSpec(QUEUE, "g", config())),
    "refused send": lambda client: client.send("a", partition=5),
    "fenced": lambda client: client.admin.commit([outgoing(client, "a", unique=Unique("shop", 7))], []),
    "backup": lambda client: client.admin.begin_backup(),
}


@pytest.mark.parametrize("answer", ANSWERS)
def test_without_a_majority_there_is_no_answer(cluster, old, answer):
    old.join()
    cluster.isolate("a")
    assert code_of(ANSWERS[answer], old) in (1503, 1504)


def test_a_duplicate_of_an_uncommitted_send_is_not_confirmed(cluster, old):
    old.admin.create_queue(QUEUE, 1, {"deduplication_window": 600})
    batches = [outgoing(old, "a", unique=Unique(key="k"))]
    cluster.isolate("a")
    with old.runner.lock:
        old.admin.transactor.stage_commit_locked(batches, [])
    assert code_of(old.admin.commit, batches, []) == 1504


def test_nothing_is_delivered_from_memory_after_a_failed_commit(cluster, old):
    old.send("a")
    group = old.join()
    cluster.isolate("a")
    assert code_of(old.send, "b") == code_of(old.fetch, group) == 1504


def test_a_replaced_entry_is_not_taken_for_committed(cluster, old):
    old.send("a")
    with old.runner.lock:
        old.runner.stage_send_locked([outgoing(old, "lost")])
    cluster.fail_over().send("b")
    cluster.wait(lambda: False, 2)
    assert code_of(old.runner.flush) == 1504
    again = cluster.lead("a")
    assert code_of(old.browse) == 1503
    assert again.browse() == ["a", "b"]


def test_the_state_of_an_earlier_term_confirms_no_read(cluster, old):
    cluster.lead("b").send("a")
    cluster.leader.replica.transfer("a")
    assert cluster.wait(lambda: cluster.nodes["a"].replica.storage, 30)
    assert code_of(old.admin.describe_queue, QUEUE) == 1503


def test_waiting_consumers_are_woken(cluster, old):
    group, woken = old.join(), threading.Event()
    old.runner.receive(group, 1, 1 << 20, woken.set)
    cluster.fail_over()
    cluster.settle()
    assert woken.is_set()
    assert code_of(old.fetch, group) == 1503


@pytest.mark.parametrize("isolated", [True, False])
async def test_a_server_waits_for_the_commit_of_a_lease(cluster, old, isolated):
    old.send("a")
    old.runner.receive(old.join(), 1, 1 << 20, None, True)
    if isolated:
        cluster.isolate("a")
    [outcome] = await asyncio.gather(EmbeddedDriver(old.admin).written(), return_exceptions=True)
    assert (outcome and outcome.code) == (1504 if isolated else None)
    assert drain(cluster.fail_over()) == (["a"] if isolated else [])


async def test_a_refused_asyncio_send_waits_for_a_majority(cluster, old):
    driver = EmbeddedDriver(old.admin)
    for code in (1405, 1504, 1504):
        with pytest.raises(OMSRuntimeException) as refusal:
            await driver.send([outgoing(old, "a", "missing://queue")])
        assert refusal.value.code == code
        cluster.isolate("a")


def test_an_index_rebuilt_from_uncommitted_state_is_discarded(cluster, old):
    old.send("a")
    old.send("b")
    old.store.maintenance.snapshot()
    cluster.isolate("a")
    assert code_of(old.runner.change, lambda engine, now_ms: decide_trim(engine, now_ms, {1: 1})) == 1504
    with old.runner.lock:
        old.runner.contents.repair(1)
    old.runner.indexes.sync()
    cluster.fail_over()
    cluster.settle()
    assert cluster.lead("a").browse() == ["a", "b"]


def test_losing_leadership_during_the_promotion(cluster, old):
    old.send("a")
    node = cluster.nodes["b"]
    cluster.leader.replica.transfer("b")
    assert cluster.wait(lambda: node.replica.storage, 30)
    cluster.isolate("b")
    node.step()
    assert node.state.store is None
    assert cluster.fail_over().browse() == ["a"]


def test_a_membership_entry_is_no_lag(cluster, old):
    leader = cluster.leader
    leader.replica.add("c", "127.0.0.1:9")
    assert leader.state.applied == leader.replica.commit_index > old.runner.engine.durable


def test_closing_a_leaders_store_commits_its_acks(cluster, old):
    old.send("a")
    assert drain(old) == ["a"]
    old.close()
    assert not drain(cluster.lead("b"))


# ---- followers


def test_a_follower_applies_only_what_is_committed(cluster, old, monkeypatch):
    monkeypatch.setattr(replicated, "APPLY_ENTRIES", 1)
    old.send("a")
    cluster.cut = {("b", "a"), ("c", "a")}
    assert code_of(old.send, "b") == 1504
    node = cluster.nodes["b"]
    node.step()
    assert node.replica.log.max_index() > node.state.applied
    assert node.state.engine.queue(QUEUE).partitions[0].end == 1


def test_a_follower_that_stays_behind_still_writes_snapshots(cluster, old, monkeypatch):
    monkeypatch.setattr(replicated, "APPLY_ENTRIES", 1)
    monkeypatch.setattr(replicated, "FAILOVER_SNAPSHOT_ENTRIES", 1)
    for body in "abc":
        old.send(body)
    cluster.wait(lambda: False, 2)
    node = cluster.nodes["b"]
    assert node.state.step(node.replica)
    assert node.disk.list(f"{DIRECTORY}/snapshots")


def test_a_leader_writes_snapshots_as_often_as_its_followers(cluster, old, monkeypatch):
    monkeypatch.setattr(replicated, "FAILOVER_SNAPSHOT_ENTRIES", 3)
    new = cluster.lead("b")
    for body in "abc":
        new.send(body)
    new.store.maintenance.work(full_round=True)
    assert new.store.maintenance.snapshots.newest()[0] == cluster.nodes["b"].replica.commit_index


def test_compaction_reaches_followers_without_a_rebuild(cluster, old, monkeypatch):
    monkeypatch.delattr(applier, "rebuild_indexes")
    table(old)
    client = old
    for name in "bc":
        for number in range(8):
            put(client, (f"k{number % 2}", f"{name}{number}"))
        client.store.maintenance.compactor.min_dirty = 1
        compact(client)
        kept = stored(client)
        assert len(kept) == 2
        client = cluster.lead(name)
        assert stored(client) == kept


def test_a_lost_compaction_leaves_the_old_messages(cluster, old, monkeypatch):
    table(old)
    for number in range(8):
        put(old, ("k", str(number)))
    before, flush = stored(old), old.runner.flush
    old.store.maintenance.snapshot()

    def isolated_at_the_switch():
        if old.runner.engine.queue(TABLE).partitions[0].generation:
            cluster.isolate("a")
        flush()

    monkeypatch.setattr(old.runner, "flush", isolated_at_the_switch)
    old.store.maintenance.compactor.min_dirty = 1
    assert code_of(compact, old) == code_of(old.store.maintenance.compactor.repair_indexes) == 1504
    assert stored(cluster.fail_over()) == before
    cluster.settle()
    assert stored(cluster.lead("a")) == before


@pytest.mark.parametrize("name", "ab")
@pytest.mark.parametrize("fault", ["none", "power", "caches", "disk"])
def test_copies_and_timers_survive_their_segments(cluster, old, name, fault):
    old.send("copied")
    send_delayed(old, ("delayed", 1_000))
    fill_and_reclaim(cluster, old)
    assert all(len(node.replica.log.segments()) <= 2 for node in cluster.nodes.values())
    cluster.lead("c")
    node = cluster.nodes[name]
    if fault == "disk":
        node.disk = simulated()
    if fault != "none":
        node.lose_power(*(("index", "timers") if fault == "caches" else ()))
        node.step()  # it does not know yet that the copies are committed
    cluster.settle(5)
    assert node.replica.status().snapshots_installed == (fault == "disk")
    cluster.jump(1_000)
    assert drain(cluster.lead(name)) == ["copied", "delayed"]


def test_segments_wait_for_a_follower_that_is_behind(cluster, old):
    cluster.isolate("c")
    fill_and_reclaim(cluster, old)
    assert old.runner.storage.min_index() == 0
    cluster.check_agreement()
    old.maintain()
    assert len(old.runner.storage.segments()) == 1


def test_a_follower_keeps_nothing_of_finished_work(cluster, old):
    send_delayed(old, ("a", 1))
    cluster.jump(1)
    old.maintain()
    old.nack(old.join(), lease(old)[0], delay=1)
    old.runner.flush()
    cluster.settle(3)
    node = cluster.nodes["b"]
    engine = node.state.engine
    assert (engine.timers.active, engine.woken, engine.next_deadline()) == (False, set(), None)
    node.state.snapshot()
    assert node.disk.list(f"{DIRECTORY}/index")
    old.admin.delete_queue(QUEUE)
    cluster.settle()
    assert not node.disk.list(f"{DIRECTORY}/index")


# ---- from and to a single store


def test_a_members_directory_is_no_single_store(cluster, old):
    old.send("a")
    assert "oms serve --cluster" in failure_of(open_client, DIRECTORY, disk=cluster.nodes["b"].disk).next_step


def groups_without_history(client):
    """The books of an older store begin at the snapshot from which it is replayed, so only what is left must agree."""
    return [(replace(each, counts=None), each.counts.waiting) for each in client.admin.list_groups()]


@pytest.mark.skipif(WINDOWS, reason="the first release cannot write this store there: it renames over an open index")
def test_a_released_store_becomes_the_first_node(tmp_path):
    run(released(), str(ROOT / "tests/data/stores/write.py"), str(tmp_path))
    expected = json.loads((tmp_path / "expected.json").read_text())
    cluster = Cluster()
    disk = cluster.nodes["b"].disk
    for path in filter(Path.is_file, (tmp_path / "store").rglob("*")):
        name = Path("/", path.relative_to(tmp_path))
        disk.make_directory(str(name.parent))
        write_whole(disk, str(name), [path.read_bytes()])
    cluster.jump((expected["written_ms"] - cluster.nodes["b"].clock.now_ms()) / 1000)
    single = open_client(tmp_path / "store", clock=cluster.nodes["b"].clock)
    before = content(single), groups_without_history(single), single.admin.list_schedules()
    single.close()
    client = cluster.start()
    assert (content(client), groups_without_history(client), client.admin.list_schedules()) == before
    cluster.check_agreement()
    cluster.close()


def test_a_backup_restores_as_a_single_store_and_founds_a_cluster(cluster, old):
    old.send("a")
    new = cluster.fail_over()
    new.send("b")
    plan, second = new.admin.begin_backup(), Cluster()
    disk = second.nodes["b"].disk
    write_backup(disk, "/backup", plan, lambda *at: new.admin.read_backup(plan.id, *at), lambda *_: None)
    restore_backup(disk, "/backup", DIRECTORY, index_at(disk, "/backup", plan.time_ms), lambda *_: None)
    assert digest_of(disk, DIRECTORY) == plan.digest
    single = open_client(DIRECTORY, disk=disk, clock=second.nodes["b"].clock)
    single.send("c")
    before = content(single)
    single.close()
    assert content(second.start()) == before == {(QUEUE, 0): [(0, b"a"), (1, b"b"), (2, b"c")]}
    second.check_agreement()
    second.close()
