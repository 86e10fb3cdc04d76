"""Signing on a disk that fails, and beside a store's retention."""

import random
from contextlib import closing

import pytest

from openmessaging.broker.store import StoreOptions, open_store
from openmessaging.ledger.proofs import keys, merkle, signer
from openmessaging.ledger.proofs.heads import entry_hash
from openmessaging.ledger.proofs.proof import Proof, verify
from openmessaging.ledger.proofs.prover import Prover
from openmessaging.ledger.proofs.signer import Signer
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.log import Log

KEY = keys.Ed25519PrivateKey.from_private_bytes(bytes(32))
TREE = "/store/proofs/tree"


class Signed:
    """A log and its signer on a simulated disk."""

    def __init__(self, seed=0):
        self.disk = SimulatedDisk(random.Random(seed))
        self.open()

    def open(self):
        self.log = Log.open(self.disk, "/store", zero_fill=False, segment_bytes=16 << 10)
        self.signer = Signer(self.disk, "/store", KEY, SimulatedClock())

    def append(self, count, body=b"x" * 100):
        for _ in range(count):
            self.log.append([body])
        self.log.flush()

    def sign(self, count=0):
        self.append(count)
        self.signer.finish(self.log, [])
        return self.signer.head

    def prover(self):
        return Prover(self.disk, "/store", lambda _: None)

    def continues(self, *heads):
        prover = self.prover()
        assert list(prover.audit()) == []
        for head in heads:
            verify(Proof(1, prover.head, consistency=prover.consistency(head)), [KEY.public_key()], head)


@pytest.fixture
def signed():
    return Signed()


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr(signer, "STEP_ENTRIES", 50)


def test_nothing_uncommitted_is_signed(signed):
    signed.append(5)
    signed.signer.begin(4, [("default://lost", (1,))])
    signed.signer.step(signed.log, 3)
    assert (signed.signer.head, signed.signer.active) == (None, False)
    signed.log.truncate_after(3)
    signed.log.append_control(EntryKind.TERM_START, 2)
    signed.signer.reload()
    signed.signer.begin(4, [])
    signed.signer.step(signed.log, signed.log.flush())
    leaves = [entry_hash(each.index, each.term, each.kind, each.body) for each in map(signed.log.get, range(5))]
    assert (signed.signer.head.root, signed.signer.head.queues) == (merkle.root(leaves), 0)


@pytest.mark.parametrize("seeds", [8, pytest.param(500, marks=pytest.mark.soak)])
def test_all_heads_are_consistent_despite_disk_errors_crashes_and_retention(seeds):
    for seed in range(seeds):
        signed, chance = Signed(seed), random.Random(seed)
        heads, disk = {signed.sign(1)}, signed.disk
        for _ in range(15):
            signed.append(chance.randrange(120))
            disk.fail_write_in, disk.fail_sync_in = chance.randrange(8), chance.randrange(8)
            signed.signer.finish(signed.log, [])
            disk.fail_write_in = disk.fail_sync_in = 0
            signed.log.drop_before(signed.signer.keep_from(signed.log.max_index()))
            if chance.random() < 0.5:
                chance.choice([disk.crash, disk.kill])()
                signed.open()
            heads.add(signed.prover().head)
        assert signed.sign(1).last == signed.log.max_index()
        signed.continues(*heads)


@pytest.mark.parametrize(("left", "dropped"), [(0, 0), (250 * 32 + 5, 200)])
def test_a_short_tree_is_rebuilt_from_the_log(signed, left, dropped):
    head = signed.sign(300)
    signed.log.drop_before(dropped)
    signed.disk.open(TREE).truncate(left)
    signed.signer.reload()
    assert signed.sign(1).size == 301
    signed.continues(head)


@pytest.mark.parametrize("tree_too", [False, True])
def test_a_rewritten_log_is_found_and_not_signed(signed, caplog, tree_too):
    head = signed.sign(10)
    signed.log.truncate_after(7)
    assert [each.what for each in signed.prover().audit()] == ["signed entries are missing"]
    signed.append(2, b"forged")
    assert [each.index for each in signed.prover().audit()] == [8, 9]
    with pytest.raises(OMSRuntimeException, match="entry 8 or the tree was changed"):
        signed.prover().inclusion(signed.prover().entry(8))
    if tree_too:
        signed.disk.remove(TREE)
    signed.signer.reload()
    assert signed.sign(1) == signed.sign(1) == head
    assert caplog.text.count("no tree head is signed") == 1
    assert signed.signer.keep_from(99) == 99


@pytest.mark.parametrize("number", [0, 256, 299])
def test_damage_to_the_tree_is_found(signed, number):
    signed.sign(300)
    signed.disk.flip_bit(TREE, number * 32, 0)
    assert TREE in [each.path for each in signed.prover().audit()]


def test_a_tree_may_begin_after_deleted_entries_but_not_skip_any(signed):
    signed.append(300)
    signed.log.drop_before(200)
    head = signed.sign()
    assert head.first == signed.log.min_index() > 0
    verify(Proof(1, head, signed.prover().inclusion(signed.prover().entry(250))), [KEY.public_key()])
    signed.append(300)
    signed.log.drop_before(600)
    with pytest.raises(OMSRuntimeException, match="no longer in the log"):
        signed.prover().entry(250)
    with pytest.raises(OMSRuntimeException, match="deleted while proofs were off"):
        signed.signer.check(signed.log)


def test_a_stores_retention_waits_for_the_head(tmp_path):
    keys.create(str(tmp_path / "key"))
    options = StoreOptions(segment_bytes=16 << 10, proof_key=str(tmp_path / "key"))
    disk = SimulatedDisk(random.Random(0))
    with closing(open_store("/store", options, disk=disk, clock=SimulatedClock(), background=False)) as store:
        for number in range(400):
            store.runner.change(lambda engine, now_ms, name=f"n{number}": engine.decide_create_namespace(now_ms, name))
        for _ in range(12):
            assert store.maintenance.signer.head or store.runner.storage.min_index() == 0
            store.maintenance.work(full_round=True)
        assert store.runner.storage.min_index() > 0
    assert list(Prover(disk, "/store", lambda _: None).audit()) == []
