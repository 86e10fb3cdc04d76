"""`mysql_cdc` when its log is purged, reset or restored, or is another server's."""

import shutil

import pytest

from openmessaging.connectors.interface import ConnectException
from tests.connectors.databases.capturing import Capture, fails, mysql_cdc, started, summary
from tests.connectors.databases.servers import MySql, execute
from tests.connectors.databases.test_mysql import copy_again, end_of_log, up_to_mark
from tests.waiting import until

pytestmark = pytest.mark.system("mariadb")
GTIDS = "--loose-gtid-mode=ON", "--loose-enforce-gtid-consistency=ON"


def server_with(*settings):
    server = MySql()
    server.settings = *GTIDS, *settings
    return server


@pytest.fixture(scope="module")
def servers():
    with server_with("--log-slave-updates=OFF") as one, server_with("--server-id=2", "--log-slave-updates=ON") as two:
        yield one, two


@pytest.fixture
def primary(servers):
    """A server that logs only its own changes."""
    for server in servers:
        execute(server.url, "STOP REPLICA", "RESET REPLICA ALL")
    for server in servers:
        reset(server)
    return servers[0]


@pytest.fixture
def replica(servers, primary):
    follow(servers[1], primary)
    return servers[1]


def reset(server):
    if server.is_mariadb:
        execute(server.url, "RESET MASTER", "SET GLOBAL gtid_slave_pos = ''")
    else:
        is_old = execute(server.url, "SELECT version()")[0][0].startswith("8.0")
        execute(server.url, "RESET MASTER" if is_old else "RESET BINARY LOGS AND GTIDS")


def follow(server, source):
    place = f"_HOST='127.0.0.1', @_PORT={source.port}, @_USER='root'"
    if server.is_mariadb:
        change = f"CHANGE MASTER TO @{place}, MASTER_USE_GTID=slave_pos".replace("@", "MASTER")
    else:
        change = f"CHANGE REPLICATION SOURCE TO @{place}, SOURCE_AUTO_POSITION=1".replace("@", "SOURCE")
    execute(server.url, change, "START REPLICA")


def promote(replica, primary, task):
    """Let a replica catch up and take over, and return the task's new URL."""
    state = "SELECT @@gtid_binlog_pos" if primary.is_mariadb else "SELECT @@global.gtid_executed"
    until(lambda: execute(replica.url, state) == execute(primary.url, state), bool)
    execute(replica.url, "STOP REPLICA", "RESET REPLICA ALL")
    return move(task, replica)


def move(task, server):
    task.settings["url"] = f"{server.url.rpartition('/')[0]}/{task.settings['url'].rpartition('/')[2]}"
    return task.settings["url"]


def purge(url):
    execute(url, "FLUSH BINARY LOGS")
    if execute(url, "SHOW VARIABLES LIKE 'slave_connections_needed_for_purge'"):
        execute(url, "SET GLOBAL slave_connections_needed_for_purge = 0")
    # A file is kept while a reader has not noticed that its connection is closed, or InnoDB has not flushed.
    statements = "FLUSH ENGINE LOGS", f"PURGE BINARY LOGS TO '{end_of_log(url)[0]}'", "SHOW BINARY LOGS"
    until(lambda: execute(url, *statements), lambda files: len(files) == 1)


def test_a_failover_goes_on_in_the_middle_of_a_transaction(primary, replica):
    url = primary.create_database()
    task = started(url)
    execute(replica.url, "FLUSH BINARY LOGS", "FLUSH BINARY LOGS")
    execute(url, "CREATE TABLE u (id int PRIMARY KEY)", "INSERT INTO t VALUES (2, 2), (3, 3), (4, 4)")
    execute(url, "INSERT INTO u VALUES (7)")
    assert summary(task.run(1)) == [("create", 2)]
    task.settings["tables"] = ["t", "u"]
    assert summary(task.snapshot()) == [("create", 7)]
    execute(url, "INSERT INTO u VALUES (8)")
    url = promote(replica, primary, task)
    execute(url, "DELETE FROM t WHERE id = 1")
    found = [each for _ in range(4) for each in summary(task.run(1))]
    assert found == [("create", 3), ("create", 4), ("create", 8), ("delete", 1)]
    assert up_to_mark(task) == []


def test_an_idle_pipeline_finds_its_place_on_the_new_server(primary, replica):
    task = started(primary.create_database())
    task.source = lambda context, **settings: mysql_cdc.changes(context, 0, **settings)
    promote(replica, primary, task)
    with task:
        assert not task.until(lambda _: mysql_cdc.changes.backlog(task.context, **task.settings).behind_bytes == 0)
    assert task.context.offsets["stream"]["server"] == 2
    assert up_to_mark(task) == []


def test_a_failover_with_tagged_gtids(primary, replica):
    if primary.is_mariadb or execute(primary.url, "SELECT version()")[0][0].startswith("8.0"):
        pytest.skip("needs MySQL 8.3")
    url = primary.create_database()
    task = started(url)
    tagged = "SET gtid_next = 'AUTOMATIC:some_tag'"
    execute(url, tagged, "DELETE FROM t", "FLUSH BINARY LOGS", "INSERT INTO t VALUES (2, 2), (3, 3)")
    assert summary(task.run(2)) == [("delete", 1), ("create", 2)]
    promote(replica, primary, task)
    assert up_to_mark(task) == [("create", 3)]


def test_an_offset_of_the_second_release_learns_its_gtids(primary, replica):
    url = primary.create_database()
    task = started(url)
    execute(url, "FLUSH BINARY LOGS", "INSERT INTO t VALUES (2, 2)")
    file, position = end_of_log(url)
    task.context.offsets["stream"] = {"server": 1, "file": file, "position": position, "event": 0, "row": 0}
    execute(url, "INSERT INTO t VALUES (3, 3)", "INSERT INTO t VALUES (4, 4)")
    assert summary(task.run(1)) == [("create", 3)]
    promote(replica, primary, task)
    assert up_to_mark(task) == [("create", 4)]


@pytest.mark.parametrize("how", ["transaction", "part", "snapshot"])
def test_a_new_server_that_lacks_what_was_read(primary, replica, how):
    url = primary.create_database()
    task = started(url)
    new_url = promote(replica, primary, task)
    move(task, primary)
    execute(url, "INSERT INTO t VALUES (2, 2), (3, 3)")
    {"transaction": up_to_mark, "part": lambda task: task.run(1), "snapshot": copy_again}[how](task)
    execute(new_url, *(f"INSERT INTO t VALUES ({number}, 0)" for number in range(4, 9)))
    move(task, replica)
    fails(task, r"recopy NAME \w+\.t`" if how == "snapshot" else "another server.*recopy NAME --all")


def test_a_replica_that_logs_nothing_is_refused_also_later(servers, primary):
    task = started(primary.create_database())
    task.source = lambda context, **settings: mysql_cdc.changes(context, 0, **settings)
    with task:
        task.until(lambda _: task.context.behind_ms == 0)
        follow(primary, servers[1])
        with pytest.raises(ConnectException, match=r"log_(slave|replica)_updates=ON"):
            task.take(1)
    fails(task, r"log_(slave|replica)_updates=ON")


def test_purged_files_matter_only_if_they_had_changes(primary):
    url = primary.create_database()
    task = started(url)
    purge(url)
    assert up_to_mark(task) == []
    execute(url, "DELETE FROM t")
    purge(url)
    fails(task, "is gone.*recopy NAME --all")


def test_a_log_that_was_reset_and_has_grown_again(primary):
    url = primary.create_database()
    task = started(url)
    up_to_mark(task)
    reset(primary)
    execute(url, *(f"UPDATE t SET n = {number}" for number in range(20)))
    assert end_of_log(url)[1] > task.context.offsets["stream"]["position"]
    fails(task, "its log was reset.*recopy NAME --all")
    del task.context.offsets["stream"]["created"]  # as if both files had been begun in the same second
    fails(task, "its log was reset")


def test_a_log_that_is_reset_under_a_running_task(primary):
    url = primary.create_database()
    task = started(url)
    task.source = lambda context, **settings: mysql_cdc.changes(context, 0, **settings)
    with task:
        execute(url, "DELETE FROM t")
        task.take(1)
        reset(primary)
        execute(url, "INSERT INTO t VALUES (2, 2)")
        with pytest.raises(ConnectException, match="recopy NAME --all"):
            task.take(1)


def test_a_server_that_was_restored_from_a_copy_of_its_disk(primary):
    url = primary.create_database()
    behind, ahead = started(url), Capture(url)
    data, backup = primary.folder / "data", primary.folder / "backup"
    primary.kill()
    shutil.copytree(data, backup, ignore=shutil.ignore_patterns("socket*"))
    primary.start()
    ahead.snapshot()
    up_to_mark(ahead)
    primary.kill()
    shutil.rmtree(data)
    backup.rename(data)
    primary.start()
    execute(url, *(f"INSERT INTO t VALUES ({number}, 0)" for number in range(2, 9)))
    fails(ahead, "was restored.*recopy NAME --all")
    del ahead.context.offsets["stream"]["created"]
    fails(ahead, "was restored")
    assert up_to_mark(behind) == [("create", number) for number in range(2, 9)]


def test_a_filter_of_the_log_is_told(caplog):
    with server_with("--binlog-ignore-db=test2") as server:
        started(server.create_database())
        assert "With binlog_ignore_db=test2, the binary log lacks TRUNCATE" in caplog.text
        with pytest.raises(ConnectException, match="leaves out test2"):
            started(server.create_database())
