"""A table whose changes are captured without a server, and ways to put them into a queue."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import openmessaging as oms
from openmessaging.connectors.builtin.sql.cdc import Snapshot, change_records, take_snapshots
from openmessaging.connectors.builtin.sql.rows import RowFormat
from openmessaging.connectors.converters import JsonConverter
from openmessaging.records.casts import caster
from openmessaging.records.record import Record
from openmessaging.streaming import Scan
from tests.connectors.worker import support


class Table:
    """Makes records as the sources do. Change number `n` is committed `n` seconds after the epoch."""

    def __init__(self, name="t", key=("id",), **columns):
        self.name, self.key, self.columns = name, key, {"id": "int32", **columns}
        self.notes, self.count = {}, 0

    @property
    def form(self):
        schemas = {name: caster(it, False)[0] if isinstance(it, str) else it for name, it in self.columns.items()}
        columns = {name: (schema, lambda value: value) for name, schema in schemas.items()}
        return RowFormat(columns, self.key, "public", self.name)

    def snapshot(self, *rows):
        return [self.form.record(row, "create") for row in rows]

    def marked_snapshot(self, *rows):
        """Unlike `snapshot`, with what releases after 0.3.0 note on the rows, which are tuples here."""
        reader = SimpleNamespace(
            format=self.form, order=[], estimate=0, read=lambda _: ([row] for row in rows), mark=lambda _: None
        )
        snapshot = nullcontext(Snapshot(1, {self.name: reader}))
        batches = take_snapshots(
            SimpleNamespace(offsets={}, dry_run=True, _withheld=None), [self.name], lambda _: snapshot
        )
        return [each for batch in batches for each in batch if isinstance(each, Record)]

    def change(self, old, new):
        self.count += 1
        return change_records(self.form, old, new, None, 1000 * self.count, str(self.count), self.notes)

    def insert(self, **row):
        return self.change(None, row)

    def update(self, **row):
        return self.change(row, row)

    def delete(self, **row):
        return self.change(row, None)

    def truncate(self):
        return self.change(None, None)


def store(mq, records, **fields):
    """Send records to `q` as they are, which releases up to 0.3.0 also did for a compacted queue."""
    with mq.create_producer() as producer:
        encoded = [JsonConverter().encode(record, "q") for record in records]
        producer.send([producer.create_message("q", b, key=key, properties=its, **fields) for b, key, its in encoded])


def pipe(mq, records, **definition):
    """Send records to `q` through a pipeline, and return its status."""

    async def source(context):
        yield records

    async def run():
        async with oms.connect(mq.url, mq.attributes) as other:
            return await support.run(other, support.pipeline(**{"source": source, "queue": "q", **definition}))

    return asyncio.run(run())


def ordered(rows):
    return sorted(rows, key=lambda row: repr(sorted(row.items())))


def rows(mq, **options):
    table = Scan(mq, "q", changes=False, **options).to_arrow()
    return ordered(table.select([name for name in table.column_names if name[0] != "_"]).to_pylist())
