"""The rules of the repository that no linter knows (CONTRIBUTING.md says why each is there)."""

import ast
import importlib
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from openmessaging.errors import Code
from tests.waiting import PATIENCE

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "openmessaging"
MODULES = sorted(PACKAGE.rglob("*.py"))
LARGEST_BYTES = 1 << 20

IMPURE = {"asyncio", "time", "random", "secrets", "socket", "os", "threading", "subprocess", "signal", "select", "uuid"}
PURE = {
    "model/": IMPURE,
    "filters/": IMPURE,
    "routing/": IMPURE,
    "wire/": IMPURE,
    "broker/": IMPURE,
    "ledger/raft/": IMPURE,
    "storage/": IMPURE - {"os", "threading"},
}
"""What code that decides without I/O may not import: clock, randomness, disk and network are handed in. Storage has
locks of its own, and joins paths."""
SHELLS = {
    "broker/runner.py",  # the lock around the engine
    "broker/committer.py",  # the thread that syncs
    "broker/maintenance/maintenance.py",  # the thread of maintenance
    "broker/maintenance/gil_yield.py",  # its pauses
    "broker/maintenance/disk_log.py",  # the thread that looks whether the disk is well
    "broker/maintenance/writeback.py",  # the thread that brings to the disk what nobody waits for
    "broker/jobs/database.py",  # SQLite, which opens its own file
    "broker/jobs/index.py",  # the lock around it
    "broker/jobs/service.py",  # the waiting on an event loop
    "broker/store.py",  # puts the parts together
    "broker/replicated.py",  # likewise, for a node of a cluster
    "storage/lock.py",  # processes and their ids
    "broker/maintenance/restore.py",  # puts the parts together, to read them
    "broker/maintenance/verify.py",  # likewise
}
"""Files in these folders that do what the others decide."""


def name_of(path: Path) -> str:
    return path.relative_to(PACKAGE).as_posix()


def dotted(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def imports(tree: ast.AST, module: str) -> Iterator[str]:
    """Every module that is imported, and every name from a module as `module.name`."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = node.module or module
            yield base
            yield from (f"{base}.{alias.name}" for alias in node.names)


def files_touched(tree: ast.AST) -> Iterator[str]:
    """Uses of files that bypass the disk: `open(…)`, and anything of `os` but its paths."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "open":
            yield f"line {node.lineno}: open"
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "os" and node.attr != "path":
            yield f"line {node.lineno}: os.{node.attr}"


TREES = {path: ast.parse(path.read_text("utf-8")) for path in MODULES}


def test_pure_modules_do_no_io() -> None:
    found = []
    for path, tree in TREES.items():
        banned = next((names for folder, names in PURE.items() if name_of(path).startswith(folder)), None)
        if banned and name_of(path) not in SHELLS:
            used = {name.partition(".")[0] for name in imports(tree, dotted(path)) if not name.startswith("os.path")}
            found += [f"{name_of(path)}: {each}" for each in (*used & banned, *files_touched(tree))]
    assert not found, "these modules decide without I/O: hand in the clock, the randomness or the disk"


def test_only_the_broker_takes_its_lock() -> None:
    found = [
        f"{name_of(path)}:{node.lineno}"
        for path, tree in TREES.items()
        if not name_of(path).startswith("broker/")
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and node.attr == "lock" and ast.unparse(node.value).endswith("runner")
    ]
    assert not found, "use `Runner.read` or `Runner.submit`, or move the code into broker/"


def test_listeners_do_not_import_the_node() -> None:
    """Not for types either, nor through other modules. They use `server/host.py`."""
    graph = {dotted(path): set(imports(tree, dotted(path))) for path, tree in TREES.items() if "server" in path.parts}
    importers = {"openmessaging.server.node"}
    while more := {module for module, imported in graph.items() if imported & importers} - importers:
        importers |= more
    assert not [each for each in importers if re.match(r"openmessaging\.server\.(http|kafka|native)\b", each)]


IMPORTS_BY_NAME = {
    "__init__.py": "public names, on first use",
    "blocking.py": "likewise",
    "_moved.py": "old paths of modules",
    "app/loader.py": "the user's app",
    "benchmark/driver_file.py": "the driver that a file names",
    "cli/root.py": "the commands of its own folder",
    "connectors/builtin/files/formats.py": "optional libraries",
    "connectors/plugins.py": "the connectors that a pipeline names",
    "django/registry.py": "the modules with tasks that the settings name",
    "drivers/embedded/factory.py": "its own modules, before a fork",
    "runtime/drivers.py": "the driver that a URL names",
    "schemas/formats/protobuf/compiler.py": "Google's well-known types",
}
"""The modules that may import by a name, which the check of the layers cannot see, and what they import so."""


def test_no_import_by_name_evades_the_layers() -> None:
    by_name = {name_of(path) for path in MODULES if re.search(r"import_module|__import__", path.read_text())}
    assert by_name == IMPORTS_BY_NAME.keys()


def test_every_folder_is_a_layer_without_an_exception() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (layers,) = [contract for contract in contracts if contract["type"] == "layers"]
    folders = {path.parent.name for path in PACKAGE.glob("*/__init__.py")}
    assert set(re.findall(r"\w+", " ".join(layers["layers"]))) == folders
    assert not {"ignored_imports", "ignore_imports"} & set(layers)


def test_folders_are_packages() -> None:
    folders = {path.parent for path in MODULES}
    assert [str(folder.relative_to(ROOT)) for folder in folders if not (folder / "__init__.py").exists()] == []


def test_shells_are_there() -> None:
    assert set(map(name_of, MODULES)) >= SHELLS


def test_packages_say_what_they_export() -> None:
    """What a package imports from its own modules under a public name is for others, and stands in `__all__`."""
    wrong = []
    for path in (path for path in MODULES if path.name == "__init__.py"):
        package = importlib.import_module(dotted(path))
        exported = list(getattr(package, "__all__", []))
        imported = {
            alias.asname or alias.name
            for node in TREES[path].body
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith(dotted(path))
            for alias in node.names
        }
        faults = {
            "twice in __all__": {name for name in exported if exported.count(name) > 1},
            "in __all__, but not there": {name for name in exported if not hasattr(package, name)},
            "imported, but not in __all__": {name for name in imported - set(exported) if not name.startswith("_")},
        }
        wrong += [f"{name_of(path)}: {fault}: {sorted(names)}" for fault, names in faults.items() if names]
    assert not wrong, "\n".join(wrong)


def test_every_module_is_used() -> None:
    used = {name for path, tree in TREES.items() for name in imports(tree, dotted(path))}
    text = (ROOT / "pyproject.toml").read_text()
    project = tomllib.loads(text)["project"]
    entries = [*project["scripts"].values(), *(e for group in project["entry-points"].values() for e in group.values())]
    used |= {entry.partition(":")[0] for entry in entries}
    # `simulation`, `testing` serve tests; `blocking`, `tracing`, outboxes are imported by users, commands when named.
    # So are the parts that drivers of other systems are made of, by other people's drivers too.
    parts = r"drivers\.(?:naming|partial|consuming|mapping)"
    parts += r"|connectors\.(?:builtin\.\w+$|converters\.registered)"  # imported when a pipeline names them
    parts += r"|benchmark\.drivers\.\w+$"  # imported when a driver file names them
    parts += r"|drivers\.\w+\.url$"  # imported when a URL has one of their schemes
    public = re.compile(rf"openmessaging\.(simulation|blocking|testing|tracing|cli|django|app\.outbox|{parts})\b")
    dead = [
        dotted(path)
        for path in MODULES
        if path.stem not in {"__init__", "__main__"} and dotted(path) not in used and not public.match(dotted(path))
    ]
    assert not dead, "imported by nobody"


def codes_by_number(tree: ast.AST) -> Iterator[int]:
    """The lines that make an error from the number of a `Code`, or compare a `code` with one."""
    numbers = set(Code)
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and node.args:
            subject, values, pattern = node.func, node.args[:1], r"(error|Error|Exception)$"
        elif isinstance(node, ast.Compare):
            subject, values, pattern = node.left, node.comparators, r"\bcode\b"
        else:
            continue
        given = {each.value for value in values for each in ast.walk(value) if isinstance(each, ast.Constant)}
        if given & numbers and re.search(pattern, ast.unparse(subject)):
            yield node.lineno


def test_errors_are_raised_and_compared_by_name() -> None:
    found = [
        f"{name_of(path)}:{line}"
        for path, tree in TREES.items()
        if not name_of(path).startswith("conformance/cases/")  # they quote the standard
        for line in codes_by_number(tree)
    ]
    assert not found, "Use Code of openmessaging/model/errors.py, or a named constant for another system's number"


@pytest.mark.parametrize("code", ["error(1418, '')", "OMSTimeOutException(1410 if a else b)", "a.code in (b, 1404)"])
def test_a_code_by_number_is_found(code: str) -> None:
    assert list(codes_by_number(ast.parse(code))) == [1]


def test_no_test_defines_a_function_that_it_never_runs() -> None:
    idle = []
    for path in (ROOT / "tests").rglob("test_*.py"):
        for test in ast.parse(path.read_text()).body:
            if isinstance(test, ast.FunctionDef | ast.AsyncFunctionDef):
                used = {node.id for node in ast.walk(test) if isinstance(node, ast.Name)}
                inner = [each for each in test.body if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
                idle += [
                    f"{test.name}: {each.name}" for each in inner if not each.decorator_list and each.name not in used
                ]
    assert not idle


SIMULATED = (
    "tests/simulation/",
    "tests/drivers/emulation/test_commits.py",
    "tests/drivers/emulation/test_routes.py",
    "tests/tasks/test_redeliveries.py",
)
"""Tests whose event loop has a virtual clock."""
REAL_CLOCK = re.compile(r"(?<!clock\.)\b(?:monotonic|perf_counter|time)(?:_ns)?\(\)")


def depends_on_real_time(node: ast.AST) -> bool:
    """Whether it is a fixed sleep, or asserts that the time since some moment is below a bound."""
    match node:
        case ast.Call(func=ast.Name(id="sleep") | ast.Attribute(attr="sleep"), args=[length, *_]):
            if isinstance(length, ast.Constant):
                return 0 < length.value < PATIENCE  # 0 only yields, and nobody waits for the end of a long one
            names = {each.id for each in ast.walk(length) if isinstance(each, ast.Name)}
            return all(map(str.isupper, names)) and not names & {"PATIENCE", "ENDLESS", "FOREVER", "DAY"}
        case ast.Assert(test=ast.Compare(left=left, ops=signs, comparators=others)):
            pairs = zip(signs, pairwise([left, *others]), strict=True)
            lesser = [ast.unparse(b if isinstance(sign, ast.Gt | ast.GtE) else a) for sign, (a, b) in pairs]
            return any(REAL_CLOCK.search(side.rpartition(" - ")[0]) for side in lesser)
    return False


def test_fixed_sleeps_and_bounds_on_real_time_say_why() -> None:
    """A busy machine makes a sleep too short and a bound too tight. A sleep that is the stimulus may stay."""
    found = []
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        name, text = path.relative_to(ROOT).as_posix(), path.read_text()
        if not name.startswith(SIMULATED) and ("sleep(" in text or REAL_CLOCK.search(text)):
            lines = text.split("\n")
            timed = [node.lineno for node in ast.walk(ast.parse(text)) if depends_on_real_time(node)]
            found += [
                f"{name}:{at}" for at in timed if "  # " not in lines[at - 1] and not re.match(" *#", lines[at - 2])
            ]
    assert not found, f"wait for an event (tests/waiting.py, tests/drivers/clock.py), or say why in a comment: {found}"


@pytest.mark.parametrize(
    "code", ["time.sleep(0.1)", "sleep(2 * PAUSE)", "assert 1 < loop.time() - t < 5", "assert 5 > monotonic() - t"]
)
def test_a_dependence_on_real_time_is_found(code: str) -> None:
    assert any(map(depends_on_real_time, ast.walk(ast.parse(code))))


def tracked() -> list[Path]:
    """The files of the repository; without git, all that are there but what is made by tools."""
    if shutil.which("git") and (ROOT / ".git").exists():
        command = ["git", "ls-files", "-co", "--exclude-standard"]
        listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
        found = [ROOT / name for name in listed.stdout.splitlines()]
    else:
        made = {"__pycache__", "build", "dist", "mutants", "node_modules", ".git", ".venv"}
        made |= {f".{tool}" for tool in ("hypothesis", "mypy_cache", "pytest_cache", "ruff_cache")}
        found = [path for path in ROOT.rglob("*") if not made & set(path.relative_to(ROOT).parts)]
    return [path for path in found if path.is_file() and not path.name.startswith(".coverage")]


def test_no_file_names_a_machine() -> None:
    """A checkout is the same everywhere: no path of somebody's machine, and packages by their names, never by the
    address of the index that has them."""
    betrays = re.compile(
        rb"/(?:work|root|opt|Users|home/(?!alice)\w+)/\w|--(?:extra-)?index-url|(?:^|[^.\w])(?:pypi|pythonhosted)\.org"
        rb"|(?:proxy|sum)\.golang\.org|registry\.(?:npmjs|yarnpkg)|repo1?\.maven|crates\.io|conda\.anaconda|deb\.debian",
        re.MULTILINE,
    )
    found = [
        str(path.relative_to(ROOT))
        for path in tracked()
        if path != Path(__file__) and betrays.search(path.read_bytes())
    ]
    assert not found


def test_no_file_is_large() -> None:
    assert not [str(path.relative_to(ROOT)) for path in tracked() if path.stat().st_size > LARGEST_BYTES]


def test_at_most_six_dependencies_each_with_its_reason() -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    names = [re.split(r"[<>=~ ;\[]", line)[0] for line in dependencies]
    assert len(names) <= 6
    reasons = (ROOT / "docs/design/dependencies.md").read_text()
    assert [name for name in names if f"| `{name}` |" not in reasons] == []
    assert all(re.search(r">=\S+,<", line) for line in dependencies), "bounded on both sides"
