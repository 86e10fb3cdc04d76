"""Tells whether importing one module repeats all that a worker has done before it started its app.

Only then can a new interpreter stand in for a fork. In a test, a web server or a longer script, it would silently lack
the settings and patches that were applied after the import.
"""

from __future__ import annotations

import ast
import re
import sys
from pathlib import Path
from typing import TypeGuard
from weakref import WeakKeyDictionary, WeakSet

from openmessaging.app.declare.declared import Declared

_loaded_from: WeakKeyDictionary[Declared, str] = WeakKeyDictionary()
_run_by_command: WeakSet[Declared] = WeakSet()
_START = re.compile(r"[\w.]+\.run_sync\([^()]*\)|asyncio\.run\([\w.]+\.run\([^()]*\)\)")
_OUTPUT = re.compile(r"(print|logging\.basicConfig)\(.*\)")


def register(app: Declared, module: str) -> None:
    """Record that this process runs an app just as importing a module has left it."""
    _loaded_from[app] = module


def register_command(app: Declared) -> None:
    """Record that this process runs an app as a worker of `oms run`."""
    _run_by_command.add(app)


def is_run_by_command(app: Declared) -> bool:
    """Return whether this process is a worker of `oms run`, and so has a supervisor that can restart it."""
    return app in _run_by_command


def is_whole_program(app: Declared) -> bool:
    """Return whether this process runs nothing beside an app or after it.

    That holds for a worker of `oms run`, and for a script whose last statement starts the app.
    """
    if is_run_by_command(app):
        return True

    last = _last_statement_of_script()
    if _is_main_guard(last):
        last = last.body[-1]
    return last is not None and _START.fullmatch(ast.unparse(last)) is not None


def module_of(app: Declared) -> str | None:
    """The module whose import makes the app as this process has it, or None if there may be none."""
    if app in _loaded_from:
        return _loaded_from[app]
    if _script_only_starts_app():
        return "__main__"
    return None


def _script_only_starts_app() -> bool:
    """Whether the main script ends with an `if __name__ == "__main__":` that prepares nothing for the jobs."""
    guard = _last_statement_of_script()
    if not _is_main_guard(guard):
        return False

    statements = [ast.unparse(each) for each in guard.body]
    first_step = next((each for each in statements if not _OUTPUT.fullmatch(each)), "")
    return _START.fullmatch(first_step) is not None


def _last_statement_of_script() -> ast.stmt | None:
    try:
        source = Path(sys.modules["__main__"].__file__ or "").read_bytes()
        *_, last = ast.parse(source).body
    except AttributeError, OSError, SyntaxError, ValueError:
        return None
    return last


def _is_main_guard(statement: ast.stmt | None) -> TypeGuard[ast.If]:
    return isinstance(statement, ast.If) and ast.unparse(statement.test) == "__name__ == '__main__'"
