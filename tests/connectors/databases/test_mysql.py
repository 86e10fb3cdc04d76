import pytest

from tests.connectors.databases.capturing import TABLE, Capture, fails, started, summary
from tests.connectors.databases.servers import execute


@pytest.mark.parametrize(
    ("statements", "message"),
    [
        (["SET binlog_format = STATEMENT", "UPDATE t SET n = 2"], "binlog_format"),
        (["SET binlog_row_image = MINIMAL", "UPDATE t SET n = 2"], "binlog_row_image"),
        (["XA START 'a'", "DELETE FROM t", "XA END 'a'", "XA PREPARE 'a'", "XA ROLLBACK 'a'"], "XA transaction"),
    ],
)
def test_an_unreadable_binary_log_is_explained(mysql, statements, message):
    task = started(mysql)
    execute(mysql, *statements)
    fails(task, message)


def test_mysql_settings_rights_and_expired_logs_are_explained(mysql):
    execute(mysql, *TABLE, "CREATE USER reader IDENTIFIED BY 'secret'", "GRANT SELECT, LOCK TABLES ON * TO reader")
    task = Capture(mysql.replace("root@", "reader@"), password="secret")
    fails(task, "REPLICATION CLIENT")
    execute(mysql, "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader")
    task.snapshot()
    execute(mysql, "FLUSH BINARY LOGS", "DELETE FROM t")
    assert summary(task.run(1)) == [("delete", 1)]
    task.context.offsets["stream"]["file"] = "binlog.000000"
    fails(task, "is gone")
    execute(mysql, "SET GLOBAL binlog_row_metadata = MINIMAL")
    try:
        fails(task, "binlog_row_metadata=FULL")
    finally:
        execute(mysql, "SET GLOBAL binlog_row_metadata = FULL")
