"""The version of this library, as its installation tells."""

from __future__ import annotations

from functools import cache


@cache
def release() -> str:
    """Return the version, or the standard's `UnKnown` for a copy without metadata, as in a frozen program."""
    from importlib.metadata import PackageNotFoundError, version  # This import is slow, and few programs need it.

    try:
        return version("openmessaging")
    except PackageNotFoundError:
        return "UnKnown"
