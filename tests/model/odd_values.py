"""Values that stand for a string or a number without being one."""

import enum
from types import SimpleNamespace


class Text(str):
    """A subclass, which msgspec does not encode."""

    __slots__ = ()


def member(value, kind=enum.Enum):
    return kind("Choice", {"ONE": value}).ONE


def numpy_scalar(value, kind=None):
    """As much of a numpy scalar as the library looks at: numpy is not among the tests' dependencies."""
    dtype = SimpleNamespace(kind=kind or {bool: "b", int: "i", float: "f", str: "U"}[type(value)])
    return type("generic", (), {"__module__": "numpy", "shape": (), "dtype": dtype, "item": lambda _: value})()
