"""Searches by time in an index whose batches a wrong clock has stamped."""

import random

import pytest

from openmessaging.simulation.clock import SimulatedClock
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage.clock_watch import ClockWatch
from openmessaging.storage.index import HEADER_BYTES, PartitionIndexes, check_header, encode_header

HOUR = 3_600
DAY = 24 * HOUR


class Partition:
    """One partition, which remembers when each batch was really stored."""

    def __init__(self):
        self.clock = SimulatedClock()
        self.disk = SimulatedDisk(random.Random(1))
        self.indexes = PartitionIndexes(self.disk, "/index", self.clock)
        self.stored_at = []

    def add(self, count=1, pause=60):
        for _ in range(count):
            self.indexes.add(1, len(self.stored_at), 1, 0, 9, self.clock.now_ms())
            self.stored_at.append(self.clock.monotonic())
            self.indexes.check_clock()
            self.clock.advance(pause)

    def jump(self, seconds):
        self.clock.jump(seconds)
        self.indexes.check_clock()

    def reopen(self):
        self.indexes.sync()
        self.indexes.close()
        self.indexes = PartitionIndexes(self.disk, "/index", self.clock)
        self.indexes.restore(1, len(self.stored_at))

    def entries(self):
        return [self.indexes.find(1, offset) for offset in range(len(self.stored_at))]

    def dates(self):
        return [self.indexes.date_of(1, entry) for entry in self.entries()]

    def lateness(self):
        """By how many seconds each batch is dated too late."""
        start_ms = self.clock.now_ms() - self.clock.monotonic() * 1000
        return [(date - start_ms) / 1000 - real for date, real in zip(self.dates(), self.stored_at, strict=True)]


@pytest.mark.parametrize("error", [30 * DAY, HOUR, -HOUR, -30 * DAY, -50 * 365 * DAY])
@pytest.mark.parametrize("afterwards", [0, 3, 200])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_wrong_time_dates_no_batch_early_and_none_much_too_late(error, afterwards, restarts):
    partition = Partition()
    partition.add(3)
    partition.jump(error)
    partition.add(3)
    partition.jump(-error)
    if restarts:
        partition.reopen()
    partition.add(afterwards)

    lateness = partition.lateness()
    assert all(0 <= each <= 180 for each in lateness[3:6])
    assert not any(lateness[:3] + lateness[6:])


def test_a_batch_keeps_its_stamp():
    partition = Partition()
    stamps = []
    for step in (DAY, -DAY, -DAY, DAY):
        partition.jump(step)
        stamps.append(partition.clock.now_ms())
        partition.add()
    assert [entry.timestamp_ms for entry in partition.entries()] == stamps


def test_a_clock_that_is_corrected_in_two_steps_dates_nothing_early():
    partition = Partition()
    partition.add(3)
    for years in (-50, 30, 20):
        partition.jump(years * 365 * DAY)
        partition.add(3)
    assert not any(partition.lateness()[:3])


@pytest.mark.parametrize("seed", range(12))
def test_a_search_finds_the_first_batch_with_that_date(seed):
    """Also with more falls than the header holds. Those that it has dropped are small, and so is the error."""
    chance, partition = random.Random(seed), Partition()
    jumps = chance.choice((4, 15, 80))
    for _ in range(jumps):
        partition.add(chance.choice((0, 1, 5)), chance.choice((1, 900, DAY)))
        large = (DAY, -DAY, HOUR, -HOUR) if jumps < 20 else ()
        partition.jump(chance.choice((-2, -30, 30, *large)))
        if chance.random() < 0.2:
            partition.add()
            partition.reopen()

    dates = partition.dates()
    for time_ms in {each + more for each in dates for more in (0, 1)}:
        found = partition.indexes.find_time(1, time_ms)
        offset = len(dates) if found is None else found.base_offset
        assert found is None or dates[offset] >= time_ms
        assert all(each < time_ms + (0 if jumps < 20 else 120_000) for each in dates[:offset])


def test_falls_outlast_a_trim_and_a_compaction_but_not_the_loss_of_their_batches():
    partition = Partition()
    partition.add(3_000, pause=1)
    partition.jump(-DAY)
    partition.add(2)
    partition.jump(DAY)
    partition.add()
    last = partition.entries()[-3:]
    dates = [partition.indexes.date_of(1, entry) for entry in last]

    partition.indexes.trim(1, 2_999)
    partition.reopen()
    assert [partition.indexes.date_of(1, entry) for entry in last] == dates

    new = partition.indexes.rewrite(1)
    new.add(last[0])
    partition.indexes.replace(new, 3_002)
    partition.reopen()
    assert [partition.indexes.date_of(1, entry) for entry in last] == dates

    shorter = Partition()
    shorter.add(2)
    shorter.jump(-DAY)
    shorter.add()
    shorter.indexes.sync()
    shorter.indexes.restore(1, 2)
    shorter.indexes.sync()
    assert shorter.disk.open("/index/1.idx").read_at(0, HEADER_BYTES) == encode_header(1)


def test_damage_to_the_falls_is_noticed():
    partition = Partition()
    partition.add()
    partition.jump(-DAY)
    partition.add()
    partition.indexes.sync()

    header = partition.disk.open("/index/1.idx").read_at(0, HEADER_BYTES)
    assert check_header(header, 1, "") is None
    for at in range(12, HEADER_BYTES):
        assert check_header(header[:at] + bytes([header[at] ^ 1]) + header[at + 1 :], 1, "")


def test_a_jump_is_logged_and_ages_nothing(caplog):
    clock = SimulatedClock()
    watch = ClockWatch(clock)
    start_ms = clock.now_ms()
    clock.advance(100)
    clock.jump(2)
    assert (watch.ago(100_000), caplog.messages) == (start_ms + 2_000, [])

    clock.jump(30 * DAY)
    assert watch.ago(100_000) == start_ms + 2_000
    assert caplog.messages == [
        "the clock has jumped forward by 30 days, 0:00:00, from 2023-11-14 22:15:02 UTC to 2023-12-14 22:15:02 UTC"
    ]
    clock.advance(100)
    assert watch.ago(100_000) == clock.now_ms() - 100_000
