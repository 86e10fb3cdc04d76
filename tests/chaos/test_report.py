"""The figures of a report, from a made-up run."""

import msgspec

from openmessaging.chaos.faults import Fault
from openmessaging.chaos.queue_history import QueueHistory
from openmessaging.chaos.report import Percentiles, Report, Round, recovery_times, summarize
from openmessaging.chaos.workload import Send

SENDS = [
    Send(0, ("x", 0), 0.0, 0.25, "ok"),
    Send(0, ("x", 1), 1.0, 1.5, "ok"),
    Send(1, ("y", 0), 1.0, 2.0, "unknown"),
    Send(0, ("x", 2), 2.0, 3.0, "ok"),
    Send(1, ("y", 0), 3.0, 4.0, "ok"),
]


def report(delivered: list[Send], max_rto: float | None = None, aborted: str | None = None, at: float = 5.0) -> Report:
    history = QueueHistory()
    for send in SENDS:
        history.sent(*send.message, send.outcome)
    deliveries = {send.message: at for send in delivered}
    for name in deliveries:
        history.delivered(*name)
    timeline = [Round([Fault("leader-kill", ["a"])], True, "a", 1.0, 3.0, 4.0, "b", [1.5, 3.0])]
    return summarize(history.check(), SENDS, deliveries, timeline, seed=1, max_rto=max_rto, aborted=aborted)


def test_percentiles_are_measured_values() -> None:
    assert Percentiles.of(range(1000, 0, -1)) == Percentiles(500, 990, 999, 1000)
    assert Percentiles.of([7]) == Percentiles(7, 7, 7, 7)
    assert Percentiles.of([]) is None


def test_an_outage_ends_neither_by_another_client_nor_by_an_error() -> None:
    assert recovery_times(SENDS, 2, 1.0, 4.0) == [1.5, 3.0]


def test_a_good_run_fails_only_by_a_limit_on_the_rto() -> None:
    good = report(SENDS, max_rto=3)
    assert (good.valid, good.lost, good.rpo, good.sends) == (True, 0, 0, {"ok": 4, "failed": 0, "unknown": 1})
    assert report(SENDS, max_rto=2).problems == ["the RTO's 99th percentile is 3 s, above 2 s"]


def test_a_report_of_an_earlier_release_still_loads() -> None:
    earlier = msgspec.to_builtins(report(SENDS))
    del earlier["stranded"], earlier["wait"], earlier["wait_by_second"], earlier["timeline"][0]["longest_wait"]

    loaded = msgspec.convert(earlier, Report)
    assert (loaded.valid, loaded.stranded, loaded.wait) == (True, None, None)


def test_a_round_has_the_longest_wait_of_its_messages() -> None:
    assert report(SENDS).timeline[0].longest_wait == 4.75


def test_a_loss_has_an_rpo() -> None:
    bad = report(SENDS[1:])
    assert (bad.valid, bad.lost, bad.rpo) == (False, 1, 0.75)


def test_a_run_that_ended_early_says_nothing_about_loss() -> None:
    early = report([], aborted="no leader")
    assert (early.valid, early.lost, early.rpo, early.problems) == (False, None, None, ["no leader"])
