"""Retries, tolerance, dead letters and outages. `test_upstream_…` are defects of the two Java runtimes."""

import asyncio
import errno
from dataclasses import replace

import pytest

import openmessaging as oms
from openmessaging.connectors.converters import JsonConverter
from openmessaging.connectors.interface import BadRecord, ConnectException, RetriableException
from openmessaging.connectors.pipeline import Errors
from openmessaging.connectors.worker import TaskStatus, errors
from openmessaging.connectors.worker.dead_letters import INCOMPLETE, PREFIX, STAGES
from openmessaging.connectors.worker.intervals import DEFAULT_INTERVALS
from openmessaging.connectors.worker.sender import Sender
from openmessaging.model.errors import ErrorKind, bad_format, error
from openmessaging.records.record import Record
from tests.drivers.full_queues import drain
from tests.waiting import until_async

from .support import QUICK, Collected, Connect, down, in_memory, numbers, pipeline, refuse, run, running, stored

ALL = {"tolerance": "all"}
DEAD = "p.dead-letter"


def before_sends(monkeypatch, check):
    send = Sender.send

    async def checked(self, messages):
        check([message.json() for message in messages if message.queue == "p"])
        await send(self, messages)

    monkeypatch.setattr(Sender, "send", checked)


@pytest.mark.parametrize("retries", [0, 2, "forever"])
@pytest.mark.parametrize("tolerance", ["none", "all"])
@pytest.mark.parametrize("step", ["poll", "transform", "convert", "produce", "convert-sink", "transform-sink", "put"])
async def test_each_stage_with_each_tolerance_and_retries(step, tolerance, retries, monkeypatch):
    stage, tries, sink = step.removesuffix("-sink"), [], Collected(lambda data: check("put", data))

    def check(here, data):
        if here == step and 1 in data and len(tries) < 5:
            tries.extend(data if data == [1] else [])
            raise bad_format("data", "bad number")

    async def source(context):
        for n in range(context.offsets.get("", 0), 3):
            check("poll", [n])
            yield Record(n, offset=n + 1)

    class Converter(JsonConverter):
        def write(self, record, queue, properties):
            check("convert", [record.data])
            return super().write(record, queue, properties)

        def read(self, body, queue, properties):
            check("convert-sink", [int(body)])
            return super().read(body, queue, properties)

    before_sends(monkeypatch, lambda data: check("produce", data))
    given = pipeline(
        source=source,
        transforms=[lambda record: check("transform", [record.data]) or record],
        converter=Converter,
        sink={
            "type": sink,
            "batch": {"count": 1},
            "transforms": [lambda record: check("transform-sink", [record.data]) or record],
        },
        errors={"stages": {stage: {"tolerance": tolerance, "retries": retries}}},
    )
    async with in_memory() as mq:
        if retries == "forever":
            await run(mq, given)
            expected = [0, 1, 2], []
        elif tolerance == "all" and stage != "poll":
            assert sum(task.dead_letters for task in (await run(mq, given)).tasks) == 1
            expected = [0, 2], [(b"1", STAGES[stage])]
        else:
            with pytest.raises(ConnectException, match="bad number"):
                await run(mq, given)
            expected = [0], []
        assert (
            sink.data,
            [(each.body, each.properties[f"{PREFIX}stage"]) for each in await stored(mq, DEAD)],
        ) == expected
        assert len(tries) == (5 if retries == "forever" else retries + 1)
        tries += [1] * 5
        assert await Connect(mq).replay(given) == (len(expected[1]), 0)
        await run(mq, given)
        assert sorted(sink.data) == [0, 1, 2]


async def test_unreadable_input_fails_or_becomes_a_dead_letter():
    def source(context):
        yield [Record(0, offset=1), BadRecord(b"\xff{", ValueError("not JSON"), offset=2)][context.offsets.get("", 0) :]

    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="poll failed for the record at offset 2: not JSON"):
            await run(mq, pipeline(source=source))
        assert (await Connect(mq).offsets("p")).source == {"": 1}
        await run(mq, given := pipeline(source=source, errors=ALL))
        assert (await Connect(mq).offsets("p")).source == {"": 2}
        assert [each.body for each in await stored(mq, DEAD)] == [b"\xff{"]
        assert await Connect(mq).replay(given) == (0, 1)


async def test_upstream_a_value_that_fails_conversion_is_a_letter_with_its_bytes_and_eleven_properties():
    async with in_memory() as mq, running(mq, pipeline(sink=(sink := Collected()), errors=ALL)):
        await mq.send("p", b"\xff{", key="k", properties={"own": 1})
        await mq.send("p", b"2")
        await until_async(lambda: sink.data == [2])
        [letter] = await until_async(lambda: stored(mq, DEAD))
    facts = {name.removeprefix(PREFIX): value for name, value in letter.properties.items()}
    assert (letter.body, letter.key, facts.pop("own"), len(facts)) == (b"\xff{", "k", 1, 11)
    assert "Traceback" in facts["exception.stacktrace"]
    assert [facts[name] for name in ("topic", "partition", "offset", "connector.name", "task.id", "class.name")] == [
        "p",
        "0",
        "0",
        "p",
        "sink-0",
        "json",
    ]


@pytest.mark.parametrize(("queue", "dead"), [("p", "p"), ("p.*", "p.bad")])
async def test_upstream_poison_never_returns_to_its_own_queue(queue, dead):
    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="its own dead letters"):
            await run(mq, pipeline(queue=queue, sink=Collected(), errors={**ALL, "dead_letter_queue": dead}))


async def test_upstream_a_dropped_record_advances_the_offset():
    async with in_memory() as mq:
        status = await run(mq, pipeline(source=numbers(5), transforms=[lambda record: None]))
        assert (status.tasks[0].dropped, (await Connect(mq).offsets("p")).source) == (5, {"n": 5})


async def test_upstream_an_oversized_record_does_not_drop_its_batch():
    def source(context):
        yield [0, "x" * (5 << 20), Record(1, extensions={"big": "x" * 70_000}), Record(2, queue="a/b"), 3]

    async with in_memory() as mq:
        await run(mq, given := pipeline(source=source, sink=(sink := Collected()), errors=ALL))
        assert sink.data == [0, 3]
        assert [INCOMPLETE in each.properties for each in await stored(mq, DEAD)] == [True, True, False]
        assert await Connect(mq).replay(given) == (0, 3)


def one_without_key(context):
    yield [Record(n, key=None if n == 2 else str(n), offset=n + 1) for n in range(5)]


async def test_upstream_a_failed_send_fails_the_task_and_no_offset_passes_it():
    async with in_memory() as mq:
        await mq.resource_manager().create_queue("p", compact=True)
        with pytest.raises(ConnectException, match="produce failed"):
            await run(mq, pipeline(source=one_without_key))
        assert (await Connect(mq).offsets("p")).source == {"": 2}


async def test_upstream_a_tolerated_send_failure_advances_the_offset():
    async with in_memory() as mq:
        await mq.resource_manager().create_queue("p", compact=True)
        await run(mq, pipeline(source=one_without_key, errors=ALL))
        assert (await Connect(mq).offsets("p")).source == {"": 5}
        assert [each.json() for each in await stored(mq, "p")] == [0, 1, 3, 4]


async def test_upstream_forever_retries():
    seen, sink = [], Collected(refuse(0))
    given = pipeline(source=numbers(1), sink=sink, errors={"retries": "forever"})
    async with in_memory() as mq, running(mq, given, progress=seen.append) as task:
        await until_async(lambda: seen and seen[-1].tasks[1].retries > 5)
        sink.check = refuse()
        await task
    assert sink.data == [0]


@pytest.mark.parametrize(
    "fault", [ConnectException("no such table"), OSError(errno.ENOSPC, "full"), SystemExit(1), asyncio.CancelledError()]
)
async def test_upstream_a_fault_of_the_connector_fails_the_task_whatever_the_tolerance(fault):
    async def sink(records):
        raise fault

    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="p/sink-0") as raised:
            await run(mq, pipeline(source=numbers(3, stays=True), sink=sink, errors=ALL))
        assert raised.value.__cause__ is fault
        assert not await stored(mq, DEAD)


async def test_upstream_every_task_has_the_converter_and_errors_and_keys_are_not_swapped():
    def source(context):
        yield [Record("value", key=f"key-{context.task}"), BadRecord(b"?", ValueError())]

    source.parallel = True
    async with in_memory() as mq:
        await run(mq, pipeline(source=source, converter="string", errors=ALL, tasks=2))
        assert sorted((each.key, each.body) for each in await stored(mq, "p")) == [
            ("key-0", b"value"),
            ("key-1", b"value"),
        ]
        assert len(await stored(mq, DEAD)) == 2


async def test_bad_records_are_found_in_a_batch_and_replayed_to_their_sink_only():
    picky, other = Collected(refuse(7, 8, 60)), Collected()
    given = pipeline(source=numbers(100), sinks={"picky": picky, "other": other}, errors=ALL)
    async with in_memory() as mq:
        await run(mq, given)
        assert picky.data == [n for n in range(100) if n not in (7, 8, 60)]
        picky.check = down
        with pytest.raises(ConnectException, match="the target is down"):
            await Connect(mq).replay(given)
        picky.check = refuse(8)
        assert await Connect(mq).replay(given) == (2, 1)
        picky.check = refuse()
        assert [await Connect(mq).replay(given) for _ in range(2)] == [(1, 0), (0, 0)]
    assert sorted(picky.data) == other.data == list(range(100))


async def test_a_retry_and_a_letter_have_the_record_as_it_was_before_the_transform():
    def source(context):
        yield {"amount": 1}

    def cents(record):
        record.data["amount"] *= 100
        raise ValueError(record.data["amount"])

    async with in_memory() as mq:
        await run(mq, pipeline(source=source, transforms=[cents], errors={**ALL, "retries": 2}))
        [letter] = await stored(mq, DEAD)
    assert (letter.json(), letter.properties[f"{PREFIX}exception.message"]) == ({"amount": 1}, "100")


async def test_a_target_that_is_down_is_waited_for_and_blocks_no_other(caplog):
    seen, waiting, other = [], Collected(down), Collected()
    given = pipeline(source=numbers(50), sinks={"waiting": waiting, "other": other}, errors=ALL)
    async with in_memory() as mq, running(mq, given, progress=seen.append) as task:
        await until_async(lambda: len(other.data) == 50 and seen[-1].tasks[1].retries > 16)
        assert seen[-1].state == "RETRYING"
        assert "the target is down" in seen[-1].tasks[1].error
        assert "the target is down" in caplog.text
        waiting.check = refuse()
        await task
        assert waiting.data == other.data
        assert not [queue for queue in await mq.resource_manager().list_queues() if "dead" in queue]


async def test_restarts_during_an_outage_make_no_dead_letters_in_the_broker():
    sink = Collected(lambda data: down(stop.set()))
    given = pipeline(source=numbers(3), sink=sink)
    async with in_memory() as mq:
        for _ in range(oms.Backoff().max_delivery + 1):
            await run(mq, given, stop=(stop := asyncio.Event()))
        sink.check = refuse()
        await run(mq, given)
    assert sink.data == [0, 1, 2]


async def test_leases_are_renewed_while_the_target_is_down(monkeypatch):
    renewed = []

    async def extend(self, seconds):
        renewed.append(self.body)

    given, often = pipeline(source=numbers(1), sink=Collected(down)), replace(QUICK, renewal=0.05)
    monkeypatch.setattr(oms.ReceivedMessage, "extend", extend)
    async with in_memory() as mq, running(mq, given, _intervals=often):
        await until_async(lambda: len(renewed) > 1)


async def test_back_off_doubles_with_jitter_and_starts_over(monkeypatch):
    delays = []

    async def note(event, seconds):
        delays.append(round(seconds, 2))

    monkeypatch.setattr(errors, "wait_for", note)
    draw, backoff = iter([0.5] * 8 + [0, 1, 0.5]).__next__, DEFAULT_INTERVALS.backoff
    handler = errors.ErrorHandler("p", Errors(), TaskStatus("s", "sink"), asyncio.Event(), backoff, draw)
    for _ in range(10):
        await handler.wait(TimeoutError())
    handler.recovered()
    await handler.wait(TimeoutError())
    assert delays == [0.3, 0.6, 1.2, 2.4, 4.8, 9.6, 19.2, 30, 21, 39, 0.3]


@pytest.mark.parametrize("arrived", [True, False])
async def test_a_commit_without_a_response_is_stored_once(arrived, monkeypatch):
    send = Sender.send

    async def unanswered(self, messages):
        monkeypatch.setattr(Sender, "send", send)
        await send(self, messages if arrived else [])
        raise error(1410, "no response")

    monkeypatch.setattr(Sender, "send", unanswered)
    async with in_memory() as mq:
        await run(mq, pipeline(source=numbers(40)))
        assert [each.json() for each in await stored(mq, "p")] == list(range(40))


async def test_a_sink_reconnects_continues_at_put_index_and_reports_records():
    calls = []

    class Sink:
        def start(self, context):
            self.report = context.report
            calls.append("start")

        def put(self, records):
            calls.append([record.data for record in records])
            self.report(records[0], ValueError("refused"))
            if len(records) == 4:
                raise RetriableException("busy", put_index=2)

        def stop(self):
            calls.append("stop")

    async with in_memory() as mq:
        status = await run(mq, pipeline(source=numbers(4), sink={"type": Sink, "batch": {"seconds": 900}}, errors=ALL))
        assert [each.json() for each in await stored(mq, DEAD)] == [0, 2]
    assert calls == ["start", [0, 1, 2, 3], "stop", "start", [2, 3], "stop"]
    assert status.tasks[1].written == 2


@pytest.mark.parametrize(("check", "written", "fell"), [(down, [], [0, -1, -2]), (refuse(1), [0, 2], [-1])])
async def test_a_fallback_takes_what_the_sink_cannot_write(check, written, fell):
    sink, fallback = Collected(check), Collected()
    negated = {"type": fallback, "transforms": [lambda record: Record(-record.data)]}
    async with in_memory() as mq:
        await run(mq, pipeline(source=numbers(3), sink={"type": sink, "fallback": negated}))
    assert (sink.data, fallback.data) == (written, fell)


async def test_secrets_reach_no_letter_status_or_log(monkeypatch, caplog):
    def sink(records, *, password: str):
        raise ValueError(f"cannot log in with {password}")

    monkeypatch.setenv("PASSWORD", "correct-horse")
    parts = {"source": numbers(1), "sink": {"type": sink, "password": "${PASSWORD}"}}
    async with in_memory() as mq:
        with pytest.raises(ConnectException) as raised:
            await run(mq, pipeline(**parts))
        await run(mq, pipeline(**parts, errors=ALL))
        kept = [each.record for queue in await mq.resource_manager().list_queues() for each in await stored(mq, queue)]
    assert "log in with ***" in str(kept)
    assert "correct-horse" not in f"{kept} {raised.value} {caplog.text}"


@pytest.mark.parametrize("kind", [ErrorKind.LEASE_EXPIRED, ErrorKind.REBALANCED])
async def test_a_batch_that_the_broker_took_back_is_read_again_with_its_dead_letters(kind, monkeypatch):
    settle = Sender.settle

    async def too_late(*_):
        monkeypatch.setattr(Sender, "settle", settle)
        raise error(1418, "too late", kind=kind)

    monkeypatch.setattr(Sender, "settle", too_late)
    async with in_memory() as mq:
        await run(mq, pipeline(source=numbers(3), sink=(sink := Collected(refuse(0))), errors=ALL))
        assert [each.json() for each in await stored(mq, DEAD)] == [0]
    assert sink.data == [1, 2]


async def test_a_sink_that_cannot_start_is_stopped_and_fails_the_task():
    calls = []

    class Sink:
        def start(self, context):
            raise KeyError("host")

        def put(self, records):
            calls.append("put")

        def stop(self):
            calls.append("stop")

    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="the sink cannot start: KeyError"):
            await run(mq, pipeline(source=numbers(1), sink=Sink, errors=ALL))
    assert calls == ["stop"]


async def test_a_transform_whose_service_is_down_is_waited_for():
    failures = [ConnectionError(), TimeoutError()]

    def enrich(record):
        if failures:
            raise failures.pop()
        return record

    async with in_memory() as mq:
        status = await run(mq, pipeline(source=numbers(2), transforms=[enrich], sink=(sink := Collected()), errors=ALL))
    assert (sink.data, status.tasks[0].retries, status.tasks[0].dead_letters) == ([0, 1], 2, 0)


async def test_what_a_sink_has_written_before_its_fault_does_not_come_again():
    written, limit = [], [3]

    async def sink(records):
        for index, record in enumerate(records):
            if record.data >= limit[0]:
                fault = ConnectException("alter the table")
                fault.put_index = index
                raise fault
            written.append(record.data)

    given = pipeline(source=numbers(6), sink=sink)
    async with in_memory() as mq:
        with pytest.raises(ConnectException, match="alter the table"):
            await run(mq, given)
        limit[0] = 6
        await run(mq, given)
    assert written == list(range(6))


async def test_a_source_waits_for_room_in_its_queue_and_says_so(caplog):
    async with in_memory() as mq:
        await mq.resource_manager().create_queue("p", max_backlog=1)
        await mq.send("p", "first")

        async with running(mq, pipeline(source=numbers(5))):
            await until_async(lambda: "the queue default://p is full" in caplog.text)
            assert await drain(mq, "p", 6) == ["first", "0", "1", "2", "3", "4"]
