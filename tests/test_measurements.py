"""Tests of the benchmark runner (`python -m measurements`) and of the result pages that it generates."""

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from measurements import __main__ as command
from measurements import chart, page
from measurements.common import Table
from measurements.sections import PROGRAMS, Runs, Section
from tests.benchmark import made

ROOT = Path(__file__).parent.parent
RESULTS = (ROOT / "measurements" / "results.md").read_text("utf-8")
ONE, OTHER = (each.title for each in PROGRAMS[:2])
SENDER, BOTH = "one sender, 1 KiB", "produce and consume batches, 1 KiB"
BY_HAND = [
    "app",
    "backlog",
    "bad_jobs",
    "captured",
    "connections",
    "delays",
    "filtering",
    "http_front",
    "languages",
    "ledger",
    "neighbour",
    "pipelines",
    "proofs",
    "retries",
    "routing",
    "rpc",
    "startup",
    "syncs",
    "transactions",
]
"""The programs outside the results that are quick at a small scale."""


def test_a_section_that_is_kept_names_its_machine_if_that_was_another() -> None:
    first = page.updated("", {ONE: "old jobs", OTHER: "old proofs"}, "small")
    assert page.bodies(page.updated(first, {ONE: "new"}, "small"))[OTHER] == "old proofs"
    moved = page.bodies(page.updated(page.updated(first, {ONE: "new"}, "large"), {ONE: "newer"}, "huge"))
    assert (moved[ONE], moved[OTHER]) == ("newer", "old proofs\n\nMeasured on another machine: small.")


def test_numbers_have_three_digits_or_their_whole_part() -> None:
    table = Table("Caption.", "abcde", [("x", 3, 0.123, 12.34, 12345.6)])
    assert str(table).splitlines()[-1] == "| x | 3 | 0.12 | 12.3 | 12,346 |"


@pytest.fixture
def output(tmp_path: Path) -> command.Output:
    places = command.Output(tmp_path / "results.md", tmp_path / "chart.svg", tmp_path)
    places.results.write_text(page.updated("", {OTHER: "kept"}, page.this_machine()))
    return places


def runs(system: str, workload: str, slower=(1, 1, 1.25), **changed) -> list:
    return [
        made.result(system, workload, slower=each, **{"kind": "flat out", "periods": 10, **changed}) for each in slower
    ]


def store(output: command.Output, synced: list) -> None:
    made.written(output.raw / "synced", synced)
    made.written(output.raw / "clients", [*runs("nats", BOTH), *runs("nats+api", BOTH, (2, 2, 2))])
    made.written(output.raw / "unsynced", runs("kafka", SENDER, (0.5, 0.5, 0.5), durability=made.LATER))


def test_stored_results_are_written_with_marks_and_without_medians_of_noise(output) -> None:
    flagged = runs("oms", SENDER)
    flagged[2].warnings = ["other programs used 12% of the CPU: stop them"]
    store(output, [*runs("embedded", SENDER), *flagged, *runs("kafka", SENDER, (1, 2, 5)), *runs("nats", SENDER, [1])])
    assert command.write_systems(output, quick=False)

    results = output.results.read_text("utf-8")
    cells = "50,000<br>40,000-50,000 | 50,000†<br>40,000-50,000 | 10,000-50,000 | 100,000<br>100,000-100,000"
    assert f"| {SENDER} | {cells} | not run | 50,000† | not run |" in results.replace("\N{EN DASH}", "-")
    assert f"† oms, {SENDER}: other programs used 12% of the CPU (1 of 3 runs)." in results
    assert f"† nats, {SENDER}: failed or missing (2 of 3 runs)." in results
    for words in ("| 0.50 |", "kept", "2026-01-02", "A CPU"):
        assert words in results


@pytest.mark.parametrize("changed", [{"periods": 9}, {"kind": "backlog", "periods": 14}])
def test_a_run_or_drain_of_less_than_ten_seconds_is_not_published(output, changed) -> None:
    store(output, runs("embedded", "64 senders, 100 B", **changed))
    assert not command.write_systems(output, quick=False)
    assert "| 64 senders, 100 B | **failed** |" in output.results.read_text("utf-8")
    assert "a published run needs 10 s" in output.results.read_text("utf-8")


def test_without_stored_results_the_page_stays(output) -> None:
    before = output.results.read_text("utf-8")
    assert not command.write_systems(output, quick=False)
    assert output.results.read_text("utf-8") == before


def with_cell(row: str, column: int, text: str) -> str:
    """Return the results page with one cell replaced, in the first row that has the given label."""
    line = next(line for line in RESULTS.splitlines() if line.startswith(f"| {row} |"))
    cells = line.split(" | ")
    cells[column] = text
    return RESULTS.replace(line, " | ".join(cells))


def test_the_chart_shows_the_figures_of_the_results(output) -> None:
    output.results.write_text(with_cell(SENDER, 5, "987,654<br>900,000\N{EN DASH}999,999"))
    assert command.draw_chart(output)

    shapes = list(ElementTree.parse(output.chart).getroot())
    place = [shape.text for shape in shapes].index("987,654")
    label, bar = shapes[place - 2 : place]
    assert label.text == "Redis"
    assert bar.get("width") == str(chart.LONGEST_BAR)


@pytest.mark.parametrize("text", ["2,101†<br>1,737", "1,000\N{EN DASH}5,000", "**failed**", "not run"])
def test_the_chart_refuses_a_figure_that_is_not_clean(output, text, capsys) -> None:
    output.results.write_text(with_cell(SENDER, 5, text))
    assert not command.draw_chart(output)
    assert "no clean figure for Redis" in capsys.readouterr().err
    assert not output.chart.exists()


def test_the_chart_refuses_figures_of_another_machine() -> None:
    with pytest.raises(chart.NotCleanError, match="another machine"):
        chart.draw(page.updated(RESULTS, {}, "a larger one"))


def test_the_failure_of_a_program_is_written_down(output) -> None:
    assert not command.measure_program(Section("no_such_program", ONE), output, quick=True)
    written = page.bodies(output.results.read_text("utf-8"))
    assert "failed" in written[ONE]
    assert written[OTHER] == "kept"


def test_failed_reruns_keep_the_earlier_results(output) -> None:
    store(output, runs("oms", SENDER))
    for _ in range(2):
        assert not command.measure_runs(Runs("synced", "one-sender", "--no-such-option"), output, quick=True)
    assert len(list((output.raw / "synced.previous").glob("*.json"))) == 3


@pytest.mark.slow
def test_a_command_stores_its_results(output) -> None:
    baselines = "--on measurements.baselines:SqliteTable --on measurements.baselines:WriteAndSync"
    assert command.measure_runs(Runs("disk", "one-sender", baselines), output, quick=True)
    assert len(list((output.raw / "disk").glob("*.json"))) == 2


@pytest.mark.soak
@pytest.mark.parametrize("section", PROGRAMS, ids=lambda each: each.name)
def test_a_section_runs_quickly(section: Section, tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "measurements", section.name, "--quick", tmp_path], cwd=ROOT, check=True)
    assert "|---|" in page.bodies((tmp_path / "bench" / "results.md").read_text("utf-8"))[section.title]
    assert (ROOT / "measurements" / "results.md").read_text("utf-8") == RESULTS


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.slow if name == "filtering" else pytest.mark.soak) for name in BY_HAND],
)
def test_a_program_runs_quickly(name: str) -> None:
    program = [sys.executable, "-m", f"measurements.{name}", "--scale", str(command.QUICK_SCALE)]
    assert "|---|" in subprocess.check_output(program, cwd=ROOT, text=True)
