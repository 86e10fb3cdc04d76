"""Offset tracking and commit metadata."""

import random

from hypothesis import given
from hypothesis import strategies as st

from openmessaging.drivers.kafka.offsets import OffsetTracker
from openmessaging.drivers.kafka.progress import (
    METADATA_BYTES,
    NOTHING_OPEN,
    Pointer,
    Progress,
    decode_metadata,
    decode_snapshot,
    encode_snapshot,
)


def kept(tracker, *also):
    commit = tracker.to_commit(also)
    return commit.offset, commit.metadata


def resumed(offset, text):
    return OffsetTracker(0, offset, decode_metadata(offset, text))


def test_the_oldest_that_is_not_settled_is_kept():
    tracker = OffsetTracker(0, 10, None)
    assert kept(tracker) == (10, NOTHING_OPEN)
    assert tracker.take([10, 11, 12, 14]) == [1, 1, 1, 1]
    tracker.begin([10, 11, 12, 14])
    assert kept(tracker) == (10, "oms1 d5 s a")
    tracker.settle([11, 14])
    assert kept(tracker) == (10, "oms1 d5 s1,3-4 a")
    tracker.settle([10])
    assert kept(tracker) == (12, "oms1 d3 s1-2 a")
    tracker.settle([12])
    assert kept(tracker) == (15, NOTHING_OPEN)
    version = tracker.version
    tracker.at_end(15)
    assert tracker.version == version
    tracker.at_end(17)  # a mark of a transaction lies between
    assert tracker.version > version
    assert kept(tracker) == (17, NOTHING_OPEN)


def test_the_next_owner_goes_on_from_there():
    tracker = OffsetTracker(0, 10, None)
    tracker.take([10, 11, 12, 13])
    tracker.begin([10, 11, 12, 13])
    tracker.settle([11, 13])
    tracker.take_back(12, 3)
    following = resumed(*kept(tracker))
    assert kept(following) == kept(tracker)
    assert following.take([10, 11, 12, 13, 14]) == [2, 0, 4, 0, 1]
    following.begin([10])
    assert resumed(*kept(following)).take([10, 11, 12, 13, 14]) == [3, 0, 4, 0, 1]
    following.settle([10, 12])
    assert kept(following) == (14, NOTHING_OPEN)


def test_what_was_only_fetched_or_was_given_back_does_not_count():
    tracker = OffsetTracker(0, 0, None)
    tracker.take(range(4))
    tracker.begin([0, 1])
    tracker.take_back(1, 0)
    assert resumed(*kept(tracker)).take(range(4)) == [2, 1, 1, 1]


def test_a_snapshot_for_a_transaction_changes_nothing():
    tracker = OffsetTracker(0, 0, None)
    tracker.take(range(4))
    assert kept(tracker, 0, 2) == (1, "oms1 d0 s1 a")
    assert kept(tracker) == (0, NOTHING_OPEN)


def test_marks_of_transactions_take_no_room():
    tracker = OffsetTracker(0, 0, None)
    tracker.take(range(0, 20_000, 2))
    tracker.settle(range(2, 20_000, 2))
    assert kept(tracker) == (0, "oms1 d0 s1-19998 a")


def test_an_unknown_position_is_not_committed():
    assert OffsetTracker(0, -2, None).to_commit() is None


def test_a_topic_that_was_made_anew_is_read_whole():
    assert resumed(2, "oms1 d3 s1 a0:4").take(range(5)) == [1] * 5


def test_a_partition_that_leaves_is_idle_when_all_is_settled_or_put_aside():
    tracker = OffsetTracker(0, 0, None)
    tracker.take(range(3))
    tracker.leave()
    assert tracker.take([3]) == [0]
    tracker.put_aside(2)
    assert not tracker.is_idle
    tracker.settle([0])
    assert tracker.is_idle
    assert kept(tracker) == (1, NOTHING_OPEN)


def test_texts_of_others_are_nothing():
    texts = [None, "", "metadata", "oms2 d1 s a", "oms2 d1 sAAAA a", "oms3 d1 s a", "oms1 dx s a", "oms1 d1 s1-x a"]
    for text in (*texts, "oms1 d1", "oms1 d2 s0-9 a" + "1:1," * 5000):
        assert decode_metadata(7, text) == Progress(7)


def test_many_gaps_are_packed_and_what_does_not_fit_is_delivered_again():
    for count, is_whole in ((6_000, True), (60_000, False)):
        settled = set(random.Random(count).sample(range(1, count), count // 2))
        tracker = OffsetTracker(0, 0, None)
        tracker.take(range(count))
        tracker.settle(settled)
        commit = tracker.to_commit()
        assert (len(commit.metadata) <= METADATA_BYTES, commit.is_whole) == (True, is_whole)
        found = set(filter(decode_metadata(0, commit.metadata).is_settled, range(count)))
        assert found == settled if is_whole else found < settled


@given(st.lists(st.integers(0, 29) | st.none()))
def test_exactly_what_is_settled_is_passed_over_by_any_later_owner(steps):
    tracker, settled = OffsetTracker(0, 0, None), set()
    tracker.take(range(30))
    for step in steps:
        offset, text = kept(tracker)
        if step is None and offset < 30:
            tracker = resumed(offset, text)
            for at in range(offset, 30):
                assert (tracker.take([at]) == [0]) == (at in settled)
                assert passed_over(tracker) == settled
        elif step is not None and step not in settled:
            tracker.settle([step])
            settled.add(step)
        assert passed_over(tracker) == settled


def passed_over(tracker):
    offset, text = kept(tracker)
    return {*range(offset), *filter(decode_metadata(offset, text).is_settled, range(30))}


def test_a_member_that_regains_its_partition_does_not_count_what_it_had_in_work():
    lost = resumed(10, "oms1 d1 s a0:1")
    assert lost.take([10, 11]) == [2, 1]
    lost.begin([10, 11])
    assert resumed(*kept(lost)).take([10, 11]) == [3, 2]
    again = resumed(*kept(lost))
    again.follow(lost)
    assert again.take([10, 11, 12]) == [2, 1, 1]


def test_a_due_time_comes_before_the_attempts_of_its_message():
    tracker = OffsetTracker(0, 10, None)
    tracker.take([10, 11])
    tracker.take_back(11, 3, 1_799_124_619)
    assert kept(tracker) == (10, "oms1 d0 s a1:1799124619,1:3")
    assert resumed(*kept(tracker)).dues == {11: 1_799_124_619}


def test_fetched_jobs_count_as_delivered_unless_they_are_released():
    tracker = OffsetTracker(0, 0, None, counts_fetched=True)
    tracker.take(range(3))
    tracker.take_back(1, 0)
    assert resumed(*kept(tracker)).take(range(4)) == [2, 1, 2, 1]

    tracker.reserve([1])
    assert resumed(*kept(tracker)).take(range(4)) == [2, 2, 2, 1]


STEPS = st.tuples(st.sampled_from(["settle", "fail", "fail", "snapshot", "restart"]), st.integers(0, 11))


@given(st.lists(STEPS, min_size=10))
def test_a_commit_and_its_snapshot_together_have_the_whole_state(steps):
    stored, settled, attempts, dues = [], set(), {}, {}

    def store(progress):
        stored.append(encode_snapshot(progress))
        return Pointer(0, (len(stored) - 1,))

    def whole_state():
        offset, text = kept(tracker)
        progress = decode_metadata(offset, text)
        if progress.snapshot is not None:
            progress = progress.after(decode_snapshot(stored[progress.snapshot.offsets[0]]))
        return offset, progress

    tracker = OffsetTracker(0, 0, None)
    tracker.take(range(13))
    for time, (action, at) in enumerate(steps, 1):
        if action == "snapshot":
            tracker.store_snapshot(store)
        elif action == "restart":
            offset, progress = whole_state()
            tracker = OffsetTracker(0, offset, progress)
            tracker.take(range(offset, 13))
        elif at not in settled and action == "settle":
            tracker.settle([at])
            settled.add(at)
        elif at not in settled:
            attempts[at], dues[at] = attempts.get(at, 0) + 1, time
            tracker.take_back(at, attempts[at], time)

        offset, progress = whole_state()
        assert {*range(offset), *filter(progress.is_settled, range(13))} == settled
        for waiting in attempts.keys() - settled:
            assert (progress.attempts[waiting], progress.dues[waiting]) == (attempts[waiting], dues[waiting])
