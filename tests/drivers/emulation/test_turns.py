"""Order per key in a seeded simulation: consumers that fail, die, freeze and join, with late and lost knowledge."""

import random
from collections import defaultdict

import msgspec
import pytest

from openmessaging.drivers.emulation import turns as module
from openmessaging.drivers.emulation.turns import PartitionProgress, Progress, Turns
from tests.simulation.seeding import seeds


class Consumer:
    def __init__(self):
        self.turns = Turns()
        self.handling = []
        self.leases = set()


class Run:
    """A group as NATS and Redis have it: any message goes to any consumer, and comes again in any order."""

    def __init__(self, seed):
        self.random = rng = random.Random(seed)
        self.log = []
        for _ in range(2):
            offsets = sorted(rng.sample(range(1, 90), 40))  # with gaps
            self.log.append({offset: rng.choice(["a", "b", "c", "d", None]) for offset in offsets})
        self.consumers = [Consumer() for _ in range(rng.randint(1, 4))]
        self.shared = [Progress()]
        self.restart()

    def restart(self):
        self.fresh = [sorted(each) for each in self.log]
        self.unacked = {(number, offset) for number, each in enumerate(self.log) for offset in each}
        self.again = []
        self.handled = defaultdict(list)

    def floors(self):
        return [min((at for of, at in self.unacked if of == number), default=100) for number in range(2)]

    def fetch(self, consumer):
        for _ in range(self.random.randint(1, 5)):
            number = self.random.randrange(2)
            if self.again and self.random.random() < 0.5:
                place = self.again.pop(self.random.randrange(len(self.again)))
            elif self.fresh[number]:
                place = number, self.fresh[number].pop(0)
            else:
                continue
            consumer.leases.add(place)
            consumer.turns.arrive(place, self.log[place[0]][place[1]], place)

    def take(self, consumer):
        turns = consumer.turns
        if turns.doubt():
            self.share(consumer)
        if turns.needs_floors or self.random.random() < 0.1:
            assert turns.learn_floors(self.floors()) == []
        for number, start in turns.unread().items():
            found = [each for each in self.log[number].items() if each[0] >= start][: self.random.randint(0, 20)]
            if found:
                turns.learn_keys(number, start, found[-1][0] + 1, found)
        for (number, offset), _ in turns.take(self.random.randint(1, 4)):
            key = self.log[number][offset]
            earlier = [at for of, at in self.unacked if of == number and at < offset and self.log[of][at] == key]
            assert key is None or not earlier, f"{number}:{offset} overtook {earlier}"
            consumer.handling.append((number, offset))

    def settle(self, consumer):
        if not consumer.handling:
            return
        place = consumer.handling.pop(self.random.randrange(len(consumer.handling)))
        consumer.leases.remove(place)
        chance = self.random.random()
        if chance < 0.2:
            consumer.turns.give_up(place, counted=True)
            self.again.append(place)
            return
        self.unacked.remove(place)
        self.handled[place[0], self.log[place[0]][place[1]]].append(place[1])
        if chance < 0.25:  # the acknowledgement arrives, and its answer does not
            consumer.turns.give_up(place, counted=True)
        else:
            consumer.turns.settle(place)

    def share(self, consumer):
        consumer.turns.learn(self.shared[-1])
        self.shared.append(msgspec.msgpack.decode(msgspec.msgpack.encode(consumer.turns.progress()), type=Progress))

    def learn(self, consumer):
        consumer.turns.learn(self.random.choice(self.shared[-3:]))

    def evict(self, consumer):
        for place in consumer.turns.evict(3):
            consumer.leases.remove(place)
            self.again.append(place)

    def freeze(self, consumer):
        """Let its leases end. It keeps what it knew."""
        for place in consumer.handling:
            consumer.turns.give_up(place, counted=True)
        consumer.turns.waiting.clear()
        self.again += sorted(consumer.leases)
        consumer.handling, consumer.leases = [], set()

    def kill(self, consumer):
        self.again += sorted(consumer.leases)
        self.consumers[self.consumers.index(consumer)] = Consumer()

    def drain(self):
        steps = [self.fetch, self.take, self.settle, self.share, self.learn, self.evict, self.freeze, self.kill]
        for _ in range(50_000):
            if not self.unacked:
                assert all(each == sorted(each) for (_, key), each in self.handled.items() if key)
                return
            [step] = self.random.choices(steps, [10, 20, 20, 5, 5, 1, 0.3, 0.3])
            step(self.random.choice(self.consumers))
        raise AssertionError(f"stuck before {self.floors()}")


@pytest.mark.parametrize("seed", seeds(100))
def test_no_message_overtakes_and_all_arrive_also_after_a_seek(seed):
    run = Run(seed)
    run.drain()
    run.share(run.consumers[0])
    run.restart()
    run.shared = [Progress(run.shared[-1].epoch + 1)]
    for consumer in run.consumers:
        run.learn(consumer)
    run.drain()


def test_a_merge_that_forgets_unsettled_messages_is_detected(monkeypatch):
    monkeypatch.setattr(module._Partition, "shared", lambda self: PartitionProgress(self.end))
    with pytest.raises(AssertionError):
        [Run(seed).drain() for seed in range(10)]


def test_a_settled_message_that_comes_again_voids_what_is_known():
    turns = Turns()
    turns.learn(Progress(0, {0: PartitionProgress(10)}))
    turns.arrive((0, 4), "a", "second")
    assert turns.doubt()
    assert (turns.learn_floors([3]), turns.unread(), turns.take(1)) == ([], {0: 3}, [])
    turns.learn_keys(0, 3, 5, [(3, "a"), (4, "a")])
    assert (turns.take(1), turns.waits_for_others(), turns.progress().epoch) == ([], True, 1)
    assert (turns.learn_floors([4]), turns.unread(), turns.take(1)) == ([], {}, [("second", 1)])


def test_deliveries_are_counted_across_consumers_and_a_release_takes_one_back():
    progress = Progress()
    for expected, counted in ((1, True), (2, False), (2, True), (3, True)):
        turns = Turns()
        turns.learn(progress)
        turns.arrive((0, 0), "a", "message")
        turns.unread()
        assert turns.take(1) == [("message", expected)]
        turns.give_up((0, 0), counted)
        turns.learn(progress)
        progress = turns.progress()
