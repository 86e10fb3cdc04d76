"""The record of the store directories that this process may use only as a client, or serves in its own loop.

Whatever stalls or kills a store's owner stops every process that uses the store. So a process that runs users' code
for another one, which has the store open, stays a client.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from typing import Any, Protocol

from openmessaging.model.access_point import resolve
from openmessaging.model.errors import OMSRuntimeException

UNDER = " under "
"""Stands between the client names of a worker and its supervisor."""


class Keeper(Protocol):
    """A supervisor. This process ends with it, and is ended by it if it hangs."""

    name: str
    """Its client name."""

    def keep(self, directory: str, options: dict[str, Any] | None) -> None:
        """Have it own a store, unless another process does. None: no longer. Blocks, and raises as `open_store`."""


_left: set[str] = set()
_keepers: dict[int, tuple[Keeper, set[str | None] | None]] = {}
"""A process's keeper and the directories left to it, by process id: a fork has none."""
_loops: dict[tuple[int, str | None], asyncio.AbstractEventLoop] = {}
"""By process id and directory."""


def leave_to(keeper: Keeper, urls: Iterable[str] | None = None) -> None:
    """From now on, where this process would become the owner of one of these stores (None: of any), `keeper` does."""
    _keepers[os.getpid()] = keeper, None if urls is None else set(map(directory_of, urls))


def keeper_of(directory: str) -> Keeper | None:
    """Who owns a directory, given by its real path, in the place of this process."""
    keeper, directories = _keepers.get(os.getpid(), (None, None))
    return keeper if directories is None or directory in directories else None


def with_keeper(name: str) -> str:
    """This process's client name, and that of its keeper if it has one."""
    keeper, _ = _keepers.get(os.getpid(), (None, None))
    return name if keeper is None else f"{name}{UNDER}{keeper.name}"


def never_own(url: str) -> None:
    """From now on, this process and its forks use the directory of `url` only as clients. Other URLs are ignored.

    While the store has no owner, operations wait for one until their timeout. A store that this process owns already
    stays open until its last user closes it. Other directories are opened as usual: nobody else may be there to.
    """
    if (directory := directory_of(url)) is not None:
        _left.add(directory)


def may_own(directory: str) -> bool:
    """Whether this process may become the owner of a directory, given by its real path."""
    return directory not in _left


def serve_in_this_loop(url: str) -> None:
    """If this process comes to own the store of `url`, serve its clients in the running event loop, not in a thread.

    That spares each request two changes of thread. Nothing may block the loop, so it must not run users' code.
    """
    _loops[os.getpid(), directory_of(url)] = asyncio.get_running_loop()


def serving_loop(directory: str) -> asyncio.AbstractEventLoop | None:
    """The event loop that is to serve a directory, given by its real path; None for a thread of its own."""
    loop = _loops.get((os.getpid(), directory))
    return loop if loop is not None and loop.is_running() else None


def directory_of(url: str) -> str | None:
    """The real path of a URL's store; None if that is not in a directory."""
    try:
        access_point = resolve(url)
    except OMSRuntimeException:  # a driver's own form, or a mistake that connecting reports
        return None
    return os.path.realpath(access_point.path or "") if access_point.driver == "embedded" else None
