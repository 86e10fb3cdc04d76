"""The metrics of work, as a server and a dashboard both put them together."""

from openmessaging.endpoint.work_metrics import IdleTimes, WorkMetrics


def scrape(idle_times, max_series=10, **ages):
    work = WorkMetrics(max_series, idle_times)
    for queue, age in ages.items():
        work.add_ready_age(queue, "g", age)
    return [value for _, _, value in work.families()[0].samples]


def test_the_age_of_a_job_that_was_given_back_after_an_hour_does_not_jump():
    idle_times = IdleTimes(iter([0, 15, 30, 45]).__next__)
    assert scrape(idle_times, running=0, unserved=500) == [0, 500]
    assert scrape(idle_times, running=3600, unserved=515) == [15, 515]
    assert scrape(idle_times, running=3615, unserved=530) == [30, 530]
    assert scrape(idle_times, running=2, unserved=0) == [2, 0]


def test_merged_groups_have_their_greatest_age():
    assert scrape(IdleTimes(), max_series=1, first=1, second=7, third=0) == [1, 7]
