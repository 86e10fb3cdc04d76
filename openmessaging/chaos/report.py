"""The result of a chaos run, computed from what its clients recorded. All times are seconds."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Self

import msgspec

from openmessaging.chaos.faults import Fault
from openmessaging.chaos.queue_history import MessageName, Verdict
from openmessaging.chaos.waits import STRANDED_AFTER, Period, Waits
from openmessaging.chaos.workload import Send


class Percentiles(msgspec.Struct, frozen=True):
    """Percentiles by nearest rank, so each is a value that was measured."""

    p50: float
    p99: float
    p999: float
    max: float

    @classmethod
    def of(cls, values: Iterable[float]) -> Self | None:
        """The percentiles of some values; None if there are none."""
        ranked = sorted(values)
        if not ranked:
            return None
        return cls(*(round(ranked[math.ceil(len(ranked) * share / 1000) - 1], 6) for share in (500, 990, 999, 1000)))


class Round(msgspec.Struct):
    """Faults that were injected together, and the recovery from them. What did not happen is None."""

    faults: list[Fault]
    quorum: bool
    """Whether a majority of the nodes could still work together."""
    leader_before: str
    injected: float
    healed: float | None = None
    whole: float | None = None
    """When every node had caught up."""
    leader_after: str | None = None
    rto: list[float] = []
    """Each producer's longest time without a confirmed send. Without a quorum, it counts from the healing."""
    longest_wait: float | None = None
    """The longest wait among the messages that were waiting at some time from `injected` to `whole`."""


class Report(msgspec.Struct, frozen=True):
    """The result of a run. The counts of messages are those of `Verdict`."""

    valid: bool
    problems: list[str]
    seed: int
    sends: dict[str, int]
    """Attempts, by outcome."""
    delivered: int
    lost: int | None
    """None if the run ended before the queue was drained."""
    duplicate: int
    unexpected: int
    out_of_order: int
    unknown_arrived: int
    redelivered: int
    send_latency: Percentiles | None
    end_to_end_latency: Percentiles | None
    rto: Percentiles | None
    """Over all rounds and producers."""
    rpo: float | None
    """The longest time from the confirmation of a lost message to the next injection or healing."""
    timeline: list[Round]
    # Reports of releases up to 0.4 lack the rest.
    stranded: int | None = None
    wait: Percentiles | None = None
    """From the confirmation of a message to its first delivery."""
    wait_by_second: list[float] = []
    """For each second of the run, the longest wait of the messages that were confirmed in it."""


def recovery_times(sends: Sequence[Send], clients: int, start: float, end: float) -> list[float]:
    """Each producer's longest time without a confirmation, in a period. `sends` are in the order of their ends."""
    moments = [[start] for _ in range(clients)]
    for send in sends[bisect_left(sends, start, key=lambda send: send.end) :]:
        if send.outcome == "ok" and send.end <= end:
            moments[send.client].append(send.end)
    return [round(max(later - earlier for earlier, later in pairwise([*each, end])), 3) for each in moments]


def summarize(
    verdict: Verdict,
    sends: Sequence[Send],
    deliveries: Mapping[MessageName, float],
    timeline: list[Round],
    *,
    seed: int,
    max_rto: float | None,
    aborted: str | None,
) -> Report:
    """Make the report. `aborted` says why the run ended early; undelivered messages then do not count as lost."""
    problems = []
    if aborted:
        problems.append(aborted)
        verdict = msgspec.structs.replace(verdict, lost=[])
    if not verdict.valid:
        problems.append(str(verdict))

    waits = Waits(sends, deliveries)
    stranded = waits.stranded()
    if stranded:
        reason = f"not delivered for over {STRANDED_AFTER:g} s while the cluster was up"
        problems.append(f"{len(stranded)} stranded (first: {stranded[0]}): {reason}")

    rto = Percentiles.of(seconds for each in timeline for seconds in each.rto)
    if rto and max_rto is not None and rto.p99 > max_rto:
        problems.append(f"the RTO's 99th percentile is {rto.p99:g} s, above {max_rto:g} s")

    outcomes = Counter(send.outcome for send in sends)
    confirmed = {send.message: send for send in sends if send.outcome == "ok"}
    begun = {send.message: send.start for send in reversed(sends)}
    return Report(
        valid=not problems,
        problems=problems,
        seed=seed,
        sends={"ok": outcomes["ok"], "failed": outcomes["failed"], "unknown": outcomes["unknown"]},
        delivered=len(deliveries),
        lost=None if aborted else len(verdict.lost),
        duplicate=len(verdict.duplicate),
        unexpected=len(verdict.unexpected),
        out_of_order=len(verdict.out_of_order),
        unknown_arrived=len(verdict.unknown_arrived),
        redelivered=verdict.redelivered,
        send_latency=Percentiles.of(send.end - send.start for send in confirmed.values()),
        end_to_end_latency=Percentiles.of(at - begun[name] for name, at in deliveries.items() if name in begun),
        rto=rto,
        rpo=None if aborted else _rpo([confirmed[name].end for name in verdict.lost], timeline, sends[-1].end),
        timeline=[_with_longest_wait(each, waits) for each in timeline],
        stranded=len(stranded),
        wait=Percentiles.of(waits.lengths()),
        wait_by_second=waits.longest_by_second(),
    )


def _with_longest_wait(round_: Round, waits: Waits) -> Round:
    disturbed = Period(round_.injected, round_.whole or math.inf)
    return msgspec.structs.replace(round_, longest_wait=waits.longest_during(disturbed))


def _rpo(lost: Sequence[float], timeline: Sequence[Round], end: float) -> float:
    changes = [*(at for each in timeline for at in (each.injected, each.healed) if at is not None), end]
    return round(max((changes[bisect_left(changes, at)] - at for at in lost), default=0.0), 3)
