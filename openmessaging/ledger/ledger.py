"""The replicated log as a library."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import inf
from ssl import SSLContext
from typing import Any, Self

from openmessaging.ledger.config import ELECTION_TIMEOUT, ClusterConfig
from openmessaging.ledger.leader_storage import LeaderStorage
from openmessaging.ledger.node import Node
from openmessaging.ledger.state_machine import Applier, StateMachine
from openmessaging.ledger.status import Status
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.storage.interface import EntryKind, StoredEntry
from openmessaging.storage.log import Log
from openmessaging.storage.segment.format import too_large
from openmessaging.system.clock import Flag
from openmessaging.system.supervisor import SupervisedThread

TIMEOUT = 30.0
MAX_BATCH_ENTRIES = 50_000
"""A batch is staged in one step, during which the leader sends no heartbeat."""


class Ledger:
    """One node of a replicated log. It starts when it is created, and runs until `close`.

    Every node can read the committed entries. Appends, `read_index` and changes to the cluster need the leader. On any
    other node they raise `OMSRuntimeException` with `ErrorKind.NOT_LEADER`, and nothing has happened. After an
    `OMSTimeOutException`, the call may or may not have taken effect. All methods may be called from any thread.

    ```python
    with Ledger("journal", "a", {"a": "127.0.0.1:0"}) as ledger:
        ledger.wait_for_leader()
        index = ledger.append(b"opened")
    ```

    Args:
        directory: The directory for this node's files. It is created if it is missing.
        node: This node's id, which is a key of `peers`.
        peers: The `host:port` of each node, by its id. A new cluster starts when all of them are running.
        machine: A state machine that gets every committed entry. Entries that its snapshots cover are deleted. Default:
            none.
        snapshot_every: The number of entries between two snapshots of `machine`, at least 1. Default: 100,000.
        name: The cluster's name, which must be the same on all nodes. Default: `"ledger"`.
        secret: The secret with which the nodes authenticate each other. It must be the same on all nodes, and is
            required unless they use loopback addresses. Default: none.
        tls: Two SSL contexts: one to accept connections, and one to connect to other nodes. Default: no TLS.
        listen: The `host:port` to listen on. Default: this node's address in `peers`.
        preferred: The ids of the nodes that should lead while they are healthy and up to date. Default: none.
        election_timeout: The seconds without a leader after which an election begins. Default: 0.6.

    Raises:
        OMSRuntimeException: An argument is invalid, or the directory belongs to another node
            (`ErrorKind.BAD_ARGUMENT`).
        OMSRuntimeException: The directory or the port is in use (`Code.SERVICE_NOT_AVAILABLE`).
        OMSRuntimeException: The files are damaged, or the disk fails (`Code.STORAGE_SERVICE_ERROR`).
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        node: str,
        peers: Mapping[str, str],
        *,
        machine: StateMachine | None = None,
        snapshot_every: int = 100_000,
        name: str = "ledger",
        secret: bytes | str | None = None,
        tls: tuple[SSLContext, SSLContext] | None = None,
        listen: str | None = None,
        preferred: Sequence[str] = (),
        election_timeout: float = ELECTION_TIMEOUT,
    ) -> None:
        if snapshot_every < 1:
            raise bad_argument(
                f"snapshot_every must be at least 1, not {snapshot_every}",
                next_step="Give the number of entries between two snapshots",
            )
        config = ClusterConfig(
            name, dict(peers), [preferred] if isinstance(preferred, str) else preferred, election_timeout
        )
        key = secret.encode() if isinstance(secret, str) else secret
        self.node = node
        """This node's id."""
        self._node = Node(config, node, os.path.abspath(directory), secret=key, tls=tls, listen=listen)
        self._replica = self._node.replica
        try:
            self._applier = Applier(self._replica, machine, snapshot_every)
        except BaseException:
            self._node.close()
            raise
        self._has_machine = machine is not None
        self._closed = False
        self._flushed = threading.Condition()
        self._flusher: int | None = None
        self._progress = threading.Condition()
        self._waiters = 0
        self._wake = Flag()
        self._replica.on_change, self._replica.on_commit = self._wake.set, self._on_commit
        self._thread = SupervisedThread("ledger-apply", self._apply, on_failure=self._on_apply_failure)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop this node. A leader first hands the leadership over, if it can. It is safe to call this twice."""
        self._closed = True
        self._wake.set()
        self._thread.join()
        self._node.close()

    # Writing

    def append(self, body: bytes) -> int:
        """Append an entry, and wait until a majority of the nodes has synced it. Concurrent calls share a sync.

        ```python
        index = ledger.append(b"paid")
        assert ledger.get(index).body == b"paid"
        ```

        Args:
            body: The entry's bytes, at most 64 MiB.

        Returns:
            The entry's index. Indexes have gaps, because elections and changes of members take an index too.

        Raises:
            OMSMessageFormatException: The body is too large.
            OMSTimeOutException: This node stopped leading before the commit. The entry may still be committed.
            OMSRuntimeException: This node is not the leader (`ErrorKind.NOT_LEADER`), or its disk is full
                (`ErrorKind.DISK_FULL`).
        """
        return self._commit([body])[0]

    def append_batch(self, bodies: Iterable[bytes]) -> range:
        """Append several entries, and wait until a majority of the nodes has synced them.

        The entries share one sync, but the batch is not atomic: after a timeout or a disk error, the first few entries
        may be committed.

        Args:
            bodies: The entries' bytes. There can be up to 50,000 entries of at most 64 MiB each.

        Returns:
            The entries' indexes, which are consecutive.

        Raises:
            OMSMessageFormatException: There are too many entries, or one is too large.
            OMSTimeOutException: This node stopped leading before the commit.
            OMSRuntimeException: This node is not the leader (`ErrorKind.NOT_LEADER`), or its disk is full
                (`ErrorKind.DISK_FULL`).
        """
        return self._commit(list(bodies))

    def execute(self, body: bytes, timeout: float = TIMEOUT) -> Any:
        """Append an entry, and wait until this node's state machine has applied it.

        Args:
            body: The entry's bytes, at most 64 MiB.
            timeout: The seconds to wait for the state machine, once the entry is committed. Default: 30.

        Returns:
            What the state machine's `apply` returned for the entry.

        Raises:
            OMSTimeOutException: The entry is committed but was not applied in time, or this node stopped leading before
                the commit. The message says which.
            OMSRuntimeException: The ledger has no `machine` (`ErrorKind.BAD_ARGUMENT`). The errors of `append` apply
                too.
        """
        if not self._has_machine:
            raise bad_argument("this ledger has no state machine", next_step="Pass one as `machine`, or use `append`")
        _check_body(body)
        storage = self._storage()
        results: list[Any] = []
        with self._replica.lock:  # so that it is not applied before the result is asked for
            index = storage.append([body]).index
            self._applier.results[storage.term, index] = results
        try:
            self._flush(storage, index)
            self._wait(lambda: self._applier.applied >= index, timeout)
        finally:
            del self._applier.results[storage.term, index]
        if not results:
            reason = f"entry {index} is committed, but node {self.node} has not applied it"
            raise error(Code.FLUSH_TO_DISK_TIMED_OUT, reason, next_step="Do not send it again; see `status().problem`")
        return results[0]

    def _commit(self, bodies: list[bytes]) -> range:
        if len(bodies) > MAX_BATCH_ENTRIES:
            reason = f"the batch has {len(bodies):,} entries, the limit is {MAX_BATCH_ENTRIES:,}"
            raise error(Code.MESSAGE_BODY_TOO_LARGE, reason, next_step="Split it")
        for body in bodies:
            _check_body(body)
        storage = self._storage()
        with self._replica.lock:
            first = storage.log.max_index() + 1
            for body in bodies:
                storage.append((body,))
        self._flush(storage, first + len(bodies) - 1)
        return range(first, first + len(bodies))

    def _storage(self) -> LeaderStorage:
        replica = self._replica
        if replica.storage is None:  # a node that was just elected needs one more round trip
            self._wait(lambda: replica.storage is not None or replica.leader != self.node, TIMEOUT)
        if (storage := replica.storage) is None:
            raise replica.not_leader()
        return storage

    def _flush(self, storage: LeaderStorage, index: int) -> None:
        """Group commit: one caller at a time flushes for all."""
        caller = threading.get_ident()
        try:
            with self._flushed:
                while self._flusher is not None and storage.commit_index < index and storage.active:
                    self._flushed.wait(0.1)  # the flusher may hang on a stalled disk
                if storage.commit_index >= index:
                    return
                self._flusher = self._flusher or caller
            storage.flush()
        finally:
            if self._flusher == caller:
                with self._flushed:
                    self._flusher = None
                    self._flushed.notify_all()

    def drop_before(self, index: int) -> None:
        """Delete old entries from this node's disk. Call it on every node.

        Only whole segment files are deleted. Entries that a slower member still needs may be kept.

        Args:
            index: The first index to keep.

        Raises:
            OMSRuntimeException: The ledger has a `machine`, whose snapshots decide what is deleted
                (`ErrorKind.BAD_ARGUMENT`).
        """
        if self._has_machine:
            step = "Lower `snapshot_every` to keep fewer entries"
            raise bad_argument("with a state machine, its snapshots decide what is deleted", next_step=step)
        self._check_open()
        self._replica.drop_before(index)

    # Reading

    @property
    def commit_index(self) -> int:
        """The last index that this node knows to be committed. A follower learns it up to a heartbeat late."""
        return self._replica.commit_index

    def get(self, index: int) -> StoredEntry:
        """Return a committed entry. Its bytes are in `body`.

        Args:
            index: An index that `append` returned.

        Raises:
            OMSRuntimeException: The index is not committed on this node yet, or marks an election or a change of
                members (`ErrorKind.BAD_ARGUMENT`).
            OMSRuntimeException: The entry was deleted (`ErrorKind.OUT_OF_RANGE`), or is damaged (`ErrorKind.DAMAGED`).
        """
        self._check_open()
        if index > (committed := self.commit_index):
            step = "Wait for it with `follow`, or ask the leader"
            raise bad_argument(f"node {self.node} has committed up to index {committed}, not {index}", next_step=step)
        log = self._replica.log
        try:
            entry = log.get(index)
        except OMSRuntimeException:
            if not self._was_replaced(log):
                raise
            return self.get(index)
        if entry.kind != EntryKind.DATA:
            step = "Use an index that `append` returned, or iterate with `entries`"
            raise bad_argument(f"index {index} marks an election or a change of members", next_step=step)
        return entry

    def entries(self, from_index: int | None = None) -> Iterator[StoredEntry]:
        """Iterate over the entries that are committed at the time of the call.

        ```python
        for entry in ledger.entries():
            print(entry.index, entry.body)
        ```

        Args:
            from_index: The index to start at. Default: the oldest entry.

        Raises:
            OMSRuntimeException: The entry at `from_index` was deleted (`ErrorKind.OUT_OF_RANGE`). The iterator raises
                this.
        """
        self._check_open()
        return self._read(self._replica.log.min_index() if from_index is None else from_index, self.commit_index)

    def follow(self, from_index: int | None = None, timeout: float = inf) -> Iterator[StoredEntry]:
        """Iterate over the committed entries, and then over each new entry as it is committed.

        The iteration ends when the ledger is closed, or when the timeout passes without a new entry.

        Args:
            from_index: The index to start at. Default: the oldest entry.
            timeout: The seconds to wait for each new entry. Default: no limit.

        Raises:
            OMSRuntimeException: The entry at `from_index` was deleted (`ErrorKind.OUT_OF_RANGE`), or this node has
                failed.
        """
        index = self._replica.log.min_index() if from_index is None else from_index

        def has_more() -> bool:
            return self.commit_index >= index

        while self._wait(has_more, timeout) and not self._closed:
            last = self.commit_index
            yield from self._read(index, last)
            index = last + 1
        if self._replica.failure is not None:
            raise self._replica.failure

    def _read(self, index: int, last: int) -> Iterator[StoredEntry]:
        while index <= last:
            log = self._replica.log
            try:
                for entry in log.entries(index, last):
                    yield entry
                    index = entry.index + 1
            except OMSRuntimeException:
                if not self._was_replaced(log):
                    raise
            else:
                return

    def _was_replaced(self, log: Log) -> bool:
        with self._replica.lock:  # held while a leader's files are installed
            return log is not self._replica.log

    def read_index(self, timeout: float = TIMEOUT) -> int:
        """Make the next read on this leader linearizable. Nothing is written.

        This waits until the log and the state machine include every entry that any node had acknowledged before the
        call.

        Args:
            timeout: The seconds to wait. Default: 30.

        Returns:
            The commit index.

        Raises:
            OMSTimeOutException: No majority confirmed this leader in time, or the state machine is still behind.
            OMSRuntimeException: This node is not the leader (`ErrorKind.NOT_LEADER`).
        """
        deadline = time.monotonic() + timeout
        index = self._replica.read_index(timeout)
        if not self._wait(lambda: self._visible_index() >= index, deadline - time.monotonic()):
            self._check_open()
            raise error(
                Code.FLUSH_TO_DISK_TIMED_OUT,
                f"node {self.node} has not applied entry {index} in time",
                next_step="Try again",
            )
        return index

    def _visible_index(self) -> int:
        return self._applier.applied if self._has_machine else self.commit_index

    # The cluster

    @property
    def leader(self) -> str | None:
        """The id of the leader, or None if this node knows of no leader."""
        return self._replica.leader

    def wait_for_leader(self, timeout: float = TIMEOUT) -> str:
        """Wait until this node knows a leader, and return the leader's id.

        Args:
            timeout: The seconds to wait. Default: 30.

        Raises:
            OMSTimeOutException: No leader was found in time. The message says why.
            OMSRuntimeException: This node is closed, or has failed.
        """
        deadline = time.monotonic() + timeout
        while (leader := self.leader) is None:
            if not self._wait(lambda: self.leader is not None, deadline - time.monotonic()):
                self._check_open()
                reason = f"node {self.node} has found no leader within {timeout:g} s: {self.status().problem}"
                raise self._replica.failure or error(Code.REQUEST_TIMEOUT, reason)
        return leader

    def status(self) -> Status:
        """Return this node's view of the cluster: its role, the leader, the members and any problem."""
        return self._replica.status()

    def add(self, node: str, address: str, timeout: float = 60.0) -> None:
        """Add a node to the cluster, and wait until it has caught up and votes.

        Args:
            node: The new node's id. That node must start with an empty directory.
            address: The new node's `host:port`.
            timeout: The seconds to wait. Default: 60.

        Raises:
            OMSTimeOutException: The node has not caught up yet. If `status` lists it, it goes on catching up, and
                becomes a voter by itself.
            OMSRuntimeException: This node is not the leader (`ErrorKind.NOT_LEADER`), another change is in progress
                (`ErrorKind.BUSY`), or the id or address cannot be used (`ErrorKind.BAD_ARGUMENT`).
        """
        self._replica.add(node, address, timeout=timeout)

    def remove(self, node: str, timeout: float = TIMEOUT) -> None:
        """Remove a member from the cluster, and wait until the change is committed.

        A leader that removes itself steps down afterwards.

        Args:
            node: The member's id.
            timeout: The seconds to wait. Default: 30.

        Raises:
            OMSTimeOutException: No majority confirmed the removal in time. It may still take effect.
            OMSRuntimeException: No working majority would be left, or another change is in progress (`ErrorKind.BUSY`).
            OMSRuntimeException: This node is not the leader (`ErrorKind.NOT_LEADER`), or `node` is not a member or is
                the last voter (`ErrorKind.BAD_ARGUMENT`).
        """
        self._replica.remove(node, timeout)

    def transfer(self, node: str | None = None, timeout: float = TIMEOUT) -> None:
        """Hand the leadership to another node, and wait until that node leads.

        Args:
            node: The id of the next leader. Default: the most up-to-date voter.
            timeout: The seconds to wait. Default: 30.

        Raises:
            OMSTimeOutException: The other node has not taken over.
            OMSRuntimeException: This node is not the leader (`ErrorKind.NOT_LEADER`), the other node cannot lead now
                (`ErrorKind.BUSY`), or it is not a voter (`ErrorKind.BAD_ARGUMENT`).
        """
        self._replica.transfer(node, timeout)

    # The apply thread, which also wakes those who wait

    def _on_commit(self) -> None:
        if self._waiters:  # otherwise applying in batches saves a thread switch per commit
            self._wake.set()

    def _apply(self) -> None:
        try:
            while not self._closed:
                more = self._applier.step()
                self._wake_waiters()
                if not more:
                    self._wake.wait(0.02)
        except OMSRuntimeException as failure:
            self._replica.fail(failure)
        self._wake_waiters()

    def _on_apply_failure(self, failure: BaseException) -> None:
        """Stop the node, since the state machine may have applied a part of an entry."""
        step = "Correct it and start the node again"
        self._replica.fail(error(Code.SERVER_ERROR, f"the state machine raised {failure!r}", next_step=step))
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        with self._progress:
            self._progress.notify_all()

    def _wait(self, done: Callable[[], bool], seconds: float) -> bool:
        """Wait until `done()`, the timeout or the node's end; returns `done()`."""
        if done():
            return True
        with self._progress:
            self._waiters += 1
            self._wake.set()
            try:
                limit = min(seconds, threading.TIMEOUT_MAX / 2)
                self._progress.wait_for(lambda: done() or self._closed or self._replica.failure is not None, limit)
            finally:
                self._waiters -= 1
        return done()

    def _check_open(self) -> None:
        if self._closed:
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                f"node {self.node} is closed",
                next_step="Open it again",
                kind=ErrorKind.CLOSED,
            )


def _check_body(body: bytes) -> None:
    if not isinstance(body, bytes):
        raise bad_argument(f"an entry must be bytes, not {type(body).__name__}", next_step="Encode or convert it first")
    if len(body) > MAX_ENTRY_BYTES:
        raise too_large(len(body), MAX_ENTRY_BYTES)
