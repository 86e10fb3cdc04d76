"""Finds the worker's app in a child that is a new interpreter, as on Windows and macOS."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec
from types import ModuleType
from typing import Any

import msgspec

from openmessaging.app.declare.declared import Declared, StartedInChild
from openmessaging.app.run.pool import logs
from openmessaging.model.errors import bad_argument
from openmessaging.runtime.listener import function_of

_PROGRAM = "import sys; sys.path[:] = {!a}; from openmessaging.app.run.pool.serving import spawned; spawned()"
_MAIN = "__mp_main__"
"""The name of the worker's script in a child, as in `multiprocessing`."""


class Recipe(msgspec.Struct):
    """How to make the worker's app again."""

    argv: list[str]
    homes: list[tuple[str, str]]
    """The modules that have the app in a variable, with its name."""
    modules: list[str]
    """Those to import. `__main__` stands for `script`."""
    script: str | None
    script_name: str | None
    """What followed `python -m`."""
    title: str
    parts: set[str]
    namespace: str
    attributes: dict[str, Any]
    emulate: str | list[str]
    logging: logs.Settings
    factory: str | None
    """The `module:function()` that makes the app, if importing does not."""


def command() -> list[str]:
    """The command of a child."""
    flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined] # as `multiprocessing` does
    return [sys.executable, *flags, "-c", _PROGRAM.format([os.path.abspath(each) for each in sys.path])]


def recipe_of(app: Declared, entry_module: str | None) -> bytes:
    """In the worker, the encoded `Recipe` of an app. A child imports `entry_module` first."""
    loaded = {name: each for name, each in sys.modules.copy().items() if type(each) is ModuleType and name != _MAIN}
    homes = [(name, key) for name, each in loaded.items() for key, value in vars(each).copy().items() if value is app]
    functions = app._in_children().values()
    modules = [name for name, _ in homes] + [function_of(each.function).__module__ for each in functions]
    modules += [module for each in functions if (module := each.name.rpartition(".")[0]) in loaded]
    if entry_module is not None:
        modules.insert(0, entry_module)

    main = sys.modules["__main__"]
    recipe = Recipe(
        sys.argv,
        homes,
        sorted(dict.fromkeys(modules), key="__main__".__ne__),
        getattr(main, "__file__", None),
        getattr(main.__spec__, "name", None),
        app.title,
        _parts(app),
        app.namespace,
        {name: each for name, each in (app.attributes or {}).items() if isinstance(each, str | int | float | None)},
        app.emulate if isinstance(app.emulate, str) else list(app.emulate),
        logs.settings(),
        app._factory,
    )
    return msgspec.msgpack.encode(recipe)


def app_of(recipe: Recipe) -> Declared:
    """In a child, import the app. Raises `ErrorKind.BAD_ARGUMENT` if that does not make the worker's."""
    from openmessaging.app.loader import find, load  # it imports `App`, which runs pools

    sys.argv[:] = recipe.argv
    Declared._child_imports = "module"
    made = [load(recipe.factory)] if recipe.factory else []
    for name in recipe.modules:
        if name != "__main__":
            find(name, "")
        elif recipe.script is not None and os.path.isfile(recipe.script):
            _run_script(recipe.script, recipe.script_name)
    Declared._child_imports = None
    named: list[Any] = made or [getattr(sys.modules[module], name, None) for module, name in recipe.homes]
    apps = {each for each in named if isinstance(each, Declared)}
    apps = apps or {each for each in Declared._all if each.title == recipe.title}
    fitting = [each for each in apps if recipe.parts <= _parts(each)]
    if len(fitting) != 1:
        missing = min((recipe.parts - _parts(each) for each in apps), key=len, default=recipe.parts)
        text = f"importing {', '.join(recipe.modules)} does not declare {min(missing, default='just one such app')}"
        raise bad_argument(text, next_step="Declare the app and its parts at the top level of a module")
    [app] = fitting
    app.namespace, app.emulate = recipe.namespace, recipe.emulate
    app.url = ""  # This drops its password. The recipe has that of the worker, whose URL may be another.
    app.attributes = {**(app.attributes or {}), **recipe.attributes}
    return app


def _parts(app: Declared) -> set[str]:
    """What a child must have too, or its calls would differ in silence."""
    parts = {*app._in_children(), *(f"the rule for {kind.__name__}" for kind in app.rules)}
    parts |= {f"middleware number {at + 1}" for at in range(len(app.middlewares))}
    return parts | {"the lifespan"} if app.lifespan is not None else parts


def _run_script(path: str, name: str | None) -> None:
    """Run the worker's script, up to its guard or to where it starts the app."""
    module = ModuleType(_MAIN)
    module.__file__, module.__spec__ = path, find_spec(name) if name else None
    sys.modules["__main__"] = sys.modules[_MAIN] = module
    Declared._child_imports = "script"
    with suppress(StartedInChild):
        exec(compile(SourceFileLoader(_MAIN, path).get_data(path), path, "exec", dont_inherit=True), vars(module))  # noqa: S102
    Declared._child_imports = "module"
