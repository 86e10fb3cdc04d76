"""The format of `spec/tasks.md`. Stored jobs and other languages depend on it, so a vector is never changed to pass."""

import hashlib
import json
import math
import re
from copy import deepcopy
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

import openmessaging as oms
from openmessaging.jobs import current_job, group
from openmessaging.model.jobs.call import GroupStep, JoinStep, TaskCall, TaskStep, WorkflowPlace
from openmessaging.model.jobs.ownership import apply_record
from openmessaging.model.jobs.records import RecordedState, Report, current_state, report_of
from openmessaging.model.message import partition_of_key
from openmessaging.tasks.arguments import values
from openmessaging.tasks.request import new_id
from openmessaging.tasks.store.changes import GroupPlan, StepOutcome
from openmessaging.testing import TestApp
from tests.model.vectors import SPEC, load

VECTORS = load("tasks")
STATES, NOTES = "tasks.default.job-states", "tasks.default.job-notes"
VALUES = {
    "null": None,
    "text that looks like a number": "1.10",
    "escapes": 'é"\\\n\x00😀',
    "numbers": [True, -1, 2.0, 2**53 + 1],
    "object": {"a": [], "b": {}},
    "two names with a dollar": {"$date": 2**53 + 1, "$set": 2},
    "date": date(2026, 1, 31),
    "time": time(8, 30, 0, 5),
    "naive datetime": datetime(2026, 1, 31, 8, 30),
    "datetime": datetime(2026, 1, 31, 8, 30, tzinfo=UTC),
    "datetime in a zone": datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    "duration": timedelta(1, 90),
    "negative duration": timedelta(seconds=-1),
    "decimal": Decimal("1.10"),
    "uuid": UUID(int=255),
    "path": Path("a/b.txt"),
    "bytes": b"\x00\xff",
    "not finite": [math.inf, -math.inf, math.nan],
    "tuple": (1, {"a": Decimal(2)}),
    "set": {1, 2},
    "frozenset": frozenset("a"),
    "keys of other types": {1: "a", date(2026, 1, 31): "b"},
    "keys with one text": {1: "a", "1": "b"},
    "a tuple as a key": {(1, 2): "a"},
    "data that looks like a tag": {"$date": "soon"},
}


def each_of(part):
    return pytest.mark.parametrize("vector", VECTORS[part], ids=lambda vector: vector.get("name"))


def masked(text):
    """Parse JSON, with the vectors' words for what differs from run to run."""
    text = text.replace(', "delay": 0.0', "")  # a default may be written or not
    text = re.sub(r'_ms": ?\d+', '_ms":"MS"', re.sub(r'"worker":"[^"]+:\d+"', '"worker":"WORKER"', text))
    return json.loads(re.sub("[0-9a-f]{16}", "RANDOM", re.sub("[0-9a-f]{32}", "G", text)))


def test_every_field_and_tag_is_specified():
    names = [
        name
        for kind in (TaskCall, TaskStep, GroupStep, JoinStep, WorkflowPlace, Report, StepOutcome, GroupPlan)
        for name in kind.__struct_fields__
    ]
    text = (SPEC / "tasks.md").read_text("utf-8")
    assert [name for name in (*names, *values._TAGS) if f"`{name}`" not in text] == []
    assert [tag for tag in values._TAGS if f'"{tag}"' not in str(VECTORS["values"])] == []


@each_of("values")
def test_values(vector):
    value = VALUES[vector["name"]]
    assert values.write(value).decode() == vector["written"]
    assert repr(values.read(vector["written"].encode())) == repr(value)


@pytest.mark.parametrize("text", VECTORS["invalid_values"])
def test_invalid_values(text):
    with pytest.raises(ValueError, match=r"cannot be read|malformed"):
        values.read(text.encode())


@each_of("prefixes")
def test_prefixes(vector):
    assert re.fullmatch(vector["prefix"] + "[0-9a-f]{24}", new_id(vector["queue"]))


@each_of("calls")
async def test_calls(app, vector):
    @app.task(name="t")
    async def echo(*args, **kwargs):
        return [list(args), kwargs]

    args, kwargs = vector.get("args", []), vector.get("kwargs", {})
    async with TestApp(app) as test:
        await echo.using(ttl=vector.get("ttl")).aenqueue(*args, **kwargs)
        assert test.sent("tasks") == [json.loads(vector["body"])]
        sent = await app.send("tasks", vector["body"], properties={"task.name": "t"})
        await test.settle()
        assert await echo.handle(sent.message_id).aresult(0) == [args, kwargs]


@each_of("unique")
async def test_unique_keys(app, vector):
    @app.task(name="t", unique=vector["unique"])
    async def task(b, a, c=3): ...

    assert hashlib.sha256(vector["text"].encode()).hexdigest()[:32] == vector["digest"]
    async with TestApp(app) as test:
        job = await task.aenqueue(1, 2, 3)
        claim = test.messages(NOTES)[0]
        assert (claim.key, claim.data) == (f"unique:{vector['digest']}/{job.id}", b"{}")


async def test_steps_and_notes(each_job_store, app):
    app.queue(NOTES, 16, compact=True)

    @app.task(name="double")
    async def double(n):
        return 2 * n

    @app.task(name="total")
    async def total(numbers):
        return sum(numbers)

    @app.task(name="alarm")
    async def alarm(job_id, error): ...

    member = double.using(
        job_id="b", delay=5, ttl=60, max_processing=None, retry=oms.Backoff(jitter=0.0, max_delivery=3)
    )
    steps = double.using(job_id="a").step(1).then(group([member.step(2)])).then(total.using(job_id="c", priority=9))
    async with TestApp(app) as test:
        job = await steps.on_failure(alarm.using(job_id="d")).aenqueue()
        await test.settle()
        await test.advance(6)
        assert await job.aresult(0) == 4
        stored = [
            {"queue": queue, "properties": dict(each.properties), "body": json.loads(each.data)}
            | ({"key": each.key} if each.key else {})
            for queue in ("tasks", NOTES)
            for each in test.messages(queue)
            if each.data
        ]
        assert all(each.partition == partition_of_key(each.key.split("/")[0], 16) for each in test.messages(NOTES))
    stored = masked(re.sub(r"\b0[0-9a-f]{31}\b", "KEY", json.dumps(stored)))
    assert [each for each in stored if each not in VECTORS["steps_with_record"]] == []
    spared_locks = 1 if each_job_store == "broker" else 0  # It checks a chosen id without a note.
    assert len(stored) == len(VECTORS["steps_with_record"]) - spared_locks


async def test_records(app, each_job_store):
    vectors = VECTORS["records_with_run" if each_job_store == "emulated" else "records_with_delay"]
    app.queue(STATES, 16)

    @app.task(name="t")
    async def task(n):
        if current_job().attempt == 1:
            raise ValueError("once")
        return (n,)

    async with TestApp(app) as test:
        job = await task.aenqueue(7)
        await test.settle()
        await test.advance(11)
        for record, vector in zip(test.messages(STATES), vectors, strict=True):
            assert (record.key, record.partition) == (job.id, partition_of_key(job.id, 16))
            assert masked(record.properties["job"]) == vector["record"]
            assert re.sub("(?s)^Traceback.*", "TRACEBACK", record.data.decode()) == vector["body"]


@pytest.mark.parametrize(
    ("older", "newer", "part", "field"),
    [
        ("steps", "steps_with_after", "body", "after"),
        ("records", "records_with_delay", "record", "delay_ms"),
        ("records_with_delay", "records_with_run", "record", "run"),
    ],
)
def test_the_newer_vectors_only_add_a_field(older, newer, part, field):
    vectors = deepcopy(VECTORS[newer])
    for vector in vectors:
        vector[part].pop(field, None)
    assert vectors == VECTORS[older]


@each_of("owners")
def test_owners(vector):
    job = None
    for offset, event in enumerate(vector["records"]):
        after = apply_record(job, msgspec.convert(event["record"], Report), offset, event["at_ms"])
        assert (after is not None) == event["counts"], event
        job = after or job

    assert job.owner.run == vector["owner"]


@each_of("histories")
async def test_histories(app, vector):
    async with (
        TestApp(app) as test,
        app.access_point.create_pull_consumer("tasks", group="default") as consumer,
    ):
        resources = app.access_point.resource_manager()
        for queue in (STATES, NOTES, "tasks.default.job-cancellations"):
            await resources.create_queue(queue)
        job_id = (await app.send("tasks", b"{}", properties={"task.name": "t"})).message_id
        written = set()
        for event in vector["events"]:
            match event.get("do"):
                case "ack":
                    await (await consumer.receive()).ack()
                case "reject":
                    await (await consumer.receive()).reject(event["body"])
                case "redrive":
                    await resources.redrive("tasks", "default")
                case _:
                    properties = {"job": json.dumps(event["record"])}
                    sent = await app.send(STATES, event.get("body", ""), key=job_id, properties=properties)
                    written.add(sent.message_id)
            await consumer.flush()

        # `recorded` follows from the vector's own records. Our store adds one of its own at a redrive.
        records = [each.record for each in test.messages(STATES) if each.message_id in written]
        entry = None
        for report in filter(None, map(report_of, records)):
            entry = current_state(
                entry, RecordedState(report.state, 0, 0, redrives=report.redrives, attempt=report.attempt)
            )
        assert (entry and entry.state) == vector["recorded"]
        job = await app.job(job_id, queue="tasks")
        assert (job.state if job.ended else None) == vector["outcome"]
        if job.ended:
            assert (job.result, job.error) == (7 if job.state == "done" else None, vector.get("error"))
