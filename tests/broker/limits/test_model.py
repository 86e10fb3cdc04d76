"""Random histories on the engine, checked against limits that are worked out anew from all messages."""

import random
from collections import Counter

import pytest

from openmessaging.broker import ranges
from openmessaging.broker.entry import TASK_LIMIT_FORMAT, CountStarts, Entry, SetBack
from openmessaging.broker.limits import claims, lanes, turns
from openmessaging.broker.limits.declaring import decide_declare
from openmessaging.model.jobs.call import KEY, TASK
from openmessaging.model.jobs.types import TaskLimit
from openmessaging.model.message import Record
from tests.broker.harness import QUEUE, Broker, decide_trim

PERIOD_MS = 3_200
BUCKET_MS = 100


class History:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.broker = Broker()
        self.broker.now = 10_000_000
        self.broker.do(self.engine.decide_create_queue(0, QUEUE, self.random.randint(1, 3), {}))
        self.broker.join(start="earliest", invisible_time=5, filter=self.random.choice((None, "wanted = 1")))
        self.limits = {}
        self.starts = {}
        """The lane of each counted claim and the time until which it counts, by lease id and offset."""

    @property
    def engine(self):
        return self.broker.engine

    @property
    def group(self):
        return self.engine.group(QUEUE, "g")

    def run(self):
        actions = [self.claim, self.end] * 12 + [self.send, self.pass_time] * 5 + [self.peek, self.declare] * 2
        actions += [self.broker.restart, self.trim, self.seek, self.set_back]
        for _ in range(300):
            self.random.choice(actions)()
        assert self.broker.replayed().snapshot() == self.engine.snapshot()

    # ---- the model ---------------------------------------------------------------------------------------------------

    def properties(self, partition_id, offset):
        return self.broker.contents.message(partition_id, offset)[2].properties

    def lane(self, partition_id, offset):
        properties = self.properties(partition_id, offset)
        task, key = properties[TASK], properties[KEY]
        if not self.limits.get(task):
            return None
        if not self.limits[task].by_key:
            return task, ""
        return (task, key) if key in ("x", "y", "z") else None

    def leased(self):
        leases = self.engine.leases.values()
        return [(lease, offset) for lease in leases for span in ranges.pairs(lease.left) for offset in range(*span)]

    def is_open(self, lane, running):
        if lane is None:
            return True

        limit = self.limits[lane[0]]
        starts = sum(each == lane and until_ms > self.broker.now for each, until_ms in self.starts.values())
        return running[lane] < (limit.concurrency or 999) and starts < (limit.starts or 999)

    def due(self):
        for cursor in self.group.cursors:
            spans = [span[:2] for span in cursor.waiting if span.visible_ms <= self.broker.now]
            for span in [*spans, (cursor.next, cursor.partition.visible)]:
                for offset in range(*span):
                    if self.properties(cursor.partition.id, offset)["wanted"] or not self.group.config.filter:
                        yield cursor.partition.id, offset

    # ---- actions -----------------------------------------------------------------------------------------------------

    def claim(self):
        running = Counter(self.lane(lease.cursor.partition.id, offset) for lease, offset in self.leased())
        due = list(self.due())
        wanted = self.random.randint(1, 6)
        has_size_limit = self.random.random() < 0.2
        leases = self.receive(wanted, 2 if has_size_limit else 999)

        for lease in leases:
            for offset in range(lease.start, lease.end):
                wanted -= 1
                due.remove((lease.partition_id, offset))
                self.count(lease, offset, running)

        assert wanted >= 0
        if not leases or (wanted and self.group.limits and not has_size_limit):
            assert not [job for job in due if self.is_open(self.lane(*job), running)], "a job is left in an open lane"

    def count(self, lease, offset, running):
        lane = self.lane(lease.partition_id, offset)
        assert self.is_open(lane, running), f"{lane} exceeds its limit"
        running[lane] += 1
        if lane and self.limits[lane[0]].starts:
            until_ms = self.broker.now + PERIOD_MS
            bucket = lane, until_ms // BUCKET_MS
            peers = [receipt for receipt, (each, ms) in self.starts.items() if (each, ms // BUCKET_MS) == bucket]
            self.starts |= dict.fromkeys([*peers, (lease.lease_id, offset)], (lane, until_ms))

    def receive(self, wanted, room):
        def bound(_, start, end):
            nonlocal room
            room -= 1
            return end if room >= 0 else start

        for _ in range(1_000):
            operations = self.broker.receive(self.group, wanted, bound)
            if CountStarts in map(type, operations):
                assert self.broker.log[-1][0] == TASK_LIMIT_FORMAT
            leases = Entry(0, operations).leases()
            if leases or not operations:
                return leases
        raise AssertionError("a receive never comes to rest")

    def end(self):
        if not self.engine.leases:
            return

        lease, offset = self.random.choice(self.leased())
        match self.random.choice(("done", "done", "retry", "skipped")):
            case "done":
                self.broker.ack(self.group, lease.id, [offset])
            case "retry":
                self.broker.nack(self.group, lease.id, [offset], self.random.choice((0, 0.5, 4)))
            case "skipped":
                settle = self.engine.decide_ack(self.group.id, lease.id, [offset])
                refund = claims.refund_starts(self.group, [(lease.id, offset)])
                self.broker.do(Entry(self.broker.now, [settle, *refund]))
                self.starts.pop((lease.id, offset), None)

    def send(self):
        choice = self.random.choice
        records = [
            Record(b"", None, {TASK: choice("aabc"), KEY: choice([*"xxxyz", "", 7]), "wanted": choice((1, 1, 1, 0))})
            for _ in range(self.random.randint(1, 9))
        ]
        self.broker.send(*records, priority=choice((None, None, 9, 2)))

    def declare(self):
        task = self.random.choice("ab")
        starts = self.random.choice((0, 1, 3))
        limit = TaskLimit(self.random.random() < 0.8, self.random.randint(0, 2), starts, starts and PERIOD_MS)
        limit = self.random.choice((limit, limit, limit, None))

        before = self.limits.get(task)
        if not (before and limit and limit.starts and limit.by_key == before.by_key):
            self.starts = {receipt: each for receipt, each in self.starts.items() if each[0][0] != task}
        self.limits[task] = limit
        if entry := decide_declare(self.broker.now, self.group, {task: limit}, ()):
            self.broker.do(entry)

    def peek(self):
        self.engine.decide_peek(self.broker.now, self.group, 5, lambda _, __, end: end)

    def pass_time(self):
        self.broker.now += self.random.randint(1, self.random.choice((BUCKET_MS, 1_500, PERIOD_MS)))
        self.broker.tick()

    def set_back(self):
        self.broker.now -= 60_000
        self.broker.do(Entry(self.broker.now, [SetBack(60_000)]))
        self.starts = {receipt: (lane, until_ms - 60_000) for receipt, (lane, until_ms) in self.starts.items()}

    def trim(self):
        starts = {each.id: self.random.randint(0, each.end + 3) for each in self.group.queue.partitions}
        self.broker.do(decide_trim(self.engine, self.broker.now, starts))

    def seek(self):
        offsets = [self.random.choice((None, 0, each.end)) for each in self.group.queue.partitions]
        self.broker.do(self.engine.decide_seek(self.broker.now, self.group, offsets))


@pytest.mark.parametrize("seed", range(40))
def test_no_limit_is_exceeded_and_no_open_lane_is_passed_over(seed, monkeypatch):
    monkeypatch.setattr(lanes, "STEP", (3, 1_000)[seed % 2])
    monkeypatch.setattr(turns, "_CHUNK_JOBS", 3)
    History(seed).run()
