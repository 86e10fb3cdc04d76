"""Planted mistakes, which show that the simulation would notice real ones.

Each replaces one function of the product while the ordinary seeds run. It counts as found by the first seed that fails
with it and passes without it.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

from msgspec.structs import replace

from openmessaging.broker import bookkeeping, books, replicated, snapshot, store
from openmessaging.broker.kafka import transactions
from openmessaging.broker.leader import LeaderRunner
from openmessaging.broker.queue import Partition
from openmessaging.broker.replicated import ReplicatedStore
from openmessaging.drivers.oms.binding import Binding
from openmessaging.ledger import replica
from openmessaging.ledger.leader_storage import LeaderStorage
from openmessaging.ledger.raft import Core, Progress, Role
from openmessaging.ledger.raft.health import Probation
from openmessaging.ledger.raft.policy import Policy
from openmessaging.ledger.raft_log import RaftLog
from openmessaging.ledger.replica import Replica
from openmessaging.ledger.state_machine import Applier
from openmessaging.ledger.watermark import Watermark
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.disk import SimulatedDisk, SimulatedFile
from openmessaging.simulation.seeds import quiet, run_seed
from openmessaging.storage.index import PartitionIndexes
from openmessaging.storage.transfer import Download
from tests.simulation.cluster.levels import LEVELS
from tests.simulation.cluster.shrink import violated

MAX_SEEDS = 2_000
Function = Callable[..., Any]


class Mistake(NamedTuple):
    """A wrong version of a function. It gets the right version, followed by the arguments."""

    level: str
    owner: object
    function: str
    wrong: Function

    def planted(self) -> AbstractContextManager[object]:
        """A context in which the product has this mistake."""
        right = getattr(self.owner, self.function)
        return patch.object(self.owner, self.function, lambda *given, **named: self.wrong(right, *given, **named))

    def find(self, seeds: int = MAX_SEEDS, known: int = 0) -> tuple[int, BaseException] | None:
        """The first seed that finds it, and the failure. A `known` one is tried before the others."""
        for seed in sorted(range(seeds), key=known.__ne__):
            with self.planted():
                failure = run_seed(LEVELS[self.level], seed)[2]
            if failure is not None and run_seed(LEVELS[self.level], seed)[2] is None:
                if not isinstance(failure, AssertionError | OMSRuntimeException):
                    raise failure  # the mistake no longer fits the product's code
                return seed, failure
        return None


def _returns(value: object) -> Function:
    return lambda *_, **__: value


def _without(owner: object, function: str) -> Function:
    """The right version, less its calls of another function."""

    def wrong(right: Function, *arguments: Any) -> Any:
        with patch.object(owner, function, _returns(None)):
            return right(*arguments)

    return wrong


def _followed_by(harm: Function) -> Function:
    def wrong(right: Function, first: Any, *arguments: Any) -> Any:
        result = right(first, *arguments)
        harm(first)
        return result

    return wrong


def _ignoring_errors(right: Function, *arguments: Any) -> None:
    with suppress(OMSRuntimeException):
        right(*arguments)


def _candidate_ignores_leader(right: Function, core: Core, sender: str, message: Any, now: float) -> None:
    stuck = core.node in core.settings.preferred and core.role in (Role.PRE_CANDIDATE, Role.CANDIDATE)
    if not (stuck and (hasattr(message, "commit_index") or not getattr(message, "granted", True))):
        right(core, sender, message, now)


def _ignores_repeated_entries(right: Function, core: Core, sender: str, append: Any) -> None:
    if append.prev_index >= core.log.max_index():
        right(core, sender, append)


def _skips_pre_vote(right: Function, core: Core) -> None:
    (Core._become_candidate if core.term else right)(core)


def _keeps_match(right: Function, core: Core, term: int) -> None:
    matched = core._matched
    right(core, term)
    core._matched = matched


def _reloads_only_forward(right: Function, core: Core) -> None:
    if core._membership_at(core.log.max_index())[0] >= core.membership_index:
        right(core)


def _trusts_empty_disk(core: Core) -> None:
    core._recovery_id = 0


def _never_steps_down(right: Function, core: Core) -> None:
    with patch.multiple(Core, _has_quorum=_returns(True), _can_commit=_returns(True)):
        right(core)


def _insists_on_its_log(core: Core) -> None:
    core._vouches_for = None


def _flushes_locally(_: Function, storage: LeaderStorage, **__: bool) -> int:
    storage._replica.replicate()
    storage._replica.sync(force=True)
    return storage.max_index()


def _keeps_state(right: Function, state: ReplicatedStore, *arguments: Any) -> None:
    if state.store is None:
        right(state, *arguments)
    else:
        state._applier.applied, state.store = state.store.runner.storage.max_index(), None


def _releases_leases(state: ReplicatedStore) -> None:
    assert state.store is not None
    for lease in list(state.engine.leases.values()):
        state.store.runner.change(lambda engine, now, x=lease: engine.decide_release(now, x.group.id, x.id, None))  # type: ignore[misc]


def _core(function: str, wrong: Function, level: str = "core") -> Mistake:
    return Mistake(level, Core, function, wrong)


def _begins_without_books(right: Function, *arguments: Any) -> Any:
    with patch.object(books, "dump", _returns(books.AllBooks())):
        return right(*arguments)


MISTAKES = {
    # Elections
    "vote sent before it is saved": _core("_must_hold_messages", _returns(False)),
    "two votes in a term": _core("_vote_is_free", _returns(True)),
    "vote for any log": _core("_is_up_to_date", _returns(True)),
    "vote for the longer log": _core("_is_up_to_date", lambda _, core, _term, index: index >= core.log.max_index()),
    "node's term taken for its log's (DLedger issue 52)": _core(
        "_last_entry", lambda right, core: (core.term if right(core)[0] else 0, right(core)[1])
    ),
    "elected by a minority": _core(
        "_has_enough_votes", lambda right, core, votes: right(core, votes) or (core.term > 1 and len(votes) > 1)
    ),
    "existing store outvoted": _core("_has_enough_votes", lambda _, core, votes: core.membership.has_majority(votes)),
    "message of an old term accepted": _core("_is_stale", _returns(False)),
    "preferred candidate never follows (DLedger issue 85)": _core("receive", _candidate_ignores_leader),
    "wiped node votes": _core("__init__", _followed_by(_trusts_empty_disk)),
    "copy votes like any node": _core("_wins_election", lambda _, core, votes, _doubted: core._has_enough_votes(votes)),
    "copies never elect": _core("_may_vote", lambda _, core, term: not core.recovering or term == 0),
    "copies never recover": _core(
        "_majority_forgot",
        lambda _, core: core.membership.has_majority([peer for peer, each in core.progress.items() if each.recovery]),
    ),
    # Replication
    "follower acknowledges before its sync": _core("_acknowledgeable", lambda _, core: core._matched),
    "leader counts itself before its sync": _core("_own_match", lambda _, core: core.log.max_index()),
    "commit by half of the voters": _core("_majority_value", lambda _, _core, values: sorted(values)[len(values) // 2]),
    "commit of an old term": _core("_may_commit", _returns(True)),
    "commit beyond the log's end (DLedger issue 316)": _core("_follower_commit", lambda _, _core, commit: commit),
    "commit of unmatched entries": _core("_follower_commit", lambda _, core, commit: min(commit, core.log.max_index())),
    "previous term not compared": _core("_matches", lambda _, core, index, _term: index <= core.log.max_index()),
    "late append truncates": _core("_last_shared", lambda _, _core, append: append.prev_index),
    "match kept from the last term": _core("_enter_term", _keeps_match),
    "repeated entries refused (DLedger issue 331)": _core("_on_append", _ignores_repeated_entries),
    "idle leader sends nothing again (DLedger issue 61)": _core("_on_heartbeat_timeout", _without(Core, "_send_probe")),
    "late snapshot installed": _core("_lacks", _returns(True)),
    "truncated membership kept": _core("_reload_membership", _reloads_only_forward),
    "two membership changes at once": _core("_may_change_membership", _returns(True)),
    # Reads
    "stale read: leadership not confirmed": _core("_confirmed_round", lambda _, core: core._round),
    "stale read: before the term's first commit": _core("_may_read", _returns(True)),
    # Availability
    "no pre-vote": _core("_become_pre_candidate", _skips_pre_vote, "availability"),
    "no check-quorum": _core("_on_heartbeat_timeout", _never_steps_down, "availability"),
    "vote against a working leader": _core("_hears_leader", _returns(False), "availability"),
    "handed back to a failed disk (DLedger issue 287)": Mistake(
        "availability", Policy, "_may_take_over", lambda _, policy, peer: policy._core.progress[peer].reachable
    ),
    "failed sync ignored": Mistake("availability", RaftLog, "flush", _ignoring_errors),
    "hung read not reported": Mistake("availability", Replica, "report_disk_wait", _returns(None)),
    "leader stays although no entry arrives": Mistake(
        "availability", Progress, "count_heartbeat", lambda right, progress, _: right(progress, -1)
    ),
    "leader stays for followers that do not count": _core(
        "_will_count", lambda _, _core, progress: progress.reachable, "availability"
    ),
    "leader that could not commit gets its place back": Mistake("availability", Probation, "begin", _returns(None)),
    "leader insists on entries that reach nobody": _core("_give_up", _followed_by(_insists_on_its_log), "availability"),
    "slow link taken for a broken one": Mistake("availability", Replica, "report_arrival", _returns(None)),
    "leader serves on with damage": Mistake("availability", Replica, "note_damage", _returns(None)),
    "damaged node not refilled": Mistake("availability", Policy, "take_refills", _returns(())),
    "fallen acknowledgement not noticed": _core("_has_forgotten", _returns(False), "availability"),
    "last copy of committed entries given up": _core("_contradicts", _returns(False), "availability"),
    "contradicted node goes on": Mistake("availability", Replica, "_stop_to_keep_commits", _returns(None)),
    # The replicated log
    "lost end not noticed": Mistake("log", Watermark, "raise_to", _returns(None)),
    "old copy not noticed": Mistake("log", SimulatedDisk, "file_id", _returns(1)),
    "truncation taken for a lost end": Mistake("log", Watermark, "lower_to", _returns(None)),
    "vote not synced": Mistake("log", replica, "write_member", _without(SimulatedFile, "sync")),
    "vote's directory not synced": Mistake("log", replica, "write_member", _without(SimulatedDisk, "sync_directory")),
    "append confirmed before the commit": Mistake("log", LeaderStorage, "flush", _flushes_locally),
    "append confirmed by a deposed leader": Mistake("log", LeaderStorage, "flush", _ignoring_errors),
    "received snapshot not synced": Mistake("log", Download, "write", _without(SimulatedFile, "sync")),
    "interrupted installation not finished": Mistake("log", replica, "finish_install", _returns(None)),
    "state not loaded from a snapshot": Mistake("log", Applier, "step", _without(Applier, "_load")),
    # Clients
    "client takes whatever serves at an address": Mistake("core", Binding, "objection", _returns(None)),
    # The broker
    "deposed leader keeps its state": Mistake("broker", ReplicatedStore, "unload", _keeps_state),
    "follower applies uncommitted entries": Mistake(
        "broker", ReplicatedStore, "apply", lambda right, state, _: right(state, sys.maxsize)
    ),
    "send confirmed before the commit": Mistake("broker", LeaderStorage, "flush", _flushes_locally),
    "description without the read index": Mistake("broker", LeaderRunner, "confirm_leadership", _returns(None)),
    "leases end at a fail-over": Mistake("broker", ReplicatedStore, "promote", _followed_by(_releases_leases)),
    "lease ids go on after a restore": Mistake("broker", store, "_fence_after_restore", _returns(None)),
    "same gap in lease ids after each restore": Mistake(
        "broker", store, "skip_leases", lambda right, engine, _: right(engine, Random(0))
    ),
    "timers lost at a fail-over": Mistake(
        "broker", ReplicatedStore, "promote", _followed_by(lambda state: state.engine.timers.clear())
    ),
    "deduplication keys not in the snapshot": Mistake(
        "broker", snapshot, "_dump_transactions", lambda right, state: replace(right(state), keys=[])
    ),
    "follower's index ignores moved batches": Mistake(
        "broker", ReplicatedStore, "apply", _without(PartitionIndexes, "relocate")
    ),
    "books lost at a fail-over": Mistake("broker", replicated, "_decide_begin", _begins_without_books),
    "books not loaded from a snapshot": Mistake("broker", snapshot, "_load", _without(books, "load")),
    "purged messages not in the books": Mistake("broker", bookkeeping, "record_trim", _returns(None)),
    "dead letters not in the books": Mistake("broker", bookkeeping, "record_dead_letters", _returns(None)),
    # Kafka's protocol
    "aborted batches not hidden": Mistake("kafka", Partition, "hides", _returns(False)),
    "batch stored outside its transaction": Mistake("kafka", transactions, "check_batch", _returns(None)),
    "open and aborted transactions not in the snapshot": Mistake(
        "kafka", snapshot, "_load_kafka", lambda right, state, kafka: right(state, replace(kafka, indexes={}))
    ),
    "members not in the snapshot": Mistake(
        "kafka", snapshot, "_load_kafka", lambda right, state, kafka: right(state, replace(kafka, memberships={}))
    ),
}


def main(arguments: list[str] | None = None) -> int:
    """Print the table of mistakes. Return the exit code: 1 if one was not found."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="only the mistakes whose names contain one of these")
    parser.add_argument("--seeds", type=int, default=MAX_SEEDS, help="the most seeds for one mistake")
    options = parser.parse_args(arguments)
    names = [name for name in MISTAKES if any(word in name for word in options.words or [""])]
    if not names:
        parser.error(f"no mistake has such a name; choose from: {'; '.join(MISTAKES)}")
    print(f"{'mistake':54}{'level':13}{'seed':>5}  violates")
    count = 0
    for name in names:
        with quiet():
            found = MISTAKES[name].find(options.seeds)
        count += found is not None
        result = f"{found[0]:5}  {violated(found[1])}" if found else "    -  NOT FOUND"
        print(f"{name:54}{MISTAKES[name].level:13}{result}", flush=True)
    print(f"{count} of {len(names)} found within {options.seeds:,} seeds")
    return 0 if count == len(names) else 1


if __name__ == "__main__":
    sys.exit(main())
