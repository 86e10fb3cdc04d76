"""How the records of a job add up, in whatever order they arrive."""

from hypothesis import given
from hypothesis import strategies as st

from openmessaging.model.jobs.records import RecordedState, current_state
from openmessaging.model.jobs.types import JobState

WAITING, RUNNING, RETRYING, DONE, FAILED, CANCELLED, _ = JobState


def total(*records):
    entry = None
    for offset, (state, attempt, *redrives) in enumerate(records):
        entry = current_state(entry, RecordedState(state, offset, 0, 0, sum(redrives), attempt))
    return entry


RECORDS = st.lists(st.tuples(st.sampled_from([WAITING, RUNNING, RETRYING, FAILED, CANCELLED]), st.integers(0, 3)))


@given(RECORDS, RECORDS)
def test_done_is_final(before, later):
    assert total(*before, (DONE, 1), *later).offset == len(before)


@given(RECORDS)
def test_a_job_that_is_cancelled_before_it_begins_stays_so(later):
    assert total((CANCELLED, 0), *later).state is CANCELLED


def test_a_worker_that_lost_its_lease_does_not_hide_its_successor():
    assert total((RUNNING, 1), (RUNNING, 2), (RUNNING, 1), (RETRYING, 1)).offset == 1


def test_a_redriven_job_begins_again():
    assert total((FAILED, 16), (RUNNING, 1, 1)).state is RUNNING


def test_a_running_job_is_cancelled_once_its_attempt_is_over():
    asked = (RUNNING, 1), (CANCELLED, 0)
    assert total(*asked, (RUNNING, 1)).state is RUNNING
    assert total(*asked, (DONE, 1)).state is DONE
    for end in ((CANCELLED, 1), (RETRYING, 1), (FAILED, 1), (WAITING, 1), (RUNNING, 2)):
        assert total(*asked, end).state is CANCELLED
