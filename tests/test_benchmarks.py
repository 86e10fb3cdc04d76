"""`python -m benchmarks`, and the pages that it writes."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks import __main__ as command
from benchmarks import page
from benchmarks.common import Table
from benchmarks.sections import HEADLINE, SECTIONS, Runs, Section

ROOT = Path(__file__).parent.parent
RESULTS = (ROOT / "benchmarks" / "results.md").read_text()
README = (ROOT / "README.md").read_text()
FIGURE = re.compile(r"\d[\d,]*(?:\.\d+)?")


def figures_of_headline(readme: str) -> list[str]:
    rows = [line.split("|")[2:] for line in page.HEADLINE.search(readme)[0].splitlines() if line.startswith("|")]
    return [figure for row in rows[2:] for cell in row for figure in FIGURE.findall(cell)]


def test_a_section_that_is_kept_names_its_machine_if_that_was_another() -> None:
    first = page.updated("", {"Jobs": "old jobs", "Proofs": "old proofs"}, "small")
    assert page.bodies(page.updated(first, {"Jobs": "new"}, "small"))["Proofs"] == "old proofs"
    moved = page.bodies(page.updated(page.updated(first, {"Jobs": "new"}, "large"), {"Jobs": "newer"}, "huge"))
    assert (moved["Jobs"], moved["Proofs"]) == ("newer", "old proofs\n\nMeasured on another machine: small.")


def test_numbers_have_three_digits_or_their_whole_part() -> None:
    table = Table("Caption.", "abcde", [("x", 3, 0.123, 12.34, 12345.6)])
    assert str(table).splitlines()[-1] == "| x | 3 | 0.12 | 12.3 | 12,346 |"


@pytest.mark.slow
def test_failures_are_written_down_and_later_sections_are_measured(tmp_path: Path) -> None:
    results, readme = tmp_path / "results.md", tmp_path / "README.md"
    results.write_text(page.updated("", {"Proofs": "kept"}, page.this_machine()))
    readme.write_text(README)
    baseline = "--on benchmarks.baselines:SqliteTable"
    sections = [
        Section("no_such_program", "Jobs"),
        Section("no_system", "Filters", runs=[Runs("delivery", "--on nothing", 1)]),
        Section(
            "no_consumer",
            "Routes",
            runs=[Runs("produce-consume-1kb", f"--on null {baseline}", 1, pairs=[("null", "SqliteTable")])],
        ),
        Section(HEADLINE, "Six systems", runs=[Runs("one-sender", f"--on embedded {baseline}", 1)]),
    ]
    failures = command.measure(sections, results, readme, tmp_path / "raw", quick=True)
    assert failures == ["no_such_program", "no_system", "no_consumer"]
    written = page.bodies(results.read_text())
    assert all("failed" in written[title] for title in ("Jobs", "Filters", "Routes"))
    assert written["Proofs"] == "kept"
    figures = figures_of_headline(readme.read_text())
    assert len(figures) == 2
    assert set(figures) <= set(FIGURE.findall(written["Six systems"]))
    assert str(tmp_path) not in results.read_text()


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(section.name, marks=pytest.mark.slow if section.name == "filtering" else pytest.mark.soak)
        for section in SECTIONS
        if not section.runs or section.name == "disk"
    ],
)
def test_a_section_runs_quickly(name: str, tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "benchmarks", name, "--quick", tmp_path], cwd=ROOT, check=True)
    [title] = [section.title for section in SECTIONS if section.name == name]
    assert "|---|" in page.bodies((tmp_path / "bench" / "results.md").read_text())[title]
    assert (ROOT / "benchmarks" / "results.md").read_text() == RESULTS
