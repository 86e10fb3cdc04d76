"""One node of a cluster, without threads or sockets.

A replica connects the Raft core to the node's log, its vote file, and the transfer of snapshots. `node.py` and the
simulator drive it through `receive`, `tick`, `sync` and `work`. After each input, `_carry_out` does what the core asks
for. A state machine reads `log` up to `commit_index`, and writes to `storage` while the node leads.

Any thread may call any method. Locks are taken in the order `_working`, `_segments`, `lock`, `raft_log.flushing`.
`lock` is free while entries and votes are synced, so heartbeats go on and the core can notice a stalled disk.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from random import Random

import msgspec
from msgspec.structs import replace

from openmessaging.ledger import messages, watermark
from openmessaging.ledger.catch_up import SnapshotReceiver, SnapshotSender
from openmessaging.ledger.config import ClusterConfig, check_id, check_stored, split_address
from openmessaging.ledger.leader_storage import LeaderStorage
from openmessaging.ledger.membership_file import REFILL, Member, resume_member, write_member
from openmessaging.ledger.messages import Damaged, Envelope, OtherCluster, SnapshotOffer, SnapshotPiece, SnapshotReply
from openmessaging.ledger.raft import Append, AppendReply, Core, DiskState, Heartbeat, Refused, Role, Settings, Vote
from openmessaging.ledger.raft_log import RaftLog, snapshot_index
from openmessaging.ledger.status import Status, members_of, role_of, waiting_for
from openmessaging.ledger.watermark import Mark, Watermark
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, error
from openmessaging.storage.files import damage_error, failed
from openmessaging.storage.log import Log
from openmessaging.storage.segment.writer import NO_SPACE
from openmessaging.storage.transfer import FileList, Source, finish_install, remove_state, store_files
from openmessaging.system.clock import Clock
from openmessaging.system.disk import Disk

SMALL_SYNC_BYTES = 16 << 10
"""Zeroing a segment ahead speeds up smaller syncs. For larger ones it costs more to write every byte twice."""
_HEALING = "Check the disk. The leader refills this node by itself, once the others are a healthy majority"

_log = logging.getLogger("openmessaging.ledger")


class Replica:
    """A node of a cluster, on a directory that the caller has locked.

    Args:
        send: Takes the receiver, the channel and the parts of a message. It may lose the message, but must not block or
            call back.
        wait: `wait(done, seconds)` lets the node run until `done()` is true or the time is up, and returns `done()`.
        retain_bytes: How much log is kept for a member that is behind. Beyond that, the member needs a snapshot.

    Raises:
        OMSRuntimeException: The directory belongs to another node (`Code.BAD_PARAMETER`), or is damaged or on a failing
            disk (`Code.STORAGE_SERVICE_ERROR`).
    """

    def __init__(
        self,
        config: ClusterConfig,
        node: str,
        directory: str,
        *,
        disk: Disk,
        clock: Clock,
        random: Random,
        send: Callable[[str, int, list[bytes]], None],
        wait: Callable[[Callable[[], bool], float], bool],
        segment_bytes: int = 64 << 20,
        zero_fill: bool = True,
        retain_bytes: int = 1 << 30,
    ) -> None:
        self.config = config
        self.node = node
        self.directory = directory
        self.disk = disk
        self.wait = wait
        self._now = clock.monotonic
        self._random = random
        self._transmit = send
        self._segment_bytes = segment_bytes
        self._zero_fill = zero_fill
        self._retain_bytes = retain_bytes

        self.lock = threading.RLock()
        """Guards the core and the end of the log."""
        self._working = threading.Lock()
        """Held during the slow work on the disk."""
        self._segments = threading.Lock()
        """Held while segment files are created, deleted or replaced."""

        # Callbacks run on any thread, under `lock`: they should only wake another thread.
        self.on_change: Callable[[], None] = _nothing
        """Called when `leader`, `storage`, `failure` or `snapshot_ready` has changed."""
        self.on_commit: Callable[[], None] = _nothing
        """Called when `commit_index` has risen."""
        self.on_work: Callable[[], None] = _nothing
        """Called when `work` has something to do."""

        self._member, self.log, committed = self._open()
        vote = self._member.vote
        try:
            self._watermark = Watermark(
                disk, directory, Mark(self.log.term, self.log.max_index(), committed, vote.term)
            )
        except OMSRuntimeException:
            self.log.close()
            raise

        self.raft_log = RaftLog(self.log, self._watermark, segment_bytes, self._member.inherited_term)
        settings = Settings(config.election_timeout, tuple(config.preferred), heartbeats=config.heartbeats)
        self.core = Core(node, config.membership(), self.raft_log, vote, random, self._now(), settings, committed)

        self.term = self.core.term
        self.leader: str | None = None
        self.commit_index = self.core.commit_index
        """The last entry that is committed, and synced on this node."""
        self.storage: LeaderStorage | None = None
        """Set while this node leads, once the first entry of its term is committed."""
        self.failure: OMSRuntimeException | None = None
        """Why the node has stopped taking part, until it is restarted."""
        self.snapshot_ready = False
        """A leader's files have arrived: the state machine must close its own files, and call `install`."""
        self.peer_problems: dict[str, str] = {}
        """Why a peer cannot be reached, by its id."""
        self.disk_checked_at = self._now()
        """The start time of the last successful write for `check_disk`. At first, it is when the node started."""

        self._disk_check_wanted = False
        self._stopped = False
        self._unsaved_vote: Vote | None = None
        self._keep_from = 0
        self._review_at = self._prepare_at = -inf
        self._last_at_review = -1
        self._snapshots_wanted: dict[str, int] = {}  # with the term in which the core asked
        self._next_snapshot_at: dict[str, float] = {}  # so that a follower without space is not asked ceaselessly
        self._senders: dict[str, SnapshotSender] = {}
        self._receiver = SnapshotReceiver(disk, directory, self._accepts, self._send, config.election_timeout)
        self._leader_changes = self._snapshots_installed = 0
        self._last_led_term = 0

    def _open(self) -> tuple[Member, Log, int]:
        """Open the directory. Return the member file's contents, the log, and the last index known to be committed."""
        disk, directory = self.disk, self.directory
        try:
            disk.make_directory(directory)
            finish_install(disk, directory)
            member = resume_member(disk, directory, self.config.name, self.node)
            committed = snapshot_index(disk, directory)
        except OSError as failure:
            raise failed(f"cannot open {directory}", failure) from failure

        try:
            log = self._open_log(committed)
        except OMSRuntimeException as failure:
            reported = failure if member is None else _with_refill(failure)
            raise reported from failure.__cause__

        if log.recovery.cut is not None:
            _log.warning("node %s: %s", self.node, log.recovery.cut)

        # A new member is saved only with its first vote, so a store that the cluster refuses stays a single store.
        if member is None:
            vote = Vote(log.term, recovering=True)
            member = Member(self.config.name, self.node, self._random.randrange(1, 2**63), vote, log.term)
            return member, log, committed

        # The watermark shows whether the files have lost something that this node had promised.
        try:
            verdict = watermark.judge(disk, directory, log.history, log.max_index(), member.vote.term)
            if verdict.doubt is not None:
                _log.warning("node %s counts for no majority until it is refilled: %s", self.node, verdict.reason)
                member = member.in_doubt(verdict.doubt)
                write_member(disk, directory, member)
        except OSError as failure:
            log.close()
            raise failed(f"cannot open {directory}", failure) from failure
        return member, log, max(committed, verdict.commit_index)

    def _open_log(self, committed: int) -> Log:
        log = Log.open(
            self.disk,
            self.directory,
            zero_fill=self._zero_fill,
            segment_bytes=self._segment_bytes,
            scan_from=committed + 1,
            salt=self._random.getrandbits(64),
        )
        if log.max_index() < committed:
            log.close()
            raise error(
                Code.STORAGE_SERVICE_ERROR, f"the log in {self.directory} ends before its snapshot of entry {committed}"
            )

        log.on_backlog = self._schedule_prepare
        return log

    def fail(self, failure: OMSRuntimeException) -> None:
        """Stop taking part until the next start. A leader first asks a follower to take over."""
        with self.lock:
            if not self._stopped:
                _log.error("node %s has stopped: %s", self.node, failure)
                self.failure = failure
                self._stop()

    def close(self) -> None:
        """Stop taking part, and close the log. Safe to call twice."""
        with self.lock:
            if not self._stopped:
                self._stop()

        with self._working, self._segments, self.lock, self.raft_log.flushing:
            while self._senders:
                _, sender = self._senders.popitem()
                sender.source.close()
            self._receiver.end()
            with suppress(OMSRuntimeException):  # what is not synced yet was promised to nobody
                self.log.close()
                self._watermark.maintain()
            self._watermark.close()

    def _stop(self) -> None:
        self._stopped = True
        self.core.set_disk(DiskState.FAILED, self._now())
        for peer, message in self.core.duties().messages:
            self._send(peer, message)

        if self.storage is not None:
            self.storage.active = False

        self.storage = self.leader = None
        self.snapshot_ready = False
        self.on_change()

    # Inputs

    def receive(self, sender: str, message: bytes) -> None:
        """Handle a peer's message. One that does not decode is dropped: it may be of a later release."""
        try:
            envelope = messages.decode(message)
        except msgspec.DecodeError:
            return

        content = envelope.message
        with self.lock:
            if self._stopped:
                return
            if envelope.cluster_id != self._member.cluster_id and not self._admits(sender, envelope):
                return
            if self.peer_problems and isinstance(content, AppendReply):
                self.peer_problems.pop(sender, None)

            match content:
                case Append() | AppendReply():
                    self.core.receive(sender, content, self._now())
                case SnapshotOffer() | SnapshotPiece():
                    self._receiver.inbox.append((sender, content))
                    self.on_work()
                case SnapshotReply():
                    if sender in self._senders:
                        has_progressed = self._senders[sender].receive(content, self._now())
                        if has_progressed and sender in self.core.progress:
                            self.core.progress[sender].received_files()
                        self.on_work()
                case Damaged():
                    self.raft_log.verify(content.index)
                case OtherCluster():  # a late one: the sender has been emptied since
                    pass
                case _:
                    self.core.receive(sender, content, self._now())

            if sender == self.core.leader:
                self._keep_from = envelope.keep_from
            self._carry_out()

    def _admits(self, sender: str, envelope: Envelope) -> bool:
        """Return whether to handle a message with another cluster id. Only a node with entries is bound to an id."""
        message = envelope.message
        if envelope.cluster_id == 0:
            return True

        if self.log.max_index() < 0:
            is_from_leader = isinstance(message, Append | Heartbeat | SnapshotOffer) and message.term >= self.core.term
            if is_from_leader:
                return self._receiver.current is None and self._save_member(adopt=envelope)
            return True

        if not isinstance(message, OtherCluster):
            self._send(sender, OtherCluster())

        if self.core.term == self._member.inherited_term:
            reason = f"{self.directory} holds a store, and node {sender} holds a different one"
            step = (
                "Only one node can bring a store, and only to a new cluster. If the other nodes are a cluster that "
                "works, give this one an empty directory; otherwise keep the one store that you want"
            )
            self.fail(bad_argument(reason, next_step=step))
        else:
            self.report_peer(sender, "its log is of another cluster; move the wrong node's directory aside")

        return False

    def report_peer(self, peer: str, problem: str | None) -> None:
        """Record for the status and the log why a peer cannot be reached. None says that it can be reached again."""
        if problem is None:
            self.peer_problems.pop(peer, None)
        elif self.peer_problems.get(peer) != problem:
            self.peer_problems[peer] = problem
            _log.warning("node %s cannot talk to node %s: %s", self.node, peer, problem)

    def report_damage(self, position: int) -> bool:
        """Check the entry at a position that a reader could not use. Returns whether another node will take over.

        If the entry is damaged, this node hands the leadership over, and gets the next leader's files. If it is
        whole, every node has the same bytes.
        """
        with self.lock:
            if self._stopped or len(self.core.membership.voters) == 1:
                return False
            self.raft_log.verify_position(position)
            self._carry_out()
            return self.raft_log.damage is not None and self.core.has_successor

    def note_damage(self, term: int, failure: OMSRuntimeException) -> None:
        """Act on damage that the leader of a term has met in its own log, as `report_damage` does."""
        with self.lock:
            if self._leads(term):
                self.ask_for_refill(failure)

    def ask_for_refill(self, failure: OMSRuntimeException) -> bool:
        """Handle a failure to read this node's files. Return whether it is damage of which another node has a copy.

        If so, the node goes on voting and following until `snapshot_ready`, and the failure's next step is changed to
        say so.
        """
        with self.lock:
            if failure.kind != ErrorKind.DAMAGED or self._stopped or self.core.membership.voters == (self.node,):
                return False
            failure.next_step = _HEALING
            if self.raft_log.damage is None:
                self.raft_log.damage = -1, failure
                self._carry_out()
            return True

    def check_disk(self) -> None:
        """Have `work` write and sync a few bytes. Otherwise an idle node would not notice that its disk has failed."""
        self._disk_check_wanted = True
        self.on_work()

    def report_disk_wait(self, seconds: float) -> None:
        """Report the age of the process's oldest call to the disk. A leader hands over when that has hung."""
        self.core.set_disk_wait(seconds)

    def report_arrival(self, sender: str, size_bytes: int) -> None:
        """Report how much has arrived of the next `Append`, so that a slow link is not taken for a broken one."""
        if sender == self.leader:
            self.core.arriving = size_bytes

    def disconnected(self, peer: str) -> None:
        """Take a closed connection as a hint that a peer has died, which starts an election early."""
        with self.lock:
            if not self._stopped:
                self.core.disconnected(peer, self._now())
                self._carry_out()

    def tick(self) -> None:
        """Handle the timers that are due. Call this at least six times per election timeout."""
        with self.lock:
            if self._stopped:
                return

            now = self._now()
            self.core.short_of_space = self.log.is_short
            self.core.tick(now)

            if now >= self._review_at:
                self._review_at = now + self.config.election_timeout
                # Entries that nobody flushes would look like a stalled disk, and a vote may have found no space.
                if self.log.durable_index() < self._last_at_review or self._unsaved_vote is not None:
                    self.raft_log.staged = True
                self._last_at_review = self.log.max_index()
                self.droppable_index()

            self._carry_out()

    def replicate(self) -> None:
        """Send the entries that the leader has staged. The caller holds `lock`."""
        self.core.appended(self._now())
        self._carry_out()

    def give_way(self) -> bool:
        """Begin to hand the leadership over if a voter is ready, and return whether one is.

        This node must be the leader, and the caller holds `lock`.
        """
        begun = self.core.give_way(self._now())
        self._carry_out()
        return begun

    @property
    def needs_sync(self) -> bool:
        """Whether `sync` has something to do."""
        return self.raft_log.staged and not self._stopped

    def sync(self, *, force: bool = False) -> None:
        """Sync the vote and the entries that the core has staged, and send the messages that waited for that.

        With `force`, the entries that the leader's state machine has staged are synced too.
        """
        if self._stopped or not (force or self.raft_log.staged):
            return
        self.raft_log.staged = False

        vote = self._unsaved_vote
        if vote is not None and self._save_member():
            with self.lock:
                if vote is self._unsaved_vote and not self._stopped:
                    self._unsaved_vote = None
                    self.core.vote_saved(vote, self._now())
                    self._carry_out()

        try:
            self.raft_log.flush()
        except OMSRuntimeException as failure:
            self.fail(failure)

        with self.lock:
            if not self._stopped:
                self.core.synced(self._now())
                self._carry_out()

    # Duties

    def _carry_out(self) -> None:
        """Do what the core asks for after an input, and show its new state to the state machine."""
        core = self.core
        log = self.raft_log
        log.last_read = None

        # Problems that may stop the node
        if log.damage is not None:
            self._on_damage(*log.damage)
        if log.failure is not None:
            self.fail(_with_refill(log.failure))
            return
        while core.warnings:
            _log.warning("node %s %s", self.node, core.warnings.popleft())
        if core.contradicted:
            self._stop_to_keep_commits()
            return

        # Problems that the node survives
        if log.full is not None and core.disk in (DiskState.OK, DiskState.DAMAGED):
            core.set_disk(DiskState.FULL, self._now())
            self._schedule_prepare()
        if log.rejected is not None and core.leader is not None:
            self._send(core.leader, Damaged(log.rejected))
            log.rejected = None

        duties = core.duties()
        for peer, message in duties.messages:
            self._send(peer, message)
        for peer in duties.snapshots:
            self._snapshots_wanted[peer] = core.term
            self.on_work()
        if log.large_entry is not None:
            self.on_work()

        self._publish()
        if duties.vote is not None:
            self._unsaved_vote = duties.vote
            log.staged = True
        if self._unsaved_vote is None:  # back in an earlier term, the node would object to that term's leader
            self._watermark.commit_index = self.commit_index

    def _stop_to_keep_commits(self) -> None:
        """Stop rather than give up committed entries, of which this may be the last copy."""
        reason = (
            f"node {self.core.leader} leads term {self.core.term} without entries that were committed, "
            f"which {self.directory} has up to entry {self.commit_index}"
        )
        step = (
            "Keep this directory: other nodes have lost data. To go on from it, stop all nodes and run "
            "`oms cluster recover` on it. To go on without those entries, move it away and start this node empty"
        )
        self.fail(damage_error(reason, next_step=step))

    def _on_damage(self, index: int, failure: OMSRuntimeException) -> None:
        """Handle a damaged entry: hand the leadership over, but go on voting.

        The node that needed the entry may have no vote until it is refilled, so this node's vote may be needed.
        """
        if index > self.core.commit_index:  # perhaps no other node has it, so none could take over
            self.raft_log.failure = failure
        elif self.core.disk is DiskState.OK:
            _log.error("node %s: %s", self.node, _with_healing(failure))
            self.core.set_disk(DiskState.DAMAGED, self._now())

    def _send(self, peer: str, message: messages.Message) -> None:
        cluster_id = self._member.cluster_id if self.log.max_index() >= 0 else 0
        envelope = Envelope(cluster_id, self._member.inherited_term, self._keep_from, message)
        self._transmit(peer, messages.CHANNELS.get(type(message), messages.CONTROL), messages.encode_parts(envelope))

    def _save_member(self, adopt: Envelope | None = None) -> bool:
        """Write the latest vote, and with `adopt` a leader's cluster id. Return whether that has succeeded."""
        try:
            with self.raft_log.flushing:
                if self._stopped:
                    return False

                member = replace(self._member, vote=self._unsaved_vote or self._member.vote)
                if adopt is not None:
                    member = replace(member, cluster_id=adopt.cluster_id, inherited_term=adopt.inherited_term)
                if member != self._member:
                    write_member(self.disk, self.directory, member)

                self._member = member
                self.raft_log.inherited_term = member.inherited_term
                self._watermark.vote_term = member.vote.term
        except OSError as failure:
            problem = failed(f"cannot save the vote in {self.directory}", failure)
            if failure.errno in NO_SPACE:  # the core stays silent until a later attempt succeeds
                self.raft_log.full = problem
            else:
                self.fail(problem)
            return False

        return True

    def _publish(self) -> None:
        """Copy the core's commit index, term and leader to this object, and call the callbacks for what has changed."""
        core = self.core
        storage = self.storage
        committed = min(core.commit_index, self.log.durable_index())

        if committed > self.commit_index:
            self.commit_index = committed
            if storage is not None and storage.term == core.term:
                storage.commit_index = committed
            self.on_commit()

        if core.leader != self.leader or core.term != self.term:
            if storage is not None:
                storage.active = False

            self.term = core.term
            self.leader = core.leader
            self.storage = None
            if core.leader is not None and core.term != self._last_led_term:
                self._last_led_term = core.term
                self._leader_changes += 1
                _log.info("node %s: the leader of term %d is %s", self.node, core.term, core.leader)

            self.on_change()

        if self.storage is None and core.leader == self.node and committed >= core.term_start:
            self.storage = LeaderStorage(self)
            self.on_change()

    # Slow work on the disk

    def work(self) -> bool:
        """Do one step of the slow work: large entries, preallocation and snapshots.

        Returns whether to call again at once.
        """
        with self._working:
            if self._stopped:
                return False
            if self.raft_log.large_entry is not None:
                self._send_large_entry()

            now = self._now()
            if now >= self._prepare_at:
                self._prepare_at = inf
                if not self.prepare():
                    self._prepare_at = now + self.config.election_timeout

            try:
                self._watermark.maintain(now)
                if self._disk_check_wanted:
                    self._watermark.rewrite()
                    self.disk_checked_at = now
                    self._disk_check_wanted = False
            except OMSRuntimeException as failure:
                self.fail(failure)
                return False

            busy = self._receiver.work(now)
            if self._receiver.complete and not self.snapshot_ready:
                with self.lock:
                    self.snapshot_ready = True
                    self.on_change()

            for peer in [*self._snapshots_wanted]:
                busy |= self._send_snapshot(peer)
            return busy

    def _send_large_entry(self) -> None:
        """Read a large entry without the lock, and send it.

        A leader never truncates its log, so the bytes are right if the term has lasted throughout the read.
        """
        log = self.raft_log
        with self.lock:
            index = log.large_entry
            term = self.term
            log.large_entry = None
            if index is None or not self._leads(term):
                return

        batch = None
        with suppress(OMSRuntimeException):
            batch = log.read_payload(index, index, 0)

        with self.lock:
            log.large_entry = None  # the core asks again for what it still needs
            if batch is None:
                log.verify(index)
            elif self._leads(term):
                log.last_read = index, batch
                self.replicate()

    def _schedule_prepare(self) -> None:
        self._prepare_at = -inf
        self.on_work()

    def prepare(self) -> bool:
        """Preallocate the next segment, and return whether one is ready. This also notices freed space."""
        with self._segments:
            ready = self.log.prepare(zero_fill=self.raft_log.flush_bytes < SMALL_SYNC_BYTES)
        if self.raft_log.full is not None and (ready or (self.log.is_short and self.log.can_grow())):
            with self.lock:
                self.raft_log.full = None
                if not self._stopped:
                    self.core.set_disk(DiskState.OK, self._now())
        return ready

    def _send_snapshot(self, peer: str) -> bool:
        """Do one step of sending a snapshot to a peer, or end the transfer. Return whether to call again at once."""
        term = self._snapshots_wanted[peer]
        try:
            with self.lock:
                progress = self.core.progress.get(peer) if term == self.core.term else None
                is_indispensable = progress is not None and progress.refilling and not self.core.can_spare(peer)

            if progress is not None and not is_indispensable:
                # A damaged follower takes only files that cover all its entries.
                too_early = progress.refilling and self.commit_index < progress.next - 1
                if peer not in self._senders and (too_early or self._now() < self._next_snapshot_at.get(peer, -inf)):
                    return False

                sender = self._senders.get(peer) or self._begin_snapshot(peer, term)
                if not sender.ended and sender.offer.term == term:
                    return sender.work(self._now())
        except (OMSRuntimeException, OSError) as failure:
            _log.warning("node %s cannot send a snapshot to node %s: %s", self.node, peer, failure)

        with self.lock:
            del self._snapshots_wanted[peer]
            ended = self._senders.pop(peer, None)
            self.core.snapshot_ended(peer, self._now())
        if ended is not None:
            ended.source.close()
        return False

    def _begin_snapshot(self, peer: str, term: int) -> SnapshotSender:
        self._next_snapshot_at[peer] = self._now() + 2 * self.config.election_timeout
        paths = store_files(self.disk, self.directory)  # first, so that the snapshot is not ahead of the index
        source = Source(self.log, self.commit_index, paths)
        offer = SnapshotOffer(self._random.getrandbits(63), term, source.files)
        self._senders[peer] = SnapshotSender(peer, source, offer, self._send, self.config.election_timeout, self._now())
        _log.info("node %s sends node %s a snapshot of %d bytes", self.node, peer, source.files.size_bytes)
        return self._senders[peer]

    def _accepts(self, sender: str, offer: SnapshotOffer) -> bool:
        """Return whether a leader's files may replace this node's. The node stops if that would lose commits."""
        with self.lock:
            last_term = offer.files.term if offer.files.term > self._member.inherited_term else 0
            if not self.core.accepts_snapshot(sender, offer.term, offer.files.index, last_term, self._now()):
                return False
            if self._would_lose_commits(offer.files):
                self._stop_to_keep_commits()
            return not self._stopped

    def _would_lose_commits(self, files: FileList) -> bool:
        return files.history.term_at(self.commit_index) != self.log.history.term_at(self.commit_index)

    def install(self) -> None:
        """Replace the log and the state with the files that have arrived, unless they are out of date by now.

        Afterwards, `log` may be another object. If this raises `Code.STORAGE_SERVICE_ERROR`, the node has failed.
        """
        with self._working, self._segments, self.lock:
            self.snapshot_ready = False
            if self._stopped or self._receiver.current is None or not self._receiver.complete:
                return

            sender, offer, download = self._receiver.current
            if not self._accepts(sender, offer):
                self._receiver.end()
                return

            try:
                with self.raft_log.flushing:
                    self._watermark.lower_to(offer.files.term, offer.files.index)
                    self.log.close()
                    download.install()
                    self.log = self._open_log(offer.files.index)
                    self.raft_log.use(self.log)
                    self._watermark.raise_to(offer.files.term, offer.files.index)
            except OMSRuntimeException as failure:
                self.fail(_with_refill(failure))
                raise
            finally:
                self._receiver.end(discard=False)  # after a failure, the next start completes the installation

            self._receiver.problem = None
            self._snapshots_installed += 1
            self.core.set_disk(DiskState.OK, self._now())  # any damage has gone with the old files
            self._schedule_prepare()
            self.core.snapshot_installed(offer.files.index, self._now())
            self._carry_out()

    def make_room_for_refill(self, close_state: Callable[[], object]) -> None:
        """Delete this node's outdated files if it needs the leader's files, and the disk cannot hold both.

        The vote and the end of the log stay, so the node keeps every promise of Raft. It lacks a committed entry, so a
        majority has everything that is deleted.

        If this method deletes files, it calls `close_state` before, and raises `ErrorKind.DAMAGED` afterwards.
        """
        refused, self._receiver.too_large = self._receiver.too_large, None
        if refused is None or not self._must_delete_for_refill(*refused):
            return

        close_state()
        with self._working, self._segments:
            if not self._must_delete_for_refill(*refused):  # Another leader may have brought it up to date meanwhile.
                return

            self._receiver.end()
            remove_state(self.disk, self.directory)  # First, so that a restart does not take the rest for a store.
            with self.lock:
                self.raft_log.dropping_before = self.commit_index + 1
            self.log.drop_before(self.raft_log.dropping_before)

        raise damage_error("its outdated files were deleted to make room for the leader's", next_step=_HEALING)

    def _must_delete_for_refill(self, sender: str, offer: SnapshotOffer) -> bool:
        """Return whether this node needs the offered files, and they would fit once its old segments are deleted."""
        with self.lock:
            if self._stopped or not self._accepts(sender, offer) or offer.files.index <= self.log.max_index():
                return False

            can_follow_log = not offer.files.begins_after(self.log.position_of(self.commit_index + 1))
            kept = [each for each in self.log.segments() if each.base_index <= self.commit_index + 1][-1]
            freed_bytes = kept.base_position - self.log.min_position()

        # The leader's indexes take the place of this node's, so only the logs are compared.
        would_fit = offer.files.log_bytes < self.log.free_bytes() + freed_bytes
        return freed_bytes > 0 and would_fit and not can_follow_log

    # Retention

    def droppable_index(self) -> int:
        """Return the first index to keep.

        This is the next entry that the slowest member needs, as far as `retain_bytes` and the disk allow.
        """
        with self.lock:
            end = self.commit_index + 1
            if self.core.role is Role.LEADER:
                slowest = min((progress.match + 1 for progress in self.core.progress.values()), default=end)
                self._keep_from = max(slowest, self.raft_log.index_within(self._retained_bytes()))
            if self.raft_log.full is not None:
                return end
            sending = any(not sender.delivered for sender in [*self._senders.values()])
            return min(end, self.log.min_index() if sending else self._keep_from)

    def _retained_bytes(self) -> int:
        """Return the most log bytes to keep for another member. One that is down must not fill the others' disks."""
        space = self.log.headroom_plan.space
        return min(self._retain_bytes, space // 8) if space else self._retain_bytes

    def drop_before(self, index: int) -> int:
        """Delete the segments below both an index and `droppable_index`, and return how many were deleted.

        Raises `Code.STORAGE_SERVICE_ERROR` if a file cannot be removed.
        """
        with self._segments:  # not during an installation, whose files may have the same names
            with self.lock:
                index = 0 if self._stopped else min(index, self.droppable_index())
                self.raft_log.dropping_before = max(self.raft_log.dropping_before, index)
            return self.log.drop_before(index)

    # Requests to the leader. They raise `ErrorKind.NOT_LEADER` on another node, `ErrorKind.BAD_ARGUMENT` if they cannot
    # succeed, `ErrorKind.BUSY` if they cannot begin in time, and OMSTimeOutException if their outcome is unknown.

    def read_index(self, timeout: float = 5.0) -> int:
        """Have a majority confirm this leader. State that includes the returned index is linearizable."""
        core = self.core
        term, ticket = self._request(core.read_index, 0.0)
        self.wait(lambda: core.confirmed_read >= ticket or not self._leads(term), timeout)

        with self.lock:
            if not self._leads(term):
                raise self.not_leader()
            if core.confirmed_read < ticket:
                raise _unconfirmed("the read", timeout)
            return core.commit_index

    def add(self, node: str, address: str, details: Mapping[str, str] | None = None, timeout: float = 60.0) -> None:
        """Add a node as a learner and wait until it has caught up and votes, or change a member's addresses."""
        check_id(node)
        split_address(address)
        check_stored(node, {node: details or {}})

        core = self.core
        addresses = {**(details or {}), "peer": address}
        deadline = self._now() + timeout

        def change(now: float) -> None:
            old = core.membership
            for other, known in old.addresses.items():
                if other != node and known.get("peer") == address:
                    raise Refused(f"{address} is the address of node {other!r}", "Remove that node first")
            if node not in old.nodes:
                core.change_membership(old.with_learner(node, addresses), now)
            elif old.addresses.get(node) != addresses:
                core.change_membership(replace(old, addresses={**old.addresses, node: addresses}), now)

        def done() -> bool:
            with self.lock:
                return node in core.membership.voters and core.membership_index <= core.commit_index

        term, _ = self._request(change, timeout)
        self.wait(lambda: done() or not self._leads(term), deadline - self._now())
        if not done():
            step = "Check that it runs. If the status lists it, it becomes a voter by itself; otherwise add it again"
            raise error(Code.FLUSH_TO_DISK_TIMED_OUT, f"node {node} has not caught up yet", next_step=step)

    def remove(self, node: str, timeout: float = 10.0) -> None:
        """Remove a member and wait for the commit. A leader that removes itself steps down then."""
        core = self.core
        deadline = self._now() + timeout

        def change(now: float) -> int:
            if node not in core.membership.nodes:
                raise Refused(f"node {node!r} is not a member", f"Choose one of {', '.join(core.membership.nodes)}")
            return core.change_membership(core.membership.without(node), now)

        term, index = self._request(change, timeout)
        self.wait(lambda: core.commit_index >= index or not self._leads(term), deadline - self._now())
        if core.commit_index < index or self.raft_log.term_at(index) != term:
            raise _unconfirmed(f"the removal of node {node}", timeout)

    def transfer(self, node: str | None = None, timeout: float = 5.0) -> None:
        """Hand leadership to a voter, by default the most up-to-date one, and wait until it leads."""
        core = self.core
        deadline = self._now() + timeout
        self._request(lambda now: core.transfer(node, now), timeout)

        def ended() -> bool:
            with self.lock:
                return self._stopped or (self.leader is not None and core.transferee is None)

        self.wait(ended, deadline - self._now())
        if node:
            has_moved = self.leader == node
            successor = f"node {node}"
        else:
            has_moved = self.leader not in (None, self.node)
            successor = "another node"

        if not has_moved:
            step = "Check the cluster's status, and try again"
            raise error(Code.FLUSH_TO_DISK_TIMED_OUT, f"{successor} has not taken over", next_step=step)

    def _request[T](self, request: Callable[[float], T], timeout: float) -> tuple[int, T]:
        """Make a request of the core, and repeat it while it is refused temporarily. Return the term and the result."""
        deadline = self._now() + min(timeout, 5 * self.config.election_timeout)
        while True:
            with self.lock:
                if self.leader != self.node:
                    raise self.not_leader()

                try:
                    return self.term, request(self._now())
                except Refused as refusal:
                    if not refusal.temporary or self._now() >= deadline:
                        code = Code.STORAGE_SERVICE_BUSY if refusal.temporary else Code.BAD_PARAMETER
                        raise error(code, refusal.reason, next_step=refusal.next_step.rstrip(".")) from None
                finally:
                    self._carry_out()

            self.wait(lambda: False, min(0.05, self.config.election_timeout / 6))

    def _leads(self, term: int) -> bool:
        return self.leader == self.node and self.term == term

    def not_leader(self) -> OMSRuntimeException:
        """Return the error for a request that only a leader can serve."""
        if self._stopped:
            state = f"has failed: {self.failure.reason}" if self.failure else "is closed"
            step = "Use another node"
        elif self.leader == self.node:
            state = "is taking over or handing over leadership"
            step = "Try again shortly"
        else:
            state = "is not the leader"
            step = f"Use node {self.leader}" if self.leader else "Try again when a majority has elected one"

        return error(Code.SERVICE_NOT_AVAILABLE, f"node {self.node} {state}", next_step=step, field="leader")

    def status(self) -> Status:
        """Return this node's view of the cluster."""
        with self.lock:
            damage = _with_healing(self.raft_log.damage[1]) if self.raft_log.damage else None
            problem = self.failure or damage or self.raft_log.full or self._receiver.problem
            return Status(
                cluster=self.config.name,
                cluster_id=f"{self._member.cluster_id:016x}" if self.core.membership_index >= 0 else "",
                node=self.node,
                role="failed" if self.failure else role_of(self.core),
                term=self.term,
                leader=self.leader,
                commit_index=self.commit_index,
                first_index=self.log.min_index(),
                last_index=self.log.max_index(),
                members=members_of(self.core),
                problem=str(problem) if problem else waiting_for(self.core, dict(self.peer_problems)),
                leader_changes=self._leader_changes,
                snapshots_installed=self._snapshots_installed,
            )


def _with_refill(failure: OMSRuntimeException) -> OMSRuntimeException:
    """Give a damage error the next step for a member, whose log must not be repaired: it would lose entries."""
    if failure.code != Code.STORAGE_SERVICE_ERROR or isinstance(failure.__cause__, OSError):
        return failure
    return error(Code.STORAGE_SERVICE_ERROR, failure.reason, next_step=REFILL)


def _with_healing(failure: OMSRuntimeException) -> OMSRuntimeException:
    """Give a damage error the next step for a member that keeps running."""
    return error(Code.STORAGE_SERVICE_ERROR, failure.reason, next_step=_HEALING)


def _unconfirmed(what: str, timeout: float) -> OMSRuntimeException:
    return error(
        Code.FLUSH_TO_DISK_TIMED_OUT,
        f"no majority has confirmed {what} within {timeout:g} s",
        next_step="Check the cluster's status",
    )


def _nothing() -> None:
    pass
