"""The package as people install it: its version and its extras. `installed.py` installs it."""

from __future__ import annotations

import io
import re
import runpy
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

from packaging.version import Version

from tests.installed import GIT

ROOT = Path(__file__).parent.parent
EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
VERSION = runpy.run_path(str(ROOT / "scripts" / "version.py"))["VERSION"]


def test_each_commit_has_a_version_of_its_own(tmp_path: Path) -> None:
    def git(*arguments: str, when: int = 0) -> bytes:
        environment = {"GIT_COMMITTER_DATE": f"{1_800_000_000 + when} +0200", "PATH": "/usr/bin:/bin"}
        return subprocess.run([*GIT, *arguments], cwd=tmp_path, env=environment, capture_output=True, check=True).stdout

    def version(sources: Path) -> str:
        command = [sys.executable, str(sources / "scripts" / "version.py")]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def declare(number: str) -> None:
        script = (ROOT / "scripts" / "version.py").read_text()
        (tmp_path / "scripts" / "version.py").write_text(script.replace(f'"{VERSION}"', f'"{number}"'))

    (tmp_path / "scripts").mkdir()
    declare("0.2.0.dev")
    (tmp_path / ".gitattributes").write_text((ROOT / ".gitattributes").read_text())
    assert version(tmp_path) == "0.2.0.dev0"  # neither git nor an archive
    git("init", "--quiet")
    git("add", ".")
    git("commit", "--quiet", "--message", "one")
    first = version(tmp_path)
    assert first.startswith("0.2.0.dev20270115080000+g")
    with tarfile.open(fileobj=io.BytesIO(git("archive", "HEAD"))) as archive:
        archive.extractall(tmp_path / "archive", filter="data")
    assert version(tmp_path / "archive") == first
    git("commit", "--quiet", "--allow-empty", "--message", "two", when=1)
    git("clone", "--quiet", "--depth", "1", f"file://{tmp_path}", "shallow")
    assert version(tmp_path / "shallow") == version(tmp_path)
    assert Version("0.1.0") < Version("0.2.0.dev0") < Version(first) < Version(version(tmp_path)) < Version("0.2.0")
    declare("0.2.0")
    assert version(tmp_path) == "0.2.0"


def test_the_clients_have_the_version_of_the_package() -> None:
    for name in ("go/doc.go", "cpp/src/access_point.cpp"):
        assert f'"{VERSION.replace(".dev", "-dev")}"' in (ROOT / "clients" / name).read_text(), name


def test_extras_are_named_as_shells_take_them() -> None:
    """In errors and pages, quoted: zsh takes brackets for a pattern, and Windows no single quotes."""
    for path in [*(ROOT / "openmessaging").rglob("*.py"), *ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]:
        for before, names in re.findall(r"(pip install.*?)openmessaging\[([\w,]+)\]", path.read_text()):
            assert before.count('"') == 1, f"{path}: {before}[{names}]"
            assert set(names.split(",")) <= EXTRAS.keys(), f"{path}: {names}"


def test_all_is_all_that_needs_no_compiler() -> None:
    def named(extra: str) -> set[str]:
        found = re.findall(r"openmessaging\[([\w,]+)\]", " ".join(EXTRAS[extra]))
        names = {name for group in found for name in group.split(",")}
        return names.union(*map(named, names))

    assert named("all") == EXTRAS.keys() - {"all", "amqp", "spark"}
