"""`oms bench compare` and `openmessaging.benchmark.compare`."""

import json
from functools import partial
from random import Random

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from openmessaging import OMSRuntimeException
from openmessaging.benchmark import Durability, compare
from openmessaging.cli import main
from tests.benchmark import made
from tests.benchmark.made import repeats, written
from tests.benchmark.test_inference import NOISES


def command(*arguments, code=0):
    ran = CliRunner().invoke(main, ["bench", "compare", *map(str, arguments)])
    assert ran.exit_code == code, ran.output
    return ran.output


def verdicts(comparison):
    return {change.figure: change.verdict for change in comparison.workloads[0].changes}


def test_a_slower_system_is_worse_in_what_differs() -> None:
    a, b = repeats(5, "a"), repeats(5, "b", slower=2)
    comparison = compare(a, b)
    found = verdicts(comparison)
    assert [found.pop("publish_rate"), found.pop("consume_rate")] == ["no difference shown"] * 2
    assert list(found.values()) == ["worse"] * 8
    last = comparison.workloads[0].changes[-1]
    assert 1.6 < last.interval[0] < last.ratio < last.interval[1] < 2.4
    assert (last.runs.u, last.runs.effect, last.periods) == (0, 1, None)
    assert comparison.workloads[0].cautions == []
    assert verdicts(compare(b, a))["client_cpu"] == "better"
    assert compare(a, b) == comparison


@pytest.mark.parametrize(
    ("kind", "judged", "left_out"),
    [
        ("flat out", "publish_rate", "response_p99"),
        ("search", "publish_rate", "service_p99"),
        ("backlog", "drain_rate", "delivery_p99"),
    ],
)
def test_each_kind_of_workload_has_its_figures(kind, judged, left_out) -> None:
    found = verdicts(compare(repeats(5, "a", kind=kind), repeats(6, "b", kind=kind, slower=0.5)))
    assert found[judged] == "better"
    assert left_out not in found


def test_a_steady_but_tiny_difference_is_none() -> None:
    comparison = compare([made.result("a")] * 5, [made.result("b", slower=1.005)] * 5)
    assert set(comparison.verdicts) == {"no difference shown"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("noise", "workloads"), [*((noise, 1) for noise in NOISES), pytest.param("two modes", 4, marks=pytest.mark.soak)]
)
def test_equal_systems_are_called_different_in_at_most_5_of_100_comparisons(noise, workloads) -> None:
    draw = partial(NOISES[noise], Random(1))

    def side():
        return [made.result("a", f"w{at}", noise=draw, periods=0) for at in range(workloads) for _ in range(5)]

    assert sum(set(compare(side(), side()).verdicts) != {"no difference shown"} for _ in range(200)) <= 10


def test_one_run_a_side_gives_no_claim_but_a_test_of_the_periods(tmp_path) -> None:
    low, high = [float(at) for at in range(1, 61)], [4.5, *(100.0 + at for at in range(59))]
    a = made.java_file(tmp_path / "a.json", fields=39, rates=[1000.0] * 60, p99=low)
    b = made.java_file(tmp_path / "b.json", fields=39, rates=[1000.0] * 60, p99=high)
    changes = {each["figure"]: each for each in json.loads(command(a, b, "--json"))["workloads"][0]["changes"]}
    assert {(each["verdict"], each["interval"]) for each in changes.values()} == {("too few runs", None)}
    test = changes["service_p99"]["periods"]
    assert (test["a"], test["u"], test["pairs"], f"{test['p']:.0e}") == (30.5, 56, 3600, "6e-20")
    out = command(a, b)
    for words in ("56 of 3,600", "nothing of repeatability", "4 more of A and 4 more of B", "!!! durability unknown"):
        assert words in out
    assert "too few runs to tell" in command(a, b, "--check", code=1)


def test_failed_runs_are_named_first_and_left_out(tmp_path) -> None:
    a = written(tmp_path / "a", repeats(5, "oms"))
    b = written(tmp_path / "b", [*repeats(4, "oms"), made.result(slower=100, problems=["stall: at 3 s"])])
    assert "FAILED, left out of B: simple on oms (simple-oms-" in command(a, b).splitlines()[1]
    assert compare(a, b).workloads[0].runs == (5, 4)
    assert "B has failed runs" in command(a, b, "--check", code=1)
    assert compare(a, [made.result(problems=["lost"])]).workloads[0].changes == []


def test_check_fails_only_if_b_is_worse(tmp_path) -> None:
    written(tmp_path, [*repeats(5, "oms"), *repeats(5, "redis://h:1", slower=2)])
    fast, slow = f"{tmp_path}:oms", f"{tmp_path}/*.json:redis://h:1"
    assert "worse" in command(fast, slow)
    assert "B is worse in 8 of 10 figures" in command(fast, slow, "--check", code=1)
    assert "better" in command(slow, fast, "--check")


def test_check_fails_if_b_lacks_a_workload(tmp_path) -> None:
    a = written(tmp_path / "a", [*repeats(5, "oms"), *repeats(5, "oms", "second")])
    assert "B lacks second" in command(a, written(tmp_path / "b", repeats(5, "oms", seed=1)), "--check", code=1)


def test_copies_of_a_file_are_no_repeats(tmp_path) -> None:
    comparison = compare(written(tmp_path, repeats(1, "oms") * 5), made.result(slower=2))
    assert comparison.workloads[0].runs == (1, 1)
    assert sum("is a copy of" in note for note in comparison.notes) == 4


def test_what_is_unfair_is_marked() -> None:
    b = made.result("b", durability=made.LATER, host=replace(made.HOST, cores=64))
    b.details.workload["messageSize"] = 100
    durability, workload, hosts = compare([made.result("a")], [b]).workloads[0].cautions
    assert durability.startswith("durability differs: flush ")
    assert workload == "workloads differ: messageSize is 1024 (A), 100 (B)"
    assert hosts.startswith("hosts differ: box-7 with 2 cores")
    unknown = made.result("b", durability=Durability(sync="always"))
    assert compare([made.result("a")], [unknown]).workloads[0].cautions == ["durability unknown: B"]


def test_what_is_unknown_is_equal_for_two_clients_of_one_server() -> None:
    own, api = (made.result(name, durability=Durability()) for name in ("a", "b"))
    assert compare([own], [api]).workloads[0].cautions == ["durability unknown: A, B"]
    own.details.driver["driverClass"] = "nats"
    assert compare([own], [api]).workloads[0].cautions == []
    own.details.driver["storageType"] = "Memory"
    assert compare([own], [api]).workloads[0].cautions == ["durability unknown: A, B"]


def test_repeats_that_differ_are_marked() -> None:
    runs = repeats(2, "a")
    runs[1].details.versions = {"openmessaging": "2.0"}
    assert compare(runs, runs[:1]).workloads[0].cautions == ["versions differ: openmessaging, between the repeats on A"]
    runs[1] = replace(runs[0], durability=made.LATER)
    assert compare(runs, runs[:1]).workloads[0].cautions == ["durability differs: between the repeats on A"]


def test_workloads_are_paired_by_name_and_then_by_settings() -> None:
    a = [made.result("a"), made.result("a", kind="flat out"), made.result("a", "other")]
    comparison = compare(a, [made.result("b", kind="flat out")])
    assert [each.workload for each in comparison.workloads] == ["simple (producerRate 10000000) / simple"]
    assert comparison.notes == ["only A has simple (producerRate 1000)", "only A has other"]
    with pytest.raises(OMSRuntimeException, match="no workload is on both sides"):
        compare(a, [made.result("b", "third")])


@pytest.mark.parametrize(
    ("ending", "said"),
    [
        ("", r"has results of 2 systems.*:oms \(synced later, 1 copy\)'"),
        (":kafka", "has no system kafka"),
        ("/none*.json", "there is no result in"),
        ("/notes.json", r"notes\.json is not a result file"),
    ],
)
def test_a_side_that_is_not_one_system_is_refused(tmp_path, ending, said) -> None:
    written(tmp_path, [made.result(), later := made.result(durability=made.LATER, digest="other")])
    (tmp_path / "notes.json").write_text("{}")
    with pytest.raises(OMSRuntimeException, match=said):
        compare(f"{tmp_path}{ending}", [later])


def test_driver_files_give_the_durability_that_results_of_the_java_benchmark_lack(tmp_path) -> None:
    results, files = [], []
    for name, flush in (("later", ""), ("each", "flush.messages=1")):
        results.append(made.java_file(tmp_path / f"{name}.json", fields=39))
        files.append(tmp_path / f"{name}.yaml")
        files[-1].write_text(
            "driverClass: io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver\nreplicationFactor: 3\n"
            f"topicConfig: |\n  min.insync.replicas=2\n  {flush}\n"
            "commonConfig: bootstrap.servers=127.0.0.1:1\nproducerConfig: acks=all\n"
        )
    assert "!!! durability differs: flush.messages " in command(*results, "--driver-files", *files)
    assert "durability" not in command(*results, "--driver-files", files[1], files[1])
