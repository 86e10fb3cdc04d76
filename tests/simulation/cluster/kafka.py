"""Simulation of Kafka transactions and a consumer group under crashes and fail-overs."""

from __future__ import annotations

from collections import Counter
from functools import partial
from itertools import chain
from typing import ClassVar

from openmessaging.broker.entry import Entry, InitTransactions, PutMembers
from openmessaging.broker.kafka import decisions, transactions
from openmessaging.broker.kafka.decisions import Committed
from openmessaging.broker.kafka.membership.classic import INITIAL_DELAY, ClassicGroup, Member
from openmessaging.broker.kafka.reader import Budget, Gap, TopicReader
from openmessaging.model.kafka import stored
from openmessaging.model.kafka.batch import TRANSACTIONAL, check
from openmessaging.model.kafka.errors import Error, KafkaError
from tests.server.kafka.wire import batch, committed_in, record
from tests.simulation.cluster.broker import BrokerRun
from tests.simulation.cluster.workloads import Orders, Workload

LOG, TABLE = "default://log", "default://table"


class Counting:
    """A producer that sends its next number in each transaction, and keeps the count as its group's offset.

    Each request is repeated until it is answered. What it means to abort has a value that no reader may see.
    """

    def __init__(self, workload: ExactlyOnce, name: str) -> None:
        self.workload, self.name = workload, name
        self.count = 0
        self.restart()

    def restart(self) -> None:
        self.requests = [self._init, self._create_group]

    def step(self) -> None:
        if not self.requests:
            commit = self.workload.random.random() < 0.7
            value = f"{self.name}{self.count}" if commit else "aborted"
            sends = [partial(self._produce, queue, value) for queue in (LOG, TABLE)]
            self.requests = [self._add, *sends, self._send_offset, partial(self._end, commit)]
        try:
            self.requests[0]()
            del self.requests[0]
        except KafkaError as refusal:
            self.workload.driver.runner.confirm_leadership()
            self.workload._answered("transactions that timed out")
            if refusal.code is not Error.PRODUCER_FENCED:
                raise AssertionError(f"transactions: {refusal}") from refusal
            self.restart()

    def _init(self) -> None:
        random = self.workload.random
        wanted = InitTransactions(self.name, random.getrandbits(53), 0, random.choice((500, 60_000)), "", None)
        found = self.workload.change(partial(transactions.init, wanted=wanted)).transactions.get(self.name)
        self._id, self._epoch, self._sequences = found.producer_id, found.epoch, Counter()

    def _create_group(self) -> None:
        engine = self.workload.change(lambda e, now: decisions.commit(e, now, e.queue(LOG), self.name, {}))
        count = max(decisions.committed(engine.group(LOG, self.name).cursors[0]).offset, 0)
        assert count - self.count in (0, 1), f"transactions: {self.count} were committed, and the offset is {count}"
        self.count = count

    def _change(self, decide) -> None:
        def as_producer(engine, now):
            return decide(engine, now, transactions.current(engine.transactions.get(self.name), self._id, self._epoch))

        self.workload.change(as_producer)

    def _add(self) -> None:
        self._change(lambda e, *at: transactions.add_partitions(e, *at, [x.partitions[0] for x in e.topics.values()]))

    def _produce(self, queue: str, value: str) -> None:
        numbers = {"producer_id": self._id, "epoch": self._epoch, "sequence": self._sequences[queue]}
        sent = check(batch(record(value.encode(), self.name.encode()), attributes=TRANSACTIONAL, **numbers))
        wrapped = stored.wrap(sent, 0, 1, int(self.workload._name()))
        self.workload.change(
            lambda e, now: decisions.produce(e, now, e.queue(queue).partitions[0], sent.header, wrapped)[0]
        )
        self._sequences[queue] += 1

    def _send_offset(self) -> None:
        def decide(engine, now, found):
            group, offsets = engine.group(LOG, self.name), {0: Committed(self.count + 1)}
            return transactions.add_offsets(now, found, decisions.commit_operations(group.queue, group.id, offsets))

        self._change(decide)

    def _end(self, commit: bool) -> None:
        self._change(partial(transactions.end, committed=commit))
        self.workload.reached["transactions committed" if commit else "transactions aborted"] += 1
        self.count += commit


class ExactlyOnce(Workload):
    """Readers of both protocols see each producer's numbers once and in order, and a generation never goes back."""

    queues: ClassVar = {LOG: {}, TABLE: {"compact": True}}

    def __init__(self, random, reached) -> None:
        super().__init__(random, reached)
        self._producers = [Counting(self, name) for name in "ab"]
        self._generation = 0

    def change(self, decide):
        self.driver.runner.change(decide)
        self._answered("Kafka's requests answered")
        return self.driver.runner.engine

    def _create(self, queue: str) -> None:
        self.change(lambda e, now: decisions.create_topic(e, now, queue, queue[10:], 1, self.queues[queue], {}))

    def _actions(self):
        return [*[self._transact] * 12, self._check, self._check, self._rebalance, self._producers[0].restart]

    def _transact(self) -> None:
        for _ in range(5):
            self.random.choice(self._producers).step()

    def _rebalance(self) -> None:
        before = self.driver.runner.read(lambda engine: engine.memberships.get("g", {}))
        self._answered("groups restored")
        group = ClassicGroup.restored(0, before) if before else ClassicGroup()
        assert group.generation >= self._generation, f"groups: generation {self._generation} is lost"
        group.join(0, Member("m", None, {"range": b""}, 9, 9, on_joined=id), "consumer", new=not before)
        group.expire(INITIAL_DELAY)
        group.sync(1, group.members["m"], {}, id)
        group.save(before, lambda changes: self.change(lambda _, now: Entry(now, [PutMembers("g", changes)])))
        self._generation = group.generation

    def _values(self, queue: str) -> list[str]:
        runner, aborted = self.driver.runner, {}
        steps = TopicReader(runner).steps(
            runner.engine.queue(queue).partitions[0], 0, 1 << 30, Budget(1 << 30), aborted, Gap()
        )
        pieces = chain(*steps)
        values = [value.decode() for value in committed_in(pieces, aborted).values()]
        assert "aborted" not in values, "transactions: an aborted record was read"
        assert values == [each.name for each in self._read(queue)], "transactions: the two protocols differ"
        return values

    def _check(self) -> Counter[str]:
        counts = Counter()
        with self._unless(1404):  # on a deposed leader
            self._values(TABLE)
            for value in self._values(LOG):
                assert int(value[1:]) == counts[value[0]], f"transactions: {value} follows {counts}"
                counts[value[0]] += 1
        return counts

    def _drain(self) -> bool:
        for each in self._producers:
            each.restart()
            while each.requests:
                each.step()
        counts = {each.name: each.count for each in self._producers if each.count}
        assert self._check() == counts, "transactions: records and offsets differ"
        assert {value[0]: int(value[1:]) + 1 for value in self._values(TABLE)} == counts, "compaction: a value is lost"
        return True


class KafkaRun(BrokerRun):
    """A run with `ExactlyOnce`, and `Orders` to fill the segments."""

    def _kinds(self):
        return [ExactlyOnce, Orders]
