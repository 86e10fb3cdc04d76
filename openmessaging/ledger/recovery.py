"""Forced recovery: the way back when a majority of the nodes is lost for good."""

from __future__ import annotations

from contextlib import closing
from random import Random

from msgspec.structs import replace

from openmessaging.ledger.config import MEMBERSHIP
from openmessaging.ledger.membership_file import read_member, write_member
from openmessaging.ledger.raft import Membership, Vote
from openmessaging.ledger.raft_log import decode_membership, snapshot_index
from openmessaging.model.errors import error
from openmessaging.storage.files import failed
from openmessaging.storage.interface import EntryKind
from openmessaging.storage.log import Log
from openmessaging.storage.transfer import finish_install
from openmessaging.system.disk import Disk


def recover(disk: Disk, directory: str, random: Random) -> None:
    """Make a stopped node the only member of a cluster with a new id. The caller has locked the directory.

    Every entry of its log becomes committed, and what only the lost nodes had is gone. Should they return, the new id
    keeps them out until they are emptied and added. After an interruption, call it again.

    Raises OMSRuntimeException 1418 if the directory is not a member's, 1501 for damage or a failing disk.
    """
    try:
        member = read_member(disk, directory)
        if member is None:
            step = "Name the directory of the surviving node"
            raise error(1418, f"{directory} is not the store of a cluster's node", next_step=step)
        finish_install(disk, directory)
        scan_from, salt = snapshot_index(disk, directory) + 1, random.getrandbits(64)
        with closing(Log.open(disk, directory, zero_fill=False, scan_from=scan_from, salt=salt)) as log:
            node, term = member.node, max(member.vote.term, member.inherited_term, log.term) + 1
            memberships = log.history.memberships
            known = decode_membership(memberships[-1][1]).addresses if memberships else {}
            alone = Membership((node,), (), {node: known.get(node, {})})
            # The id first: with the old one, this entry could reach the old members and overwrite what they committed.
            write_member(disk, directory, replace(member, cluster_id=random.randrange(1, 2**63), vote=Vote(term, node)))
            log.append_control(EntryKind.MEMBERSHIP, term, MEMBERSHIP.encode(alone)[0])
            log.flush()
    except OSError as failure:
        raise failed(f"cannot recover {directory}", failure) from failure
