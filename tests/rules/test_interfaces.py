"""The packages `app` and `tasks` use each other only through declared interfaces."""

import ast
from pathlib import Path

import pytest

import openmessaging

ROOT = Path(openmessaging.__file__).parent


def nodes_in(package):
    for path in sorted((ROOT / package).rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            yield path, node


def is_own(node):
    return isinstance(node.value, ast.Name) and node.value.id in ("self", "cls")


def private_members(package):
    """Return the private methods and attributes of a package's classes."""
    names = set()
    for _, node in nodes_in(package):
        if isinstance(node, ast.Attribute) and is_own(node):
            names.add(node.attr)
        elif isinstance(node, ast.ClassDef):
            names.update(each.name for each in node.body if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef))
            names.update(each.target.id for each in node.body if isinstance(each, ast.AnnAssign))

    return {name for name in names if name.startswith("_") and not name.endswith("__")}


@pytest.mark.parametrize(("user", "owner"), [("app", "tasks"), ("tasks", "app")])
def test_no_package_uses_the_private_members_of_the_other(user, owner):
    foreign = private_members(owner) - private_members(user) - private_members("runtime")
    uses = [
        f"{path.relative_to(ROOT)}:{node.lineno} {node.attr}"
        for path, node in nodes_in(user)
        if isinstance(node, ast.Attribute) and not is_own(node) and node.attr in foreign
    ]

    assert uses == [], "Add what is needed to TaskOwner, or to the functions beside the class in tasks/"
