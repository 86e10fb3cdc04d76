"""The Go and C++ programs of a release work with today's clients, and its clients with today's server."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from openmessaging.testing.servers import OmsServer
from tests.clients.programs import BUILT, ROOT
from tests.released import THIRD, released, run, since

pytestmark = [pytest.mark.timeout(1200), pytest.mark.parametrize("commit", since(THIRD, costly=True))]
PRINTED = {
    "first": "alice ordered 2 pizzas\n",
    "tour": "4 partitions\nduplicate: true\nbilled soup\nreviewed soup\ndelivered flour\ndelivered salt\n"
    "hello, Ada\nnot found: true\n",
}
COMPILER = (os.environ.get("CXX", "c++"), "-std=c++23", "-O0", f"-I{ROOT / 'clients' / 'cpp' / 'include'}")
CHECKED_LIBRARY = (
    BUILT / "cpp" / "check" / "libopenmessaging.a",
    *("-fsanitize=address,undefined", "-pthread", "-lssl", "-lcrypto", "-lzstd", "-llz4", "-lisal"),
)
"""What links a program with today's client, as `make clients` has built that."""


def call(*command: str | Path, directory: Path | None = None) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def assert_passes_its_kit(commit: str, adapter: Path) -> None:
    """Run the conformance cases of a release through an adapter, on today's server."""
    with OmsServer() as server:
        report = server.folder / "report.json"
        arguments = "conformance", server.url, "--adapter", str(adapter), "--json", str(report)
        run(released(commit), "-m", "openmessaging.cli", *arguments, timeout=600)
        outcomes = json.loads(report.read_text())["reports"][0]["outcomes"]
    assert sum(each["status"] == "pass" for each in outcomes) > 0.8 * len(outcomes)
    assert [each for each in outcomes if each.get("retried")] == []


def test_go_programs_work_with_todays_client(commit: str, tmp_path: Path) -> None:
    then, module = released(commit) / "clients" / "go", tmp_path / "go"
    shutil.copytree(ROOT / "clients" / "go", module, ignore=shutil.ignore_patterns("*_test.go", "cmd", "examples"))
    for folder in ("cmd", "examples"):
        shutil.copytree(then / folder, module / folder)
    call("go", "build", "-o", f"{tmp_path}/", "./cmd/...", "./examples/...", directory=module)
    with OmsServer() as server:
        for work in ("produce", "consume"):
            call(tmp_path / "measure", server.url, "orders", work, "1000", "100")
    assert_passes_its_kit(commit, tmp_path / "adapter")


def test_the_go_client_works_with_todays_server(commit: str, tmp_path: Path) -> None:
    sources = released(commit) / "clients" / "go"
    call("go", "build", "-buildvcs=false", "-o", tmp_path / "adapter", "./cmd/adapter", directory=sources)
    assert_passes_its_kit(commit, tmp_path / "adapter")


def test_cpp_programs_work_with_todays_client(commit: str, tmp_path: Path) -> None:
    for source in sorted((released(commit) / "clients" / "cpp" / "examples").glob("*.cpp")):
        call(*COMPILER, "-c", source, "-o", tmp_path / "program.o")
        call(*COMPILER, tmp_path / "program.o", *CHECKED_LIBRARY, "-o", tmp_path / source.stem)
    with OmsServer() as server:
        assert call(tmp_path / "tour", server.url) == PRINTED["tour"]
    with OmsServer() as server:
        assert call(tmp_path / "first", server.url) == PRINTED["first"]
        for work in ("produce", "consume"):
            call(tmp_path / "measure", server.url, "measured", work, "1000", "100")


@pytest.mark.soak
def test_the_cpp_client_works_with_todays_server(commit: str) -> None:
    sources, tree = released(commit) / "clients" / "cpp", BUILT / "cpp" / f"released-{commit}"
    options = "-DOPENMESSAGING_PROGRAMS=ON", "-DCMAKE_BUILD_TYPE=Debug", "-DCMAKE_CXX_FLAGS_DEBUG=-O0"
    call("cmake", "-S", sources, "-B", tree, "-G", "Ninja", *options)
    call("ninja", "-C", tree, f"-j{os.cpu_count()}", "adapter")
    assert_passes_its_kit(commit, tree / "adapter")
