"""The CSV that the Java benchmark writes with `--csv`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import fmean, pstdev

from openmessaging.benchmark.result import Result

HEADER = (
    "topics,partitions,message-size,producers-per-topic,consumers-per-topic,"
    "prod-rate-min,prod-rate-avg,prod-rate-std-dev,prod-rate-max,"
    "con-rate-min,con-rate-avg,con-rate-std-dev,con-rate-max,"
)
"""Its last comma is the Java benchmark's too. Rows have none."""


def text(runs: Iterable[Result]) -> str:
    """A row for each run with periods. Its rates are exact, where the Java benchmark's are off by up to 6 %."""
    lines = [HEADER]
    for run in sorted(runs, key=lambda run: (run.message_size, run.topics, run.partitions)):
        if run.periods:
            labels = (run.topics, run.partitions, run.message_size, run.producers_per_topic, run.consumers_per_topic)
            published = _rates([period.publish_rate for period in run.periods])
            consumed = _rates([period.consume_rate for period in run.periods])
            lines.append(",".join((*map(str, labels), published, consumed)))
    return "\n".join(lines) + "\n"


def _rates(rates: Sequence[float]) -> str:
    lowest = min(filter(None, rates), default=0)  # as in the Java benchmark, the lowest that is not 0
    deviation = f"{pstdev(rates):.2f}".rstrip("0").rstrip(".")
    return f"{lowest:.0f},{fmean(rates):.0f},{deviation},{max(rates):.0f}"
