"""Background work starts through the supervisor, and a test makes each piece of it fail."""

import ast
import re
from collections.abc import Iterator
from functools import cache

from tests.rules.test_tidy import PACKAGE, ROOT, TREES

TOOLS = ("benchmark/", "chaos/", "cli/bench/", "conformance/", "demo/", "simulation/", "testing/")
"""These are exempt, since somebody watches them while they run."""
SUPERVISED_START = r"(\w+\.)?(supervise|SupervisedThread|SupervisedTask)"
RAW_START = r".+\.create_task|(\w+\.)?(ensure_future|Thread|start_new_thread)|threading\.Timer|asyncio\.Task"
WRAPPERS = {f"runtime/{api}/primitives.py:SupervisedTask.__init__" for api in ("aio", "threads")}
"""These pass their caller's name on to the supervisor."""


def calls_in(node: ast.AST, scope: tuple[str, ...] = ()) -> Iterator[tuple[str, ast.Call]]:
    """Yield each call with the qualified name of the function that makes it."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Call):
            yield ".".join(scope), child

        is_scope = isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
        yield from calls_in(child, (*scope, child.name) if is_scope else scope)


@cache
def product_calls() -> list[tuple[str, str, ast.Call]]:
    """List the product's calls, each with its place as `file:function` and the text of what it calls."""
    calls = []
    for path, tree in TREES.items():
        file = path.relative_to(PACKAGE).as_posix()
        if not file.startswith(TOOLS) and file != "system/supervisor.py":
            calls += [(f"{file}:{function}", ast.unparse(call.func), call) for function, call in calls_in(tree)]
    return calls


def calls_of(pattern: str) -> list[tuple[str, ast.Call]]:
    return [(place, call) for place, callee, call in product_calls() if re.fullmatch(pattern, callee)]


def names_in_tests() -> set[object]:
    """Return the constants in the files of `tests/supervision/` that inject faults, as arguments or parameters."""
    names = set()
    for path in (ROOT / "tests" / "supervision").rglob("*.py"):
        source = path.read_text()
        if "faults" in source:
            names |= {node.value for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Constant)}
    return names


def test_a_test_makes_each_supervised_task_fail():
    tested = names_in_tests()
    untested = []
    for place, call in calls_of(SUPERVISED_START):
        name = call.args[0]
        is_tested = isinstance(name, ast.Constant) and name.value in tested
        if not is_tested and place not in WRAPPERS:
            untested.append(f"{ast.unparse(name)} in {place}")

    assert not untested, f"Use a literal name, and inject a fault under it in tests/supervision/: {untested}"


def test_no_task_or_thread_starts_beside_the_supervisor():
    lines = (ROOT / "tests" / "rules" / "unsupervised.txt").read_text().splitlines()
    allowed = {line for line in lines if line and not line.startswith("#")}
    found = {place for place, _ in calls_of(RAW_START)}

    assert not found - allowed, f"Use supervise, SupervisedThread or detach in {sorted(found - allowed)}"
    assert not allowed - found, f"Remove {sorted(allowed - found)} from unsupervised.txt"
