"""`oms ledger`."""

import json
import runpy
import shutil
import stat
from base64 import b64decode
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from openmessaging import blocking as oms
from openmessaging.ledger.proofs.keys import Ed25519PublicKey
from openmessaging.testing.servers.cluster import LocalCluster
from tests.cli.conftest import ROOT
from tests.ledger.dledger.samples import SAMPLE
from tests.platforms import (
    WINDOWS,
)
from tests.waiting import until

VECTORS = (ROOT / "spec" / "vectors" / "proofs.json").read_text("utf-8")
KEY = ("--key", "key.pub")


@pytest.fixture(autouse=True)
def key(oms_cli, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    oms_cli("ledger", "keygen", "key")


def send(*bodies, store="./store", key="key"):
    with oms.connect(store, {"proof_key": key, "segment_bytes": 64 << 10}) as mq, mq.create_producer() as producer:
        return producer.send([producer.create_message("orders", body, properties={"n": 1}) for body in bodies])


def prove(oms_cli, name, *options, store="store"):
    Path(name).write_text(oms_cli("ledger", "prove", str(store), *options).stdout)
    return name


def test_files_of_dledger(oms_cli):
    assert "not checked: the bodies of 10 entries" in oms_cli("ledger", "verify", str(SAMPLE)).stdout
    assert oms_cli.json("ledger", "convert", str(SAMPLE), "ours")["entries"] == 10
    assert oms_cli.json("ledger", "verify", "ours")["unchecked_bodies"] == 0
    assert [line["index"] for line in oms_cli.lines("ledger", "dump", "ours")] == list(range(1, 11))
    assert "term 2, term_start" in oms_cli("ledger", "dump", "ours").stdout
    oms_cli("ledger", "convert", "ours", "back")
    max(Path("back/data").iterdir()).unlink()
    assert "DAMAGE" in oms_cli("ledger", "dump", "back", code=1).stderr
    assert not oms_cli.json("ledger", "verify", "back", code=1)["valid"]


def test_a_store_that_is_in_use_or_damaged_is_not_converted(oms_cli):
    send(b"pizza")
    with oms.connect("./store"):
        assert oms_cli.error("ledger", "convert", "store", "theirs")["code"] == 1503
    segment = min(Path("store/log").glob("*.seg"))
    segment.write_bytes(segment.read_bytes().replace(b"pizza", b"pasta"))
    assert oms_cli.error("ledger", "convert", "store", "theirs")["code"] == 1501
    assert not list(Path().glob("theirs*"))


def test_proofs_are_verified_with_the_public_key_alone(oms_cli):
    assert WINDOWS or stat.S_IMODE(Path("key").stat().st_mode) == 0o600
    sent = send(b"pizza", b"salad")[1]
    prove(oms_cli, "first", "--queue", "orders", "--offset", str(sent.offset))
    send(b"soup")
    prove(oms_cli, "second", "--since", "first", "--index", "0")
    assert oms_cli.json("ledger", "verify", "store", *KEY, "--since", "first")["valid"]
    shutil.rmtree("store")
    Path("key").unlink()
    message = oms_cli.json("ledger", "verify", "first", *KEY)["message"]
    assert (message["body"], message["message_id"], message["properties"]) == ("salad", sent.message_id, {"n": 1})
    assert "continues the head" in oms_cli("ledger", "verify", "second", *KEY, "--since", "first").stdout
    assert "not checked" in oms_cli("ledger", "verify", "second", *KEY).stdout


def test_a_new_key_continues_the_tree(oms_cli):
    send(b"pizza")
    prove(oms_cli, "first")
    oms_cli.json("ledger", "keygen", "new")
    send(b"soup", key="new")
    assert "another key" in oms_cli.error("ledger", "verify", "store", *KEY)["reason"]
    oms_cli("ledger", "verify", "store", *KEY, "--key", "new.pub", "--since", "first")


def test_mistakes(oms_cli):
    send(b"pizza")
    send(b"pizza", store="./plain", key="")
    send(b"pasta", store="./other")
    prove(oms_cli, "foreign", store="other")
    send(b"pasta", store="./other")
    prove(oms_cli, "longer", store="other")
    for arguments, reason in {
        "keygen key": "never overwritten",
        "keygen nowhere/key": "cannot write",
        "verify nowhere": "holds no log",
        "convert store plain": "exists already",
        "convert store key/below": "cannot convert",
        "prove plain": "no signed head",
        "prove store --index 99": "not 99",
        "prove store --queue order --offset 0": "no queue default://order",
        "prove store --queue orders --offset 0 --partition 1": "no partition 1",
        "prove store --queue orders --offset 1": "no signed entry has offset 1",
        "prove store --queue orders --offset -1": "a delayed message has none",
        "prove store --queue orders --offset -1 --partition -1": "a delayed message has none",
        "prove store --queue orders --offset 0 --partition -1": "no partition -1",
        "prove store --since foreign": "does not continue",
        "prove store --since longer": "the earlier head ends at",
        "verify nowhere --key key.pub": "cannot read nowhere",
        "verify key --key key.pub": "not a proof",
        "verify foreign --key key": "not an Ed25519 public key",
        "verify foreign --key nowhere": "cannot read the key",
    }.items():
        assert reason in oms_cli.error("ledger", *arguments.split())["reason"]
    oms_cli.error("ledger", "verify", "foreign", code=2)
    oms_cli.error("ledger", "prove", "store", "--offset", "0", code=2)
    with pytest.raises(oms.OMSRuntimeException, match="not an unencrypted Ed25519 private key"):
        send(b"soup", key="key.pub")
    with pytest.raises(oms.OMSRuntimeException, match="in memory has no proofs"):
        send(b"soup", store="oms:memory:proofs")
    shutil.copytree("other/proofs", "store/proofs", dirs_exist_ok=True)
    with pytest.raises(oms.OMSRuntimeException, match="the log ends before"):
        send(b"soup")
    Path("store/proofs/head").write_bytes(b"damaged")
    with pytest.raises(oms.OMSRuntimeException, match="move it away"):
        send(b"soup")


def test_the_vectors(oms_cli):
    assert runpy.run_path(str(ROOT / "spec" / "generate_proofs.py"))["text"]() == VECTORS
    vectors = json.loads(VECTORS)
    public = Ed25519PublicKey.from_public_bytes(b64decode(vectors["public_key"]))
    Path("key.pub").write_bytes(public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    for case in vectors["valid"] + vectors["invalid"]:
        Path("proof").write_text(json.dumps(case["proof"]))
        Path("since").write_text(json.dumps({"version": 1, "head": case["since"]}))
        arguments = ("ledger", "verify", "proof", *KEY, *(["--since", "since"] if case["since"] else []))
        if case in vectors["invalid"]:
            assert oms_cli.error(*arguments)["code"] == 1400, case["name"]
        elif "data" in case:
            assert oms_cli.json(*arguments)["message"]["body"].encode() == b64decode(case["data"])
        else:
            oms_cli(*arguments)


@pytest.mark.timeout(600)
@pytest.mark.slow
def test_all_nodes_sign_one_tree_across_retention_a_failover_and_a_wiped_node(oms_cli, tmp_path):
    def agree():
        nodes, committed = cluster.nodes.values(), cluster.leader().status()
        if committed is None or not all((node.store / "proofs" / "head").exists() for node in nodes):
            return False
        heads = [oms_cli.json("ledger", "prove", str(node.store))["head"] for node in nodes]
        roots = {(head["first"], head["root"], head["queues_root"]) for head in heads}
        return len(roots) == 1 and heads[0]["size"] > committed.commit_index

    def purged():
        try:
            mq.resource_manager().purge_queue("bulk")
        except oms.OMSTimeOutException:  # an election left the outcome unknown
            return False
        return True

    config = tmp_path / "oms.toml"
    config.write_text(f"[store]\nproof_key = '{tmp_path / 'key'}'\nsegment_bytes = 65536\n")
    cluster = LocalCluster(3, tmp_path, arguments=["--config", str(config)], settings={"election_timeout": 2.0})
    with cluster, oms.connect(cluster.url, {"OPERATION_TIMEOUT": 120_000}) as mq:
        mq.send("orders", b"pizza")
        until(agree, seconds=120)
        prove(oms_cli, "first", store=cluster.followers()[0].store)
        for _ in range(10):
            mq.send("bulk", bytes(30_000))
        until(purged, seconds=120)
        until(lambda: not list(tmp_path.glob(f"*/store/log/{0:020d}.seg")), seconds=120)
        wiped = cluster.leader()
        wiped.kill()
        shutil.rmtree(wiped.store)
        mq.send("orders", b"salad")
        cluster.start()
        until(agree, seconds=120)
    prove(oms_cli, "second", "--since", "first", "--queue", "orders", "--offset", "0", store=wiped.store)
    assert oms_cli.json("ledger", "verify", "second", *KEY, "--since", "first")["message"]["body"] == "pizza"
    for node in cluster.nodes.values():
        oms_cli("ledger", "verify", str(node.store), *KEY, "--since", "first")
