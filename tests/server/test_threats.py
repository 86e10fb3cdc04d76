"""The threat model is kept: each threat names a test that is there."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "design" / "threat-model.md").read_text()
ROWS = [line for line in PAGE.splitlines() if line.startswith("| ") and not line.startswith(("| threat", "|---"))]


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.split("|")[1].strip()[:60])
def test_each_threat_has_its_test(row: str) -> None:
    named = re.findall(r"`([\w/.]+\.py)::(\w+)`", row)
    assert named, "no test"
    for file, function in named:
        assert f"def {function}(" in (ROOT / "tests" / file).read_text(), f"{file} has no {function}"


def test_there_are_threats_of_every_kind() -> None:
    assert len(ROWS) >= 30
    assert re.findall(r"^## (.+)", PAGE, re.MULTILINE)[:3] == ["Authentication", "Authorization", "Availability"]
