"""What a source task stores about its tables."""

from itertools import count

import pytest

from openmessaging.connectors.captured import UNLOGGED
from openmessaging.connectors.interface import Checkpoint, ConnectException
from openmessaging.connectors.manifest import MANIFESTS, read_manifests
from openmessaging.connectors.worker.manifests.copies import Copies
from openmessaging.connectors.worker.table import Table
from openmessaging.model.errors import Code, ErrorKind, error
from openmessaging.records.schema_text import read_schema
from tests.streaming.capturing import rows
from tests.streaming.copying import BY_TABLE, Shop


def states(shop):
    return {place: each.state for place, each in shop.manifests().items()}


def offsets(mq, queue="q"):
    return [each.offset for each in mq.resource_manager().browse(queue)]


def test_every_table_has_a_manifest_before_its_turn(anywhere):
    shop = Shop(anywhere, {"a": 3, "b": 1, "empty": 0}, transforms=[BY_TABLE]).run(stop_after=1)
    assert states(shop) == {(name, name): "copying" for name in shop.tables}
    assert shop.incomplete_tables() == {f"public.{name}": "its copy has not ended" for name in shop.tables}

    shop.run()
    assert states(shop) == {(name, name): "complete" for name in shop.tables}
    assert shop.incomplete_tables() == {}
    manifest, stored = shop.manifests()["a", "a"], offsets(anywhere, "a")
    assert (manifest.starts[0].offset, manifest.ends) == (stored[0], {0: stored[-1] + 1})
    assert (manifest.pipeline, manifest.key) == ("shop", ("id",))


@pytest.mark.parametrize("size", [0, 3])
def test_a_manifest_is_of_the_table_after_the_transforms(mq, size):
    transforms = [{"type": "filter", "keep": "data.id == `2`"}, {"type": "replace_field", "exclude": ["n"]}]
    [manifest] = Shop(mq, {"t": size}, transforms=transforms).run().manifests().values()
    assert (manifest.state, [each.name for each in read_schema(manifest.columns).fields]) == ("complete", ["id"])


def test_a_transform_of_the_user_gets_only_real_records_and_its_route_is_followed(mq):
    def route(record):
        seen.append(record.operation)
        record.queue = "other"
        return record

    seen = []
    manifest = Shop(mq, {"t": 2}, transforms=[route]).run().manifests()["other", "t"]
    assert (seen, manifest.state, manifest.is_adopted) == (["create"] * 2, "complete", False)


def test_changes_and_restarts_write_no_manifest(mq):
    shop = Shop(mq, {"t": 2}).run()
    before = offsets(mq, MANIFESTS)
    shop.run(shop.tables["t"].update(id=1, n=5) + shop.tables["t"].delete(id=2))
    assert offsets(mq, MANIFESTS)[-1] == before[-1]


def test_the_start_moves_to_a_truncate_and_to_a_new_copy(anywhere):
    shop = Shop(anywhere, {"t": 2}).run(snapshot=False)
    assert states(shop) == {("q", "t"): "no_snapshot"}

    shop.run(shop.tables["t"].insert(id=3, n=0) + shop.tables["t"].truncate())
    manifest = shop.manifests()["q", "t"]
    assert (manifest.state, manifest.starts[0].offset) == ("complete", offsets(anywhere)[1])

    manifest = shop.recopy().run(stop_after=1).manifests()["q", "t"]
    assert (manifest.state, manifest.starts[0].offset) == ("copying", offsets(anywhere)[2])


def test_a_table_is_incomplete_until_it_is_copied_again(mq):
    shop = Shop(mq, {"t": 1, "u": 1}).run([Checkpoint(f"{UNLOGGED}public.t", {"reason": "it was altered"})])
    assert shop.incomplete_tables() == {"public.t": "it was altered"}
    assert shop.recopy().run().incomplete_tables() == {}

    del shop.sizes["u"]
    assert shop.run().incomplete_tables() == {"public.u": "it is no longer among the source's tables"}


def test_a_snapshot_that_is_turned_off_halfway_is_incomplete(mq):
    shop = Shop(mq, {"t": 3}).run(stop_after=1).run(snapshot=False)
    assert "turned off" in shop.incomplete_tables()["public.t"]


def test_a_queue_that_a_pipeline_moves_to_has_no_snapshot(mq):
    Shop(mq, {"t": 1}).run()
    assert states(Shop(mq, {"t": 1}, queue="new").run())["new", "t"] == "no_snapshot"


def test_a_crash_after_the_last_commit_of_a_copy_is_made_up_for(mq, monkeypatch):
    async def crash(*_):
        raise ConnectException("crash")

    shop = Shop(mq, {"t": 2})
    with monkeypatch.context() as patch:
        patch.setattr(Copies, "_end_copy", crash)
        with pytest.raises(ConnectException, match="crash"):
            shop.run()
    assert states(shop) == {("q", "t"): "copying"}
    assert (states(shop.run()), len(offsets(mq))) == ({("q", "t"): "complete"}, 2)


def test_a_capture_that_began_without_manifests_gets_them(mq):
    shop = Shop(mq, {"t": 2}).run()
    mq.resource_manager().delete_queue(MANIFESTS)
    manifest = shop.run().manifests()["q", "t"]
    assert (manifest.state, manifest.is_adopted) == ("complete", True)


def test_manifests_stay_with_the_queue_if_the_state_is_elsewhere(mq, tmp_path):
    assert states(Shop(mq, {"t": 2}).run(state=tmp_path / "state")) == {("q", "t"): "complete"}


def test_unknown_fields_and_damaged_manifests_are_passed_over():
    body = b'{"version":1,"queue":"a://q","table":"t","source_table":"t","pipeline":"p","state":"complete","new":0}'
    others = [b"", b"[]", body.replace(b"a:", b"\xff")]
    assert [each.pipeline for each in read_manifests([body, *others])] == ["p"]


@pytest.mark.parametrize("failing_write", range(4))
def test_a_full_disk_under_a_manifest_stops_the_task_and_loses_nothing(mq, monkeypatch, caplog, failing_write):
    async def put_unless_full(table, changes):
        if table.queue.endswith(MANIFESTS) and next(writes) == failing_write:
            raise error(Code.STORAGE_SERVICE_ERROR, "the disk is full", kind=ErrorKind.DISK_FULL)
        await put(table, changes)

    put, writes = Table.put, count()
    monkeypatch.setattr(Table, "put", put_unless_full)
    shop = Shop(mq, {"t": 3, "u": 1})
    with pytest.raises(ConnectException, match="the disk is full"):
        shop.run()

    assert states(shop.run()) == {("q", "t"): "complete", ("q", "u"): "complete"}
    assert (len(offsets(mq)), len(rows(mq, table="t")), caplog.text) == (4, 3, "")
