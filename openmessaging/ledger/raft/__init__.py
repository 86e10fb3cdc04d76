"""The Raft consensus algorithm without I/O. Start with `core.py`."""

from openmessaging.ledger.raft.core import Core
from openmessaging.ledger.raft.health import DiskState
from openmessaging.ledger.raft.log import Log
from openmessaging.ledger.raft.membership import Membership
from openmessaging.ledger.raft.messages import (
    Append,
    AppendReply,
    Conflict,
    Heartbeat,
    Message,
    PreVote,
    PreVoteReply,
    Recovered,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from openmessaging.ledger.raft.progress import Flow, Progress
from openmessaging.ledger.raft.state import Doubt, Duties, Refused, Role, Settings, Vote

__all__ = [
    "Append",
    "AppendReply",
    "Conflict",
    "Core",
    "DiskState",
    "Doubt",
    "Duties",
    "Flow",
    "Heartbeat",
    "Log",
    "Membership",
    "Message",
    "PreVote",
    "PreVoteReply",
    "Progress",
    "Recovered",
    "Refused",
    "RequestVote",
    "Role",
    "Settings",
    "TimeoutNow",
    "Vote",
    "VoteReply",
]
