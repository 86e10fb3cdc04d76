"""Seconds behind, and when a follower counts as keeping up."""

from openmessaging.server.cluster.backlog import Backlog, Pace

LIMIT = 5.0


def test_the_age_is_that_of_the_oldest_entry_lacking():
    backlog = Backlog()
    for now, reached, due, seconds in [(0, 0, 10, 0), (1, 5, 20, 1), (3, 10, 20, 2), (9, 20, 20, 0), (10, 20, 21, 0)]:
        backlog.update(now, reached, due)
        assert backlog.seconds == seconds


def test_a_member_that_is_down_for_long_takes_bounded_memory_and_keeps_its_age():
    backlog = Backlog()
    for now in range(5_000):
        backlog.update(now, 0, now + 1)
    assert backlog.seconds == 4_999
    assert len(backlog._marks) <= 1_000


def test_a_follower_that_starts_behind_keeps_up_only_at_the_end():
    pace = Pace()
    for now in range(100):
        pace.update(now / 100, now, 100, LIMIT)
        assert not pace.keeps_up
    pace.update(1, 100, 100, LIMIT)
    assert pace.keeps_up


def test_under_load_it_keeps_up_although_it_never_has_everything():
    pace = Pace()
    pace.update(0, -50_000, 0, LIMIT)
    for now in range(1, 100):
        pace.update(now, 50_000 * (now - 1), 50_000 * now, LIMIT)
        assert pace.keeps_up


def test_a_backlog_near_the_limit_does_not_flap():
    pace, seen, reached = Pace(), [], 0
    for now, behind in enumerate([0] * 10 + [1, 2, 3, 4, 5, 6, 7, 6, 5, 6, 7, 5, 4, 3, 2, 3, 4, 5, 4]):
        reached = max(reached, now - behind)
        pace.update(now, reached, now, LIMIT)
        if seen[-1:] != [pace.keeps_up]:
            seen.append(pace.keeps_up)
    assert seen == [True, False, True]


def test_after_a_long_silence_it_has_to_catch_up_again():
    pace = Pace()
    pace.update(0, 7, 7, LIMIT)
    pace.update(60, 7, 1_000, LIMIT)
    assert not pace.keeps_up


def test_a_new_leader_that_knows_no_commits_yet_proves_nothing():
    pace = Pace()
    pace.update(0, -1, -1, LIMIT, current=False)
    assert not pace.keeps_up
