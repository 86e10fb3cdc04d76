"""Result files have the Java benchmark's fields, and its files are read."""

import json

import pytest

from openmessaging import OMSRuntimeException
from openmessaging.benchmark import Latency, read_result
from openmessaging.benchmark.results.result_file import to_document, write_result
from tests.benchmark import made


def shape(value):
    if isinstance(value, dict | list):
        return type(value), {type(each) for each in (value.values() if isinstance(value, dict) else value)}
    return type(value)


def test_a_result_has_the_62_names_with_their_types_and_one_more(tmp_path) -> None:
    java = json.loads(made.java_file(tmp_path / "java.json").read_text())
    ours = json.loads(write_result(made.result(), tmp_path, "simple").read_text())
    del ours["oms"]
    assert {name: shape(value) for name, value in ours.items()} == {name: shape(value) for name, value in java.items()}


def test_the_delay_is_in_microseconds_and_the_others_in_milliseconds() -> None:
    result = made.result()
    result.latency |= {"service": Latency(p99=1.5), "delay": Latency(p99=0.25), "end_to_end": Latency(p99=2.5)}
    result.quantiles["delay"] = {2.6e-6: 0.007, 100.0: 0.25}
    document = to_document(result)
    names = ("Publish", "PublishDelay", "EndToEnd")
    assert [document[f"aggregated{name}Latency99pct"] for name in names] == [1.5, 250, 2.5]
    assert document["aggregatedPublishDelayLatencyQuantiles"] == {"2.6E-6": 7, "100.0": 250}
    assert document["publishDelayLatency50pct"] == [1000 * each for each in document["publishLatency50pct"]]


@pytest.mark.parametrize("kind", made.RATES)
@pytest.mark.parametrize("changed", [{}, {"periods": 0, "latency": {}, "quantiles": {}, "problems": ["no server"]}])
def test_a_result_is_read_as_it_was_written(tmp_path, kind, changed) -> None:
    result = made.result("kafka://h:1/ü", kind=kind, **changed)
    assert read_result(write_result(result, tmp_path, "a/b")) == result


@pytest.mark.parametrize("fields", [39, 62])
def test_files_of_the_java_benchmark_are_read(tmp_path, fields) -> None:
    result = read_result(made.java_file(tmp_path / "java.json", fields=fields))
    assert (result.problems, result.details, result.publish_rate, len(result.periods)) == ([], None, 1000, 6)
    expected = {"service": 2.0, "end_to_end": 3.0} | ({"delay": 0.07} if fields == 62 else {})
    assert {timing: latency.p99 for timing, latency in result.latency.items()} == expected


def test_a_silent_stall_of_the_java_benchmark_fails_its_run(tmp_path) -> None:
    result = read_result(made.java_file(tmp_path / "java.json", rates=[50_000.0] * 74 + [0.0] * 13))
    assert result.problems == ["stall: no send was acknowledged for 13 periods, from 740 s to 870 s"]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda text: text[:100],
        lambda text: "[]",
        lambda text: "{}",
        lambda text: text.replace('"backlog": [0,', '"backlog": ['),
        lambda text: text.replace('"backlog": [0,', '"backlog": [1e999,'),
        lambda text: text.replace("[2.0,", "[NaN,"),
        lambda text: text.replace("[2.0,", '["NaN",'),
        lambda text: text.replace("[1000.0,", "[-1000.0,"),
        lambda text: text.replace("{", '{"oms": {"format": 99},', 1),
    ],
)
def test_a_file_that_is_no_result_is_named(tmp_path, spoil) -> None:
    path = made.java_file(tmp_path / "java.json")
    path.write_text(spoil(path.read_text()))
    with pytest.raises(OMSRuntimeException, match=r"java\.json is not a result file"):
        read_result(path)
