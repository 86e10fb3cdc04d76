import datetime
import decimal

import pytest

import openmessaging
from openmessaging.connectors import interface, omci
from openmessaging.connectors.lint import lint
from openmessaging.connectors.omci import SchemaBuilder
from openmessaging.connectors.pipeline import Pipeline
from openmessaging.connectors.testing import check_source, check_transform
from openmessaging.connectors.worker import run
from openmessaging.records.inference import UNKNOWN, fit
from openmessaging.records.record import Record

ROW = (
    SchemaBuilder.struct()
    .field("n", SchemaBuilder.int8().required().build())
    .field("price", omci.Decimal.builder(2).default_value(decimal.Decimal("1.50")).build())
    .build()
)
PARTITION = omci.RecordPartition({"counter": 1})
QUEUE = omci.RecordPartition({"topic": "q", "brokerName": "", "queueId": "0"})
calls, written, committed, latest = [], [], [], {}


@pytest.fixture(autouse=True)
def _forget():
    for each in (calls, written, committed, latest):
        each.clear()


class Traced:
    def note(self, call):
        latest[type(self)] = self
        calls.append(f"{type(self).__name__}.{call}")

    def init(self, context):
        self.note("init")
        super().init(context)

    def validate(self, config):
        self.note("validate")
        config.get_int("count")

    def start(self, config):
        self.note("start")
        self.config = config

    def stop(self):
        self.note("stop")

    def task_configs(self, max_tasks):
        return [{"count": self.config.get_int("count")}]


class CountTask(Traced, omci.SourceTask):
    def start(self, config):
        super().start(config)
        stored = self.context.offset_storage_reader().read_offset(PARTITION)
        self.numbers = iter(range(stored.offset["n"] + 1 if stored else 0, config.get_int("count")))

    def poll(self):
        n = next(self.numbers)
        if n == latest[Count].config.get_int("replan", -1):
            latest[Count].context.request_task_reconfiguration()
        position = omci.RecordPosition(PARTITION, omci.RecordOffset({"n": n}))
        return [omci.ConnectRecord(data=omci.Struct(ROW).put("n", n), position=position)]

    def commit_record(self, record, metadata):
        assert self.context.offset_storage_reader().read_offsets([PARTITION]) == dict([record.position])
        committed.append(record.data.get("n"))


class Count(Traced, omci.SourceConnector):
    finite = True

    def task_class(self):
        return CountTask


class KeepTask(Traced, omci.SinkTask):
    buffer = ()

    def put(self, records):
        for record in records:
            if record.data == "bad":
                raise omci.ConnectException("bad", code=omci.ErrorCode.INVALID_DATA)
            self.buffer += (record.data,)

    def flush(self, offsets):
        written.extend(self.buffer)
        self.buffer = ()


class Keep(Traced, omci.SinkConnector):
    def task_class(self):
        return KeepTask


class Even(Traced, omci.Transform):
    def do_transform(self, record):
        return None if record.data.get("n") % 2 else record


def pipeline(**settings):
    return {
        "name": "p",
        "source": {"type": f"{__name__}:Count", **settings},
        "transforms": [f"{__name__}:Even"],
        "sink": f"{__name__}:Keep",
    }


async def complete(directory, **settings):
    async with openmessaging.connect(str(directory)) as mq:
        await run(mq, Pipeline.from_dict(pipeline(**settings)))


def started(**context):
    sink = omci.adapt("sink", Keep)()
    sink.start(interface.Context(**context))
    return sink, latest[KeepTask]


def batch(*values):
    return [Record(value, None, "0", offset, "q") for offset, value in enumerate(values)]


async def test_worker_follows_the_lifecycle_and_resumes(tmp_path):
    await complete(tmp_path, count=2)
    for name in ("Count", "Keep"):
        order = ".init .validate .start Task.init Task.validate Task.start Task.stop .stop"
        assert [call.removeprefix(name) for call in calls if call.startswith(name)][-8:] == order.split()
    assert [call for call in calls if call.startswith("Even")][-3:] == ["Even.validate", "Even.start", "Even.stop"]
    await complete(tmp_path, count="5", replan=3)
    assert calls.count("CountTask.start") == calls.count("CountTask.stop") == 3
    assert written == [omci.Struct(ROW).put("n", n) for n in (0, 2, 4)]


async def test_defect_dropped_source_record_does_not_kill_the_task(tmp_path):
    await complete(tmp_path, count=4)
    assert committed == [0, 1, 2, 3]


async def test_defect_raise_error_fails_the_task(tmp_path, monkeypatch):
    monkeypatch.setattr(CountTask, "poll", lambda _: latest[Count].context.raise_error(OSError("gone")))
    with pytest.raises(interface.ConnectException, match="Count failed: gone"):
        await complete(tmp_path)
    assert {"CountTask.stop", "Count.stop"} <= set(calls)


async def test_defect_errors_of_poll_are_not_swallowed(tmp_path, monkeypatch):
    monkeypatch.setattr(CountTask, "poll", lambda _: 1 / 0)
    with pytest.raises(interface.ConnectException, match="division by zero"):
        await complete(tmp_path)


async def test_sink_is_created_again_after_an_outage(tmp_path, monkeypatch):
    def down(*_):
        monkeypatch.undo()
        raise omci.FlowControlException("busy")

    monkeypatch.setattr(KeepTask, "flush", down)
    await complete(tmp_path, count=1)
    after = [call for call in calls[calls.index("Keep.stop") :] if call.startswith("Keep.")]
    assert (after[1:4], len(written)) == (["Keep.init", "Keep.validate", "Keep.start"], 1)


def test_defect_time_builds_a_time():
    assert SchemaBuilder.time().build().name == "io.openmessaging.connector.api.data.logical.Time"
    omci.Time.SCHEMA.validate_value(datetime.time(1))


def test_defect_time_refuses_a_whole_day():
    assert omci.Time.to_logical(omci.Time.SCHEMA, 86_399_999) == datetime.time(23, 59, 59, 999_000)
    with pytest.raises(ValueError, match="not a time of day"):
        omci.Time.to_logical(omci.Time.SCHEMA, 86_400_000)


def test_defect_builder_and_schema_agree_on_optional():
    assert SchemaBuilder.string().build() == omci.Schema(omci.FieldType.STRING)


def test_defect_datetime_has_a_value_class():
    schema = SchemaBuilder(omci.FieldType.DATETIME).build()
    schema.validate_value(datetime.datetime.max)
    with pytest.raises(omci.ConnectException):
        schema.validate_value("2024")


@pytest.mark.parametrize(
    ("kind", "value", "stored"),
    [
        (omci.Decimal, decimal.Decimal("1.28"), b"\0\x80"),
        (omci.Decimal, decimal.Decimal("-1.28"), b"\x80"),
        (omci.Date, datetime.date(1969, 12, 31), -1),
        (omci.Timestamp, datetime.datetime.fromtimestamp(1, datetime.UTC), 1000),
    ],
)
def test_logical_types(kind, value, stored):
    schema = kind.schema(2) if kind is omci.Decimal else kind.SCHEMA
    assert (kind.from_logical(schema, value), kind.to_logical(schema, stored)) == (stored, value)


def test_builder_and_struct_refuse_contradictions():
    for build in (
        lambda: SchemaBuilder.int8().optional().required(),
        lambda: SchemaBuilder.struct().field("a", ROW).field("a", ROW),
        lambda: SchemaBuilder.array(SchemaBuilder.int8()),
        SchemaBuilder.int8().default_value("1").build,
    ):
        with pytest.raises(omci.SchemaBuilderException):
            build()
    struct = omci.Struct(ROW)
    for use in (struct.validate, lambda: struct.put("n", 128), lambda: struct.get("x"), lambda: struct.get_string("n")):
        with pytest.raises(omci.ConnectException):
            use()
    assert (struct.put("n", 1).get_int8("n"), struct.get("price"), ROW.get_field("price").index) == (1, 1.5, 1)


def test_lint_validates_but_starts_nothing():
    assert "count is not a valid int" in str(lint(pipeline(count="many")))
    assert "subclass of SourceConnector" in str(lint({"name": "p", "source": f"{__name__}:CountTask"}))
    assert not [call for call in calls if call.endswith("start")]


def test_kit_takes_omci_classes():
    assert len(check_source(Count, {"count": 3})) == 3
    change = Record({"n": 2}, operation="update", schema=fit(UNKNOWN, {"n": 2, "text": ""}))
    assert [record.data for record in check_transform(Even, [change])] == [{"n": 2}]


def test_failed_put_leaves_nothing_in_the_buffer():
    sink, _ = started()
    with pytest.raises(ValueError, match="bad"):
        sink.put(batch("a", "bad"))
    sink.put(batch("a"))
    assert written == ["a"]


def test_reset_offset_skips_ahead_but_cannot_go_back():
    sink, task = started()
    task.context.reset_offset(QUEUE, omci.RecordOffset({"queueOffset": 2}))
    sink.put(batch(*"abc"))
    assert (written, task.context.assignment()) == (["c"], {QUEUE})
    with pytest.raises(omci.ConnectException, match="oms connect offsets"):
        task.context.reset_offset({QUEUE: omci.RecordOffset({"queueOffset": 0})})


def reset(task, offset, partition=QUEUE):
    task.context.reset_offset(partition, omci.RecordOffset({"queueOffset": offset}))


@pytest.mark.parametrize(("arrives", "reason"), [(5, "back to 2: q partition 0 continues at 5"), ("a1", "message ids")])
def test_reset_offset_at_the_start_is_refused_before_anything_is_written(arrives, reason):
    sink, task = started()
    reset(task, 2)
    with pytest.raises(omci.ConnectException, match=reason):
        sink.put([Record("a", None, "0", arrives, "q")])
    assert written == []


def test_batch_that_the_task_asks_for_again_is_not_acknowledged():
    sink, task = started()
    task.put = lambda _: reset(task, 1)
    with pytest.raises(omci.ConnectException, match="cannot go back"):
        sink.put(batch(*"ab"))


def test_new_task_may_ask_for_the_offset_of_a_dead_letter(monkeypatch):
    monkeypatch.setattr(KeepTask, "start", lambda task, _: reset(task, len(written)))
    sink, _ = started()
    first, bad, last = batch("a", "bad", "c")
    sink.put([first])
    with pytest.raises(ValueError, match="bad"):
        sink.put([bad])
    sink.put([last])
    assert written == ["a", "c"]


def test_partition_that_no_record_can_have_is_refused():
    with pytest.raises(omci.ConnectException, match="queueId as a string"):
        reset(started()[1], 1, omci.RecordPartition({**QUEUE.partition, "queueId": 0}))


def test_batch_waits_for_resume_and_for_pre_commit():
    sink, task = started()
    task.context.pause([QUEUE])
    task.put = lambda records: (written.append(len(records)), task.context.resume([QUEUE]))
    safe = [1, 0]
    task.pre_commit = lambda _: {QUEUE: omci.RecordOffset({"queueOffset": safe.pop()})}
    sink.put(batch(*"ab"))
    assert (written, safe) == ([0, 2], [])


def test_reporter_names_the_workers_record():
    assert started()[1].context.error_record_reporter() is None
    sink, task = started(report=lambda record, _: written.append(record))
    task.put = lambda records: task.context.error_record_reporter().report(records[1], ValueError())
    sink.put(records := batch(*"ab"))
    assert written[0] is records[1]


def test_record_converter():
    class OneByte(omci.RecordConverter):
        def from_connect_data(self, topic, extensions, schema, value):
            return bytes([value.get("n")])

        def to_connect_data(self, topic, extensions, body):
            return omci.SchemaAndValue(ROW, omci.Struct(ROW).put("n", body[0]))

    converter = omci.adapt("converter", OneByte)()
    assert converter.encode(converter.decode(b"\7", "k", None, "q"), "q") == (b"\7", "k", None)
