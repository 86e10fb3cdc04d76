from __future__ import annotations

import random
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from openmessaging.model.errors import OMSRuntimeException
from openmessaging.simulation.disk import SimulatedDisk
from openmessaging.storage import timer_index
from openmessaging.storage.timer_file import RAW
from openmessaging.storage.timer_index import LATEST_MS, TimerIndex
from openmessaging.system import SystemDisk


class Waiting:
    """The shelves of a test: what waits is a set."""

    def __init__(self) -> None:
        self.waiting: dict[tuple[int, int], int] = {}

    def is_waiting(self, delayed_partition: int, offset: int) -> bool:
        return (delayed_partition, offset) in self.waiting

    def any_waiting(self, delayed_partition: int, start: int, end: int) -> bool:
        return any((delayed_partition, offset) in self.waiting for offset in range(start, end))


def made(disk: SystemDisk | SimulatedDisk | None, directory: str) -> tuple[TimerIndex, Waiting]:
    index, waiting = TimerIndex(disk, directory), Waiting()
    index.delayed_partitions = waiting
    return index, waiting


def add(
    index: TimerIndex, waiting: Waiting, delayed_partition: int, base: int, dues: list[int], now: int = LATEST_MS
) -> None:
    waiting.waiting.update({(delayed_partition, base + at): due for at, due in enumerate(dues)})
    index.add(delayed_partition, base, dues, [(delayed_partition * 1_000_000 + base, len(dues), 0)], now)


def fire(index: TimerIndex, waiting: Waiting, now: int, limit: int = 1000) -> list[tuple[int, int, int]]:
    """Fire all that is due, in as many calls as it takes."""
    found = []
    while (next_ms := index.next_ms()) is not None and next_ms <= now:
        for due, delayed_partition, offset in index.due(now, limit):
            del waiting.waiting[delayed_partition, offset]
            found.append((due, delayed_partition, offset))
    return found


def maintained_next_ms(index: TimerIndex) -> int | None:
    """The next due time once maintenance has dropped the finished timers. Before that, it may only be earlier."""
    before = index.next_ms()
    while index.discard_finished() or index.raw(-1):
        if raw := index.raw(-1):
            index.sort(raw)

    after = index.next_ms()
    assert after is None or before <= after
    return after


@pytest.fixture(autouse=True)
def _small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timer_index, "LIMIT", 24)
    monkeypatch.setattr(timer_index, "MERGE_ABOVE", 4)
    monkeypatch.setattr(timer_index, "FAR_MS", 15)


def test_what_was_taken_and_waits_all_the_same_is_given_back() -> None:
    index, waiting = made(None, "")
    add(index, waiting, 1, 0, [10, 5])
    assert index.due(4, 10) == []
    assert index.due(10, 10) == index.due(10, 10) == [(5, 1, 1), (10, 1, 0)]
    assert index.next_ms() == 5
    assert fire(index, waiting, 7) == [(5, 1, 1)]
    assert index.next_ms() == 10


def test_deferred_comes_at_the_later_time_only() -> None:
    index, waiting = made(None, "")
    add(index, waiting, 1, 0, [5])
    assert index.due(5, 10) == [(5, 1, 0)]
    index.defer(1, 0, 50)
    assert index.next_ms() == 50
    assert index.due(49, 10) == []
    assert fire(index, waiting, 50) == [(50, 1, 0)]


def test_added_twice_is_due_once() -> None:
    index, waiting = made(None, "")
    for _ in range(2):
        add(index, waiting, 1, 0, [5])
    assert fire(index, waiting, 9) == [(5, 1, 0)]
    assert index.due(9, 10) == []
    assert index.next_ms() is None


@settings(max_examples=60)
@given(st.integers(0, 1 << 30), st.booleans())
def test_it_is_a_sorted_set(seed: int, on_disk: bool) -> None:
    chance = random.Random(seed)
    disk = SimulatedDisk(chance, capacity_bytes=1 << 30) if on_disk else None
    index, waiting = made(disk, "/timers")
    bases = {1: 0, 2: 0}
    now = entry = 0
    for _ in range(120):
        step = chance.random()
        if step < 0.6:
            delayed_partition, count = chance.choice((1, 2)), chance.choice((1, 1, 3, 10))
            soon = chance.choice((0, 0, 40))
            add(
                index,
                waiting,
                delayed_partition,
                bases[delayed_partition],
                [now + soon + chance.randrange(100) for _ in range(count)],
                now,
            )
            bases[delayed_partition] += count
        elif step < 0.75:
            now += chance.randrange(20)
            expected = sorted((due, *place) for place, due in waiting.waiting.items() if due <= now)
            assert sorted(fire(index, waiting, now)) == expected
        elif step < 0.9 and waiting.waiting:
            delayed_partition, offset = chance.choice(list(waiting.waiting))
            assert (delayed_partition, offset) in index.find(delayed_partition * 1_000_000 + offset)
            del waiting.waiting[delayed_partition, offset]
        elif disk is not None:
            if chance.random() < 0.5:
                runs = index.compact()
                if runs:
                    index.merge(runs)
            elif (raw := index.raw(now + chance.choice((0, 15, 1_000)))) is not None:
                index.sort(raw)
            checkpoint = index.capture(entry)
            index.save(checkpoint)
            if chance.random() < 0.5:
                again = TimerIndex(disk, "/timers")
                again.delayed_partitions = waiting
                if again.restore(entry):
                    index = again
                else:
                    assert not waiting.waiting or (not checkpoint.timers and not checkpoint.runs)
            entry += 1
        assert maintained_next_ms(index) == min(waiting.waiting.values(), default=None)
    expected = sorted((due, *place) for place, due in waiting.waiting.items())
    assert sorted(fire(index, waiting, now + 1000, 100_000)) == expected
    assert index.next_ms() is None


def test_runs_that_are_done_with_go(tmp_path: Path) -> None:
    index, waiting = made(SystemDisk(), str(tmp_path))
    for base in range(0, 200, 10):
        add(index, waiting, 1, base, [base + at for at in range(10)])
    index.save(index.capture(0))
    assert len(list(tmp_path.glob("*.run"))) > 3
    fire(index, waiting, 1000, 10_000)
    index.save(index.capture(1))
    assert list(tmp_path.glob("*.run")) == []


def test_merged_runs_keep_what_waits(tmp_path: Path) -> None:
    index, waiting = made(SystemDisk(), str(tmp_path))
    for base in range(0, 400, 10):
        add(index, waiting, 1, base, [1000 - base - at for at in range(10)])
    for offset in range(0, 400, 3):
        del waiting.waiting[1, offset]
    before = len(index.capture(0).runs)
    runs = index.compact()
    assert len(runs) == before > 4
    index.merge(runs)
    assert len(index.capture(0).runs) == 1
    assert index.find(1_000_001) == [(1, 1)]
    assert len(fire(index, waiting, 1000, 1000)) == 400 - 134


def test_a_disk_that_refuses_leaves_all_in_memory() -> None:
    disk = SimulatedDisk(random.Random(1), capacity_bytes=0)
    index, waiting = made(disk, "/timers")
    for base in range(0, 100, 10):
        add(index, waiting, 1, base, [base + at for at in range(10)])
    with pytest.raises(OMSRuntimeException) as caught:
        index.save(index.capture(0))
    assert caught.value.code == 1501
    assert len(fire(index, waiting, 1000)) == 100


@pytest.mark.parametrize("older", [False, True])
def test_no_checkpoint_for_the_snapshot(tmp_path: Path, older: bool) -> None:
    index, waiting = made(SystemDisk(), str(tmp_path))
    for base in range(0, 60, 10):
        add(index, waiting, 1, base, [base + at for at in range(10)])
    if older:
        index.save(index.capture(4))
    index.close()
    again, _ = made(SystemDisk(), str(tmp_path))
    assert not again.restore(5)
    assert list(tmp_path.glob("*.run")) == []
    assert not TimerIndex(None, "").restore(0)


def far(index: TimerIndex, waiting: Waiting) -> None:
    """Two raw runs, of two shelves each."""
    for base in range(0, 50, 5):
        add(index, waiting, 1, base, [1_000 - base - at for at in range(5)], 0)
        add(index, waiting, 2, base, [1_500 + base + at for at in range(5)], 0)


def test_what_is_far_away_is_sorted_when_it_comes_near(tmp_path: Path) -> None:
    index, waiting = made(SystemDisk(), str(tmp_path))
    far(index, waiting)
    raw = index.raw(2_000)
    assert raw is not None
    assert [at for _, at in index.capture(0).runs].count(RAW) == len(index.capture(0).runs) > 2
    assert index.raw(raw.first[0] - 1) is None
    assert index.next_ms() == min(waiting.waiting.values())
    assert index.find(1_000_007) == [(1, 7)]
    while (raw := index.raw(5_000)) is not None:
        index.sort(raw)
        index.sort(raw)  # it is gone: nothing happens
    assert {at for _, at in index.capture(0).runs} == {0}
    assert index.find(1_000_007) == [(1, 7)]
    expected = sorted((due, *place) for place, due in waiting.waiting.items())
    assert fire(index, waiting, 5_000) == expected


def test_what_is_due_in_a_raw_run_comes_in_order(tmp_path: Path) -> None:
    index, waiting = made(SystemDisk(), str(tmp_path))
    far(index, waiting)
    del waiting.waiting[1, 49]  # the first of all, cancelled
    index.save(index.capture(3))
    again, _ = made(SystemDisk(), str(tmp_path))
    again.delayed_partitions = waiting
    assert again.restore(3)
    assert maintained_next_ms(again) == min(waiting.waiting.values())
    expected = sorted((due, *place) for place, due in waiting.waiting.items())
    assert fire(again, waiting, expected[4][0]) == expected[:5]
    assert fire(again, waiting, 5_000) == expected[5:]
    assert again.next_ms() is None


def test_a_raw_run_on_a_disk_that_refuses_goes_back_into_memory() -> None:
    disk = SimulatedDisk(random.Random(1), capacity_bytes=1 << 30)
    index, waiting = made(disk, "/timers")
    far(index, waiting)
    disk.capacity_bytes = 0
    while (raw := index.raw(5_000)) is not None:
        index.sort(raw)
    assert index.capture(0).runs == []
    assert index.find(2_000_007) == [(2, 7)]
    expected = sorted((due, *place) for place, due in waiting.waiting.items())
    assert fire(index, waiting, 5_000) == expected


def test_a_raw_run_begins_with_what_still_waits() -> None:
    index, waiting = made(SimulatedDisk(random.Random(1)), "timers")
    add(index, waiting, 1, 0, [900, 100, 500], now=0)
    del waiting.waiting[1, 1]
    assert index.next_ms() == 500  # the first one was passed over, the others are sorted
    add(index, waiting, 2, 0, list(range(1_000, 1_017)), now=0)
    add(index, waiting, 3, 0, [200], now=0)  # and now a run is written
    found = index.raw(LATEST_MS)
    assert found is not None
    assert found.at == RAW
    assert found.first == (200, 3, 0)
    assert index.next_ms() == 200
    assert [due for due, _, _ in fire(index, waiting, 600)] == [200, 500]


@pytest.mark.parametrize("seed", range(20))
def test_timers_may_fire_and_come_between_the_steps_of_a_sort_or_a_merge(seed: int) -> None:
    chance = random.Random(seed)
    index, waiting = made(SimulatedDisk(chance), "/timers")
    for base in range(0, 300, 10):
        add(index, waiting, 1, base, [chance.randrange(20, 300) for _ in range(10)], 0)

    class BusyLock:
        now = 0

        def __enter__(self) -> None:
            self.now += chance.randrange(1, 9)
            add(index, waiting, 2, self.now, [self.now + 50], self.now)
            fire(index, waiting, self.now)
            assert min(waiting.waiting.values()) > self.now

        def __exit__(self, *_: object) -> None:
            pass

    lock = BusyLock()
    while raw := index.raw(LATEST_MS):
        index.sort(raw, lock)
    index.merge(index.compact(), lock)

    assert all(place in index.find(place[0] * 1_000_000 + place[1]) for place in waiting.waiting)
    fire(index, waiting, LATEST_MS)
    assert waiting.waiting == {}
