"""The page of each client is true: its commands install the last commit, and its first program runs."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from openmessaging.testing.servers import OmsServer
from tests.clients.programs import CLIENTS, ROOT

BLOCK = re.compile(r'^```(\w+)(?: title="([^"]+)")?\n(.*?)^```$', re.MULTILINE | re.DOTALL)
SUFFIXES = {"go": {".go"}, "cpp": {".cpp", ".hpp"}}


def blocks(language: str) -> list[tuple[str, str, str]]:
    """Language, file name and text of each block."""
    return BLOCK.findall((ROOT / "docs" / "how-to" / f"{language}.md").read_text())


def lines(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip()]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("language", ["go", pytest.param("cpp", marks=pytest.mark.soak)])
def test_the_first_program_runs_outside_the_checkout(language: str, tmp_path: Path) -> None:
    found = blocks(language)
    end = [kind for kind, _, _ in found].index("text")
    for _, name, text in found[:end]:
        if name:
            (tmp_path / name).write_text(text)
    script = "".join(text for kind, _, text in found[:end] if kind == "sh")
    with OmsServer() as server:
        environment = os.environ | {"REPOSITORY": ROOT.as_uri(), "URL": f"oms://127.0.0.1:{server.port}"}
        done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith(found[end][2])


@pytest.mark.parametrize("language", CLIENTS)
def test_other_blocks_are_from_programs_that_are_tested(language: str) -> None:
    files = [path for path in (ROOT / "clients" / language).rglob("*") if path.suffix in SUFFIXES[language]]
    sources = ["\n".join(lines(path.read_text())) for path in files]
    snippets = ["\n".join(lines(text)) for kind, name, text in blocks(language) if kind == language and not name]
    assert snippets
    assert [each for each in snippets if each.count("{") != each.count("}")] == [], "an excerpt is cut short"
    assert [each for each in snippets if not any(each in source for source in sources)] == []
