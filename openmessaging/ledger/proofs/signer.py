"""Extends a store's tree with committed entries and signs heads, in short steps beside the path of a send.

The tree file is synced before the head that covers it is published. Whatever follows the head after a crash or a failed
write is hashed and written again.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable

from msgspec.structs import replace

from openmessaging.ledger.proofs import merkle
from openmessaging.ledger.proofs.heads import HEAD_FILE, TREE_FILE, Head, QueueLeaf, StoredHead, entry_hash
from openmessaging.ledger.proofs.keys import Ed25519PrivateKey
from openmessaging.ledger.proofs.tree import Tree, file_bytes
from openmessaging.model.errors import Code, OMSRuntimeException, error
from openmessaging.storage.clock_watch import JUMP_MS
from openmessaging.storage.files import failed, read_record, write_record
from openmessaging.storage.interface import Storage
from openmessaging.system import Clock, Disk
from openmessaging.system.disk import File

_LOG = logging.getLogger("openmessaging.store")
STEP_ENTRIES = 1024
STEP_BYTES = 4 << 20
"""Limits of one step, during which the caller's other work waits."""
_FINISH_SECONDS = 5.0


class Signer:
    """The writer of a store's `proofs` directory, for one thread at a time.

    Raises `Code.STORAGE_SERVICE_ERROR` if the stored head cannot be read.
    """

    def __init__(self, disk: Disk, directory: str, key: Ed25519PrivateKey, clock: Clock) -> None:
        self._disk, self._key, self._clock = disk, key, clock
        self._head_path, self._tree_path = os.path.join(directory, HEAD_FILE), os.path.join(directory, TREE_FILE)
        self._folder = os.path.dirname(self._head_path)
        self.reload()

    def reload(self) -> None:
        """Continue from the files, which a leader's may have replaced, and forget the head under way: a deposed leader
        may have begun it with queues that were never committed. Raises as the constructor."""
        try:
            stored = read_record(self._disk, self._head_path, StoredHead)
        except OSError as failure:
            raise failed(f"cannot read {self._head_path}", failure) from failure
        except OMSRuntimeException as failure:
            raise self._diverge(failure.reason) if failure.code == Code.STORAGE_SERVICE_ERROR else failure from None
        self.head = stored.head if stored else None
        """The newest head."""
        self.active = False
        """Whether `step` has more to do at once."""
        self._next: tuple[int, list[QueueLeaf]] | None = None
        """The last index and the queues of the next head."""
        self._first = self.head.first if self.head else 0
        self._open: tuple[File, Tree] | None = None
        self._diverged = False
        self.problem = ""
        """Why the last head could not be signed; empty if it was."""

    def begin(self, index: int, queues: Iterable[tuple[str, tuple[int, ...]]]) -> None:
        """Let the next head end at an entry, once it is committed.

        `queues` are the names and partition ids after that entry. The call is ignored while an earlier head is under
        way, which a busy log would otherwise postpone for ever.
        """
        if self._next is None and index > (self.head.last if self.head else -1) and not self._diverged:
            self._next = index, [QueueLeaf(*queue) for queue in sorted(queues)]

    def step(self, log: Storage, committed: int) -> None:
        """Hash some entries, and sign if they complete the next head. A failure is logged, and the next `begin` tries
        again."""
        self.active = False
        if self._next is None or committed < self._next[0]:
            return
        last, queues = self._next
        try:
            file, tree = self._open = self._open or self._resume(log)
            self._extend(file, tree, log, last)
            self.active = self._first + tree.size <= last
            if not self.active:
                self._sign(file, tree, queues)
        except (OSError, OMSRuntimeException) as failure:
            self._open = self._next = None
            if str(failure) != self.problem:
                self.problem = str(failure)
                _LOG.error("no tree head is signed: %s", failure)

    def finish(self, log: Storage, queues: Iterable[tuple[str, tuple[int, ...]]]) -> None:
        """Sign the whole of a log that is being closed, unless that takes more than a few seconds."""
        deadline = self._clock.monotonic() + _FINISH_SECONDS
        self._next, self.active = None, True
        self.begin(log.max_index(), queues)
        while self.active and self._clock.monotonic() < deadline:
            self.step(log, log.durable_index())
        self._open = None  # which closes the file

    def keep_from(self, index: int) -> int:
        """Lower the index from which the log must be kept to the first entry still to be signed."""
        return index if self._diverged else min(index, self.head.last + 1 if self.head else 0)

    def check(self, log: Storage) -> None:
        """Check that a log continues the newest head. Raises `Code.STORAGE_SERVICE_ERROR`."""
        if (head := self.head) is None:
            return
        if log.max_index() < head.last:
            raise self._diverge(f"the log ends before entry {head.last}, which was signed")
        if log.min_index() > head.last + 1:
            raise self._diverge(f"entries {head.last + 1} to {log.min_index() - 1} were deleted while proofs were off")

    def _resume(self, log: Storage) -> tuple[File, Tree]:
        """Open the tree at the newest head or, if the file does not match that, where the log can rebuild it from."""
        self.check(log)
        self._disk.make_directory(self._folder)
        file = self._disk.open(self._tree_path, create=True)
        self._disk.sync_directory(self._folder)
        if (head := self.head) is None:
            self._first = log.min_index()
            if self._first:
                _LOG.warning("proofs begin at entry %d: the earlier ones are deleted already", self._first)
            return file, Tree()
        tree = Tree.read(file, range(head.size))
        if tree.root() != head.root:
            _LOG.warning("%s is incomplete or damaged, and is rebuilt from the log", self._tree_path)
            tree = Tree.read(file, range(max(0, log.min_index() - head.first)))
            self._check_root(tree)
        elif log.min_index() <= head.last:
            entry = log.get(head.last)
            signed = file.read_at(file_bytes(head.size - 1), merkle.HASH_BYTES)
            if entry_hash(entry.index, entry.term, entry.kind, entry.body) != signed:
                raise self._diverge(f"entry {head.last} is not the one that was signed")
        return file, tree

    def _extend(self, file: File, tree: Tree, log: Storage, last: int) -> None:
        start, position = self._first + tree.size, file_bytes(tree.size)
        if self.head and start <= self.head.last:
            last = self.head.last  # a rebuilt tree stops there to be compared
        hashes, size = [], 0
        for entry in log.entries(start, min(last, start + STEP_ENTRIES - 1), control=True):
            hashes.append(tree.add(entry_hash(entry.index, entry.term, entry.kind, entry.body)))
            size += entry.size
            if size >= STEP_BYTES:
                break
        self._check_root(tree)
        file.write_at(position, [b"".join(hashes)])

    def _check_root(self, tree: Tree) -> None:
        if self.head and tree.size == self.head.size and tree.root() != self.head.root:
            raise self._diverge("the signed tree cannot be rebuilt from the log")

    def _sign(self, file: File, tree: Tree, queues: list[QueueLeaf]) -> None:
        file.sync()
        time_ms = self._clock.now_ms()
        if self.head is not None and self.head.time_ms - time_ms <= JUMP_MS:  # A wrong clock's time must not stay.
            time_ms = max(time_ms, self.head.time_ms)
        queues_root = merkle.root([queue.hash() for queue in queues])
        head = Head(self._first, tree.size, time_ms, tree.root(), len(queues), queues_root, b"")
        head = replace(head, signature=self._key.sign(head.signed_bytes()))
        write_record(self._disk, self._head_path, StoredHead(head, queues))
        self.head, self._next, self.problem = head, None, ""

    def _diverge(self, reason: str) -> OMSRuntimeException:
        """Stop for good, because a head that contradicts an earlier one cannot be taken back."""
        self._diverged = True
        step = f"Copy {self._folder} from another node of the cluster, or move it away to begin a new tree"
        return error(Code.STORAGE_SERVICE_ERROR, reason, next_step=step)
