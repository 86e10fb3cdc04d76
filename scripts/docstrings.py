"""Reads the docstrings that Python does not keep: those under the attributes of a class."""

import ast
import inspect
import itertools
import re
import textwrap

import msgspec


def attribute_docs(owner: type) -> dict[str, str]:
    """What each attribute means, on one line: its docstring, or its entry under `Attributes:` in that of the class."""
    definition = ast.parse(textwrap.dedent(inspect.getsource(owner))).body[0]
    assert isinstance(definition, ast.ClassDef)
    found = {}
    for before, after in itertools.pairwise(definition.body):
        if isinstance(before, ast.Assign | ast.AnnAssign) and isinstance(after, ast.Expr):
            name = before.targets[0] if isinstance(before, ast.Assign) else before.target
            found[ast.unparse(name)] = ast.literal_eval(after.value)
    for base in owner.__bases__:
        if base is not msgspec.Struct and issubclass(base, msgspec.Struct):
            found |= attribute_docs(base)
    listed = (inspect.getdoc(owner) or "").partition("Attributes:")[2]
    found.update(re.findall(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", listed, re.MULTILINE))
    return {name: " ".join(text.split()) for name, text in found.items()}
