"""Finds the connections that forks of a worker would inherit, and takes them away from the forks.

Two processes that use one connection read each other's answers. Connections are found by their descriptors, so it does
not matter which library has opened them. A fork gets a dead socket in place of each.

There is one exception. If a worker has a single child and does not use a connection itself, its first child keeps that.
"""

from __future__ import annotations

import gc
import os
from contextlib import suppress

from openmessaging.app.run.pool import libraries
from openmessaging.app.run.pool.users import ConnectionUsers
from openmessaging.system import descriptors
from openmessaging.system.descriptors import Descriptor, StreamSocket
from openmessaging.system.fork import private_descriptors

_SYSTEM_LOGS = ("/dev/log", "/var/run/log", "/run/systemd/journal/")


class ConnectionNotInherited(Exception):
    """A forked child refuses to start, because one of its functions needs a connection that it did not inherit."""


class Inherited:
    """What the worker has open when it starts a fork server. Creating it closes SQLAlchemy's idle connections.

    Args:
        users: Tells which connections the worker uses, and which its children.
        has_sole_child: Whether only one child runs at a time, so that the first may keep connections.
    """

    def __init__(self, users: ConnectionUsers, *, has_sole_child: bool) -> None:
        gc.collect()  # A connection that the app has dropped does not count.
        libraries.close_idle_connections()

        private = private_descriptors()
        opened = [each for each in descriptors.open_descriptors() if each.number not in private]
        sockets = descriptors.stream_sockets(opened)

        self._users = users
        self._reset_libraries = libraries.reset_for_fork()
        self._write_only = libraries.descriptors_of(libraries.WRITE_ONLY)
        self._pipes = libraries.descriptors_of(libraries.SUBPROCESSES)
        self._at_fork: list[Descriptor] = []
        self._forks = 0
        self._dead: dict[Descriptor, str] = {}
        """In a child, the dead sockets that it has in place of connections, each with the connection's name."""

        harmless = self._write_only | libraries.descriptors_of(libraries.NOT_NEEDED)
        names = _outgoing_connections(sockets) | dict.fromkeys(self._pipes, "the pipes to a subprocess")
        self._needed = {descriptor: name for descriptor, name in names.items() if descriptor not in harmless}
        self._pools = [f"the psycopg pool {name!r}" for name in libraries.psycopg_pool_names()]

        self.connections = self._names_except(set())
        """The names of the connections that jobs may need, and that forks lose."""

        self.databases = _sqlite_databases(opened)
        """The names of the SQLite databases. Forks keep them: SQLite shares locks and descriptors within a process."""

        self.socket_pairs = _socket_pairs(sockets)
        """The names of the socket pairs. Forks keep them, since a program makes them to talk to its forks."""

        self._kept: set[Descriptor] = set()
        """The connections that the first child may use."""
        self._to_give_up: set[Descriptor] = set()
        """The connections that the worker closes after handing them to the child, so that only one process reads."""
        if has_sole_child and self._needed:
            self._choose_kept(is_server=any(each.is_listening for each in sockets.values()))

    def _choose_kept(self, *, is_server: bool) -> None:
        """Choose the connections for the first child. `is_server` says whether this process listens on a socket."""
        unused_by_worker = self._needed.keys() - self._users.used_by_worker()

        if self._users.are_all_in_children and not is_server:
            self._kept = unused_by_worker
            return

        # Other code runs here too. A connection is taken from it only if all of that code could be searched.
        if self._users.are_whole_program():
            self._kept = unused_by_worker & self._users.used_by_children()
            self._to_give_up = self._kept

    def kept_names(self) -> list[str]:
        """Name the connections that the first child keeps."""
        return sorted({self._needed[each] for each in self._kept})

    def lost_names(self) -> list[str]:
        """Name the connections that no child has."""
        return self._names_except(self._kept)

    def missed_names(self, *, in_first_child: bool) -> list[str]:
        """Name the connections that a child lacks, except those that only the worker's own code is known to use."""
        if not self._needed:  # Most apps have no connection, and are spared the search.
            return self._pools

        not_missed = self._users.used_by_worker() - self._users.used_by_children()
        if in_first_child:
            not_missed |= self._kept
        return self._names_except(not_missed)

    def _names_except(self, left_out: set[Descriptor]) -> list[str]:
        names = {name for descriptor, name in self._needed.items() if descriptor not in left_out}
        return sorted(names) + self._pools

    def hand_over(self) -> None:
        """In the worker, give up the connections that are meant for the first child. The fork server still has them."""
        self._users.given_up |= self._disconnect(self._to_give_up)

    def before_fork(self) -> None:
        """In the fork server, note what is open.

        A thread may have connected since the worker looked. The child cannot look for itself, because it would also
        find the new connections that the app has opened with `os.register_at_fork`.
        """
        self._at_fork = descriptors.open_descriptors()
        self._forks += 1

    def after_fork(self) -> None:
        """In a child, give up the inherited connections."""
        lost = set(self._pipes)
        for descriptor, stream in descriptors.stream_sockets(self._at_fork).items():
            if not _can_be_shared(stream) and descriptor not in self._write_only:
                lost.add(descriptor)

        # A later child could read an answer that was meant for its killed predecessor.
        if self._forks == 1:
            lost -= self._kept

        self._dead = self._users.given_up | self._disconnect(lost)
        for descriptor in self._at_fork:
            descriptors.unshare_position(descriptor)
        self._reset_libraries()

    def check_functions(self) -> None:
        """In a child, raise `ConnectionNotInherited` if a function needs a connection that the child has lost.

        Call this after the lifespan has begun, which may have opened the connection again.
        """
        # This one search usually makes a search for each function unnecessary.
        if not self._dead or self._users.used_by_children().isdisjoint(self._dead):
            return

        has_lost_what_was_kept = self._forks > 1 and bool(self._kept)
        uses = self._uses_of(set(self._dead), in_every_call=True)

        # A test or a web server may import functions that it never calls. There, only a useless worker is refused.
        would_fail_every_job = len(uses) == self._users.function_count
        if uses and (would_fail_every_job or has_lost_what_was_kept or self._users.are_whole_program()):
            raise ConnectionNotInherited(uses[0])

        # An occasional use must not stop all other jobs. It is refused only if that restarts the worker, whose first
        # child then has the connection again.
        if has_lost_what_was_kept and self._users.can_be_restarted():
            kept_numbers = {each.number for each in self._kept}
            lost_with_first_child = {each for each in self._dead if each.number in kept_numbers}
            if uses := self._uses_of(lost_with_first_child, in_every_call=False):
                raise ConnectionNotInherited(uses[0])

    def _uses_of(self, dead: set[Descriptor], *, in_every_call: bool) -> list[str]:
        """Return an error message for each function that needs a connection which this child has lost."""
        uses = []
        for function, needed in self._users.needed_by_children(in_every_call=in_every_call):
            names = sorted(self._dead[each] for each in needed & dead)
            if names:
                uses.append(f"{function} uses {names[0]}, which was open before the fork and cannot be shared")
        return uses

    def _disconnect(self, connections: set[Descriptor]) -> dict[Descriptor, str]:
        """Replace connections by dead sockets.

        Returns the dead socket and the name of each connection that jobs may need.
        """
        dead = {}
        for descriptor in connections:
            is_missed = descriptor in self._needed and descriptor.is_open()
            descriptors.disconnect(descriptor)
            if is_missed:
                dead[Descriptor.of(descriptor.number)] = self._needed[descriptor]
        return dead


def _can_be_shared(stream: StreamSocket) -> bool:
    is_system_log = isinstance(stream.peer, str) and stream.peer.startswith(_SYSTEM_LOGS)
    return is_system_log or stream.is_listening or stream.is_pair


def _outgoing_connections(sockets: dict[Descriptor, StreamSocket]) -> dict[Descriptor, str]:
    """Name the sockets with which this process is, or may become, a client."""
    listeners = [each for each in sockets.values() if each.is_listening]
    names = {}
    for descriptor, stream in sockets.items():
        if _can_be_shared(stream) or any(each.has_accepted(stream) for each in listeners):
            continue

        if isinstance(stream.peer, tuple):
            names[descriptor] = f"a connection to {stream.peer[0]} port {stream.peer[1]}"
        elif stream.peer:
            names[descriptor] = f"a connection to {os.fsdecode(stream.peer)}"
        else:
            names[descriptor] = f"the socket at descriptor {descriptor.number}"
    return names


def _sqlite_databases(opened: list[Descriptor]) -> list[str]:
    temporary_files = libraries.descriptors_of({"tempfile._TemporaryFileWrapper": lambda file: [file]})
    uses_sqlite = bool(libraries.instances("sqlite3.Connection"))
    harmless = libraries.harmless_sqlite_inodes()
    names = set()
    for descriptor in opened:
        if descriptor.inode in harmless:
            harmless.remove(descriptor.inode)
        elif descriptor not in temporary_files and descriptors.is_sqlite(descriptor, may_be_empty=uses_sqlite):
            names.add(f"the SQLite database {descriptor.path()}")
    return sorted(names)


def _socket_pairs(sockets: dict[Descriptor, StreamSocket]) -> list[str]:
    names = []
    for descriptor, stream in sockets.items():
        with suppress(OSError):
            if stream.is_pair and os.get_blocking(descriptor.number):  # The others wake event loops.
                names.append(f"the socket pair at descriptor {descriptor.number}")
    return names
