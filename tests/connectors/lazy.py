"""Heavy libraries are imported when a test uses them. Every worker collects all tests, and runs few of these."""

import importlib


class LazyModule:
    """Stands for a module, which is imported at the first use of a public name."""

    def __init__(self, name):
        self._name = name

    def __getattr__(self, attribute):
        if attribute.startswith(("_", "pytest")):  # pytest looks for these in everything that a test file has
            raise AttributeError(attribute)
        return getattr(importlib.import_module(self._name), attribute)
