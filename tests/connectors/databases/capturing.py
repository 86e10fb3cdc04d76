"""The CDC sources run by hand."""

import pytest

from openmessaging.connectors.interface import ConnectException
from tests.connectors.databases.servers import execute
from tests.connectors.databases.tasks import Task
from tests.connectors.lazy import LazyModule
from tests.waiting import until

mysql_cdc = LazyModule("openmessaging.connectors.builtin.mysql")
postgres_cdc = LazyModule("openmessaging.connectors.builtin.postgres")

TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t VALUES (1, 1)"
OWN_SLOT = "FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"


class Capture(Task):
    def __init__(self, url, tables=("t",), **settings):
        self.is_postgres = url.startswith("postgres")
        super().__init__((postgres_cdc if self.is_postgres else mysql_cdc).changes, url, tables=tables, **settings)

    def __exit__(self, *_):
        super().__exit__()
        if self.is_postgres:
            until(lambda: execute(self.settings["url"], f"SELECT 1 {OWN_SLOT} AND active"), lambda active: not active)

    def confirm_every(self, seconds):
        if self.is_postgres:
            self.source = lambda context, **settings: postgres_cdc.changes(context, seconds, **settings)

    def snapshot(self):
        def done(_):
            return sum("done" in offset for offset in self.context.offsets.values()) == len(self.settings["tables"])

        with self:
            return self.until(done)


def started(url):
    execute(url, *TABLE)
    task = Capture(url)
    assert summary(task.snapshot()) == [("create", 1)]
    return task


def summary(records):
    return [(record.operation, record.data.get("id")) for record in records]


def fails(task, message):
    with pytest.raises(ConnectException, match=message) as caught:
        task.run()
    assert caught.type is ConnectException
