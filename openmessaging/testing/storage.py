"""The conformance suite of the storage interface, for pytest: one test per rule of `docs/reference/storage.md`."""

from __future__ import annotations

import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise

import pytest

from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.limits import MAX_ENTRY_BYTES
from openmessaging.storage.interface import AppendResult, EntryKind, LocalLog, Storage, StoredEntry


class StorageTests:
    """The tests of a `Storage`. Inherit from it, and provide a fixture `storage` that is new for each test.

    A new storage may hold control entries. Its segments should hold at most 4,096 entries of 100 bytes; otherwise the
    test of retention is skipped.
    """

    def reopen(self, storage: Storage) -> Storage:
        """Open a closed storage again. Override this if the storage persists."""
        pytest.skip(f"{type(storage).__name__} does not persist")

    def test_empty(self, storage: Storage) -> None:
        """A new storage starts at index and position 0, and has no data."""
        assert (storage.min_index(), storage.min_position()) == (0, 0)
        assert _bodies(storage) == []
        assert storage.flush() == storage.durable_index() == storage.max_index() == len(_all(storage)) - 1
        assert (storage.max_position() == 0) == (storage.max_index() == -1)
        assert storage.slice(0, 0) == b""
        assert storage.drop_before(1 << 40) == 0

    @pytest.mark.parametrize("size", [0, 1, 7, 8, 4096, 200_000])
    def test_append_and_get(self, storage: Storage, size: int) -> None:
        """An entry is its parts joined, and is where `append` said, before and after the flush."""
        body = random.Random(size).randbytes(size)  # noqa: S311 - test data
        put = storage.append([body[:3], b"", body[3:]])
        wanted = StoredEntry(put.term, put.index, put.position, put.size, body, put.body_position)
        for _ in range(2):
            assert storage.get(put.index) == wanted
            assert storage.read(put.body_position + size // 2, size // 3) == body[size // 2 :][: size // 3]
            storage.flush()

    def test_bounds(self, storage: Storage) -> None:
        """Each entry takes the next index and the next position."""
        for size in range(20):
            index, position = storage.max_index() + 1, storage.max_position()
            put = storage.append([bytes(size)], reserved=size % 2 == 0)
            assert (put.index, put.position, storage.max_index()) == (index, position, index)
            assert position <= put.body_position <= put.body_position + size <= position + put.size
            assert position < position + put.size <= storage.max_position()

    def test_ranges(self, storage: Storage) -> None:
        """`entries` includes both ends, and stops at the last entry."""
        first = _fill(storage, 5)[0].index
        for start, stop, wanted in [(1, 3, [1, 2, 3]), (2, 2, [2]), (3, 2, []), (3, 99, [3, 4]), (5, 99, [])]:
            assert [int(entry.body) for entry in storage.entries(first + start, first + stop)] == wanted

    def test_range_errors(self, storage: Storage) -> None:
        """Reading outside the bounds raises `Code.BAD_PARAMETER`, never a short or empty result."""
        put = _fill(storage, 3)[-1]
        _refused(Code.BAD_PARAMETER, lambda: storage.get(-1))
        _refused(Code.BAD_PARAMETER, lambda: storage.get(put.index + 1))
        _refused(Code.BAD_PARAMETER, lambda: list(storage.entries(-1)))
        for position, size in [(-1, 1), (storage.max_position(), 1), (put.body_position, 1 << 20), (0, -1)]:
            _refused(Code.BAD_PARAMETER, partial(storage.read, position, size))
            _refused(Code.BAD_PARAMETER, partial(storage.slice, position, size))

    def test_too_large(self, storage: Storage) -> None:
        """A body beyond the limit raises `Code.MESSAGE_BODY_TOO_LARGE`, and takes no index."""
        last = storage.max_index()
        _refused(Code.MESSAGE_BODY_TOO_LARGE, lambda: storage.append([bytes(MAX_ENTRY_BYTES + 1)]))
        assert storage.append([b"next"]).index == last + 1

    def test_durability(self, storage: Storage) -> None:
        """One flush covers all entries before it."""
        last = [storage.append([b"entry"]) for _ in range(10)][-1].index
        assert storage.flush(sync=False) == last
        storage.prepare()
        storage.write_back()
        assert storage.flush() == storage.durable_index() == last

    def test_asynchronous_order(self, storage: Storage) -> None:
        """Appends go on while another thread flushes. They keep their order, and become durable in it."""
        with ThreadPoolExecutor(1) as flusher:
            waiting = [(storage.append([b"%d" % n]).index, flusher.submit(storage.flush)) for n in range(200)]
            for index, flushed in waiting:
                assert index <= flushed.result() <= storage.durable_index()
        assert _bodies(storage) == [b"%d" % n for n in range(200)]

    def test_hook(self, storage: Storage) -> None:
        """The hook runs once, knows where the entry goes, and changes what is stored."""
        seen: list[AppendResult] = []

        def stamp(put: AppendResult, body: bytearray) -> None:
            seen.append(put)
            body[:8] = put.position.to_bytes(8)

        results = [storage.append([bytes(8), b"rest" * 5_000], hook=stamp) for _ in range(5)]
        storage.flush()
        assert seen == results
        assert _bodies(storage) == [put.position.to_bytes(8) + b"rest" * 5_000 for put in results]

    def test_failing_hook(self, storage: Storage) -> None:
        """A hook that raises or changes the length stages nothing."""
        last = storage.max_index()
        with pytest.raises(IndexError):
            storage.append([b""], hook=lambda _, body: body[0])
        _refused(Code.BAD_PARAMETER, lambda: storage.append([b"body"], hook=lambda _, body: body.clear()))
        assert storage.append([b"next"]).index == storage.flush() == last + 1
        assert _bodies(storage) == [b"next"]

    def test_slice(self, storage: Storage) -> None:
        """A slice may start and end anywhere, and span segments and staged entries."""
        results = [*_fill(storage, 5_000), storage.append([b"%100d" % 5_000])]
        end = storage.max_position()
        whole = storage.slice(0, end)
        assert len(whole) == end
        assert [int(whole[put.body_position : put.body_position + 100]) for put in results] == list(range(5_001))
        assert b"".join(storage.slice(at, min(9_973, end - at)) for at in range(0, end, 9_973)) == whole
        assert storage.slice(end, 0) == b""

    def test_release(self, storage: Storage) -> None:
        """A slice needs no release: it outlives its segment and the storage."""
        results = _fill(storage, 5_000)
        held = storage.slice(results[7].body_position, 100)
        storage.drop_before(results[-1].index)
        storage.close()
        assert int(held) == 7

    def test_retention(self, storage: Storage) -> None:
        """Whole segments go, oldest first and never the last. The other entries keep their indexes and positions."""
        results = _fill(storage, 9_000)
        segments = storage.segments()
        if len(segments) < 3:
            pytest.skip("the segments are too large")
        assert all(left.base_position + left.size_bytes == right.base_position for left, right in pairwise(segments))
        second, oldest = segments[1], storage.get(0)
        assert storage.drop_before(second.base_index - 1) == 0
        assert storage.drop_before(second.base_index) == 1
        assert (storage.min_index(), storage.min_position()) == (second.base_index, second.base_position)
        _refused(Code.BAD_PARAMETER, lambda: storage.get(second.base_index - 1))
        _refused(Code.BAD_PARAMETER, lambda: list(storage.entries(0)))
        _refused(Code.BAD_PARAMETER, lambda: storage.read(oldest.body_position, 1))
        _refused(Code.BAD_PARAMETER, lambda: storage.slice(second.base_position - 1, 2))
        storage.drop_before(1 << 40)
        assert storage.get(results[-1].index).position == results[-1].position

    def test_close(self, storage: Storage) -> None:
        """Closing flushes, and can be repeated."""
        put = storage.append([b"staged"])
        storage.close()
        storage.close()
        assert storage.durable_index() == put.index

    def test_reopen(self, storage: Storage) -> None:
        """Entries come back with their indexes, terms and positions."""
        _fill(storage, 1_000)
        before = list(storage.entries(0))
        storage.close()
        again = self.reopen(storage)
        try:
            assert list(again.entries(0)) == before
            assert again.append([b"next"]).index > before[-1].index
        finally:
            again.close()


class LocalLogTests(StorageTests):
    """The tests of a `LocalLog`. They also need a fixture `follower`, a second new log."""

    def test_terms(self, storage: LocalLog) -> None:
        """Control entries raise the term, never lower it, and are hidden from readers of data."""
        _two_terms(storage)
        assert [entry.term for entry in _all(storage)] == [0, 2, 2, 5, 5]
        assert [storage.history.term_at(index) for index in range(-1, 5)] == [0, 0, 2, 2, 5, 5]
        assert storage.history.memberships == ((1, b"members"),)
        assert [storage.get(index).kind for index in (2, 3, 1)] == list(EntryKind)
        assert _bodies(storage) == [b"single", b"two", b"five"]
        _refused(Code.BAD_PARAMETER, lambda: storage.append_control(EntryKind.TERM_START, 4))
        assert (storage.max_index(), storage.term) == (4, 5)

    def test_history_outlives_retention(self, storage: LocalLog) -> None:
        """Terms and memberships of dropped entries stay known, and those entries cannot be truncated."""
        _two_terms(storage)
        history = storage.history
        storage.drop_before(_fill(storage, 5_000)[-1].index)
        first = storage.min_index()
        _refused(Code.BAD_PARAMETER, lambda: storage.read_batch(first - 1, first, 1))
        _refused(Code.BAD_PARAMETER, lambda: storage.truncate_after(first - 2))
        storage.truncate_after(max(first - 1, 4))
        assert (storage.history, storage.append([b"next"]).term) == (history, 5)

    @pytest.mark.parametrize("index", [-1, 0, 1, 3, 4_095, 4_500])
    def test_truncation(self, storage: LocalLog, index: int) -> None:
        """Truncated entries are gone for every kind of read, and new ones take their indexes and positions."""
        _two_terms(storage)
        _fill(storage, 4_500)
        storage.append([b"staged"])
        before, history, gone = _all(storage), storage.history, storage.get(index + 1)
        storage.truncate_after(index)
        assert (storage.max_index(), storage.durable_index(), storage.max_position()) == (index, index, gone.position)
        assert (storage.history, storage.term) == (history.up_to(index), history.term_at(index))
        assert _all(storage) == before[: index + 1]
        _refused(Code.BAD_PARAMETER, lambda: storage.get(index + 1))
        _refused(Code.BAD_PARAMETER, lambda: storage.read(gone.body_position, 1))
        results = [storage.append([b"new"]) for _ in range(300)]
        storage.truncate_after(1 << 40)
        for put in (results[0], results[-1]):
            assert storage.get(put.index).body == storage.read(put.body_position, 3) == b"new"

    @pytest.mark.parametrize("max_bytes", [0, 1_000, 1 << 20])
    def test_batches(self, storage: LocalLog, follower: LocalLog, max_bytes: int) -> None:
        """Batches give another log the same entries at the same positions."""
        _two_terms(storage)
        _fill(storage, 1_000)
        last = storage.append([bytes(100_000)]).index
        storage.append([b"not asked for"])
        while follower.max_index() < last:
            batch = storage.read_batch(follower.max_index() + 1, last, max_bytes)
            assert batch.first == batch.last or len(batch.data) <= max_bytes
            follower.append_batch(batch)
            assert follower.max_index() == batch.last
        assert (_all(follower), follower.history, follower.term) == (_all(storage)[:-1], storage.history, 5)

    def test_batches_out_of_order(self, storage: LocalLog, follower: LocalLog) -> None:
        """Entries that a log has are skipped. A gap is refused, and so is a log with other positions."""
        _fill(storage, 10)
        for first, last in [(0, 3), (0, 3), (2, 5), (1, 1)]:
            follower.append_batch(storage.read_batch(first, last, 1 << 20))
        _refused(Code.BAD_PARAMETER, lambda: follower.append_batch(storage.read_batch(7, 9, 1 << 20)))
        assert _all(follower) == _all(storage)[:6]
        follower.append([b"shorter"])
        _refused(Code.BAD_PARAMETER, lambda: follower.append_batch(storage.read_batch(7, 9, 1 << 20)))


def _fill(storage: Storage, count: int) -> list[AppendResult]:
    """Append the numbers from 0 on, 100 bytes each, and flush."""
    results = [storage.append([b"%100d" % number]) for number in range(count)]
    storage.flush()
    return results


def _two_terms(log: LocalLog) -> None:
    log.append([b"single"])
    log.append_control(EntryKind.MEMBERSHIP, 2, b"members")
    log.append([b"two"])
    log.append_control(EntryKind.TERM_START, 5)
    log.append([b"five"])


def _all(storage: Storage) -> list[StoredEntry]:
    return list(storage.entries(0, control=True))


def _bodies(storage: Storage) -> list[bytes]:
    return [entry.body for entry in storage.entries(0)]


def _refused(code: int, call: Callable[[], object]) -> None:
    with pytest.raises(OMSRuntimeException) as caught:
        call()
    assert caught.value.code == code
