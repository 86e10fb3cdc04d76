"""The Merkle tree of RFC 9162, section 2.1, with SHA-256.

A proof is a list of subtree roots. Which subtrees depends only on the sizes, so prover and verifier compute the same
ranges of leaves: one looks their roots up, the other hashes them together.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

HASH_BYTES = 32


def leaf_hash(data: bytes) -> bytes:
    """The hash of a leaf. Its prefix keeps it from passing for an inner node."""
    return sha256(b"\0" + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """The hash of an inner node."""
    return sha256(b"\1" + left + right).digest()


def root(hashes: Sequence[bytes]) -> bytes:
    """The root of the tree over leaf hashes."""
    while len(hashes) > 1:
        unpaired = hashes[len(hashes) & ~1 :]
        hashes = [*map(node_hash, hashes[::2], hashes[1::2], strict=False), *unpaired]
    return hashes[0] if hashes else sha256().digest()


def inclusion_ranges(leaf: int, size: int) -> list[range]:
    """The subtrees of an inclusion proof, from the leaf's sibling upward; `0 <= leaf < size`."""
    subtree, siblings = range(size), []
    while len(subtree) > 1:
        subtree, sibling = _descend(subtree, leaf)
        siblings.append(sibling)
    return siblings[::-1]


def consistency_ranges(old_size: int, size: int) -> list[range]:
    """The subtrees of a consistency proof, lowest first; `0 < old_size <= size`."""
    subtree, ranges = range(size), []
    while subtree.stop != old_size:
        subtree, sibling = _descend(subtree, old_size - 1)
        ranges.append(sibling)
    if subtree.start:  # otherwise it is the old tree, whose root the verifier has
        ranges.append(subtree)
    return ranges[::-1]


def is_included(hashed: bytes, leaf: int, size: int, tree_root: bytes, path: Sequence[bytes]) -> bool:
    """Whether a path proves that `hashed` is the hash of leaf number `leaf`."""
    if not 0 <= leaf < size or len(ranges := inclusion_ranges(leaf, size)) != len(path):
        return False
    for subtree, sibling in zip(ranges, path, strict=True):
        hashed = node_hash(sibling, hashed) if subtree.start < leaf else node_hash(hashed, sibling)
    return hashed == tree_root


def is_consistent(old_size: int, old_root: bytes, size: int, tree_root: bytes, path: Sequence[bytes]) -> bool:
    """Whether a path proves that the old tree's leaves are the first of the new tree."""
    if not 0 < old_size <= size or len(ranges := consistency_ranges(old_size, size)) != len(path):
        return False
    old = new = old_root
    for subtree, hashed in zip(ranges, path, strict=True):
        if subtree.stop == old_size:
            old = new = hashed
        elif subtree.stop < old_size:
            old, new = node_hash(hashed, old), node_hash(hashed, new)
        else:
            new = node_hash(new, hashed)
    return old == old_root and new == tree_root


def _descend(subtree: range, leaf: int) -> tuple[range, range]:
    """The child that has a leaf, and the other child."""
    half = 1 << (len(subtree) - 1).bit_length() - 1
    left, right = subtree[:half], subtree[half:]
    return (left, right) if leaf in left else (right, left)
