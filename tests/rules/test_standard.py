"""The pages that present the standard agree with the code. `tests/test_docs.py` runs their commands."""

import re
import tomllib
from collections.abc import Iterator
from importlib import import_module

import pytest

from tests.test_docs import ROOT

STANDARD = (ROOT / "docs" / "explanation" / "standard.md").read_text("utf-8")
NAMES_TABLE = re.compile(r"^\| the standard \| here \|\n\|[-|]+\n((?:\|.*\n)+)", re.MULTILINE)
PYTHON_NAME = re.compile(r"`([\w.]+)(?:\([^`]*\))?`")
"""A name, perhaps with arguments. Commands of `oms` do not match; `test_docs_names.py` checks those."""
MODULES = [
    import_module(f"openmessaging{name}")
    for name in ("", ".storage.interface", ".ledger", ".connectors.omci", ".schemas", ".benchmark")
]


def our_cells() -> Iterator[str]:
    """Yield our side of each row in the tables of names."""
    for table in NAMES_TABLE.findall(STANDARD):
        for row in table.splitlines():
            yield row.split("|")[2]


def exported(name: str) -> object | None:
    """Return what one of the page's modules has under a name, or None."""
    return next((getattr(module, name) for module in MODULES if hasattr(module, name)), None)


def missing_names(cell: str) -> list[str]:
    """Return the names in a cell that do not exist. A member without its class belongs to the class before it."""
    missing = []
    owner = None
    for name in PYTHON_NAME.findall(cell):
        first, _, member = name.partition(".")
        if owner is None or first[0].isupper():
            owner = exported(first)
        else:
            member = first

        if owner is None or (member and not hasattr(owner, member)):
            missing.append(name)

    return missing


def test_our_names_beside_the_standards_exist() -> None:
    cells = list(our_cells())

    assert " `ServiceState` " in cells
    assert [name for cell in cells for name in missing_names(cell)] == []


@pytest.mark.parametrize(
    ("cell", "missing"),
    [
        ("`ServiceLifeState`", "ServiceLifeState"),
        ("`Message.get_message_receipt`", "Message.get_message_receipt"),
        ("`Producer.send`, `update_message(queue)`", "update_message"),
        ("`Message.priority`", "Message.priority"),  # `dir` lists it, but it only raises an error with advice
    ],
)
def test_a_wrong_name_is_found(cell: str, missing: str) -> None:
    assert missing_names(cell) == [missing]


def test_the_architecture_has_every_layer_in_the_enforced_order() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["importlinter"]["contracts"]
    [layers] = [contract["layers"] for contract in contracts if contract["id"] == "layers"]
    page = (ROOT / "docs" / "architecture.md").read_text("utf-8")
    first_cells = "".join(re.findall(r"^\| (`[^|]*)\|", page.partition("## The path of a send")[0], re.MULTILINE))

    assert " > ".join(layers) in " ".join(page.split())
    assert sorted(re.findall(r"\w+", first_cells)) == sorted(re.findall(r"\w+", " ".join(layers)))
