"""The public names of the package at hand, with their parameters: run by tests/test_released.py.

    python public_api.py SOURCES    prints as JSON the names that the release in SOURCES exports or shows in its manual
    python public_api.py FILE       prints the same for the names in such an output; a name that is gone is left out

A name is `module:attribute`. Classes and functions also count in the module that defines them, which pickles and
editors' imports name.
"""

import importlib
import inspect
import json
import pkgutil
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import django.conf

GONE = object()


def find(name: str) -> Any:
    try:
        return pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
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
    for name in sorted({*exported(sources), *shown(sources)}):
        value = find(name)
        if value is GONE:  # no name, but a word or a logger
            continue
        yield name
        if inspect.isclass(value) or inspect.isfunction(value):
            home = f"{value.__module__}:{value.__name__}"
            if home.startswith("openmessaging") and find(home) is value:
                yield home
                yield from (f"{home}.{member}" for member in members(value))


def members(kind: Any) -> set[str]:
    """The public attributes that the package's classes give to a class."""
    bases = [base for base in getattr(kind, "__mro__", ()) if base.__module__.startswith("openmessaging")]
    return {name for base in bases for name in vars(base) if not name.startswith("_") and hasattr(kind, name)}


def parameters(value: Any) -> list[tuple[str, str, bool]] | None:
    """Name and kind of each parameter, and whether it is required. None for what is not called."""
    try:
        found = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return None
    return [(each.name, each.kind.name, each.default is each.empty and "VAR" not in each.kind.name) for each in found]


django.conf.settings.configure(INSTALLED_APPS=["openmessaging.app.outbox.django"])
django.setup()
given = Path(sys.argv[1])
names = names_of(given) if given.is_dir() else json.loads(given.read_text())
values = {name: value for name in names if (value := find(name)) is not GONE}
print(json.dumps({name: [inspect.iscoroutinefunction(value), parameters(value)] for name, value in values.items()}))
