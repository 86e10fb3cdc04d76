"""Cores on logs in memory, in virtual time. Every step checks the properties of the paper's figure 3."""

from random import Random

import msgspec

from openmessaging.ledger.raft import Core, DiskState, Membership, Message, Role, Settings, Vote


class Entry(msgspec.Struct, frozen=True, array_like=True):
    term: int
    value: int = 0
    membership: Membership | None = None


encode = msgspec.msgpack.encode
decode_message = msgspec.msgpack.Decoder(Message).decode
decode_batch = msgspec.msgpack.Decoder(tuple[int, list[Entry]]).decode


class ListLog:
    """A log that counts an entry as one byte, and keeps compacted entries out of sight for the checks."""

    def __init__(self, terms=()):
        self.entries = [Entry(term) for term in terms]
        self.first = 0
        self.durable = self.max_index()
        self.writable = True

    def min_index(self):
        return self.first

    def max_index(self):
        return len(self.entries) - 1

    def durable_index(self):
        return self.durable

    def term_at(self, index):
        assert index >= self.first - 1
        return self.entries[index].term if index >= 0 else 0

    def membership_at(self, index):
        return next(((at, found) for at in range(index, -1, -1) if (found := self.entries[at].membership)), None)

    def read_batch(self, first, last, max_bytes):
        assert self.first <= first <= last <= self.max_index()
        last = min(last, first + max_bytes - 1)
        return last, encode((first, self.entries[first : last + 1]))

    def append_batch(self, payload, first):
        start, entries = decode_batch(payload)
        assert start <= first == len(self.entries)
        if self.writable:
            self.entries += entries[first - start :]
        return self.writable

    def append_control(self, term, membership):
        if self.writable:
            self.entries.append(Entry(term, 0, membership))
        return self.writable

    def truncate_after(self, index):
        del self.entries[index + 1 :]
        self.durable = min(self.durable, index)
        return True

    def prefers_snapshot(self, next_index):
        return self.max_index() - next_index > 500


class Cluster:
    """Nodes named by letters, with an election timeout of 1. Nothing happens until a test lets it."""

    def __init__(self, names="abc", *, seed=0, logs=None, core=Core, **settings):
        self.core, self.random, self.now = core, Random(seed), 0.0
        self.settings = Settings(election_timeout=1, **settings)
        self.initial = Membership(tuple(names))
        self.logs = {name: ListLog((logs or {}).get(name, ())) for name in names}
        self.votes = {name: Vote(max(terms)) for name, terms in (logs or {}).items() if any(terms)}
        self.cores, self.unsaved = {}, {}
        self.cuts, self.stalled = set(), set()
        self.network, self.sent, self.transfers = [], [], []
        self.leaders, self.committed, self.checked = {}, [], {}
        self.installed = self.written = 0
        for name in names:
            self.start(name)

    def __getitem__(self, name):
        return self.cores[name]

    @property
    def leader(self):
        leading = [(core.term, name) for name, core in self.cores.items() if core.role is Role.LEADER]
        return max(leading)[1] if leading else None

    def terms(self, name):
        return [entry.term for entry in self.logs[name].entries]

    def messages(self, kind, to=None):
        return [message for _, receiver, message in self.sent if isinstance(message, kind) and to in (None, receiver)]

    # Faults

    def start(self, name):
        log = self.logs.setdefault(name, ListLog())
        log.writable, self.checked[name] = True, 0
        vote = self.votes.get(name)
        self.cores[name] = self.core(name, self.initial, log, vote, self.random, self.now, self.settings)

    def crash(self, name):
        self.cores.pop(name, None)
        self.unsaved.pop(name, None)
        self.logs[name].truncate_after(self.logs[name].durable)

    def kill(self, name):
        self.crash(name)
        for core in self.cores.values():
            core.disconnected(name, self.now)

    def wipe(self, name):
        self.crash(name)
        del self.logs[name]
        self.votes.pop(name, None)
        self.start(name)

    def cut(self, senders, receivers):
        self.cuts |= {(sender, receiver) for sender in senders for receiver in receivers}

    def isolate(self, names):
        others = set(self.logs) - set(names)
        self.cut(names, others)
        self.cut(others, names)

    def disk(self, name, state):
        self.logs[name].writable = state == DiskState.OK
        self[name].set_disk(DiskState(state), self.now)

    def compact(self, name):
        self.logs[name].first = min(self[name].commit_index, self.logs[name].durable) + 1

    # Steps

    def write(self, name, count=1):
        assert self[name].writable
        self.written += 1
        self.logs[name].entries += [Entry(self[name].term, self.written)] * count
        self[name].appended(self.now)

    def collect(self, name):
        duties = self[name].duties()
        if duties.vote:
            self.unsaved[name] = duties.vote
        sent = [(name, to, decode_message(encode(message))) for to, message in duties.messages]
        self.sent += sent
        self.network += sent
        for to in duties.snapshots:
            self.transfers.append((self[name], self[name].term, to, self.logs[name].entries[: self.checked[name]]))
        self.check(name)

    def sync(self, name):
        self.collect(name)
        if name in self.unsaved:
            self.votes[name] = self.unsaved.pop(name)
            self[name].vote_saved(self.votes[name], self.now)
        self.logs[name].durable = self.logs[name].max_index()
        self[name].synced(self.now)

    def deliver(self, sender, to, message):
        if to in self.cores and (sender, to) not in self.cuts:
            self[to].receive(sender, message, self.now)
            self.collect(to)

    def install(self, leader, term, to, entries):
        last = len(entries) - 1
        arrives = entries and to in self.cores and (leader.node, to) not in self.cuts
        if arrives and self[to].accepts_snapshot(leader.node, term, last, entries[last].term, self.now):
            log = self.logs[to]
            log.entries, log.first, log.durable = entries, last + 1, last
            self[to].snapshot_installed(last, self.now)
            self.installed += 1
        leader.snapshot_ended(to, self.now)

    def settle(self, until=lambda: False):
        """Sync and deliver without time passing."""
        for _ in range(2000):
            for name in self.cores:
                if name not in self.stalled:
                    self.sync(name)
                self.collect(name)
            while self.transfers:
                self.install(*self.transfers.pop(0))
            if until() or not self.network:
                return
            self.deliver(*self.network.pop(0))
        raise AssertionError("the messages do not end")

    def run(self, timeouts):
        end = self.now + timeouts
        self.settle()
        while (deadline := min(core.next_deadline() for core in self.cores.values())) <= end:
            self.now = max(self.now, deadline)
            for core in self.cores.values():
                core.tick(self.now)
            self.settle()
        self.now = end

    def campaign(self, name):
        """Let only this node time out. If it wins, stop before its first entry arrives anywhere."""
        for _ in range(2):  # the first attempt may only teach it the term
            if self[name].role is not Role.LEADER:
                self.now = max(self.now + 1, self[name].next_deadline())
                self[name].tick(self.now)
                self.settle(until=lambda: self[name].role is Role.LEADER)

    def elect(self, name):
        self.campaign(name)
        self.run(0.51)  # just past the third heartbeat
        assert self.leader == name
        return self

    def check(self, name):
        core, entries = self[name], self.logs[name].entries
        assert core.commit_index < len(entries), "commit index beyond the log"
        for index in range(self.checked[name], core.commit_index + 1):
            if index == len(self.committed):
                self.committed.append((core.term, entries[index]))
            assert self.committed[index][1] == entries[index], "state machine safety"
        self.checked[name] = core.commit_index + 1
        if core.role is Role.LEADER:
            assert self.leaders.setdefault(core.term, name) == name, "election safety"
            for index in range(core.commit_index + 1, len(self.committed)):
                term, entry = self.committed[index]
                assert term > core.term or entries[index : index + 1] == [entry], "leader completeness"

    def converged(self):
        leader = self[self.leader]
        for name in leader.membership.nodes:
            if name in self.cores:
                assert self.logs[name].entries == leader.log.entries, name
                assert (self[name].leader, self[name].commit_index) == (leader.node, leader.log.max_index()), name
                assert not self[name].recovering, name
