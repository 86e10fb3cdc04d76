"""Builds the package from a clean copy of these sources, installs it where there is nothing else, and uses it.

    python -m tests.installed [PYTHON ...]

Each PYTHON is a program or a version, such as `3.15`. A version is looked for on the path and in pyenv; otherwise
micromamba installs it in build/. The default is the running Python. The Pythons take turns with the four things that
people install from: a wheel, an sdist, a checkout and a git URL. Needs `build` and `hatchling` (`make setup`).
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
import zipfile
from itertools import cycle
from pathlib import Path

from openmessaging.testing.servers import OmsServer
from tests.test_docs import SAVED, Printed, assert_output, blocks, commands

ROOT = Path(__file__).parent.parent
GIT = ("git", "-c", "user.name=alice", "-c", "user.email=alice@example.org", "-c", "commit.gpgsign=false")
SIMULATION_TOOLS = {"__init__.py", "clock.py", "disk.py", "seeds.py"}


def run(*command: str | Path, cwd: Path) -> str:
    """What a program prints; what it has said when it fails is in the error."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("OMS_", "PYTHON", "COVERAGE_"))}
    done = subprocess.run(command, cwd=cwd, env=kept, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, f"{' '.join(map(str, command))}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def built(directory: Path) -> dict[str, str]:
    """Arguments for `pip install`, by kind, made of the files that git tracks or would add."""
    sources = directory / "sources"
    listed = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
    for name in filter(None, listed.split("\0")):
        if (ROOT / name).is_file():
            (sources / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, sources / name)
    for step in (["init"], ["add", "."], ["commit", "--message", "sources"]):
        run(*GIT, *step, cwd=sources)
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", directory / "dist", cwd=sources)
    wheel, sdist = (next((directory / "dist").glob(pattern)) for pattern in ("*.whl", "*.tar.gz"))
    check_contents(wheel)
    return {
        "a wheel": str(wheel),
        "an sdist": str(sdist),
        "a checkout": str(sources),
        "a git URL": f"openmessaging @ git+file://localhost{sources}",
    }


def check_contents(wheel: Path) -> None:
    """The wheel has the simulator's tools but none of its scenarios, and a package page whose links work."""
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
        page = archive.read(next(name for name in names if name.endswith("/METADATA"))).decode()
    beside = [name for name in names if not name.startswith(("openmessaging/", "openmessaging-"))]
    assert beside == ["pyspark_openmessaging.py"], beside  # Spark looks for formats in modules with such names
    simulation = {name.split("/", 2)[2] for name in names if name.startswith("openmessaging/simulation/")}
    assert simulation == SIMULATION_TOOLS, f"scenarios belong into tests/simulation: {simulation ^ SIMULATION_TOOLS}"
    assert "# OpenMessaging for Python" in page
    assert re.findall(r"\]\((?!https?:|#)[^)]*\)", page) == [], "relative links lead nowhere on the package page"


def interpreter(wanted: str) -> str:
    """The program of a Python that was asked for."""
    if not re.fullmatch(r"3\.\d+", wanted):
        return wanted
    there = [shutil.which(f"python{wanted}"), *Path.home().glob(f".pyenv/versions/{wanted}.*/bin/python")]
    for program in filter(None, there):
        if subprocess.run([program, "-c", ""], capture_output=True, check=False).returncode == 0:
            return str(program)
    made = ROOT / "build" / "python" / wanted
    if not made.exists():
        if shutil.which("micromamba") is None:
            sys.exit(f"Python {wanted} is missing. Install it, or micromamba, which fetches it from conda-forge")
        run("micromamba", "create", "--yes", "-p", made, "-c", "conda-forge", f"python={wanted}", cwd=ROOT)
    return str(made / "bin" / "python")


def try_out(python: str, package: str, directory: Path) -> None:
    """Install the package alone and run the README's programs and the demo; then add the extra, and run a server."""
    run(python, "-m", "venv", directory / "venv", cwd=directory)
    programs = directory / "venv" / "bin"
    constraints = ("--constraint", ROOT / "requirements" / "dev.lock")
    run(programs / "pip", "install", "--quiet", *constraints, package, cwd=directory)
    where = run(programs / "python", "-c", "import openmessaging; print(openmessaging.__file__)", cwd=directory)
    assert where.startswith(str(directory)), where
    run_readme(programs, directory)
    run(programs / "oms", "demo", cwd=directory)
    run(programs / "pip", "install", "--quiet", *constraints, "openmessaging[server]", cwd=directory)
    serve(programs, directory)


def run_readme(programs: Path, directory: Path) -> None:
    """Run the README's programs and commands in their order, as `tests/test_docs.py` does from the sources."""
    printed = []
    for line, language, text in blocks(ROOT / "README.md"):
        if language == "python" and (saved := SAVED.match(text)):
            (directory / saved[1]).write_text(text)
        elif language == "python":
            printed.append(run(programs / "python", "-c", text, cwd=directory))
        elif language == "console":
            for command, expected in commands(text):
                name, *arguments = shlex.split(command, comments=True)
                output = run(programs / name, *arguments, cwd=directory)
                assert_output(expected, Printed(output, ""), f"README.md:{line}")
    assert "alice two pizzas\n" in printed, printed


def serve(programs: Path, directory: Path) -> None:
    """Serve the README's store, send to it, and look at the dashboard."""
    arguments = "--store", str(directory / "orders")
    server = OmsServer(directory / "server", http=True, arguments=arguments, environment={"PYTHONPATH": ""})
    server.command = [str(programs / "oms")]
    with server:
        process = server.process
        run(programs / "oms", "send", "orders", "one salad", "--url", server.url, cwd=directory)
        wanted = urllib.request.Request(server.http_url, headers={"accept": "text/html"})
        with urllib.request.urlopen(wanted) as page:
            text = page.read().decode()
            assert page.url == f"{server.http_url}/ui/", page.url
        script = re.search(r'src="\./(assets/[^"]+\.js)"', text)
        assert script is not None, text
        with urllib.request.urlopen(f"{server.http_url}/ui/{script[1]}") as answer:
            assert answer.status == 200
    assert process.returncode == 0


def main() -> None:
    """Try the Pythons named on the command line."""
    with tempfile.TemporaryDirectory() as made:
        directory = Path(made).resolve()
        packages = cycle(built(directory).items())
        for number, wanted in enumerate(sys.argv[1:] or [sys.executable]):
            began = time.monotonic()
            (directory / str(number)).mkdir()
            python = interpreter(wanted)
            kind, package = next(packages)
            try_out(python, package, directory / str(number))
            version = run(python, "-V", cwd=directory).strip()
            print(
                f"installed from {kind}, it works on {version}, tried in {time.monotonic() - began:.0f} s", flush=True
            )


if __name__ == "__main__":
    main()
