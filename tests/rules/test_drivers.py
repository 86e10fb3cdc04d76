"""The rules that give all drivers one shape (docs/design/drivers.md)."""

import ast
import re
import subprocess
import sys

from tests.rules.test_tidy import MODULES, PACKAGE, ROOT

DRIVERS = [path for path in MODULES if path.is_relative_to(PACKAGE / "drivers")]
TIMERS = {
    "emulation/commits.py:_attempt",
    "emulation/commits.py:_watch",
    "emulation/commits.py:keep_claim",
    "emulation/routes.py:_watch",
    "emulation/side_queues.py:_look",
    "kafka/catalog.py:_watch",
    "oms/hosts.py:_search",
    "oms/hosts.py:probe",
    "polling.py:_run",
    "postgresql/cleaner.py:_run",
    "pulsar/source.py:_watch",
    "rabbitmq/ordered.py:_guard",
    "redis/jobs/source.py:_keep_tidy",
    "rocketmq/client.py:_beat",
    "rocketmq/source.py:_follow",
}
"""Loops that sleep and catch errors, but work at an interval whether or not they fail."""

CHANGES_BY_IMPORT = """
import contextlib, importlib, logging, os, sys

WRITTEN_BY_PYTHON = ("__builtins__", "__annotations__", "__annotations_cache__", "__annotate_func__")

def load(names):
    for name in names.split():
        with contextlib.suppress(ImportError):  # an optional client, or a name that is no module
            importlib.import_module(name)

def state():
    found = {f"environment {name}": [value] for name, value in os.environ.items()}
    for name, logger in [("root", logging.root), *logging.root.manager.loggerDict.items()]:
        if isinstance(logger, logging.Logger) and not name.startswith("openmessaging"):
            settings = [logger.level, logger.disabled, not logger.propagate, *logger.handlers, *logger.filters]
            found[f"logger {name}"] = settings if any(settings) else None
    for title, owner in owners.items():
        for name, value in vars(owner).items():
            if not issubclass(type(value), type(sys)) and name not in WRITTEN_BY_PYTHON:
                found[f"{title}.{name}"] = [value, *value.values()] if type(value) is dict else [value]
    return found

load(sys.argv[1])
libraries = {name.partition(".")[0] for name in sys.argv[1].split()}
owners = {name: module for name, module in sys.modules.items() if name.partition(".")[0] in libraries}
for _ in range(2):  # classes, and classes within them; isinstance would wake Django's lazy objects
    for title, owner in list(owners.items()):
        owners |= {f"{title}.{name}": each for name, each in vars(owner).items() if issubclass(type(each), type)}
before = state()
load(sys.argv[2])
after = state()
print(*sorted(name for name in before | after if before.get(name) != after.get(name)), sep="\\n", end="")
"""


def test_importing_the_drivers_changes_no_library_logger_or_environment() -> None:
    imported = set()
    for node in (node for path in DRIVERS for node in ast.walk(ast.parse(path.read_text()))):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            imported |= {prefix + each.name for each in node.names}
    others = sys.stdlib_module_names | {"openmessaging", "msgspec"}  # which caches our types
    libraries = sorted(name for name in imported if name.partition(".")[0] not in others)
    drivers = [".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__") for path in DRIVERS]
    command = [sys.executable, "-c", CHANGES_BY_IMPORT, " ".join(libraries), " ".join(drivers)]
    # This process may have imported drivers, so its environment would hide what they set.
    done = subprocess.run(command, cwd=ROOT, env={}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stdout + done.stderr


def test_the_drivers_that_vendors_read_use_only_the_public_interface() -> None:
    page = (ROOT / "docs/how-to/write-a-driver.md").read_text().partition("## The public interface")[2]
    public = {f"openmessaging.{name}" for name in re.findall(r"`(\w+\.[\w.]+)`", page.partition("\n## ")[0])}
    public.add("openmessaging.blocking")
    wrong = []
    drivers = {path: name for name in ("postgresql", "sqs") for path in (PACKAGE / "drivers" / name).rglob("*.py")}
    for path, driver in {ROOT / "examples/sqlite_driver.py": "sqlite", **drivers}.items():
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import | ast.ImportFrom):
                prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                for name in (prefix + each.name for each in node.names):
                    # The job table and the index by key are extras of our own drivers. A vendor's gets the emulation.
                    is_ours = re.match(rf"openmessaging\.(?!drivers\.({driver}|keyed)\.|model\.jobs\.)", name)
                    if is_ours and ("._" in name or not public & {name, prefix[:-1]}):
                        wrong.append(f"{path.name}: {name}")
            elif isinstance(node, ast.Attribute) and re.match("_[^_]", node.attr) and ast.unparse(node.value) != "self":
                wrong.append(f"{path.name}: {ast.unparse(node)}")
    assert not wrong


def catches_and_sleeps(loop: ast.AST) -> bool:
    calls = [ast.unparse(each) for each in ast.walk(loop) if isinstance(each, ast.Call)]
    sleeps = any(
        each.startswith(("asyncio.sleep(", "time.sleep(", "sleep(")) and "sleep(0)" not in each for each in calls
    )
    suppresses = any(each.startswith(("suppress(", "contextlib.suppress(")) for each in calls)
    return sleeps and (suppresses or any(isinstance(each, ast.ExceptHandler) for each in ast.walk(loop)))


def test_drivers_retry_with_attempts() -> None:
    found = {
        f"{path.relative_to(PACKAGE / 'drivers')}:{function.name}"
        for path in DRIVERS
        if "sleep(" in (text := path.read_text())
        for function in ast.walk(ast.parse(text))
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for loop in ast.walk(function)
        if isinstance(loop, ast.While | ast.For | ast.AsyncFor) and catches_and_sleeps(loop)
    }
    others = " ".join(sorted(found.difference(TIMERS)))
    assert not others, f"Use openmessaging/system/attempts.py in {others}"


def test_what_drivers_share_imports_no_emulation() -> None:
    """The emulations build on these modules, so an import in the other direction is a cycle, even inside a function."""
    shared = [path for path in DRIVERS if path.parent.name == "drivers"]
    imports = [
        f"{path.name}: {ast.unparse(node)}"
        for path in shared
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Import | ast.ImportFrom)
    ]
    assert shared
    assert not [each for each in imports if "emulation" in each]
