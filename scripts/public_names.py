"""Writes the list of the package's public names, so that an addition shows in a diff. `--check` only compares.

A name is public if an `__all__` has it or the manual shows it, and so are the members of a public class. Once it is
released, `tests/releases/` holds it and its parameters in place. Commands and flags are in `docs/reference/cli/`.
"""

from __future__ import annotations

import argparse
import difflib
import enum
import importlib
import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import django.conf
import msgspec

ROOT = Path(__file__).parent.parent
LIST = ROOT / "tests" / "releases" / "public_names.txt"
HEAD = "# Written by scripts/public_names.py, without `openmessaging` in front. `x=` is optional, `<` a base class."
GONE = object()


def set_up_django() -> None:
    """Make the outbox's models importable."""
    django.conf.settings.configure(INSTALLED_APPS=["openmessaging.app.outbox.django"])
    django.setup()


def find(name: str) -> Any:
    """The value of `module:attribute`, or `GONE`."""
    try:
        return pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        return GONE


def shown(sources: Path) -> Iterator[str]:
    """What the manual and the examples name or import."""
    for path in (sources / "README.md", *sources.glob("docs/**/*.md"), *sources.glob("examples/**/*.py")):
        if "design" in path.parts[len(sources.parts) :] or path.name == "architecture.md":  # about the inside
            continue
        text = path.read_text()
        for module, names in re.findall(r"from (openmessaging[\w.]*) import (\([^)]*|.*)", text):
            yield from (f"{module}:{name}" for name in re.findall(r"\w+", names))
        for dotted in re.findall(r"\bopenmessaging(?:\.\w+)+", text):
            yield ":".join(dotted.rsplit(".", 1))


def exported(sources: Path) -> Iterator[str]:
    """The names in every `__all__`."""
    for path in sources.glob("openmessaging/**/*.py"):
        if re.search(r"^__all__\b", path.read_text(), re.MULTILINE):
            module = ".".join(path.relative_to(sources).with_suffix("").parts).removesuffix(".__init__")
            yield from (f"{module}:{name}" for name in importlib.import_module(module).__all__)


def names_of(sources: Path) -> Iterator[str]:
    """The public names of the package in `sources`, which must be the one that Python imports."""
    for name in sorted({*exported(sources), *shown(sources)}):
        if name.startswith("openmessaging.django"):  # needs Django 6, and the list is the same with every Django
            continue
        value = find(name)
        if value is GONE:  # no name, but a word or a logger
            continue
        yield name
        if home := home_of(value):
            yield home
            yield from (f"{home}.{member}" for member in members(value))


def home_of(value: Any) -> str | None:
    """The name of a class or function in the module that defines it, which pickles and editors' imports use."""
    if inspect.isclass(value) or inspect.isfunction(value):
        home = f"{value.__module__}:{value.__name__}"
        if home.startswith("openmessaging") and find(home) is value:
            return home
    return None


def members(kind: Any) -> set[str]:
    """The public attributes that the package's classes give to a class."""
    bases = [base for base in getattr(kind, "__mro__", ()) if base.__module__.startswith("openmessaging")]
    return {name for base in bases for name in vars(base) if not name.startswith("_") and hasattr(kind, name)}


def has_own_parameters(value: Any) -> bool:
    """Whether the package defines how a value is called. What it inherits differs between versions of Python."""
    if not inspect.isclass(value):
        return (inspect.isfunction(value) or inspect.ismethod(value)) and value.__module__.startswith("openmessaging")
    if issubclass(value, enum.Enum):
        return False
    return issubclass(value, (msgspec.Struct, tuple)) or any(map(has_own_parameters, (value.__init__, value.__new__)))


def call_of(value: Any) -> str:
    """Parameters without types and default values: `(queue, *, key=) async`."""
    bare = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else None)
        for each in inspect.signature(value).parameters.values()
        if each.name != "self"
    ]
    return str(inspect.Signature(bare)).replace("=None", "=") + " async" * inspect.iscoroutinefunction(value)


def listed_bases(value: Any, names: set[str]) -> list[type]:
    """The public classes from which a class inherits, the nearest first."""
    return [base for base in value.__mro__[1:] if home_of(base) in names] if inspect.isclass(value) else []


def lines_of(names: set[str]) -> Iterator[str]:
    """A line for each name, but for members that are listed with a base class."""
    for name in names:
        value, (owner, _, member) = find(name), name.rpartition(".")
        if ":" in owner:
            kind = find(owner)
            if next(each for each in kind.__mro__ if member in vars(each)) in listed_bases(kind, names):
                continue
        if (home := home_of(value)) and home != name:
            line = f"{name} = {home}"
        else:
            bases = "".join(f" < {home_of(base)}" for base in listed_bases(value, names))
            line = name + (call_of(value) if has_own_parameters(value) else "") + bases
        yield re.sub(r"\bopenmessaging(?=[.:])", "", line)


def main() -> None:
    """Write the list, or compare it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the list is out of date")
    check = parser.parse_args().check
    set_up_django()
    lines = [HEAD, *sorted(lines_of(set(names_of(ROOT))))]
    listed = LIST.read_text().splitlines() if LIST.exists() else []
    if not check:
        LIST.write_text("\n".join(lines) + "\n")
    elif lines != listed:
        print(*difflib.unified_diff(listed, lines, str(LIST.relative_to(ROOT)), "the code", n=0, lineterm=""), sep="\n")
        sys.exit(
            "The public names have changed. If you mean that, run `make format` and commit the list: a released name "
            "stays for good. Otherwise begin a new name with an underscore, or take it out of `__all__`."
        )


if __name__ == "__main__":
    main()
