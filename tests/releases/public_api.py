"""The public names of the package at hand, with their parameters: run by `test_programs.py`.

python public_api.py SOURCES    prints as JSON the names that the release in SOURCES exports or shows in its manual
python public_api.py FILE       prints the same for the names in such an output; a name that is gone is left out
"""

import inspect
import json
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parents[2] / "scripts"))

from public_names import GONE, find, names_of, set_up_django


def parameters(value: Any) -> list[tuple[str, str, bool]] | None:
    """Name and kind of each parameter, and whether it is required. None for what is not called."""
    try:
        found = inspect.signature(value).parameters.values()
    except TypeError, ValueError:
        return None
    return [(each.name, each.kind.name, each.default is each.empty and "VAR" not in each.kind.name) for each in found]


def find_or_import(name: str) -> Any:
    """The value of a name, or `GONE`. A submodule is no attribute of its package until something imports it."""
    value = find(name)
    return find(name.replace(":", ".")) if value is GONE else value


set_up_django()
given = Path(sys.argv[1])
names = names_of(given) if given.is_dir() else json.loads(given.read_text())
values = {name: value for name in names if (value := find_or_import(name)) is not GONE}
print(json.dumps({name: [inspect.iscoroutinefunction(value), parameters(value)] for name, value in values.items()}))
