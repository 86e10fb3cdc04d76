"""Makes proofs from a store's files, without its lock or the private key. The store may be in use."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

from openmessaging.ledger.proofs import merkle
from openmessaging.ledger.proofs.heads import HEAD_FILE, TREE_FILE, Head, StoredHead, entry_hash
from openmessaging.ledger.proofs.proof import Consistency, Inclusion, MessagePlace
from openmessaging.ledger.proofs.tree import Tree, file_bytes
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.storage import inspect
from openmessaging.storage.files import read_record
from openmessaging.storage.inspect import DumpEntry, Finding
from openmessaging.system import Disk


class Prover:
    """A store's log as of its newest head. `advance` counts the entries that are read.

    Raises `Code.BAD_PARAMETER` if it has no head, or for what the head does not cover; `Code.STORAGE_SERVICE_ERROR` if
    log or tree contradict the head. OSError if a file cannot be read.
    """

    def __init__(self, disk: Disk, directory: str, advance: Callable[[int], None]) -> None:
        self._disk, self._advance = disk, advance
        self._log = inspect.log_directory(directory, disk)
        stored = read_record(disk, os.path.join(directory, HEAD_FILE), StoredHead)
        if stored is None:
            step = "Serve it with the setting store.proof_key; a head follows a second after the first entry"
            raise bad_argument(f"{directory} has no signed head", next_step=step)
        self.head, self._queues = stored.head, stored.queues
        self._path = os.path.join(directory, TREE_FILE)
        self._file = disk.open(self._path, read_only=True)

    def entries(self, from_index: int = 0) -> Iterator[DumpEntry]:
        """The intact entries that the head covers and the log still has."""
        from_index = max(from_index, self.head.first)
        segments, _ = inspect.segments_of(self._disk, self._log)
        while len(segments) > 1 and segments[1][0].base_index <= from_index:
            del segments[0]
        for segment, read in segments:
            for item in inspect.items_of(segment, read, last=True):
                if item.index > self.head.last:
                    return
                if isinstance(item, DumpEntry) and item.index >= from_index:
                    self._advance(1)
                    yield item

    def entry(self, index: int) -> DumpEntry:
        """The entry at an index."""
        if not self.head.first <= index <= self.head.last:
            reason = f"the newest head covers entries {self.head.first} to {self.head.last}, not {index}"
            raise bad_argument(reason, next_step="If the entry is new, try again in a second")
        found = next(self.entries(index), None)
        if found is None or found.index != index:
            step = "Make proofs before retention deletes their entries; `oms ledger verify` finds damage"
            raise bad_argument(f"entry {index} is no longer in the log", next_step=step)
        return found

    def inclusion(self, entry: DumpEntry) -> Inclusion:
        """The proof that the head covers an entry."""
        head, leaf = self.head, entry.index - self.head.first
        path = self._roots(merkle.inclusion_ranges(leaf, head.size))
        if not merkle.is_included(_hash(entry), leaf, head.size, head.root, path):
            reason = f"entry {entry.index} or the tree was changed after the head was signed"
            raise error(
                Code.STORAGE_SERVICE_ERROR, reason, next_step="Run `oms ledger verify` with --key on the directory"
            )
        return Inclusion(entry.index, entry.term, entry.kind, entry.body, path)

    def place(self, queue: str, partition: int, offset: int) -> MessagePlace:
        """The proof of which partition id a message has; `queue` is a full name."""
        if offset < 0:
            reason = f"{offset} is no offset: a delayed message has none until it is due"
            step = "Give the partition and the offset that the message has when it is received"
            raise bad_argument(reason, next_step=step, field="offset")

        leaf = next((at for at, each in enumerate(self._queues) if each.name == queue), None)
        if leaf is None or not 0 <= partition < len(self._queues[leaf].partition_ids):
            what = f"queue {queue}" if leaf is None else f"partition {partition} of {queue}"
            step = "Check it with `oms queue list`; for a deleted queue, prove the entry by its index"
            raise bad_argument(f"the newest head has no {what}", next_step=step)
        hashes = [each.hash() for each in self._queues]
        path = [merkle.root(hashes[each.start : each.stop]) for each in merkle.inclusion_ranges(leaf, len(hashes))]
        return MessagePlace(self._queues[leaf], leaf, path, partition, offset)

    def consistency(self, since: Head) -> Consistency:
        """The proof that the log has only grown from an earlier head."""
        head = self.head
        if since.first != head.first:
            reason = f"the earlier head's tree begins at entry {since.first}, but this one at {head.first}"
            raise bad_argument(reason, next_step="Use the store or node that signed it")
        if not 0 < since.size <= head.size:
            reason = f"the earlier head ends at entry {since.last}, but this log's newest at {head.last}"
            raise bad_argument(reason, next_step="Try again if this node is behind; otherwise it has lost entries")
        path = self._roots(merkle.consistency_ranges(since.size, head.size))
        if not merkle.is_consistent(since.size, since.root, head.size, head.root, path):
            step = "Check that the head is this log's; if so, the log or its tree was changed"
            raise error(Code.STORAGE_SERVICE_ERROR, "the log does not continue the earlier head", next_step=step)
        return Consistency(since.size, path)

    def audit(self) -> Iterator[Finding]:
        """Compare every hash of the tree with the head, and every entry with the tree."""
        head, tree, position = self.head, Tree(), 0
        entries = self.entries()
        entry = next(entries, None)
        segments, _ = inspect.segments_of(self._disk, self._log)
        retained = segments[0][0].base_index if segments else 0
        missing: int | None = None
        for index in range(head.first, head.last + 1):
            hashed = self._file.read_at(position, merkle.HASH_BYTES)
            stored = tree.add(hashed)
            if not hashed or (stored != hashed and self._file.read_at(position, len(stored)) != stored):
                break
            position += len(stored)
            if entry is not None and entry.index == index:
                if _hash(entry) != hashed:
                    yield Finding(entry.path, "the entry does not match the tree", True, entry.position, index)
                entry = next(entries, None)
            elif index >= retained and missing is None:
                missing = index
        if position != file_bytes(head.size) or tree.root() != head.root:
            yield Finding(self._path, "the tree does not match the signed head", True)
        if missing is not None:
            yield Finding(self._log, "signed entries are missing", True, index=missing)

    def _roots(self, subtrees: list[range]) -> list[bytes]:
        return [Tree.read(self._file, leaves).root() for leaves in subtrees]


def _hash(entry: DumpEntry) -> bytes:
    return entry_hash(entry.index, entry.term, entry.kind, entry.body)
