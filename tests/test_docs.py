"""Every block of the documentation runs as pasted. `tests/rules/` checks its links and names.

Of README.md and docs/, page by page, in an empty directory, in the order of the page. A page of the order
system continues with the files of the pages before it, and those of examples/orders/ that are not programs.

- a `python` block is run as a script; a `text` block right after it is its whole output. A block whose first line is
  `# name.py` is saved under that name instead, for a command or a block further down the page to run;
- in a `console` block, lines after `$ ` are commands (continued by lines after `> `), the others their output;
- in output, `...` stands for anything, and runs of white space count as one; standard error is shown whole or
  not at all;
- `sh` blocks are for the reader's own machine (`make`, `pip install`);
- the pages of the clients in Go and C++ are run by `tests/clients/test_pages.py`, and those for Java and TypeScript
  by `tests/languages/test_generated_clients.py`.
"""

import doctest
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest

from openmessaging.testing.servers import SETUPS, Server
from tests.connectors.databases.servers import Postgres
from tests.platforms import (
    WINDOWS,
)

ROOT = Path(__file__).parent.parent
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
SERIES = Path("docs/tutorial/orders")
PROSE = [*PAGES, ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", ROOT / "SECURITY.md"]
BLOCK = re.compile(r"^( *)```(\S*)[^\n]*\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
SAVED = re.compile(r"# (\w+\.(?:py|yaml))\n")
WITH_SYSTEM = {"amqp": "artemis", "mqtt": "mosquitto", "real-servers": "nats", "emulate-transactions": "nats"}
WITH_SYSTEM |= {name: name for name in ("nats", "postgresql", "rabbitmq", "redis")}
WITH_SYSTEM |= {"database-to-report": "postgres", "send-on-commit": "postgresql", "django-database": "postgresql"}
WITH_SYSTEM |= {"sqs": "sqs-moto"}
"""The guides whose programs start a real system, and which."""
TASK_GUIDES = [
    "background-jobs",
    "task-options",
    "task-arguments",
    "job-results",
    "organise-tasks",
    "delay-jobs",
    "job-priorities",
    "unique-jobs",
    "limit-jobs",
    "retry-jobs",
    "job-timeouts",
    "cancel-jobs",
    "list-jobs",
    "django",
    "fastapi",
]
"""The guides that also run on PostgreSQL, with its URL in place of `./store`."""


def page_id(page: Path) -> str:
    return str(page.relative_to(ROOT))


def blocks(page: Path) -> list[tuple[int, str, str]]:
    """Line, language and text of each block."""
    text = page.read_text("utf-8")
    found = []
    for match in BLOCK.finditer(text):
        indent, language, body = match.groups()
        line = text.count("\n", 0, match.start()) + 1
        found.append((line, language, re.sub(f"^{indent}", "", body, flags=re.MULTILINE)))
    return found


def environment(home: Path) -> dict[str, str]:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    python_path = os.pathsep.join([str(ROOT), *filter(None, [os.environ.get("PYTHONPATH")])])
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("OMS_", "XDG_", "COVERAGE_"))}
    return kept | {
        "PATH": path,
        "PYTHONPATH": python_path,
        "HOME": str(home),
        "COLUMNS": "100",
        "NO_COLOR": "1",
        "PYTHONSAFEPATH": "",
    }


class Printed(NamedTuple):
    """A program's output."""

    out: str
    err: str


def run(command: list[str], directory: Path, where: str) -> Printed:
    """Run a program, which has to end with 0."""
    done = subprocess.run(
        command,
        cwd=directory,
        env=environment(directory),
        capture_output=True,
        text=True,
        timeout=240,  # only for a hang: some programs take most of a minute on a busy machine
        stdin=subprocess.DEVNULL,
    )
    assert done.returncode == 0, f"{where}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return Printed(done.stdout, done.stderr)


def typed(line: str) -> list[str]:
    """The command for a line of a shell. Windows has no bash, so only lines such as the README's work there."""
    if not WINDOWS:
        return ["bash", "-c", line]
    name, *arguments = shlex.split(line, comments=True)
    return [sys.executable if name == "python" else str(Path(sysconfig.get_path("scripts"), name)), *arguments]


def assert_output(expected: str, printed: Printed, where: str) -> None:
    options = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    same = any(
        doctest.OutputChecker().check_output(expected.strip() + "\n", text.strip() + "\n", options)
        for text in (printed.out, "".join(printed))
    )
    assert same, f"{where}: the page says\n{expected}\nbut the output is\n{''.join(printed)}"


def commands(text: str) -> list[tuple[str, str]]:
    """Command and expected output, one after the other."""
    found: list[list[str]] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            found.append([line[2:], ""])
        elif line.startswith("> ") and not found[-1][1]:
            found[-1][0] += "\n" + line[2:]
        else:
            found[-1][1] += line + "\n"
    return [(command, output) for command, output in found]


def programs(page: Path) -> dict[str, str]:
    """The blocks of a page that are saved as files, by name."""
    found = ((SAVED.match(text), text) for _, language, text in blocks(page) if language == "python")
    return {saved[1]: text for saved, text in found if saved}


def bring_earlier_files(root: Path, page: Path, directory: Path) -> None:
    for before in sorted((root / SERIES).glob("*.md")):
        if before < page:
            for name, text in programs(before).items():
                (directory / name).write_text(text)
    for path in (root / "examples" / "orders").iterdir():
        if path.is_file() and path.suffix != ".py":
            shutil.copy(path, directory)


def run_blocks(root: Path, page: Path, directory: Path) -> None:
    """Run a page of the sources at `root` with today's package, in an empty directory."""
    if page.parent == root / SERIES:
        bring_earlier_files(root, page, directory)
    printed = Printed("", "")
    before = ""
    for line, language, text in blocks(page):
        where = f"{page.relative_to(root)}:{line}"
        if language in ("python", "yaml") and (saved := SAVED.match(text)):
            (directory / saved[1]).write_text(text)
        elif language == "python":
            printed = run([sys.executable, "-c", text], directory, where)
        elif language == "console":
            for command, expected in commands(text):
                assert_output(expected, run(typed(command), directory, f"{where}: {command}"), where)
        elif language == "text" and before == "python":
            assert_output(text, printed, where)
        before = language


def runs(page: Path) -> bool:
    """Whether a page has a block that is run."""
    return any(kind == "console" or (kind == "python" and not SAVED.match(text)) for _, kind, text in blocks(page))


def tier(page: Path) -> list[pytest.MarkDecorator]:
    if page.parent.name == "how-to" and page.stem in WITH_SYSTEM:
        return [pytest.mark.system(WITH_SYSTEM[page.stem])]
    if page.stem == "django-tasks" and find_spec("django.tasks") is None:
        return [pytest.mark.slow, pytest.mark.skip("needs Django 6")]
    return [] if page.name == "README.md" else [pytest.mark.slow]


@pytest.mark.parametrize("page", [pytest.param(page, marks=tier(page)) for page in PAGES if runs(page)], ids=page_id)
def test_blocks_run_as_pasted(page: Path, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    system = request.node.get_closest_marker("system")
    if system and system.args[0] == "postgres":
        with Postgres() as server, mock.patch.dict(os.environ, SHOP=server.url):
            run_blocks(ROOT, page, tmp_path)
        return
    if system:
        SETUPS[system.args[0]].require()
    run_blocks(ROOT, page, tmp_path)


@pytest.mark.parametrize("guide", TASK_GUIDES)
def test_the_tasks_guide_runs_on_postgresql(guide: str, postgresql_server: Server, tmp_path: Path) -> None:
    url = f"{postgresql_server.url}?schema=guide_{guide.replace('-', '_')}"
    page, directory = tmp_path / f"{guide}.md", tmp_path / "project"
    text = (ROOT / "docs/how-to" / page.name).read_text()
    assert "./store" in text
    page.write_text(re.sub(r'"?\./store"?', f'"{url}"', text))
    directory.mkdir()
    run_blocks(tmp_path, page, directory)
    assert not (directory / "store").exists()
