"""The interface between the benchmark and a messaging system."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from typing import Any, ClassVar, Literal

import msgspec

from openmessaging.benchmark.workload import Workload
from openmessaging.model.errors import bad_argument

Send = Callable[[Sequence[bytes], Sequence[str] | None], Awaitable[object]]
"""A producer: sends bodies, perhaps with a key each, and returns when the system has acknowledged all of them. Calls
overlap, and their messages keep the order of the calls."""
Deliveries = AsyncGenerator[Mapping[int, Sequence[bytes]]]
"""A consumer: yields bodies by partition as soon as they arrive, and then acknowledges them. It is stopped by
cancellation."""

_SYNC = {"always": "synced", "later": "synced later", "never": "in memory", "unknown": "sync unknown"}


class Durability(msgspec.Struct, frozen=True, kw_only=True):
    """The guarantee that a system gives with the acknowledgement of a send."""

    sync: Literal["always", "later", "never", "unknown"] = "unknown"
    """When a message reaches the disk: before its acknowledgement, after it, or never."""
    copies: int | None = None
    """The number of nodes that store a message, or None if it is unknown."""
    quorum: int | None = None
    """The number of nodes that have a message when it is acknowledged. 0 means that sends are not acknowledged."""
    settings: dict[str, str] = {}
    """The system's own settings that determine the guarantee, such as `{"flush.messages": "1"}`."""

    def __str__(self) -> str:
        if self.copies is None:
            return "unknown" if self.sync == "unknown" else f"{_SYNC[self.sync]}, copies unknown"
        if self.copies == self.quorum == 1:
            return f"{_SYNC[self.sync]}, 1 copy"
        return f"{_SYNC[self.sync]}, {'?' if self.quorum is None else self.quorum} of {self.copies} copies"

    @property
    def level(self) -> tuple[str, int | None, int | None]:
        """The parts that must be equal for a fair comparison."""
        return self.sync, self.copies, self.quorum

    @property
    def is_known(self) -> bool:
        """Whether every part of its level is known."""
        return self.sync != "unknown" and None not in self.level


class Settings(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The keys of a driver file, other than `name` and `driverClass`. A driver with more keys has a subclass."""

    url: str = ""
    """The system's URL, if it was named by one or was started for the run."""
    attributes: dict[str, Any] = {}
    """Attributes that go with the URL, as `oms.connect` takes them."""


class Driver(ABC):
    """A client of a messaging system, as the benchmark uses it. Subclass it to measure another system.

    Each worker creates one driver for each run. The constructor must not connect. All other methods are called on one
    event loop, and must not block it.

    Raises:
        OMSRuntimeException: The driver cannot use the settings (`ErrorKind.BAD_ARGUMENT`).
    """

    settings_type: ClassVar[type[Settings]] = Settings

    def __init__(self, settings: Any) -> None:
        self.settings = settings
        self.durability = Durability()
        """As far as the settings tell; `create_topic` may replace it with the server's answer."""
        self.versions: dict[str, str] = {}
        """The versions of client and server, by name."""
        self.warnings: list[str] = []
        """Keys and parts of the workload that it cannot honour, a sentence each."""

    def adapt_to_workload(self, workload: Workload) -> None:  # noqa: B027 - optional
        """Choose the client's defaults for a workload, before `open`. The settings of a driver file take precedence.

        It is not called under the Java benchmark's coordinator, which does not tell the workload.
        """

    def describe_client(self) -> dict[str, str]:
        """The client's settings that affect speed or safety, such as `{"linger.ms": "5"}`, without any secret."""
        return {}

    async def open(self) -> None:  # noqa: B027 - optional
        """Connect to the system."""

    @abstractmethod
    async def create_topic(self, topic: str, partitions: int) -> None:
        """Create a topic with this number of partitions. Only the first worker calls this method."""

    async def use_existing_topic(self, topic: str, from_start: bool) -> int:  # noqa: ARG002 - for subclasses
        """Use a topic that other programs own, instead of creating one. Every worker calls this method.

        The driver must not configure, trim or delete the topic, or take messages away from its other consumers. `close`
        deletes the subscriptions that the driver created.

        Args:
            topic: The name of the topic.
            from_start: Whether new subscriptions begin at the oldest message. Otherwise they begin at the end.

        Returns:
            The number of partitions of the topic.

        Raises:
            OMSDestinationException: The topic does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The driver cannot use the topic (`ErrorKind.BAD_ARGUMENT`).
        """
        reason = f"{type(self).__name__} cannot use an existing topic such as {topic}"
        raise bad_argument(reason, next_step="Let the run create its topics, or try --client api")

    @abstractmethod
    async def create_producer(self, topic: str) -> Send:
        """Create a producer for a topic."""

    async def check_consumers(self, subscriptions: Sequence[tuple[str, str]]) -> None:  # noqa: B027 - optional
        """Raise an error if one process cannot run a consumer for each pair of topic and subscription.

        It is called before any consumer is created.
        """

    @abstractmethod
    async def create_consumer(self, topic: str, subscription: str) -> Deliveries:
        """Join a subscription, and create it if it is new. It keeps its messages while it has no consumer."""

    async def delete_topic(self, topic: str) -> None:  # noqa: B027 - optional
        """Delete a topic with its subscriptions, after its consumers have stopped."""

    async def close(self) -> None:  # noqa: B027 - optional
        """Close all producers and connections. It is also called after `open` has failed."""
