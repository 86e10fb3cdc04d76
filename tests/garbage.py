"""Pauses the garbage collector while a test injects exceptions through `sys.settrace` or `sys.setprofile`."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def collector_paused() -> Iterator[None]:
    """Start no automatic collection within this block.

    A collection runs callbacks and finalizers that other tests and libraries have left behind, at any allocation.
    Python swallows an exception that is injected there.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
