"""A proof as a JSON document, and its verification, which needs no store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from openmessaging.ledger.proofs import merkle
from openmessaging.ledger.proofs.heads import Hash, Head, Number, QueueLeaf, entry_hash
from openmessaging.ledger.proofs.keys import Ed25519PublicKey, is_signed
from openmessaging.model.errors import Code, OMSRuntimeException, error


class _Strict(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A part of a proof. Unknown fields are refused, because a reader could take them for verified."""


class Inclusion(_Strict, frozen=True):
    """An entry, with its path to the head's root."""

    index: Number
    term: Number
    kind: Annotated[int, msgspec.Meta(ge=0, le=255)]
    body: bytes
    path: list[Hash]


class MessagePlace(_Strict, frozen=True):
    """Which message of the entry is meant, with its queue's path to the head's `queues_root`."""

    queue: QueueLeaf
    leaf: Number
    path: list[Hash]
    partition: Number
    offset: Number


class Consistency(_Strict, frozen=True):
    """The path from an earlier head to this one. The earlier head is left out: the verifier must bring its own."""

    size: Number
    path: list[Hash]


class Proof(_Strict, frozen=True):
    """A signed head and what is proved against it."""

    version: Literal[1]
    head: Head
    entry: Inclusion | None = None
    message: MessagePlace | None = None
    consistency: Consistency | None = None


def parse(data: bytes, name: str) -> Proof:
    """Decode a proof without verifying it. Raises `Code.BAD_REQUEST`."""
    try:
        return msgspec.json.decode(data, type=Proof)
    except (msgspec.DecodeError, UnicodeDecodeError) as cause:
        raise error(
            Code.BAD_REQUEST, f"{name} is not a proof: {cause}", next_step="Make one with `oms ledger prove`"
        ) from cause


def verify(proof: Proof, keys: Sequence[Ed25519PublicKey], since: Head | None = None) -> None:
    """Check a proof's signature and paths, and with `since` that the log has only grown from that head.

    That the entry has the message is checked where it is decoded, in `broker/proofs.py`. Raises `Code.BAD_REQUEST` if
    the proof is invalid.
    """
    head = proof.head
    _verify_signature(head, keys, "its head")
    if entry := proof.entry:
        hashed = entry_hash(entry.index, entry.term, entry.kind, entry.body)
        if not merkle.is_included(hashed, entry.index - head.first, head.size, head.root, entry.path):
            raise invalid(f"entry {entry.index} is not in the signed tree")
    place = proof.message
    if place and not merkle.is_included(place.queue.hash(), place.leaf, head.queues, head.queues_root, place.path):
        raise invalid(f"the queue {place.queue.name!r} is not among the signed queues")
    if since is not None:
        _verify_signature(since, keys, "the earlier head")
        step = proof.consistency or Consistency(head.size, [])
        if step.size != since.size:
            raise invalid("it has no path from the earlier head", "Ask for a proof made with the same --since")
        if since.first != head.first or not merkle.is_consistent(
            step.size, since.root, head.size, head.root, step.path
        ):
            raise invalid("its head does not continue the earlier head")


def invalid(reason: str, next_step: str = "Do not rely on it; ask for a new proof") -> OMSRuntimeException:
    """The error for a proof that does not hold."""
    return error(Code.BAD_REQUEST, f"the proof is invalid: {reason}", next_step=next_step)


def _verify_signature(head: Head, keys: Sequence[Ed25519PublicKey], what: str) -> None:
    if not any(is_signed(key, head.signed_bytes(), head.signature) for key in keys):
        raise invalid(f"{what} was changed, or signed with another key", "Check that the public key is this log's")
