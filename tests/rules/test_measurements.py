"""What the README and the pages of the benchmarks name exists."""

import re

from measurements import chart, sections
from measurements.common import MIN_SECONDS
from openmessaging.benchmark import read_workloads
from tests.rules.test_docs_names import mistake
from tests.test_measurements import RESULTS, ROOT

PROGRAMS = [section.name for section in sections.PROGRAMS]


def test_the_chart_of_the_readme_is_drawn_from_the_results() -> None:
    assert (ROOT / "docs/images/performance.svg").read_text("utf-8") == chart.draw(RESULTS)


def test_every_program_is_a_section_or_is_listed_as_run_by_hand() -> None:
    files = [path for path in (ROOT / "measurements").rglob("*.py") if "\ndef measure(scale" in path.read_text()]
    by_hand = re.findall(
        r"^\| `python -m measurements\.([a-z_]+)`", (ROOT / "measurements/README.md").read_text(), re.M
    )
    assert sorted(path.parent.name if path.stem == "__main__" else path.stem for path in files) == sorted(
        PROGRAMS + by_hand
    )


def test_the_commands_of_sections_name_options_and_workloads_that_exist() -> None:
    for runs in sections.RUNS:
        assert not mistake(runs.arguments())
        assert set(runs.workloads.split()) <= set(sections.WORKLOADS)
    for name in sections.WORKLOADS:
        [workload] = read_workloads(ROOT / sections.workload_file(name))
        assert not workload.warnings
        assert workload.seconds >= MIN_SECONDS
