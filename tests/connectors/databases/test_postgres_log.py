"""The log and the slot: restores, failovers, takeovers, and how far a source is behind."""

import copy
import json
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from openmessaging.connectors.interface import Backlog, RetriableException
from tests import released
from tests.connectors.databases.capturing import OWN_SLOT, TABLE, Capture, fails, postgres_cdc, summary
from tests.connectors.databases.postgres_tools import capturing, catch_up, db, left_behind, needs, recopy
from tests.connectors.databases.servers import Postgres, execute, select
from tests.waiting import until

__all__ = ["db"]

NOISE = "CREATE TABLE noise AS SELECT generate_series(1, {}); DROP TABLE noise"


@pytest.fixture(scope="module")
def backup():
    """The stopped server and the offsets of a pipeline that has read one change."""
    with Postgres() as server:
        task = capturing(server.url, *TABLE)
        execute(server.url, "INSERT INTO t VALUES (2, 2)")
        with task:
            catch_up(task)
        server.stop()
        yield server, task.context.offsets


@contextmanager
def restored(backup, *settings, standby=False):
    server = Postgres()
    subprocess.run(["cp", "-a", backup[0].folder / "data", server.folder], check=True)
    if standby:
        (server.folder / "data/standby.signal").touch()
    server.settings = settings
    with server:
        yield server


def resumed(server, offsets):
    task = Capture(server.url)
    task.confirm_every(0)
    task.context.offsets = copy.deepcopy(offsets)
    return task


def offsets_after(backup, *statements):
    """The offsets of a pipeline that has read on after the backup."""
    with restored(backup) as server, resumed(server, backup[1]) as task:
        execute(server.url, *statements)
        catch_up(task)
        return task.context.offsets


@pytest.fixture(scope="module")
def after_a_change(backup):
    return offsets_after(backup, NOISE.format(2000), "INSERT INTO t VALUES (3, 3)")


@pytest.fixture(scope="module")
def after_no_change(backup):
    return offsets_after(backup, NOISE.format(2000))


@pytest.mark.system("postgres")
def test_a_restore_is_noticed_however_far_its_log_has_grown(backup, after_a_change, after_no_change):
    with restored(backup) as server:
        task = resumed(server, after_a_change)
        fails(task, "log ends at .* restored from a backup.*--all")
        execute(server.url, "INSERT INTO t VALUES (4, 4)", NOISE.format(9000))
        fails(resumed(server, after_no_change), "where the pipeline read none")
        for _ in range(2):
            fails(task, "lacks transaction")
        execute(server.url, "INSERT INTO t VALUES (5, 5)")
        fails(task, "lacks transaction")
        recopy(task)
        assert [record.data.get("id") for record in task.snapshot()] == [None, 1, 2, 4, 5]
        execute(server.url, "DELETE FROM t WHERE id = 1")
        assert summary(task.run(1)) == [("delete", 1)]


@pytest.mark.system("postgres")
def test_a_promotion_is_followed_unless_it_lost_a_change(backup, after_a_change, after_no_change):
    with restored(backup, standby=True) as server:
        with pytest.raises(RetriableException, match="standby"):
            resumed(server, after_a_change).run()
        execute(server.url, "SELECT pg_promote()", "INSERT INTO t VALUES (4, 4)", NOISE.format(9000))
        fails(resumed(server, after_a_change), "left timeline 1 at")
        task = resumed(server, after_no_change)
        assert summary(task.run(1)) == [("create", 4)]
    with restored(backup) as former:
        fails(resumed(former, task.context.offsets), "does not follow the pipeline's timeline 2")


def test_another_cluster_is_refused(db, backup):
    task = capturing(db, *TABLE)
    task.context.offsets = backup[1]
    fails(task, "not the database cluster")


@pytest.mark.system("postgres")
def test_settings_of_the_server_that_are_in_the_way(backup, caplog):
    settings = "--max_replication_slots=2", "--synchronous_standby_names=*", "--synchronous_commit=local"
    with restored(backup, *settings) as server:
        url = server.create_database()
        execute(url, *TABLE)
        fails(Capture(url), "raise max_replication_slots")
        assert not left_behind(url)
    assert "List the standbys by name" in caplog.text


def test_a_failover_needs_no_new_snapshot(db, backup):
    needs(db, 17, "The failover of slots")
    with restored(backup) as primary:
        execute(primary.url, "SELECT pg_create_physical_replication_slot('standby', true)")
        standby = Postgres()
        subprocess.run(["cp", "-a", backup[0].folder / "data", standby.folder], check=True)
        shutil.rmtree(standby.folder / "data/pg_replslot/oms_postgres")
        (standby.folder / "data/standby.signal").touch()
        standby.settings = (
            f"--primary_conninfo=host=127.0.0.1 port={primary.port} user=postgres dbname=postgres",
            "--primary_slot_name=standby",
            "--hot_standby_feedback=on",
            "--sync_replication_slots=on",
        )
        with (primary.folder / "data/pg_hba.conf").open("a") as rules:
            rules.write("host replication postgres 127.0.0.1/32 trust\n")
        execute(primary.url, "ALTER SYSTEM SET synchronized_standby_slots = standby", "SELECT pg_reload_conf()")
        with standby:
            with resumed(primary, backup[1]) as task:

                def is_synced():
                    execute(primary.url, "SELECT pg_log_standby_snapshot()")
                    catch_up(task)
                    return select(standby.url, "SELECT 1 FROM pg_replication_slots WHERE synced AND NOT temporary")

                until(is_synced)
                execute(primary.url, "INSERT INTO t VALUES (3, 3), (4, 4)")
                records = task.take(1)
            primary.kill()
            task = resumed(standby, task.context.offsets)
            with pytest.raises(RetriableException, match="only after a promotion"):
                task.run()
            execute(standby.url, "SELECT pg_promote()", "INSERT INTO t VALUES (5, 5)")
            assert summary(records + task.run(2)) == [("create", 3), ("create", 4), ("create", 5)]


def test_a_successor_ends_the_connections_of_a_task_that_hangs(db):
    frozen = capturing(db, *TABLE, "ALTER TABLE t ADD big text", "ALTER TABLE t ALTER big SET STORAGE EXTERNAL")
    with frozen:
        catch_up(frozen)
        # More than the sockets hold, so that the server cannot say goodbye.
        execute(db, "INSERT INTO t SELECT n, n, repeat('x', 500000) FROM generate_series(2, 61) n")
        writing = "wait_event ILIKE 'Wal%Write%Data' AND datname = current_database()"
        until(lambda: execute(db, f"SELECT 1 FROM pg_stat_activity WHERE {writing}"))
        stranger, successor = Capture(db), Capture(db)
        with pytest.raises(RetriableException, match="in use by the server process"):
            list(stranger.source(stranger.context, **stranger.settings))
        successor.context.offsets = frozen.context.offsets
        with successor:
            sizes = []
            while sum(sizes) < 60:
                successor.pending.extend(next(successor.batches))
                sizes.append(len(successor.until(lambda _: not successor.pending)))
    assert max(sizes) <= 3  # a batch ends after 1 MiB


@pytest.mark.system("postgres")
def test_an_invalidated_slot_is_replaced_when_all_is_copied_again(backup):
    with restored(backup, "--max_slot_wal_keep_size=0") as server:
        task = resumed(server, backup[1])
        statements = "SELECT pg_switch_wal()", "CHECKPOINT", f"SELECT wal_status {OWN_SLOT}"
        until(lambda: execute(server.url, *statements), lambda found: found == [("lost",)])
        fails(task, "max_slot_wal_keep_size.*--all")
        assert postgres_cdc.changes.backlog(task.context, **task.settings) == Backlog(None, 0)
        recopy(task)
        assert len(task.snapshot()) == 3


def test_how_far_it_is_behind(db):
    def backlog():
        return postgres_cdc.changes.backlog(task.context, **task.settings)

    task = Capture(db)
    assert backlog() == Backlog(None, 0)
    assert not left_behind(db)
    task = capturing(db, *TABLE)
    execute(db, "INSERT INTO t SELECT generate_series(2, 3001)", "SELECT pg_sleep(0.01)")
    stopped = backlog()
    assert stopped.retained_bytes >= stopped.behind_bytes > 3000 * 50
    with task:
        task.take(1)
        assert task.context.behind_ms >= 5
        catch_up(task)
        task.until(lambda _: task.context.behind_ms == 0)
        assert backlog().behind_bytes < stopped.behind_bytes
    assert task.context.behind_ms is None


EARLIER = """
import json, sys
from openmessaging.connectors.builtin.postgres import changes
from openmessaging.connectors.interface import Checkpoint, Context
import psycopg2

url = sys.argv[1]
context, count = Context(pipeline=url.rpartition("/")[2]), 0
for batch in changes(context, url=url, tables=["t"]):
    for item in batch:
        if item.offset is not None:
            context.offsets = {**context.offsets, item.partition: item.offset}
        if isinstance(item, Checkpoint) and item.offset.get("done"):
            with psycopg2.connect(url) as connection:
                connection.cursor().execute("INSERT INTO t VALUES (2, 2), (3, 3), (4, 4)")
        if (count := count + (not isinstance(item, Checkpoint))) == 2:
            print(json.dumps(context.offsets))
            sys.exit()
"""


def test_a_pipeline_of_the_last_release_goes_on_in_the_middle_of_a_transaction(db, caplog):
    execute(db, *TABLE)
    task = Capture(db)
    task.confirm_every(0)
    task.context.offsets = json.loads(released.run(released.released(released.SECOND), "-c", EARLIER, db))
    until(lambda: execute(db, f"SELECT 1 {OWN_SLOT} AND NOT active"))
    execute(db, "DELETE FROM t WHERE id = 1")
    records = task.run(1)
    with task:
        records += catch_up(task)
    assert summary(records) == [("create", 3), ("create", 4), ("delete", 1)]
    assert not caplog.text
    assert execute(db, f"SELECT to_jsonb(pg_replication_slots) -> 'failover' {OWN_SLOT}") in ([(True,)], [(None,)])
