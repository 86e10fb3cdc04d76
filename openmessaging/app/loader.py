"""Finding an app by `module:name`."""

from __future__ import annotations

import importlib
import os
import re
import sys
import traceback
from collections.abc import Callable
from importlib.util import find_spec

from openmessaging.app.application import App
from openmessaging.model.errors import OMSRuntimeException, bad_argument

_DJANGO_NOT_SET_UP = ("ImproperlyConfigured", "AppRegistryNotReady")


def load(target: str) -> App:
    """Import the app `module:name` (default name `app`). The current directory is searched too.

    With `module:function()`, the app is what that function returns.
    Where DJANGO_SETTINGS_MODULE names a project's settings, Django is set up first.

    Raises `ErrorKind.BAD_ARGUMENT` when there is none, and with the file and line where importing it failed.
    """
    if path := re.fullmatch(r".*[/\\]([^/\\:]+?)(?:\.py|[/\\])?(:[\w.]*)?", target):
        step = f"Name it as in an import: in its directory, write `{path[1]}{path[2] or ''}`"
        raise bad_argument(f"{target} is a path, not a module", next_step=step, field="target")
    name, _, attribute = target.partition(":")
    found = find(name, attribute.removesuffix("()") or "app")
    if attribute.endswith("()") and callable(found):
        return _from_factory(target, found)

    if not isinstance(found, App):
        step = "Write module:name, or 'module:function()' for a function that takes no arguments and returns the app"
        raise bad_argument(f"{target} is not an oms.App", next_step=step, field="target")
    return found


def _from_factory(target: str, factory: Callable[[], object]) -> App:
    try:
        app = factory()
    except OMSRuntimeException:
        raise
    except Exception as cause:
        raise _failed(f"calling {target}", cause) from cause

    if not isinstance(app, App):
        text = f"{target} returned {type(app).__name__}, not an oms.App"
        raise bad_argument(text, next_step="Name a function that returns the app of your tasks", field="target")

    app._factory = target
    return app


def find(name: str, attribute: str) -> object:
    """Import a module as `load` does, and return its attribute, which may be dotted; None if it has none."""
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        if "DJANGO_SETTINGS_MODULE" in os.environ and find_spec("django") is not None:
            importlib.import_module("django").setup()  # otherwise the app cannot import its models
        module = importlib.import_module(name)
    except ModuleNotFoundError as cause:
        if cause.name != name and not name.startswith(f"{cause.name}."):
            raise _failed(f"importing {name}", cause) from cause
        step = "Name it as in an import, and run this where it can be imported"
        raise bad_argument(f"there is no module {name}", next_step=step, field="target") from cause
    except OMSRuntimeException:
        raise  # already has a helpful message
    except Exception as cause:
        raise _failed(f"importing {name}", cause) from cause
    found: object = module
    for part in attribute.split("."):
        found = getattr(found, part, None)
    return found


def _failed(action: str, cause: Exception) -> OMSRuntimeException:
    """The error for a failure in the user's module or factory, with file and line."""
    if isinstance(cause, SyntaxError):
        where, what = f"{cause.filename}, line {cause.lineno}", cause.msg
    else:
        # The last line outside the import system and this package, which checks arguments in wrappers.
        skipped = "<frozen", os.path.dirname(os.path.dirname(__file__)) + os.sep
        stack = traceback.extract_tb(cause.__traceback__)
        frames = [each for each in stack if not each.filename.startswith(skipped)] or stack
        where, what = f"{frames[-1].filename}, line {frames[-1].lineno}", str(cause)
    text = f"{action} failed in {where}: {type(cause).__name__}: {what}"
    step = "Fix it, and run this again"
    if type(cause).__name__ in _DJANGO_NOT_SET_UP and "DJANGO_SETTINGS_MODULE" not in os.environ:
        step = "Set DJANGO_SETTINGS_MODULE=mysite.settings, so that Django is set up first"
    return bad_argument(text, next_step=step, field="target")
