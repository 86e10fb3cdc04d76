"""Create or update .venv, with the locked dependencies and this package in editable form.

It needs only Python 3.14 or newer with its venv module, and no C compiler.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import shlex
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
LOCK = ROOT / "requirements" / "dev.lock"
OLDEST_PYTHON = (3, 14)
NEEDS_A_COMPILER = "python-qpid-proton=="
"""The client of AMQP 1.0, which `scripts/install.sh proton` builds. Without it, that driver's tests are skipped."""


class Environment:
    """A virtual environment in the checkout, which may not exist yet."""

    def __init__(self, name: str) -> None:
        self.folder = ROOT / name
        self.python = self.folder / ("Scripts/python.exe" if os.name == "nt" else "bin/python")
        self._stamp = self.folder / ".stamp"

    def is_current(self) -> bool:
        """Whether it was installed from today's requirements."""
        return self.python.exists() and self._stamp.exists() and self._stamp.read_text() == _fingerprint()

    def mark_current(self) -> None:
        """Record that an installation has succeeded."""
        self._stamp.write_text(_fingerprint())

    def create(self) -> None:
        """Create it, with pip. One that exists is kept, since it may be the one that runs this program."""
        if sys.version_info < OLDEST_PYTHON:
            sys.exit(f"setup: {sys.executable} is older than 3.14. Use a newer one, as in: make test PYTHON=python3.14")

        if self.python.exists() and _succeeds(self.python, "-c", "import pip", quiet=True):
            return

        _require_ensurepip()
        _say(f"creating {self.folder.relative_to(ROOT)} with Python {sys.version.split()[0]}")
        _run(sys.executable, "-m", "venv", self.folder)

    def install_with_pip(self, *arguments: str | Path) -> None:
        """Install packages. Their modules are compiled on first use, as most are never imported."""
        _run(self.python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", *arguments)

    def install_with_uv(self, *arguments: str | Path) -> None:
        """Install packages several times faster, or with pip if uv fails."""
        if _succeeds(self.python, "-m", "uv", "pip", "install", "--quiet", "--python", self.python, *arguments):
            return

        # uv does not read pip's settings, which may name the only index or certificates that work here.
        _say("uv has failed; trying pip, which takes a few minutes")
        self.install_with_pip(*arguments)


def for_development() -> Environment:
    """Return .venv, after installing everything that is locked unless that has been done."""
    environment = Environment(".venv")
    if environment.is_current():
        return environment

    environment.create()

    _say("installing the dependencies of requirements/dev.lock")
    wanted = [line for line in LOCK.read_text().splitlines() if not line.startswith(NEEDS_A_COMPILER)]
    requirements = environment.folder / "requirements.txt"
    requirements.write_text("\n".join(wanted))
    environment.install_with_pip("--constraint", LOCK, "uv")
    environment.install_with_uv("--no-deps", "--requirement", requirements)

    _say("installing the package")
    environment.install_with_uv("--no-deps", "--no-build-isolation", "--editable", ROOT)

    environment.mark_current()
    return environment


def for_demo() -> Environment:
    """Return build/demo, which has only what the package itself requires."""
    environment = Environment("build/demo")
    if environment.is_current():
        return environment

    environment.create()

    _say("installing the package")
    environment.install_with_pip("--constraint", LOCK, "--editable", ROOT)

    environment.mark_current()
    return environment


def _fingerprint() -> str:
    requirements = LOCK.read_bytes() + (ROOT / "pyproject.toml").read_bytes()
    return hashlib.sha256(requirements).hexdigest()


def _require_ensurepip() -> None:
    """Debian and Ubuntu ship this module, which virtual environments need, in a package of its own."""
    if find_spec("ensurepip") is not None:
        return

    package = f"python3.{sys.version_info.minor}-venv"
    can_install = shutil.which("apt-get") is not None and os.geteuid() == 0
    if not can_install:
        sys.exit(f"setup: this Python cannot create virtual environments. Run: sudo apt-get install {package}")

    _say(f"installing {package}, which this Python needs to create virtual environments")
    _run("apt-get", "update", "-qq")
    _run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "-qq", package, "ca-certificates")


def _succeeds(*command: str | Path, quiet: bool = False) -> bool:
    return subprocess.run(command, cwd=ROOT, capture_output=quiet, check=False).returncode == 0  # noqa: S603


def _run(*command: str | Path) -> None:
    if not _succeeds(*command):
        sys.exit(f"setup: {shlex.join(map(str, command))} has failed. Correct the error above, and try again")


def _say(text: str) -> None:
    print(f"setup: {text}", flush=True)


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--demo", action="store_true", help="create build/demo instead, without the tools for tests")
    if parser.parse_args().demo:
        for_demo()
    else:
        for_development()


if __name__ == "__main__":
    main()
