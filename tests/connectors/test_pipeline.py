"""Pipeline files: reading them, their faults, and their JSON Schema."""

import json
from pathlib import Path

import jsonschema
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from openmessaging.connectors import InvalidPipeline, Pipeline
from openmessaging.connectors.lint import lint
from openmessaging.connectors.pipeline import KEYS, Errors, parse
from openmessaging.connectors.pipeline.document import Document, to_yaml
from openmessaging.connectors.pipeline.json_schema import pipeline_schema

EXAMPLES = sorted((Path(__file__).parents[2] / "examples" / "connect").glob("*.yaml"))
FULL = {
    "name": "full",
    "source": {"type": "generate", "count": "${COUNT}"},
    "transforms": [{"type": "mask_field", "fields": ["card"], "when": "data.card"}],
    "queue": ["a", "b"],
    "converter": {"type": "json", "envelope": True},
    "sinks": {
        "one": {"type": "stdout", "batch": {"count": 5, "seconds": 0.0}, "fallback": {"type": "null"}},
        "two": {"type": "null", "when": "key", "transforms": [{"type": "flatten"}]},
    },
    "errors": {"tolerance": "all", "retries": "forever", "stages": {"put": {"retries": 0}}},
    "tasks": 2,
    "tests": [{"name": "n", "sink": "two", "input": [{"data": {}}], "expect": []}],
}


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def saved(content: str | bytes, name: str = "p.yaml") -> str:
    Path(name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return name


def documents(keys):
    leaves = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text()
    return st.recursive(leaves, lambda inner: st.lists(inner) | st.dictionaries(keys, inner), max_leaves=8)


def test_a_pipeline_is_written_as_it_was_read():
    pipeline = Pipeline.from_dict(FULL)
    assert pipeline.to_dict() == FULL
    assert Pipeline.load(saved(to_yaml(FULL))) == pipeline
    assert lint(pipeline) == []
    assert pipeline.errors.at("put") == Errors("all", 0)
    assert pipeline.errors.at("poll") == Errors("all", "forever")


def test_all_faults_at_once_with_file_line_and_suggestion():
    text = """\
source:
  type: file
  pth: in.csv
transforms:
  - type: mask_feld
  - type: mask_field
    fields: card
    when: "data.["
sink:
  type: sql
  table: 2026
  batch: {count: 0}
errors:
  tolerance: al
  stages: {puts: {}}
task: 2
queue: a
queue: b
tests:
  - {name: n, inputs: []}
"""
    expected = [
        "p.yaml:3: source.pth: unknown setting 'pth'. Did you mean 'path'?",
        "p.yaml:5: transforms[0].type: unknown transform 'mask_feld'. Did you mean 'mask_field'?",
        "p.yaml:7: transforms[1].fields: expected a list, got text. Put it in [brackets]",
        "p.yaml:8: transforms[1].when: ",
        "p.yaml:9: sink.url: missing",
        "p.yaml:11: sink.table: expected text, got a whole number. Put it in quotes",
        "p.yaml:12: sink.batch.count: expected a whole number >= 1",
        "p.yaml:14: errors.tolerance: unknown value 'al'. Did you mean 'all'?",
        "p.yaml:15: errors.stages.puts: unknown key 'puts'. Did you mean 'put'?",
        "p.yaml:16: task: unknown key 'task'. Did you mean 'tasks'?",
        "p.yaml:18: queue: this key is already on line 17",
        "p.yaml:20: tests[0].inputs: unknown key 'inputs'. Did you mean 'input'?",
    ]
    assert [str(fault)[: len(start)] for fault, start in zip(lint(saved(text)), expected, strict=True)] == expected


def test_unquoted_text_is_not_reinterpreted():
    text = "sink: {type: null, all: [no, NO, 0755, 12:30, 2026-03-01, 1_000, 1e999, !!str 5, '5', 5, 1e3, True, ~]}"
    sink = Pipeline.load(saved(text)).sinks["sink"]
    assert sink.type == "null"
    texts = ["no", "NO", "0755", "12:30", "2026-03-01", "1_000", "1e999", "5", "5"]
    assert sink.settings["all"] == [*texts, 5, 1000.0, True, None]


def test_anchors_merge():
    text = "x-db: &db {type: sql, table: a}\nsinks:\n  a: *db\n  b: {table: b, <<: *db}"
    assert [sink.settings["table"] for sink in Pipeline.load(saved(text)).sinks.values()] == ["a", "b"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("dump", [to_yaml, lambda value: json.dumps(value, indent="\t")])
def test_files_as_editors_save_them(encoding, dump):
    text = dump({"sink": {"type": "file", "path": "grün 🙂"}}).replace("\n", "\r\n")
    assert Pipeline.load(saved(text.encode(encoding))).sinks["sink"].settings == {"path": "grün 🙂"}


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("# nothing", "the file is empty"),
        ("a,b\n1,2", "a pipeline must be a mapping"),
        ("name: a", "needs a `source`, a `sink` or both"),
        ("sink:", "it is empty"),
        ("sink:\n  type:\n", "it is empty"),
        ("sink: {path: a}", "`type` is missing"),
        ("sink: stdout\nsinks: {a: stdout}", "there is also a `sink`"),
        ("sinks: {source: stdout}", "Choose another"),
        ("sink: stdout\nname: a/b", "cannot be a name"),
        ("sink: stdout\nqueue: ''", "p.yaml:2: queue"),
        ("sink:\n\ttype: stdout", "not tabs"),
        ("sink: {type: file, path: ${A}}", "put a reference in quotes"),
        ("sink: {type: file, path: '${A'}", "malformed"),
        ('sink: "C:\\data"', "single quotes"),
        ("sink: stdout\n---\nsink: stdout", "a file of its own"),
        ("sink: !include stdout", "tags are not supported"),
        ("sink: " + "[" * 70 + "]" * 70, "64 levels"),
        ("sink: &a {fallback: *a}", "contains itself"),
        ('{"config": {"connector.class": "X"}}', "oms connect translate"),
        (b"sink: gr\xfcn", "UTF-8"),
        (b"PAR1\x00\x01", "control characters"),
    ],
)
def test_a_mistake_is_named(content, message):
    (fault,) = lint(saved(content))
    assert message in str(fault)


def test_a_missing_file():
    with pytest.raises(InvalidPipeline, match=r"nowhere\.yaml: No such file"):
        Pipeline.load("nowhere.yaml")


def test_any_file_name_gives_a_name_of_its_own():
    names = [Pipeline.load(saved("sink: stdout", f"{stem}.yaml")).name for stem in ("my v1.2", "订单", "航班")]
    assert names[0] == "my-v1-2"
    assert len(set(names)) == 3


def test_only_a_file_resolves_references_outside_settings(monkeypatch):
    monkeypatch.setenv("N", "3")
    definition = {"name": "a-${N}", "tasks": "${N}", "sink": {"type": "file", "path": "${N}"}}
    pipeline = Pipeline.load(saved(to_yaml(definition)))
    assert (pipeline.queue, pipeline.tasks, pipeline.sinks["sink"].settings) == ("a-3", 3, {"path": "${N}"})
    assert [fault.path for fault in lint(definition)] == [("name",), ("tasks",)]


def test_references_need_values_only_to_run(monkeypatch):
    monkeypatch.delenv("COUNT", raising=False)
    assert lint(FULL) == []
    assert "COUNT is not set" in lint(FULL, resolve=True)[0].message


def test_bodies_between_brokers_stay_bytes():
    assert Pipeline.from_dict({"name": "a", "source": "queue"}).converter.type == "bytes"
    for keys in ({"source": "queue", "converter": "json"}, {"source": {"type": "queue", "format": "json"}}):
        assert Pipeline.from_dict(Pipeline.from_dict({"name": "a", **keys}).to_dict()).converter.type == "json"


@settings(max_examples=50, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
@given(documents(st.text()))
@example({"<<": {"a": ["1e3", "tRue", "a !!str", "\x85"]}})
def test_written_yaml_reads_back(value):
    assert Document(saved(to_yaml(value))).value == value


@settings(max_examples=50, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
@given(
    st.dictionaries(st.sampled_from(KEYS), documents(st.sampled_from(["type", "batch", "fallback", "stages", "put"])))
)
def test_any_document_gives_faults_or_a_pipeline(definition):
    pipeline, faults = parse({"name": "a", "source": "generate"} | definition)
    assert faults or Pipeline.from_dict(pipeline.to_dict()) == pipeline


def test_json_schema_agrees_with_lint():
    schema = json.loads(json.dumps(pipeline_schema()))
    jsonschema.Draft202012Validator.check_schema(schema)
    validator = jsonschema.Draft202012Validator(schema)
    assert tuple(schema["properties"]) == KEYS
    for good in (FULL, {"sink": {"type": None}}, *(Document(each).value for each in EXAMPLES)):
        validator.validate(good)
    for change in (
        {"source": "fil"},
        {"source": {"type": "file"}},
        {"source": {"type": "generate", "count": "many"}},
        {"transforms": [{"type": "flatten", "other": 1}]},
        {"sink": "stdout"},
        {"errors": {"tolerance": "some"}},
        {"tasks": 0},
        {"tests": [{"name": "n"}]},
    ):
        assert not validator.is_valid(FULL | change), change
        assert lint(FULL | change), change


@pytest.mark.parametrize("file", EXAMPLES, ids=lambda path: path.stem)
def test_examples_have_no_faults(file):
    assert lint(file, stored=True) == []
