"""Result files: the 62 fields of the Java benchmark, after one more, `oms`, with everything else."""

from __future__ import annotations

import json
import os
import re
import statistics
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import astuple

from openmessaging.benchmark.results import verdict
from openmessaging.benchmark.results.histogram import Latency
from openmessaging.benchmark.results.result import Period, Result, Timing
from openmessaging.model.errors import bad_argument

FORMAT = 1
JAVA_PERIOD_SECONDS = 10.0
LABELS = ("workload", "driver", "messageSize", "topics", "partitions", "producersPerTopic", "consumersPerTopic")
RATES = ("publishRate", "publishErrorRate", "consumeRate", "backlog")
SUFFIXES = ("Avg", "50pct", "75pct", "95pct", "99pct", "999pct", "9999pct", "Max")
JAVA_TIMINGS: dict[Timing, str] = {
    "service": "publishLatency",
    "delay": "publishDelayLatency",
    "end_to_end": "endToEndLatency",
}
OWN_TIMINGS: dict[Timing, str] = {"response": "responseLatency", "delivery": "deliveryLatency"}
"""These have fields of the same shape inside `oms`."""


def to_document(result: Result) -> dict[str, Any]:
    """A result as the JSON of its file."""
    own = msgspec.to_builtins(msgspec.structs.replace(result, periods=[], latency={}, quantiles={}), str_keys=True)
    labels = {name: own.pop(name) for name in LABELS}
    for name in ("periods", "latency", "quantiles"):
        del own[name]
    rows = [(each.publish_rate, each.error_rate, each.consume_rate, each.backlog) for each in result.periods]
    own["periodSeconds"] = [each.seconds for each in result.periods]
    return {
        "oms": {"format": FORMAT, **own, **_latency_fields(result, OWN_TIMINGS)},
        **labels,
        **{name: [row[at] for row in rows] for at, name in enumerate(RATES)},
        **_latency_fields(result, JAVA_TIMINGS),
    }


def _aggregated(name: str) -> str:
    return f"aggregated{name[0].upper()}{name[1:]}"


def _latency_fields(result: Result, names: dict[Timing, str]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for timing, name in names.items():
        periods = [astuple(period.latency.get(timing, Latency())) for period in result.periods]
        whole = astuple(result.latency.get(timing, Latency()))
        for at, suffix in enumerate(SUFFIXES):
            fields[name + suffix] = [_written(timing, values[at], suffix) for values in periods]
            fields[_aggregated(name) + suffix] = _written(timing, whole[at], suffix)
        quantiles = result.quantiles.get(timing, {}).items()
        fields[f"{_aggregated(name)}Quantiles"] = {_java_text(at): _written(timing, ms) for at, ms in quantiles}
    return fields


def _written(timing: Timing, ms: float, suffix: str = "") -> float:
    """Milliseconds; but the delay is in microseconds, and whole except for its mean."""
    if timing != "delay":
        return ms
    return ms * 1000 if suffix == "Avg" else round(ms * 1000)


def _java_text(percentile: float) -> str:
    if percentile >= 0.001:
        return repr(percentile)
    digits, _, exponent = f"{Decimal(repr(percentile)):E}".partition("E")
    return f"{digits if '.' in digits else digits + '.0'}E{exponent}"


def write_result(result: Result, folder: Path, stem: str) -> Path:
    """Write a result as `<stem>-<driver>-<time>.json`, numbered if that file exists. Raises OSError."""
    started = re.sub(r"[T:]", "-", result.details.started[:19]) if result.details else ""
    name = "-".join(re.sub(r"[^\w.+-]+", "-", part).strip("-.")[:60] for part in (stem, result.driver, started))
    paths = (folder / f"{name}{f'-{number}' if number > 1 else ''}.json" for number in count(1))
    path = next(each for each in paths if not each.exists())
    part = path.with_suffix(".part")
    part.write_bytes(msgspec.json.format(msgspec.json.encode(to_document(result))))
    return part.rename(path)


def read_result(path: str | os.PathLike[str]) -> Result:
    """Read a result file.

    Results of the Java benchmark can be read too, both with 62 fields and in the older form with 39.

    Raises:
        OMSRuntimeException: The file is unreadable or is not a result (`ErrorKind.BAD_ARGUMENT`).
    """
    step = "Name a JSON file that `oms bench run` or the OpenMessaging Benchmark wrote"
    try:
        return _from_document(json.loads(Path(path).read_bytes()))
    except OSError as cause:
        raise bad_argument(f"{path}: {cause.strerror}", next_step=step) from None
    except KeyError as cause:
        raise bad_argument(f"{path} is not a result file: it has no field {cause}", next_step=step) from None
    except (ValueError, TypeError, AttributeError, IndexError, OverflowError, RecursionError) as cause:
        raise bad_argument(f"{path} is not a result file: {cause}", next_step=step) from None


def _from_document(document: dict[str, Any]) -> Result:
    if not isinstance(document, dict):
        raise TypeError("it is not a JSON object")
    own = document.get("oms", {})
    if own.get("format", FORMAT) > FORMAT:
        raise ValueError(f"its format {own['format']} needs a later version of this package")
    published = document["publishRate"]
    labels = {name: document[name] for name in LABELS if document.get(name) is not None}
    result = msgspec.convert({"workload": "", **own, **labels}, Result, str_keys=True)
    seconds = own.get("periodSeconds") or [JAVA_PERIOD_SECONDS] * len(published)
    errors = document.get("publishErrorRate") or [0.0] * len(published)
    columns = zip(seconds, published, errors, document["consumeRate"], document["backlog"], strict=True)
    result.periods = [
        Period(
            seconds=_amount(length),
            publish_rate=_amount(publish),
            error_rate=_amount(failed),
            consume_rate=_amount(consume),
            backlog=max(0, int(backlog)),
            latency={},
        )
        for length, publish, failed, consume, backlog in columns
    ]
    for fields, names in ((document, JAVA_TIMINGS), (own, OWN_TIMINGS)):
        for timing, name in names.items():
            if fields.get(f"{_aggregated(name)}Quantiles"):
                _read_latency(result, timing, name, fields)
    if not own:
        _judge(result)
    return result


def _read_latency(result: Result, timing: Timing, name: str, fields: dict[str, Any]) -> None:
    unit = 1000 if timing == "delay" else 1
    result.latency[timing] = Latency(*(_amount(fields[_aggregated(name) + suffix]) / unit for suffix in SUFFIXES))
    quantiles = fields[f"{_aggregated(name)}Quantiles"].items()
    result.quantiles[timing] = dict(sorted((_amount(at), _amount(value) / unit) for at, value in quantiles))
    for at, period in enumerate(result.periods):
        latency = Latency(*(_amount(fields[name + suffix][at]) / unit for suffix in SUFFIXES))
        if latency.max or (timing == "delay" and period.publish_rate):
            period.latency[timing] = latency


def _judge(result: Result) -> None:
    """Add the rates and problems that a file of the Java benchmark does not state."""
    if not result.periods:
        result.problems = ["it has no periods"]
        return
    result.publish_rate = statistics.fmean(period.publish_rate for period in result.periods)
    result.consume_rate = statistics.fmean(period.consume_rate for period in result.periods)
    result.problems = list(verdict.stalls(result.periods, result.publish_rate or 1.0))
    if failed := sum(period.error_rate * period.seconds for period in result.periods):
        result.problems.append(f"about {failed:,.0f} sends failed")


def _amount(value: Any) -> float:
    if not 0 <= (amount := float(value)) <= 1e15:
        raise ValueError(f"{value!r} is not a valid rate or time")
    return amount
