"""How PostgreSQL keeps the index by key of a state URL. `tests/tasks/test_keyed_reads.py` has what it answers."""

import pytest

import openmessaging as oms
from openmessaging.model.access_point import UPGRADE_AT, UpgradeTime
from tests.drivers.postgresql.test_traps import transaction
from tests.keyed import State
from tests.released import FIFTH, released, run

FILL = """
import sys
import openmessaging.blocking as oms

url, records, notes = sys.argv[1:]
with oms.connect(url) as mq, mq.create_producer() as producer:
    mq.resource_manager().create_queue(records, retention="keep")
    mq.resource_manager().create_queue(notes, compact=True)
    producer.send([producer.create_message(records, b"1", key=str(n % 6000)) for n in range(12_000)])
    mq.send(notes, b"{}", key="job:a/waiting", properties={"task.name": "double"})
"""


@pytest.fixture
def older_state(direct_url):
    """Queues that 0.5.0 has filled, in a schema of its version."""
    state = State(direct_url).another()
    run(released(FIFTH), "-c", FILL, direct_url, state.records, state.notes)
    return state


@pytest.mark.slow
async def test_what_was_stored_before_the_upgrade_is_indexed(older_state, sql):
    assert sql("SELECT count(*) FROM job_rows") == [(1,)]

    async with older_state as state:
        await state.send(state.records, "0")
        assert len(await state.read(state.records, "0")) == 3
        assert len(await state.read(state.records, "5999")) == 2
        assert await state.listed("job:a") == (["job:a/waiting"], 1)

    sql("SELECT clean(%s)", state.notes)
    assert sql("SELECT count(*) FROM job_rows") == [(0,)]


@pytest.mark.slow
async def test_a_command_that_only_looks_does_not_upgrade_the_schema(older_state, direct_url, sql):
    async with oms.connect(direct_url, {UPGRADE_AT: UpgradeTime.FIRST_WRITE}) as mq:
        with pytest.raises(oms.OMSUnsupportException):
            await (await mq.get_driver()).read_key(older_state.records, 0, "0")

    assert sql("SELECT version FROM installation") == [(2,)]


async def test_the_index_has_rows_only_for_what_is_live(url, sql):
    async with State(url) as state:
        await state.mq.send("orders", b"1", key="a")
        await state.mq.send(state.notes, b"{}", key="job:a/waiting", properties={"task.name": "double"})
        await state.send(state.notes, "job:a/waiting", b"")
        await state.send_many(state.records, ["a", "b", "c"])
        assert sql("SELECT count(*) FROM message_keys UNION ALL SELECT count(*) FROM job_rows") == [(3,), (0,)]

        await state.driver.trim_before(state.records, 2)
        assert sql("SELECT count(*) FROM message_keys") == [(1,)]

        await state.driver.delete_queue(state.records)
        await state.driver.delete_queue(state.notes)
        assert sql("SELECT FROM message_keys UNION ALL SELECT FROM key_cursors") == []


async def test_a_message_is_read_as_soon_as_its_transaction_has_committed(url, dsn):
    async with State(url) as state:
        async with transaction(dsn) as connection:
            await state.mq.send(state.records, b"later", key="a", connection=connection)
            await state.send(state.records, "a", b"earlier")
            assert await state.bodies(state.records, "a") == [b"earlier"]

        assert await state.bodies(state.records, "a") == [b"earlier", b"later"]


async def test_a_role_with_the_least_rights_reads_through_a_pooler(pooled_url):
    async with State(pooled_url) as state:
        await state.send(state.notes, "s/a")
        assert await state.listed("s") == (["s/a"], 1)
