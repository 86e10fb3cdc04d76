"""The file that makes a directory a member of a cluster. It holds the node's identity and its vote."""

from __future__ import annotations

import os

import msgspec
from msgspec.structs import replace

from openmessaging.ledger.raft import Doubt, Vote
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.storage import files
from openmessaging.storage.files import read_record, write_record, write_whole
from openmessaging.storage.segment.writer import NO_SPACE
from openmessaging.system.disk import Disk

MEMBER = files.MEMBER
_RESERVE_BYTES = 16 << 10
"""Kept for an election on full disks: without a leader, nobody could free space."""
REFILL = (
    "If `oms cluster status` shows a leader, move this directory aside and start the node with an empty one; "
    "the leader refills it"
)


class Member(msgspec.Struct, frozen=True):
    """The contents of the file."""

    cluster: str
    node: str
    cluster_id: int
    """Tells apart logs that began separately, whose terms and indexes may be equal by chance."""
    vote: Vote
    inherited_term: int = 0
    """The last term in the store that founded the cluster: above 0 if that was another cluster's backup."""

    def in_doubt(self, doubt: Doubt | None) -> Member:
        """This member as one that is recovering. A copy may vote sooner than others, so it never replaces a doubt."""
        if doubt is None or (doubt is Doubt.COPIED and self.vote.recovering):
            return self
        return replace(self, vote=replace(self.vote, recovering=True, doubt=doubt))


def read_member(disk: Disk, directory: str) -> Member | None:
    """The file's contents, None if there is none. Raises `Code.STORAGE_SERVICE_ERROR` for damage; OSError."""
    return read_record(disk, os.path.join(directory, MEMBER), Member)


def write_member(disk: Disk, directory: str, member: Member) -> None:
    """Replace the file atomically and durably. Raises OSError."""
    path = os.path.join(directory, MEMBER)
    reserve = path + ".reserve"
    try:
        write_record(disk, path, member)
    except OSError as failure:
        if failure.errno not in NO_SPACE or not disk.exists(reserve):
            raise
        disk.remove(reserve)
        write_record(disk, path, member)
    if not disk.exists(reserve) and disk.free_bytes(directory) > 4 * _RESERVE_BYTES:
        write_whole(disk, reserve, [bytes(_RESERVE_BYTES)])


def resume_member(disk: Disk, directory: str, cluster: str, node: str) -> Member | None:
    """Read the file for a node that starts, before its log is opened.

    Raises `Code.BAD_PARAMETER` if it is another node's.
    """
    member = read_member(disk, directory)
    if member is None:
        return None
    if (member.cluster, member.node) != (cluster, node):
        reason = f"{directory} belongs to node {member.node} of {member.cluster!r}, not to node {node} of {cluster!r}"
        raise bad_argument(reason, next_step="Correct the name, or give this node an empty directory")
    if not any(name.endswith(".seg") for name in disk.list(os.path.join(directory, "log"))):
        # Opening would create an empty log, and the node would vote as if it had never acknowledged an entry.
        raise error(Code.STORAGE_SERVICE_ERROR, f"the log of node {node} is missing from {directory}", next_step=REFILL)
    return member
