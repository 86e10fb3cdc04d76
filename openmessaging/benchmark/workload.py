"""Workloads, with the keys of the OpenMessaging Benchmark's workload files and workload sets."""

from __future__ import annotations

import itertools
import math
import os
import re
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from openmessaging.benchmark import files
from openmessaging.benchmark.files import bad_value
from openmessaging.model.errors import OMSRuntimeException, bad_argument

FLAT_OUT = 10_000_000
"""At this `producer_rate` or above, producers have no schedule and send as fast as the system answers."""
BUILT_IN = Path(__file__).with_name("workloads")
MAX_SET = 10_000
SET_KEYS = (
    "topics",
    "partitionsPerTopic",
    "messageSize",
    "subscriptionsPerTopic",
    "producersPerTopic",
    "consumerPerSubscription",
    "producerRate",
)
"""The keys that may be lists in a workload set."""
NAME_FORMAT = (
    "${topics}-topics-${partitionsPerTopic}-partitions-${messageSize}b-${producersPerTopic}p-"
    "${consumerPerSubscription}c-${producerRate}"
)

KeyDistributor = Literal["NO_KEY", "KEY_ROUND_ROBIN", "RANDOM_NANO"]
_Count = Annotated[int, Meta(ge=0, le=2**31)]
_Positive = Annotated[int, Meta(ge=1, le=2**31)]
_Amount = Annotated[float, Meta(ge=0, le=1e10)]
_Share = Annotated[float, Meta(ge=0, le=1)]


class Workload(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """The topics, clients, messages and rate of a run. A workload file has the same keys in camel case.

    Raises:
        OMSRuntimeException: A value is invalid (`ErrorKind.BAD_ARGUMENT`).
    """

    name: str = "workload"
    topics: _Positive = 1
    partitions_per_topic: _Positive = 1
    topic_prefix: str = "bench-"
    """The start of the names of the topics and groups that a run creates."""
    existing_topics: tuple[str, ...] = ()
    """Topics to use instead of new ones. A run reads them in groups of its own, and never changes or deletes them; but
    the messages that it sends stay there, and reach their other consumers."""
    producers_per_topic: _Count = 1
    """The number of producers for each topic. With 0, the run only consumes `existing_topics`, from their oldest
    message and without a warm-up.
    """
    subscriptions_per_topic: _Count = 1
    """The number of consumer groups for each topic. Every group gets every message. With 0, nothing is consumed."""
    consumer_per_subscription: _Count = 1
    message_size: _Count = 1024
    """The size of a message body in bytes."""
    message_size_distribution: dict[str, _Amount] = {}
    """Weights of ranges of sizes, such as `{"100-200": 9, "1KB-4KB": 1}`, instead of `message_size`."""
    payload_file: str | None = None
    """A file with the body. Without one, and without `use_randomized_payloads`, bodies are random bytes."""
    sample_data: str | None = None
    """A file with a body on each line, or a directory with one in each file, instead of `message_size`. They are sent
    in turn, each after the 32 bytes that number and time it."""
    use_randomized_payloads: bool = False
    random_bytes_ratio: _Share = 0.0
    """The share of a randomized body that is random; the rest is zeros."""
    randomized_payload_pool_size: _Count = 0
    key_distributor: KeyDistributor = "NO_KEY"
    producer_rate: _Amount = 0
    """The messages per second of all producers together. 0 searches for the highest sustainable rate. See also
    `FLAT_OUT`.
    """
    max_p99_ms: _Amount = 0
    """A limit on the 99th percentile of delivery time, or of response time if there are no consumers. 0 means no limit.
    """
    consumer_backlog_size_gb: _Amount = msgspec.field(default=0, name="consumerBacklogSizeGB")
    """GiB to send while consumers are stopped."""
    backlog_drain_ratio: _Share = 1.0
    drain_producer_rate: Annotated[float, Meta(ge=-1, le=1e10)] = -1
    """The messages per second that are sent while the backlog drains. -1 means the same as `producer_rate`."""
    batch_size: _Positive = 500
    """The most messages that a driver gets in one call."""
    max_in_flight: _Count = 0
    """The maximum number of unacknowledged messages of all producers together. 0 means 20,000 messages or 16 MiB for
    each worker.
    """
    test_duration_minutes: _Amount = 1
    """The measured time in minutes. 0 runs until interrupted. With a backlog, this time starts once it has drained."""
    warmup_duration_minutes: _Amount = 1
    file: str = ""
    """The file that it was read from."""
    warnings: tuple[str, ...] = ()
    """Keys of the file that have no effect."""

    def __post_init__(self) -> None:
        for field in msgspec.structs.fields(self):
            files.checked(field.encode_name, getattr(self, field.name), field.type)
        self.size_ranges()
        self._check_topics()
        if self.sample_data and (self.payload_file or self.use_randomized_payloads or self.message_size_distribution):
            step = "Remove payloadFile, useRandomizedPayloads and messageSizeDistribution"
            raise bad_value("sampleData", "another key also sets the bodies", step)
        if self.consumer_backlog_size_gb and not self.producer_rate:
            reason = "a rate cannot be searched for while a backlog is built"
            raise bad_value("producerRate", reason, "Give a rate, or set consumerBacklogSizeGB to 0")
        if self.consumer_backlog_size_gb and not self.subscriptions:
            step = "Set subscriptionsPerTopic and consumerPerSubscription to 1 or more"
            raise bad_value("consumerBacklogSizeGB", "a backlog needs consumers", step)

    def _check_topics(self) -> None:
        if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}", self.topic_prefix):
            step = "Write up to 64 letters, digits, dots, - and _, beginning with a letter or digit"
            raise bad_value("topicPrefix", f"{self.topic_prefix!r:.80} is not valid", step)
        names = self.existing_topics
        if not all(names) or len(set(names)) < len(names):
            raise bad_value("existingTopics", "a name is empty or repeated", "Name each topic once")
        if names and self.topics not in (1, len(names)):
            raise bad_value("topics", f"existingTopics names {len(names)}, not {self.topics}", "Remove this key")
        if self.producers_per_topic:
            return
        if not (names and self.subscriptions):
            step = "Give existingTopics, subscriptionsPerTopic and consumerPerSubscription, or a producer"
            raise bad_value("producersPerTopic", "a run without producers needs existing topics and consumers", step)
        if self.consumer_backlog_size_gb or self.max_p99_ms or self.producer_rate:
            step = "Remove producerRate, consumerBacklogSizeGB and maxP99Ms"
            raise bad_value("producersPerTopic", "a run without producers has no schedule, backlog or latency", step)

    @property
    def subscriptions(self) -> int:
        """The subscriptions of a topic that have consumers."""
        return self.subscriptions_per_topic if self.consumer_per_subscription else 0

    @property
    def seconds(self) -> float:
        """The measured time, which is infinite for a run without an end."""
        return self.test_duration_minutes * 60 or math.inf

    def size_ranges(self) -> dict[tuple[int, int], float]:
        """The weights of `message_size_distribution` by smallest and largest size."""
        ranges: dict[tuple[int, int], float] = {}
        for text, weight in self.message_size_distribution.items():  # 1KB-2KB and 1024-2048 are one range
            ranges[_range(text)] = ranges.get(_range(text), 0) + weight
        if ranges and not any(ranges.values()):
            raise bad_value("messageSizeDistribution", "all weights are 0", "Give a range a weight")
        return ranges

    def scaled(self, time_scale: float = 1.0, rate: float | None = None) -> Self:
        """Return a copy with a different duration or rate. The size of the backlog is scaled by both.

        Args:
            time_scale: A factor for all durations, above 0. Default: 1.0.
            rate: The new rate in messages per second. By default, the rate is unchanged.
        """
        if not isinstance(time_scale, int | float) or not 0 < time_scale <= 1e6:
            raise bad_argument(
                f"the time scale must be above 0, not {time_scale!r}", next_step="0.1 runs a tenth as long"
            )
        rate = self.producer_rate if rate is None else rate
        share = rate / self.producer_rate if 0 < rate < FLAT_OUT and 0 < self.producer_rate < FLAT_OUT else 1.0
        # Many names state a rate, and a result must not go by one at which it did not run.
        instead = "searched" if rate == 0 else "max" if rate >= FLAT_OUT else f"{rate:,.10g}"
        try:
            copy = replace(
                self,
                name=self.name if rate == self.producer_rate else f"{self.name} (rate: {instead})",
                producer_rate=rate,
                drain_producer_rate=self.drain_producer_rate * (share if self.drain_producer_rate > 0 else 1),
                consumer_backlog_size_gb=self.consumer_backlog_size_gb * time_scale * share,
                test_duration_minutes=self.test_duration_minutes * time_scale,
                warmup_duration_minutes=self.warmup_duration_minutes * time_scale,
            )
            copy.__post_init__()  # older versions of msgspec do not
        except OMSRuntimeException as cause:
            raise cause.located(self.file or self.name) from None
        return copy


def _range(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"\s*(\d{1,10})\s*([KM]?)B?\s*-\s*(\d{1,10})\s*([KM]?)B?\s*", text.upper(), re.ASCII)
    if found:
        low, high = (int(found[at]) << {"": 0, "K": 10, "M": 20}[found[at + 1]] for at in (1, 3))
        if low <= high:
            return low, high
    raise bad_value("messageSizeDistribution", f"{text!r} is not a range of sizes", "Write 100-200 or 1KB-4KB")


def built_in() -> list[str]:
    """The names of the workloads that come with the package."""
    return sorted(path.stem for path in BUILT_IN.glob("*.yaml"))


def read_workloads(source: str | os.PathLike[str]) -> list[Workload]:
    """Read a workload file, a workload set or a built-in workload.

    Args:
        source: The path of a YAML file, or the name of a built-in workload.

    Raises:
        OMSRuntimeException: The workload is unknown or invalid (`ErrorKind.BAD_ARGUMENT`). The error names the file and
            the key.
    """
    path = Path(source)
    if not path.is_file() and str(source) in built_in():
        path = BUILT_IN / f"{source}.yaml"
    elif "://" in str(source):  # it may have a password
        raise bad_argument("a URL is not a workload", next_step="Give it to --on")
    elif not path.exists():
        reason = f"there is no workload {source}{files.near(str(source), built_in())}"
        raise bad_argument(reason, next_step=f"Name a YAML file, or one of {', '.join(built_in())}")
    document = files.read_file(path)
    try:
        if "driverClass" in document:
            raise bad_argument("this is a driver file", next_step="Give it to --on")
        if not document.keys() & {*SET_KEYS, "existingTopics"}:
            raise bad_argument("it has no key of a workload", next_step="Add topics, messageSize and producerRate")
        is_set = "nameFormat" in document or any(isinstance(document.get(key), list) for key in SET_KEYS)
        return _read_set(document, path) if is_set else [_read_one(document, path)]
    except OMSRuntimeException as cause:
        raise cause.located(str(path)) from None


def _read_one(document: Mapping[str, Any], path: Path) -> Workload:
    warnings = [f"{key} is unknown and has no effect" for key in ("file", "warnings") if key in document]
    # As in the Java benchmark, a file that names no consumers has none, and one that names no duration has no end.
    absent = {"name": path.stem, "subscriptionsPerTopic": 0, "consumerPerSubscription": 0, "testDurationMinutes": 0}
    keys = {**absent, **{key: value for key, value in document.items() if value != ""}, "file": None, "warnings": None}
    if keys.get("payloadFile") and keys.get("messageSize") is None:
        raise bad_value("messageSize", "this key is missing", "Give the size of payloadFile")
    workload = files.convert(keys, Workload, warnings)
    if workload.existing_topics and keys.get("producersPerTopic") in files.NOTHING:
        step = "Write 0 to only read them, or 1 to send messages that their other consumers will also get"
        raise bad_value("producersPerTopic", "this key is required with existingTopics", step)
    for key, other in (("partitionsPerTopic", "existingTopics"), ("messageSize", "sampleData")):
        if key in keys and keys.get(other):
            warnings.append(f"{key} has no effect beside {other}")
    if not workload.subscriptions and not {"subscriptionsPerTopic", "consumerPerSubscription"} <= document.keys():
        warnings.append("nothing is consumed without both subscriptionsPerTopic and consumerPerSubscription")
    if workload.payload_file and (workload.use_randomized_payloads or workload.message_size_distribution):
        warnings.append("payloadFile has no effect beside useRandomizedPayloads or messageSizeDistribution")
    return replace(workload, file=str(path), warnings=tuple(f"{path.name}: {each}" for each in warnings))


def _read_set(document: dict[str, Any], path: Path) -> list[Workload]:
    name_format = files.checked("nameFormat", document.pop("nameFormat", "") or NAME_FORMAT, str)
    lists = {key: value for key, value in document.items() if key in SET_KEYS and isinstance(value, list)}
    for key, values in lists.items():
        if not values:
            raise bad_value(key, "the list is empty", "Give it a value")
    if (count := math.prod(map(len, lists.values()))) > MAX_SET:
        raise bad_argument(f"the set has {count:,} workloads", next_step=f"Shorten its lists, to {MAX_SET:,} at most")
    workloads = [
        _read_one({"testDurationMinutes": 5, **document, **dict(zip(lists, values, strict=True))}, path)
        for values in itertools.product(*lists.values())
    ]
    names = [_name(name_format, each) for each in workloads]
    # 1000 and 1500 are both written as 1k.
    numbers = {name: itertools.count(1) for name, times in Counter(names).items() if times > 1}
    names = [f"{name} ({next(numbers[name])})" if name in numbers else name for name in names]
    return [replace(each, name=name) for each, name in zip(workloads, names, strict=True)]


def _name(name_format: str, workload: Workload) -> str:
    values = {field.encode_name: getattr(workload, field.name) for field in msgspec.structs.fields(workload)}

    def written(found: re.Match[str]) -> str:
        key = found[1]
        if key not in values:
            raise bad_value("nameFormat", f"{key} is not a workload key{files.near(key, values)}", "Correct it")
        value = values[key]
        if key not in SET_KEYS:
            return f"{value:g}" if isinstance(value, float) else str(value)
        if key == "producerRate" and value >= FLAT_OUT:
            return "max-rate"
        thousands = min(3, (len(str(int(value))) - 1) // 3)
        return f"{int(value) // 1000**thousands}{('', 'k', 'm', 'g')[thousands]}"

    return re.sub(r"\$\{(\w*)\}", written, name_format)
