"""Tells whether importing one module repeats all that a worker has done before it started its app.

Only then can a new interpreter stand in for a fork. In a test, a web server or a longer script, it would silently lack
the settings and patches that were applied after the import.
"""

from __future__ import annotations

import ast
import re
import sys
from pathlib import Path
from weakref import WeakKeyDictionary

from openmessaging.app.declare.declared import Declared

_loaded_from: WeakKeyDictionary[Declared, str] = WeakKeyDictionary()
_START = re.compile(r"[\w.]+\.run_sync\([^()]*\)|asyncio\.run\([\w.]+\.run\([^()]*\)\)")
_OUTPUT = re.compile(r"(print|logging\.basicConfig)\(.*\)")


def register(app: Declared, module: str) -> None:
    """Record that this process runs an app just as importing a module has left it."""
    _loaded_from[app] = module


def module_of(app: Declared) -> str | None:
    """The module whose import makes the app as this process has it, or None if there may be none."""
    if app in _loaded_from:
        return _loaded_from[app]
    if _script_only_starts_app():
        return "__main__"
    return None


def _script_only_starts_app() -> bool:
    """Whether the main script ends with an `if __name__ == "__main__":` that prepares nothing for the jobs."""
    try:
        source = Path(sys.modules["__main__"].__file__ or "").read_bytes()
        *_, guard = ast.parse(source).body
    except (AttributeError, OSError, SyntaxError, ValueError):
        return False

    if not isinstance(guard, ast.If) or ast.unparse(guard.test) != "__name__ == '__main__'":
        return False

    statements = [ast.unparse(each) for each in guard.body]
    first_step = next((each for each in statements if not _OUTPUT.fullmatch(each)), "")
    return _START.fullmatch(first_step) is not None
