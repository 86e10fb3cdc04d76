"""The kit finds planted mistakes, and the cases of a pipeline file run without a broker."""

import asyncio
import inspect
import runpy
from pathlib import Path

import pytest

from openmessaging.connectors import Checkpoint, InvalidPipeline, Record, omci
from openmessaging.connectors.pipeline.document import to_yaml
from openmessaging.connectors.testing import check_sink, check_source, check_transform, pipeline_tests

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "connect" / "steps.py"


def test_a_source_a_transform_and_a_sink_in_15_lines_each(tmp_path):
    source, transform, sink = map(runpy.run_path(str(EXAMPLE)).get, ("numbers", "power", "append"))
    for code in map(inspect.getsource, (source, transform, sink)):
        assert len(code.splitlines()) <= 15
        assert code in (ROOT / "docs" / "how-to" / "write-a-connector.md").read_text()
    records = check_transform(transform, check_source(source, {"count": 5}))
    assert [record.data["power"] for record in records] == [1, 9, 25]
    (path := tmp_path / "out").touch()
    check_sink(sink, records, {"path": str(path)}, count=lambda: path.read_text().count("\n"))


def counting(context, *, resume: int = 1, end: int = 5):
    for number in range(context.offsets.get("", -resume) + resume, end):
        yield [number, Checkpoint("", number)]


def without_offsets(context):
    yield 1


def opaque_offsets(context):
    yield Record(1, offset=object())


def unsplit(context):
    yield from counting(context)


unsplit.parallel = True


@pytest.mark.parametrize(
    ("source", "settings", "message"),
    [
        (counting, {"resume": 0}, "yielded 0 instead of 1"),
        (counting, {"resume": 2}, "yielded 2 instead of 1"),
        (counting, {"end": 0}, "yielded no record"),
        (without_offsets, {}, "no record has an offset"),
        (opaque_offsets, {}, "Use JSON values"),
        (unsplit, {}, "Split the input"),
    ],
)
def test_the_kit_finds_a_source_that_resumes_wrongly(source, settings, message):
    with pytest.raises(AssertionError, match=message):
        check_source(source, settings)


def test_sources_that_never_end():
    async def silent(context):
        yield await asyncio.Future()

    assert len(check_source(counting, {"end": 10**12}, limit=30)) == 30
    with pytest.raises(AssertionError, match="lower `limit`"):
        check_source(silent, timeout=0.01)


def test_builtin_connectors_pass(tmp_path):
    (tmp_path / "in.jsonl").write_text('{"a": 1}\n{"a": 2}\n')
    assert len(check_source("file", {"path": str(tmp_path / "in.jsonl")})) == 2
    records = check_source("generate", {"count": 6})

    def count():
        return sum(each.read_text().count("\n") for each in tmp_path.glob("out/*.jsonl"))

    check_sink("file", records, {"path": str(tmp_path / "out")}, count=count, idempotent=True)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [("buffers", "flush before returning"), ("truncates", "restart lost"), ("header", "dry run"), ("", "2 duplicates")],
)
def test_the_kit_finds_a_sink_that_loses_or_repeats(mistake, message):
    target = []

    class Faulty:
        def start(self, context):
            self.buffer = ["header"] if mistake == "header" else []
            if mistake == "truncates":
                target.clear()

        def put(self, records):
            (self.buffer if mistake == "buffers" else target).extend(records)

        def stop(self):
            target.extend(self.buffer)

    with pytest.raises(AssertionError, match=message):
        check_sink(Faulty, range(4), count=lambda: len(target), idempotent=True)


def test_lifecycle_order():
    calls, target = [], set()

    class Task(omci.SinkTask):
        def init(self, context):
            calls.append("init")

        def validate(self, config):
            calls.append("validate")

        def start(self, config):
            calls.append("start")

        def put(self, records):
            calls.append("put")
            target.update(record.data for record in records)

        def stop(self):
            calls.append("stop")

    class Connector(omci.SinkConnector):
        def task_class(self):
            return Task

        def task_configs(self, max_tasks):
            return [{}]

    check_sink(Connector, "abcd", count=lambda: len(target), idempotent=True)
    assert " ".join(calls).endswith(" ".join(f"init validate start {'put ' * puts}stop" for puts in (0, 2, 1)))


@pytest.mark.parametrize("case", pipeline_tests(EXAMPLE.with_suffix(".yaml")), ids=str)
def test_cases_run_from_pytest(case):
    case.run()


def cases(tmp_path, *changes):
    case = {
        "name": "case",
        "sink": "large",
        "environment": {"REGION": "east"},
        "mocks": {"absent:lookup": {"type": "insert_field", "values": {"known": True}}},
        "input": [{"data": {"n": "1"}}, {"data": {"n": "20"}, "key": "k"}],
    }
    pipeline = {
        "source": {"type": "absent:source", "password": "${UNSET}"},
        "transforms": [{"type": "cast", "fields": {"n": "int64"}}, "absent:lookup"],
        "sinks": {
            "large": {
                "type": "absent:sink",
                "when": "data.n > `10`",
                "transforms": [{"type": "insert_field", "values": {"region": "${REGION}"}}],
            },
            "all": "absent:sink",
        },
        "tests": [case | each for each in changes],
    }
    (tmp_path / "p.yaml").write_text(to_yaml(pipeline))
    return pipeline_tests(tmp_path / "p.yaml")


def test_a_failed_case_cannot_clear_the_terminal(tmp_path):
    (case,) = cases(tmp_path, {"expect": [{"data": {"\x1b[2J": 1}}]})

    with pytest.raises(AssertionError, match=r"data\.\\x1b\[2J: expected 1"):
        case.run()


def test_fifty_cases_with_mocks_and_no_broker(tmp_path):
    five = [
        {"expect": [{"data": {"n": 20, "known": True, "region": "east"}, "key": "k"}]},
        {"expect": [{"matches": "data.known"}]},
        {"sink": "all", "mocks": {"absent:lookup": None}, "expect": [{"data": {"n": 1}}, {"data": {"n": 20}}]},
        {"input": [{"data": {"n": "many"}}], "error": "cast", "expect": []},
        {"input": [{"data": {"n": 1}, "queue": "other"}], "sink": "queue", "expect": [{"queue": "other"}]},
    ]
    assert [case.differences() for case in cases(tmp_path, *five * 10)] == [[]] * 50


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"expect": []}, "0 expected, but 1 arrived"),
        (
            {"expect": [{"data": {"n": 20, "known": 1}}]},
            "known: expected 1, got true\n.*region: expected no such field",
        ),
        ({"expect": [{"key": None}]}, 'key: expected null, got "k"'),
        ({"expect": [{"matches": "data.other"}]}, "data.other is false"),
        ({"error": "cast"}, "no record failed"),
        ({"input": [{"data": {"n": "many"}}], "expect": []}, r"input\[0\] failed"),
        ({"mocks": {}, "expect": []}, "no module absent"),
    ],
)
def test_a_failing_case_says_what_differs(tmp_path, change, message):
    with pytest.raises(AssertionError, match=rf"p\.yaml:\d+: case\n.*{message}"):
        cases(tmp_path, change)[0].run()


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({}, "checks nothing"),
        ({"expect": [{"n": 1}]}, "under `data`"),
        ({"expect": [], "sink": "larg"}, "mean 'large'"),
        ({"expect": [], "sink": ""}, "Choose from large, all"),
        ({"expect": [], "mocks": {"cst": None}}, "mean 'cast'"),
    ],
)
def test_a_case_cannot_pass_by_a_typo(tmp_path, change, message):
    with pytest.raises(InvalidPipeline, match=message):
        cases(tmp_path, change)
