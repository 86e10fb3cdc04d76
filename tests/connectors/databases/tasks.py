"""Sources and sinks run by hand, so that a test decides what is committed and when they stop."""

import json
import time
from collections import deque

from openmessaging.connectors.interface import Checkpoint, Context
from tests.connectors.lazy import LazyModule
from tests.waiting import PATIENCE

sql = LazyModule("openmessaging.connectors.builtin.sql")


class Task:
    """A source whose offsets are committed record by record. Each `with` block is one run of it."""

    def __init__(self, source, url, **settings):
        self.source, self.settings = source, {"url": url, **settings}
        self.context = Context(pipeline=url.rpartition("/")[2])

    def __enter__(self):
        self.batches, self.pending = self.source(self.context, **self.settings), deque()
        return self

    def __exit__(self, *_):
        self.batches.close()

    def until(self, condition):
        records, deadline = [], time.monotonic() + PATIENCE
        while not condition(records):
            assert time.monotonic() < deadline, records
            if not self.pending:
                if (batch := next(self.batches, None)) is None:
                    break
                self.pending.extend(batch)
                continue
            item = self.pending.popleft()
            if item.offset is not None:
                self.context.offsets = {**self.context.offsets, item.partition: json.loads(json.dumps(item.offset))}
            if not isinstance(item, Checkpoint):
                records.append(item)
        return records

    def take(self, count):
        return self.until(lambda records: len(records) == count)

    def run(self, count=None):
        with self:
            return self.take(count)


def write(url, records, **settings):
    sink = sql.SqlSink(url=url, **settings)
    try:
        sink.start(Context())
        sink.put(records)
    finally:
        sink.stop()


def rows(url, table="t"):
    return [record.data for record in Task(sql.query, url, table=table).run()]
