"""Forced recovery: the way back when a majority of the nodes is lost for good."""

from __future__ import annotations

import os
from collections import deque
from contextlib import closing
from itertools import pairwise
from random import Random

import msgspec
from msgspec.structs import replace

from openmessaging.ledger import watermark
from openmessaging.ledger.config import MEMBERSHIP
from openmessaging.ledger.membership_file import MEMBER, Member, read_member, write_member
from openmessaging.ledger.raft import Doubt, Membership, Vote
from openmessaging.ledger.raft_log import decode_membership, snapshot_index
from openmessaging.model.errors import ErrorKind, OMSRuntimeException, bad_argument
from openmessaging.storage.files import damage_error, failed, read_record
from openmessaging.storage.history import HISTORY, History, SavedHistory
from openmessaging.storage.inspect import items_of
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.log import Log
from openmessaging.storage.recovery import INSTALLING, SegmentRead, judge, load_segments, scan, segment_read
from openmessaging.storage.segment.writer import Segment
from openmessaging.storage.transfer import FileList, finish_install
from openmessaging.system.disk import Disk


class Holdings(msgspec.Struct, frozen=True):
    """What the directory of a member holds. Of several, the one with the highest `rank` has the most."""

    cluster: str
    cluster_id: str
    node: str
    last_term: int
    last_index: int
    """The last entry, also if it comes after damage; -1 if there is none."""
    commit_index: int
    """The last entry that the node knew to be committed. Later ones may be too."""
    size_bytes: int
    members: tuple[str, ...]
    doubt: Doubt | None
    """Why the node may lack entries that it had acknowledged."""
    damaged_index: int | None
    """The first entry that is damaged."""

    @property
    def recovering(self) -> bool:
        """Whether there is a `doubt`."""
        return self.doubt is not None

    @property
    def rank(self) -> tuple[int, int]:
        """Term, then index of the last entry (Raft 5.4.1). A longer log may end in entries that were replaced."""
        return self.last_term, self.last_index


def inspect(disk: Disk, directory: str) -> Holdings:
    """Read and check all entries in a member's directory, and change nothing.

    Raises `Code.BAD_PARAMETER` if the directory is not a member's, `Code.STORAGE_SERVICE_ERROR` for other damage or a
    failing disk.
    """
    try:
        member = _member_of(disk, directory)
        history, last, size, damaged_index = _extent(disk, directory)
        verdict = watermark.judge(disk, directory, history, last, member.vote.term)
        committed = min(last, max(snapshot_index(disk, directory), verdict.commit_index))
    except OSError as failure:
        raise failed(f"cannot read {directory}", failure) from failure
    own = [body for index, body in history.memberships if history.term_at(index) > member.inherited_term]
    vote = member.in_doubt(verdict.doubt).vote
    return Holdings(
        cluster=member.cluster,
        cluster_id=f"{member.cluster_id:016x}",
        node=member.node,
        last_term=history.term_at(last),
        last_index=last,
        commit_index=committed,
        size_bytes=size,
        members=decode_membership(own[-1]).nodes if own else (),
        doubt=vote.doubt if vote.recovering else None,
        damaged_index=damaged_index,
    )


def repair_step(directory: str) -> str:
    """How to go on from a damaged directory that is the best one."""
    return (
        f"Copy {directory}, delete the file {MEMBER} in the copy, and run `oms store repair` on it, which leaves out "
        "only the damaged messages. Then start all nodes: one with that copy, the others with new directories"
    )


def _member_of(disk: Disk, directory: str) -> Member:
    member = read_member(disk, directory)
    if member is None:
        step = "Name the directory of the surviving node"
        raise bad_argument(f"{directory} is not the store of a cluster's node", next_step=step)
    return member


def _extent(disk: Disk, directory: str) -> tuple[History, int, int, int | None]:
    """History, last index, bytes and first damaged entry of the log, once an installation or truncation is complete."""
    if (files := read_record(disk, os.path.join(directory, INSTALLING), FileList)) is not None:
        size = sum(each.size for each in files.files if each.name.startswith("log/"))
        return files.history, files.index, size, None  # its entries were checked as they arrived
    saved = read_record(disk, os.path.join(directory, HISTORY), SavedHistory) or SavedHistory(History())
    end = saved.truncate_at
    segments = load_segments(disk, os.path.join(directory, "log"))
    segments = [each for each in segments if end is None or each.base_position <= end]
    if not segments:
        return History(), -1, 0, None
    with closing(disk.open(segments[-1].path, read_only=True)) as file:
        last, position, damaged_index = _end_of(segments[-1], segment_read(file, segments[-1], end))
    for segment, following in pairwise(segments):
        with closing(disk.open(segment.path, read_only=True)) as file:
            found = scan(segment_read(file, segment, following.base_position), segment)
        if found.next_index != following.base_index:
            damaged_index = found.next_index
            break
    return saved.history.up_to(last), last, position - segments[0].base_position, damaged_index


def _end_of(segment: Segment, read: SegmentRead) -> tuple[int, int, int | None]:
    """Last index, end and first damaged entry of the last segment. A torn tail is no part of it."""
    found = scan(read, segment)
    try:
        judge(read, segment, found)
    except OMSRuntimeException as failure:
        if failure.kind != ErrorKind.DAMAGED:
            raise
        (last,) = deque(items_of(segment, read, last=True), maxlen=1)
        return last.index, last.position + last.size, found.next_index
    return found.next_index - 1, found.position, None


def recover(disk: Disk, directory: str, random: Random) -> None:
    """Make a stopped node the only member of a cluster with a new id. The caller has locked the directory.

    Every entry of its log becomes committed, and what only the lost nodes had is gone. Should they return, the new id
    keeps them out until they are emptied and added. After an interruption, call it again.

    Raises `Code.BAD_PARAMETER` if the directory is not a member's or has no entries, `Code.STORAGE_SERVICE_ERROR` for
    damage or a failing disk.
    """
    held = inspect(disk, directory)
    if held.damaged_index is not None:  # the node could not replay it, nor refill another
        reason = f"{directory} is damaged at entry {held.damaged_index}, and its log ends at entry {held.last_index}"
        raise damage_error(reason, next_step=repair_step(directory))
    if held.last_index < 0:
        step = "Name the directory of a node that has data, or restore a backup"
        raise bad_argument(f"{directory} holds no entries, so the cluster would be empty", next_step=step)
    try:
        member = _member_of(disk, directory)
        finish_install(disk, directory)
        scan_from, salt = snapshot_index(disk, directory) + 1, random.getrandbits(64)
        with closing(Log.open(disk, directory, zero_fill=False, scan_from=scan_from, salt=salt)) as log:
            node, term = member.node, max(member.vote.term, member.inherited_term, log.term) + 1
            memberships = log.history.memberships
            known = decode_membership(memberships[-1][1]).addresses if memberships else {}
            alone = Membership((node,), (), {node: known.get(node, {})})
            watermark.remove(disk, directory)
            # The id first: with the old one, this entry could reach the old members and overwrite what they committed.
            write_member(disk, directory, replace(member, cluster_id=random.randrange(1, 2**63), vote=Vote(term, node)))
            log.append_control(EntryKind.MEMBERSHIP, term, MEMBERSHIP.encode(alone)[0])
            log.flush()
    except OSError as failure:
        raise failed(f"cannot recover {directory}", failure) from failure
