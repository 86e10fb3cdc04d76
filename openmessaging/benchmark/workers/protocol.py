"""The bodies that coordinators and workers exchange, all as JSON, and the token that admits a coordinator."""

from __future__ import annotations

import re
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from openmessaging.benchmark.load.generator import Traffic
from openmessaging.benchmark.load.sample import Sample
from openmessaging.benchmark.results.histogram import Histogram
from openmessaging.benchmark.workload import KeyDistributor, Workload
from openmessaging.connectors.secrets import remember
from openmessaging.model.errors import bad_argument

VERSION = 1
"""Raised with every change of an endpoint under `/oms/`, or of the stamp in a body, that older peers cannot ignore."""
RUN_HEADER = "Oms-Run"
"""The id of the run that a request belongs to. The Java coordinator sends none."""
TOKEN_VARIABLE = "OMS_BENCH_TOKEN"  # noqa: S105 - a name
Rate = Annotated[float, Meta(ge=0)]
_SETS = ("stored", "in_order", "overtaken")


class Topics(msgspec.Struct, rename="camel"):
    """The body of `create-topics`."""

    number_of_topics: int
    number_of_partitions_per_topic: int


class Subscription(msgspec.Struct):
    """A subscription that one consumer joins."""

    topic: str
    subscription: str


class Consumers(msgspec.Struct, rename="camel"):
    """The body of `create-consumers`."""

    topics_subscriptions: list[Subscription]


class JavaLoad(msgspec.Struct, rename="camel"):
    """The body of `start-load`."""

    payload_data: Annotated[list[bytes], Meta(min_length=1)]
    publish_rate: Rate
    key_distributor_type: KeyDistributor | None = None


class Hello(msgspec.Struct):
    """The answer of `oms/hello`, which every version can read."""

    protocol: int
    worker: str = ""
    """An id of the process."""
    coordinator: str = ""
    """The address of the coordinator whose run it is in; empty for none."""
    reads_workloads: bool = False
    """Whether it supports `Beginning.workload`, `Traffic.weights` and `oms/schedule`, unlike a worker of 0.3.0."""


class DriverKeys(msgspec.Struct):
    """A driver file, as the body of `oms/check-driver`."""

    keys: dict[str, Any]
    file: str


class Beginning(msgspec.Struct):
    """The body of `oms/begin`. The clock is set only if the run begins, so that no other run is disturbed."""

    driver: DriverKeys
    clock_base: int
    workload: Workload | None = None


class Load(msgspec.Struct):
    """The body of `oms/start-load`."""

    traffic: Traffic
    rate: Rate


class Schedule(msgspec.Struct):
    """The body of `oms/schedule`."""

    rate: Rate
    seconds: Annotated[float, Meta(gt=0)]


class PackedSample(msgspec.Struct):
    """The answer of `oms/sample`. Its bit masks are bytes, as decimal numbers would hold up the worker's schedule."""

    sample: Sample
    sets: list[dict[str, dict[int, dict[int, bytes]]]]

    @classmethod
    def of(cls, sample: Sample) -> PackedSample:
        """Pack a sample."""
        sets = [_converted(getattr(sample, name), _to_bytes) for name in _SETS]
        return cls(replace(sample, **{name: {} for name in _SETS}), sets)

    def unpacked(self) -> Sample:
        """The reverse of `of`."""
        sets = (_converted(each, int.from_bytes) for each in self.sets)
        return replace(self.sample, **dict(zip(_SETS, sets, strict=True)))


def _to_bytes(mask: int) -> bytes:
    return mask.to_bytes((mask.bit_length() + 7) // 8)


def _converted(sets: dict[str, dict[int, dict[int, Any]]], convert: Any) -> dict[str, Any]:
    return {
        name: {producer: {at: convert(mask) for at, mask in masks.items()} for producer, masks in producers.items()}
        for name, producers in sets.items()
    }


class Failure(msgspec.Struct):
    """The body of every answer whose status is not 200."""

    code: int
    reason: str
    next_step: str


def encode(value: object) -> bytes:
    """Encode a body. Raises TypeError for what JSON cannot hold."""
    return msgspec.json.encode(value, enc_hook=_encode_histogram)


def _encode_histogram(value: object) -> str:
    if not isinstance(value, Histogram):
        raise TypeError(f"JSON cannot hold a {type(value).__name__}")
    return value.encode()


def decode(body: bytes | bytearray, kind: Any) -> Any:
    """Decode a body. Raises ValueError."""
    try:
        return msgspec.json.decode(body, type=kind, dec_hook=lambda _, text: Histogram.decode(text))
    except (msgspec.DecodeError, RecursionError) as cause:
        raise ValueError(str(cause)) from None


def check_token(token: str) -> None:
    """Make `redact` hide a token.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it is short, or cannot be part of a URL.
    """
    if token and not re.fullmatch(r"[A-Za-z0-9_-]{16,256}", token):
        step = f"Set {TOKEN_VARIABLE} to the output of `openssl rand -hex 16`"
        raise bad_argument("the token must be 16 to 256 letters, digits, - and _", next_step=step)
    remember(token)
