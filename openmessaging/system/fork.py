"""Keeps forked children from acting as their parent.

Otherwise a child would keep its dead parent's lock, hold connections open that are never read, and handle messages.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol
from weakref import WeakKeyDictionary, WeakSet


class Described(Protocol):
    """An object with a file descriptor."""

    def fileno(self) -> int:
        """The descriptor; negative once closed."""
        ...


_private: WeakSet[Described] = WeakSet()
_never_freed: WeakKeyDictionary[object, Callable[[object], object]] = WeakKeyDictionary()


def at_fork(**hooks: Callable[[], object]) -> None:
    """`os.register_at_fork`, where the system can fork."""
    if sys.platform != "win32":
        os.register_at_fork(**hooks)


def keep_private(thing: Described) -> None:
    """Have an object's descriptor closed in forked children, for the object's lifetime."""
    _private.add(thing)


def never_free_in_child(thing: object) -> None:
    """Keep forked children from finalizing an object or anything that it holds, even when they exit."""
    import ctypes

    _never_freed[thing] = lambda each: ctypes.pythonapi.Py_IncRef(ctypes.py_object(each))


def _leak_in_child() -> None:
    for thing, leak in _never_freed.items():
        leak(thing)


def private_descriptors() -> set[int]:
    """The descriptors that `keep_private` closes in forked children."""
    numbers = set()
    for thing in list(_private):
        with suppress(Exception):  # it is closed
            numbers.add(thing.fileno())
    return numbers


def exit_if_forked(pid: int, raised: BaseException | None) -> None:
    """End this process as a program would, if it is a child that has left a function which process `pid` called."""
    if os.getpid() == pid:
        return
    code = raised.code if isinstance(raised, SystemExit) else raised
    with suppress(Exception):  # the streams may be closed
        if isinstance(code, BaseException):
            traceback.print_exception(code)
        elif not isinstance(code, int | None):
            sys.stderr.write(f"{code}\n")
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code if isinstance(code, int) else int(code is not None))


def _close_in_child() -> None:
    """Redirect each descriptor to the null device, so that a later close cannot hit a reused number."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for thing in list(_private):
        with suppress(Exception):  # one that fails must not leave the child the others
            descriptor = thing.fileno()
            if descriptor >= 0:
                os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)
    _private.clear()


at_fork(after_in_child=_close_in_child)
at_fork(after_in_child=_leak_in_child)
