"""The driver interface (SPI) between the client library and a messaging system.

A driver only translates calls for its system. Batching, interceptors, lifecycle, retries and the asyncio and blocking
APIs are all built on top of it.

Every driver implements `CoreDriver` and `Subscription`. Each optional capability has its own protocol, and `Driver`
combines them all. A driver lists what it supports in `capabilities`, and its other methods raise OMSUnsupportException.
The base class `openmessaging.drivers.partial.PartialDriver` does that by default.

A driver may leave out the members of `DriverDefaults`, `SubscriptionDefaults` and `FactoryDefaults`, because the
runtime fills them in (`openmessaging.drivers.interface`). It needs nothing that is not declared here or in `rpc.py`.

Durations in calls are in seconds, and header fields are in milliseconds. The docstrings name errors by their `Code`,
and `openmessaging.model.errors.error` builds the exception for a code.

`scripts/unasync.py` generates `blocking_spi.py` from the protocols in this file.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from openmessaging.model.access_point import AccessPoint
from openmessaging.model.batch import Batch
from openmessaging.model.driver.accounting import Backlog as Backlog
from openmessaging.model.driver.accounting import MessageCounts as MessageCounts
from openmessaging.model.driver.accounting import NamespaceInfo as NamespaceInfo
from openmessaging.model.driver.backup import BackupPlan
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.driver.in_flight import InFlightTracker
from openmessaging.model.driver.replay import CopyInfo, Page, Refused, TableView
from openmessaging.model.driver.replay import Delivery as Delivery
from openmessaging.model.driver.routing import Explanation, Route, RouteInfo
from openmessaging.model.driver.schedule import ScheduleInfo, ScheduleSpec
from openmessaging.model.driver.settings import Backoff as Backoff
from openmessaging.model.driver.settings import GroupConfig as GroupConfig
from openmessaging.model.driver.settings import NamespaceConfig as NamespaceConfig
from openmessaging.model.driver.settings import QueueConfig as QueueConfig
from openmessaging.model.driver.traits import Traits as Traits
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument, unsupported
from openmessaging.model.timing import DelayedInfo as DelayedInfo
from openmessaging.model.timing import Timing as Timing

if TYPE_CHECKING:
    from openmessaging.model.driver.transaction import InDoubt, Preparation, Settlement


class Capability(StrEnum):
    """A feature that a messaging system may have.

    `AccessPoint.capabilities` lists those of a connection. To fail at start-up if one is missing, name it in
    `connect(url, requires=[…])`.
    """

    KEY_ORDER = "key-order"
    """A group can handle the messages of each key in order, and different keys in parallel."""
    KEEP = "keep"
    """A queue keeps undelivered and unacknowledged messages for consumers that connect later."""
    SHARE = "share"
    """Messages are distributed individually: an idle consumer holds back no more than it requested."""
    COUNT = "count"
    """A message keeps its delivery count across consumers."""
    DURABLE_ACK = "durable-ack"
    """Flushed acknowledgements survive a server crash."""
    LEASE = "lease"
    """A received message is hidden from its group for a while, and is delivered again unless it is acknowledged."""
    EXTEND_LEASE = "extend-lease"
    """A consumer can extend the lease of a message."""
    NACK_DELAY = "nack-delay"
    """A failed message can wait for a delay before it is delivered again."""
    DEAD_LETTER = "dead-letter"
    """A message that is rejected, or fails too often, moves to a dead-letter queue."""
    SEEK = "seek"
    """A group can be moved to another offset or time."""
    BROWSE = "browse"
    """Stored messages can be read by offset or time, without a group."""
    BROADCAST = "broadcast"
    """A consumer can receive every message through a private group."""
    ATOMIC_BATCH = "atomic-batch"
    """A list of messages is stored completely or not at all, even across queues and partitions."""
    ADMIN = "admin"
    """Namespaces, queues and groups can be listed and managed."""
    PEEK = "peek"
    """The next messages of a group can be read without consuming them."""
    COPY = "copy"
    """Messages can be copied to another queue, and an interrupted copy can be resumed."""
    REDRIVE = "redrive"
    """Dead letters can be moved back to their queue."""
    TABLE = "table"
    """A queue can be read as a table of the newest message for each key."""
    TRANSACTIONS = "transactions"
    """Sends and acknowledgements take effect together, or not at all."""
    PREPARE = "prepare"
    """A prepared message is invisible until it is committed. If no decision arrives, its producer is asked."""
    UNIQUE = "unique"
    """Duplicate sends are stored once, based on a named producer's sequence numbers or on a key within a window."""
    PRIORITY = "priority"
    """Messages with a higher priority are delivered first."""
    MAILBOX = "mailbox"
    """The system has mailboxes for replies, which request and reply uses."""
    DELAY = "delay"
    """Messages are delivered later, to the millisecond, and never before."""
    RECALL = "recall"
    """Delayed messages can be listed, cancelled and rescheduled until they are due."""
    EXPIRY = "expiry"
    """A message can expire, and is then not delivered."""
    SCHEDULE = "schedule"
    """Messages are sent by the system itself, at intervals or by cron."""
    FILTER = "filter"
    """A group or a queue can have an SQL condition that messages must match."""
    ROUTING = "routing"
    """Routes lead from a queue through operators to other queues. Those without functions run in the broker."""
    BACKUP = "backup"
    """A consistent snapshot of the whole store can be read while it runs."""
    PAUSE = "pause"
    """A group can be paused for all its consumers, until it is resumed."""
    RATE_LIMIT = "rate-limit"
    """A group can have a limit of messages per second, which all its consumers share."""
    GROUP_REDRIVE = "group-redrive"
    """A redriven dead letter is delivered only to the group that failed on it."""


class Durability(StrEnum):
    """How safely a message was stored when its send returned."""

    MEMORY = "memory"
    """The message was in the memory of one process, or written to the operating system but not yet synced."""
    FSYNC = "fsync"
    """The message was synced to one disk."""
    QUORUM = "quorum"
    """A majority of the replicas had synced the message."""


class Unique(msgspec.Struct, frozen=True, gc=False):
    """The deduplication identity of a batch. Only `Driver.commit` uses it. Needs UNIQUE."""

    producer: str | None = None
    """Name of a named producer, see `Driver.open_producer`."""
    epoch: int = 0
    """The producer's epoch, which grows each time the name is opened."""
    sequence: int = 0
    """The number of the first message in its queue; the others follow. Numbers grow, gaps are allowed."""
    key: str | None = None
    """A batch of one message with this key is stored once within the queue's `deduplication_window`."""
    metadata: str = ""
    """Up to 256 characters that a named producer keeps with its last number in the queue. A system may ignore them."""


class ProducerEpoch(msgspec.Struct, frozen=True):
    """An open named producer. Earlier epochs of the same name are fenced off."""

    name: str
    producer_id: int
    epoch: int
    sequences: dict[str, int]
    """The last stored sequence number, by full queue name."""
    metadata: dict[str, str] = {}
    """The last `Unique.metadata`, by full queue name."""


Original = tuple[int, int, int]
"""Born time, producer id and first sequence in the header of the batch that was stored first."""


class OutgoingBatch(msgspec.Struct, gc=False):
    """A batch to send: full queue name, partition (None: the driver picks one) and the encoded messages."""

    destination: str
    partition: int | None
    batch: Batch
    priority: int | None = None
    """Priority of all its messages, 1 to 10; None if none sets one. Needs PRIORITY."""
    timing: Timing | None = None
    """None for most batches: deliver at once, never expire."""
    unique: Unique | None = None
    """Its deduplication identity; used only by `commit`."""


class Placement(msgspec.Struct, frozen=True, gc=False):
    """The location of a stored batch. `base_offset` is that of its first message, or -1 if the system reports none."""

    partition: int
    base_offset: int
    store_ms: int
    durability: Durability
    original: Original | None = None
    """Set if the batch was a duplicate and was not stored again; identifies the original."""


Done = Callable[[Placement | None, BaseException | None], object]
"""The completion callback of a send, called once with either the placement or the error."""


class SubscriptionSpec(msgspec.Struct, frozen=True):
    """The arguments of `Driver.subscribe`."""

    destination: str
    group: str
    config: GroupConfig
    broadcast: bool = False
    """Whether the group is private to this consumer and deleted when it closes."""
    update: bool = False
    """Whether `config` replaces the settings of an existing group."""
    outside: bool = False
    """Set by a server: the consumer runs in another process, so its leases survive the store's process."""
    holder: int = 0
    """Set by a client of the native protocol that calls `resume_leases`: a random number that names the subscription
    across reconnects."""


class QueueInfo(msgspec.Struct, frozen=True):
    """The state of a queue, as `describe_queue` returns it."""

    name: str
    """The full name of the queue."""
    partitions: int
    """The number of partitions."""
    messages: int
    """The number of messages that can still be read, in all partitions."""
    offsets: list[tuple[int, int]]
    """The first and the next offset of each partition, followed by those of the priority partitions."""
    groups: list[str]
    """The names of the queue's consumer groups."""
    config: dict[str, Any]
    """The settings of the queue, by name."""
    lanes: list[tuple[int, int]] = []
    """The partition and the priority of each priority partition. These are numbered after the ordinary partitions."""
    delayed: int = 0
    """The number of delayed messages that are not due yet."""
    expired: int = 0
    """The number of messages that expired before delivery, in all groups."""
    held_back: list[tuple[int, int]] = []
    """Pairs of a partition and its number of messages that cannot be read until a Kafka producer ends its transaction.
    This applies only to this library's own store.
    """
    counts: MessageCounts | None = None
    """Where the queue's messages are, and where they went. This applies only to this library's own store."""
    backlog: Backlog | None = None
    """The work that counts against the queue's limits, or None if the system does not report it."""

    @property
    def priority_partitions(self) -> list[tuple[int, int]]:
        """The partition and the priority of each priority partition. This is the same as `lanes`."""
        return self.lanes


class GroupInfo(msgspec.Struct, frozen=True):
    """The state of a consumer group, as `describe_group` returns it."""

    name: str
    """The name of the group."""
    queue: str
    """The full name of the queue that the group consumes."""
    lag: int
    """The number of messages that the group has not acknowledged yet, including those in flight."""
    in_flight: int
    """The number of messages that consumers have received but not acknowledged yet."""
    retrying: int
    """The number of messages that are waiting for their next attempt."""
    floors: list[int]
    """For each partition and priority partition, the offset below which all messages are acknowledged."""
    dead_letter_queue: str
    """The queue that gets the group's dead letters."""
    oldest_ms: int | None
    """When the oldest unacknowledged message was stored, in milliseconds since the epoch. None if there is no lag."""
    config: GroupConfig
    """The settings of the group."""
    expired: int = 0
    """The number of messages that expired before delivery."""
    paused: bool = False
    """Whether deliveries are stopped until the group is resumed."""
    rate_limit: float | None = None
    """The messages per second that all its consumers may receive together, or None for no limit."""
    counts: MessageCounts | None = None
    """Where the group's messages are, and where they went. This applies only to this library's own store."""

    @property
    def committed_offsets(self) -> list[int]:
        """For each partition, the offset below which all messages are acknowledged. This is the same as `floors`."""
        return self.floors


class DriverDefaults(Protocol):
    """The optional members of a driver, with their defaults."""

    traits: Traits = Traits()
    """How the system behaves, and its limits."""
    emulated: frozenset[Capability] = frozenset()
    """Those of `capabilities` that the client emulates."""
    enabled_by: Mapping[Capability, str] = MappingProxyType({})
    """For each capability that is off by default, the URL option that turns it on, such as `priorities=true`."""
    in_process: bool = False
    """Whether the store is in this process.

    If it is, `submit` has handed over the batch by the time it returns, and `fetch` needs no timeout around it.
    """
    shares_commits: bool = False
    """Whether `commit` is slow, but concurrent calls share its cost and keep their order.

    A listener then starts on its next message while the result of the previous one is being committed.
    """
    fences: bool = False
    """Whether `open_producer` works without UNIQUE.

    Commits by earlier producers with the same name then fail with `ErrorKind.FENCED`, but nothing is deduplicated.
    """
    compacts: bool = False
    """Whether queues take the setting `compact`, even without TABLE."""
    job_table: object = None
    """The `JobTable` of a system that keeps a row for each job. That interface is not public."""
    state_driver: Any = None
    """The driver of the second system that the attribute STATE_URL names. The runtime sets it, and drivers do not."""
    clients_send_schedules: bool = False
    """Whether the system only stores schedules, and clients send their messages. The driver still has SCHEDULE.

    The senders are the clients that have changed a schedule, and the workers of tasks. With `emulate="schedule"`, every
    client that has a consumer sends them too.
    """

    def recent_partition_count(self, destination: str) -> int | None:  # noqa: ARG002 - the default knows none
        """Return a queue's number of partitions if it is cached, else None. Thread-safe, and never waits."""
        return None

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Check whether a program could send, receive and declare queues as listed, without changing anything.

        The problems are missing rights, settings that the system refuses, and queues and groups that exist with other
        guarantees. Missing capabilities are found by the caller. The default reports that nothing was checked.
        """
        step = "Compare the account's rights with the queues and groups of the app yourself"
        return [NotChecked.of("rights and settings (this system's driver has no checks)", step)] if uses else []

    def send_statement(self, batches: Sequence[OutgoingBatch]) -> tuple[str, str] | Awaitable[tuple[str, str]]:  # noqa: ARG002
        """Return a PostgreSQL statement that stores batches in the transaction that runs it, and the text for its `$1`.

        It serves `send(…, connection=…)`. In another database, the statement must fail with the SQLSTATE `O1418` or for
        a missing schema or function. Raises as `send`; the default raises OMSUnsupportException.
        """
        reason = "connection= needs queues that are kept in your database, and this system's are not"
        step = "Use a postgresql:// URL, or the outbox (`app.relay`). In unit tests, use `oms.testing.TestApp`"
        raise OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step, field="connection")

    def begin_to_close(self) -> None:
        """Note that the access point is closing, so that the remaining calls can share one timeout."""
        return


class SubscriptionDefaults(Protocol):
    """The optional members of a subscription, with their defaults."""

    keeps_time: bool = False
    """Whether `fetch` returns after `wait` seconds even if the system does not answer. If not, the runtime times it."""
    extends_anywhere: bool = False
    """Whether `extend` works from another thread while the event loop is blocked."""
    in_flight_tracker: InFlightTracker | None = None
    """The tracker that is told which messages the application has started on.

    Without one, all fetched messages count as delivered.
    """
    reported: Callable[[], Any] | None = None
    """A function that waits until the tracker's state would survive this process, or None if no wait is needed.

    It is a coroutine function, or a plain function in a blocking subscription.
    """
    release_buffered: Callable[[], Any] | None = None
    """A function of the same form as `reported`, which releases what the driver has received but no fetch has returned.

    A driver has it only if a release is cheap, counts no delivery, and has the messages delivered first and in order.
    A listener that turns slow then hands back what it has fetched.
    """
    probe: Callable[[], Any] | None = None
    """A health check of the same form as `reported`, or None if only failing fetches reveal an outage.

    While the system cannot deliver to this subscription, the probe raises `Code.SERVICE_NOT_AVAILABLE` or
    `Code.REQUEST_TIMEOUT`, or does not return. It is called every few seconds while a `fetch` waits, and may be
    cancelled.
    """
    ready_since: float = 0.0
    """The `time.monotonic()` at which the subscription joined its group. Timeouts of receives count from then.

    Until it has joined, this is the current time. The driver limits how long joining takes.
    """
    delivery_limit: int | None = None
    """The number of deliveries after which the system itself dead-letters a message, whatever the group allows."""
    is_adapter: bool = False
    """Whether it belongs to an emulation above the driver, whose `commit` does not know it. Drivers leave it False."""

    def on_revoke(self, callback: Callable[[frozenset[int]], None]) -> None:  # noqa: ARG002 - the default never calls
        """Have `callback` called with partitions that go to another consumer; it releases their waiting messages."""
        return

    def on_lost(self, callback: Callable[[frozenset[int]], None]) -> None:  # noqa: ARG002 - the default never calls
        """Have `callback` called with the ids of leases that have ended, so that work on their messages can stop.

        An id may come more than once, and may be that of a lease which the consumer has settled itself.
        """
        return

    def obstacle(self) -> str | None:
        """Describe what holds up some messages until somebody acts, such as a dead letter that is refused."""
        return None

    def forget_failures(self) -> None:
        """Keep the next `flush` from raising for settlements that have failed already, and were logged."""
        return


class CoreDriver(DriverDefaults, Protocol):
    """The methods that every driver needs: sending, subscribing and closing."""

    capabilities: frozenset[Capability]
    max_body_bytes: int

    async def send(self, batches: Sequence[OutgoingBatch]) -> list[Placement]:
        """Store batches, atomically with ATOMIC_BATCH. Each placement reports the durability reached."""

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending, in order and without waiting.

        `done` is called later in this event loop, when `send` would have returned or raised.
        """

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch synchronously, if that needs no waiting and is faster than an event-loop iteration.

        Otherwise do nothing and return None. Raises as `send`.
        """

    def soon(self, callback: Callable[[], object]) -> None:
        """Run `callback` at the end of this event-loop iteration, just before submitted batches are sent.

        This lets producers share a sync or a round trip. `loop.call_soon` is a valid implementation.
        """

    def partition_count(self, destination: str) -> int | Awaitable[int]:
        """Return a queue's number of partitions, creating the queue if auto-creation is on.

        Return `openmessaging.model.keys.Partitions` to place keys as the system's own clients do. Raises
        `Code.DESTINATION_NOT_FOUND` if the queue is missing.
        """

    async def subscribe(self, spec: SubscriptionSpec) -> Subscription:
        """Join a consumer group, creating it if needed.

        Raises `Code.DESTINATION_NOT_FOUND` if the queue is missing and cannot be created.
        """

    async def close(self) -> None:
        """Close the driver. Confirmed operations are safe; pending ones fail with `Code.SERVICE_NOT_AVAILABLE`."""


class Subscription(SubscriptionDefaults, Protocol):
    """A consumer's membership in a consumer group."""

    async def fetch(self, max_messages: int, max_bytes: int, wait: float) -> list[Delivery]:
        """Return messages as soon as there are any, or an empty list after `wait` seconds.

        Cancelling is safe: leased messages are released and the attempt is not counted.
        """

    def ack(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Acknowledge offsets of a lease (None: all that remain): in memory at once, on disk with the next sync.

        Raises `Code.BAD_PARAMETER` if the lease has expired or belongs to another group.
        """

    def nack(self, lease_id: int, offsets: Sequence[int] | None, delay: float | None, reason: str) -> None:
        """Mark messages as failed. They are redelivered after `delay` seconds (None: the group's back-off), or
        dead-lettered after the last attempt. Raises as `ack`."""

    def reject(self, lease_id: int, offsets: Sequence[int] | None, reason: str) -> None:
        """Dead-letter messages now, however many attempts remain. Raises as `ack`."""

    def release(self, lease_id: int, offsets: Sequence[int] | None) -> None:
        """Make unprocessed messages visible again at once, without counting the attempt."""

    def extend(self, lease_id: int, invisible_time: float) -> int:
        """Make a lease expire `invisible_time` seconds from now; return the new deadline in ms. Raises as `ack`."""

    async def move(
        self, lease_id: int, offsets: Sequence[int] | None, target: str | None, max_redrives: int
    ) -> list[Refused]:
        """Redrive dead letters: send them to `target` (None: each one's original queue) and acknowledge them here.

        The move is atomic, keeps message ids, and is durable on return. Messages of unknown origin, or already redriven
        `max_redrives` times, stay leased and are returned. With GROUP_REDRIVE and no `target`, only the group that
        failed on a message gets it again, unless its queue is compacted. Raises as `ack`, and
        `Code.DESTINATION_NOT_FOUND`. Needs REDRIVE.
        """

    async def flush(self) -> None:
        """Wait until all settlements so far are durable.

        Raises `Code.BAD_PARAMETER`, once, listing settlements that arrived too late if `ack` could not detect that
        itself.
        """

    async def close(self) -> None:
        """Leave the group. Open leases last until they expire."""


class Administration(Protocol):
    """Management of namespaces, queues and consumer groups (ADMIN)."""

    async def create_namespace(self, name: str) -> None:
        """Create a namespace. Raises `Code.NAMESPACE_ALREADY_EXISTS` if it exists."""

    async def update_namespace(self, name: str, config: dict[str, Any]) -> None:
        """Change a namespace's settings, of which None removes one. Raises `Code.NAMESPACE_NOT_FOUND`.

        Optional even with ADMIN.
        """

    async def describe_namespace(self, name: str) -> NamespaceInfo:
        """Return a namespace's settings and backlog. Raises `Code.NAMESPACE_NOT_FOUND` if it is missing.

        Optional even with ADMIN: after OMSUnsupportException the runtime reports a namespace without settings.
        """

    async def delete_namespace(self, name: str) -> None:
        """Delete a namespace.

        Raises `Code.NAMESPACE_NOT_FOUND` if it is missing, `Code.BAD_REQUEST` if it has queues.
        """

    async def list_namespaces(self) -> list[str]:
        """Return the names of all namespaces, sorted."""

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue.

        Raises `Code.DESTINATION_ALREADY_EXISTS` if it exists, `Code.NAMESPACE_NOT_FOUND` if its namespace is missing.
        """

    async def update_queue(self, name: str, config: dict[str, Any]) -> None:
        """Change a queue's settings. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""

    async def delete_queue(self, name: str) -> None:
        """Delete a queue. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""

    async def purge_queue(self, name: str) -> int:
        """Delete all messages of a queue and return their number.

        Raises `Code.DESTINATION_NOT_FOUND` if it is missing.
        """

    async def list_queues(self, namespace: str) -> list[str]:
        """Return the full names of a namespace's queues, sorted. Raises `Code.NAMESPACE_NOT_FOUND` if it is missing."""

    async def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's state. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""

    async def describe_queues(self, namespace: str) -> list[QueueInfo]:
        """Describe all queues of a namespace, sorted by name, in one call. Raises `Code.NAMESPACE_NOT_FOUND`.

        Optional even with ADMIN: after OMSUnsupportException the runtime describes the queues one by one.
        """

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe all groups, or those of one queue."""

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Return a group's state. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a group. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""


class Browsing(Protocol):
    """Reading by offset or time, without a group (BROWSE)."""

    async def read(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0
    ) -> list[Delivery]:
        """Read from an offset without affecting groups (lease_id 0). At the end, wait up to `wait` seconds."""

    async def read_page(
        self, destination: str, partition: int, offset: int, max_messages: int, wait: float = 0.0, history: str = ""
    ) -> Page:
        """Read as `read`, after checking the `history` of the reader's last page. With 0 messages it only checks.

        Optional even with BROWSE. Raises `Code.BAD_PARAMETER` with the field `history` if offsets that the reader has
        passed may now be those of other messages, as in a queue that was made again or a store that was restored.
        """

    async def read_before(self, destination: str, partition: int, offset: int) -> Delivery | None:
        """Return the batch that contains the message before an offset, or None at the start of the partition."""

    async def find_time(self, destination: str, partition: int, timestamp_ms: int) -> int:
        """Return the first offset stored at or after a time, or the end offset if there is none."""


class Seeking(Protocol):
    """Resetting a group's offsets (SEEK)."""

    async def seek_group(self, queue: str, group: str, to: str | Sequence[int | None]) -> None:
        """Move a group to `earliest`, `latest`, `offset:<n>` (in every partition), `ts:<ms>`, or one offset per
        partition (None: unchanged). Its leases in the affected partitions end."""


class Pausing(Protocol):
    """Stopping a group's deliveries (PAUSE)."""

    async def pause_group(self, queue: str, group: str, paused: bool) -> GroupInfo:
        """Pause a group, or resume it. Open leases go on, and `subscribe` never changes this.

        Raises `Code.DESTINATION_NOT_FOUND`.
        """


class RateLimits(Protocol):
    """Limiting a group's deliveries (RATE_LIMIT)."""

    async def limit_group(self, queue: str, group: str, rate_limit: float | None) -> GroupInfo:
        """Limit a group to a number of deliveries per second (None: no limit). `subscribe` never changes this.

        Raises `Code.DESTINATION_NOT_FOUND`, and `Code.BAD_PARAMETER` for less than one a year or more than a million a
        second.
        """


class Transactions(Protocol):
    """Atomic sends and acknowledgements (TRANSACTIONS)."""

    async def commit(self, batches: Sequence[OutgoingBatch], settlements: Sequence[Settlement]) -> list[Placement]:
        """Store batches and acknowledge messages atomically, even across a crash. Returns as `send`.

        Raises as `send`, and `Code.BAD_PARAMETER` if a lease has expired, no longer contains an offset, or belongs
        to another system.
        """


class NamedProducers(Protocol):
    """Idempotent producers (UNIQUE)."""

    async def open_producer(self, name: str) -> ProducerEpoch:
        """Open a named producer. From then on, earlier producers with that name fail with `ErrorKind.FENCED`."""


class PreparedMessages(Protocol):
    """Two-phase sends (PREPARE)."""

    async def prepare(self, preparation: Preparation) -> None:
        """Store a message that stays invisible until it is committed.

        Raises as `send`, and `Code.STORAGE_SERVICE_BUSY` if too many transactions are undecided.
        """

    async def end_transaction(self, transaction_id: str, commit: bool) -> Placement | None:
        """Commit or roll back a prepared message; return its placement if this call committed it. Idempotent.

        Raises OMSTransactionException if the transaction is unknown or was decided the other way.
        """

    async def check_transactions(self, producer: str, max_messages: int) -> list[InDoubt]:
        """Return the prepared messages of a producer id that are due for a status check, and count that check."""

    async def poll_checks(self, producer: str, max_messages: int, asker: str, held: Sequence[str]) -> list[InDoubt]:
        """As `check_transactions`, for a producer that names itself and the transactions that it holds open.

        `asker` is a random name that identifies this one producer. The checks of a `held` transaction go only to this
        producer and are not counted. That ends when a later call leaves the transaction out, or after five seconds
        without a call. Each check of the producer id `default` goes to every producer that has that id, since they may
        belong to unrelated programs.
        """

    async def list_transactions(self) -> list[InDoubt]:
        """Return all undecided prepared messages, oldest first."""


class DelayedMessages(Protocol):
    """Management of messages that are not due yet (RECALL)."""

    async def cancel_delayed(self, destination: str, message_id: str) -> bool:
        """Cancel a delayed message; return False if it is too late.

        Raises `Code.DESTINATION_NOT_FOUND` for a missing queue, `Code.BAD_PARAMETER` for an invalid id.
        """

    async def reschedule_delayed(self, destination: str, message_id: str, due_ms: int) -> bool:
        """Change a delayed message's due time (ms since the epoch). Returns and raises as `cancel_delayed`."""

    async def list_delayed(self, destination: str, maximum: int) -> list[DelayedInfo]:
        """Return up to `maximum` messages of a queue that are not due yet. Raises `Code.DESTINATION_NOT_FOUND`."""

    async def find_delayed(self, destination: str, message_id: str) -> DelayedInfo | None:
        """Return a message that is not due yet by its id, or None. Optional even with RECALL. Raises as
        `cancel_delayed`."""


class Peeking(Protocol):
    """Previewing a group's next messages (PEEK)."""

    async def peek(self, queue: str, group: str, max_messages: int, max_bytes: int) -> list[Delivery]:
        """Return the messages the group would fetch next, without leasing them (lease_id 0).

        Raises `Code.DESTINATION_NOT_FOUND`.
        """


class Copies(Protocol):
    """Resumable copies between queues (COPY)."""

    async def begin_copy(
        self, name: str, source: str, target: str, bounds: Sequence[tuple[int, int]], keep: bool
    ) -> CopyInfo:
        """Start or resume a named copy of one offset range per partition. With `keep`, it stays listed when complete.

        Raises `Code.DESTINATION_NOT_FOUND`, and `Code.BAD_PARAMETER` if a different copy has that name.
        """

    async def advance_copy(self, name: str, max_messages: int) -> CopyInfo:
        """Copy about `max_messages` more messages and wait until they are durable.

        Raises `Code.DESTINATION_NOT_FOUND` or `Code.BAD_PARAMETER`.
        """

    async def list_copies(self) -> list[CopyInfo]:
        """Return the copies in progress and the completed ones that were kept."""

    async def end_copy(self, name: str) -> None:
        """Abort a copy, or forget a completed one. Raises `Code.DESTINATION_NOT_FOUND`."""


class Tables(Protocol):
    """Snapshots for reading a queue as a table (TABLE)."""

    async def open_view(self, destination: str) -> TableView:
        """Open a snapshot of a queue. Raises `Code.DESTINATION_NOT_FOUND`."""

    async def renew_view(self, view_id: int) -> None:
        """Keep a view open. Raises `Code.BAD_PARAMETER` if it was unused for a minute."""

    async def close_view(self, view_id: int) -> None:
        """Close a view. Idempotent."""


class Replays(Peeking, Copies, Tables, Protocol):
    """PEEK, COPY and TABLE together."""


class Routes(Protocol):
    """Routes between queues (ROUTING)."""

    async def create_route(self, route: Route, start: str) -> None:
        """Create a route that reads from `start`, as a group does. Missing queues are created on first use.

        Raises `Code.DESTINATION_ALREADY_EXISTS` if the route exists, and `Code.BAD_PARAMETER` for an invalid operator
        or a cycle. Raises `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND` or `Code.MAXIMUM_OF_QUEUES_REACHED`
        for its queues.
        """

    async def delete_route(self, name: str) -> None:
        """Remove a route with its group. Raises `Code.DESTINATION_NOT_FOUND` when missing."""

    async def pause_route(self, name: str, paused: bool) -> RouteInfo:
        """Pause a route, or resume it where it stopped. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""

    def seen_by_route(self, name: str, digests: list[bytes]) -> list[int | None] | Awaitable[list[int | None]]:
        """Look up digests in a route's deduplication state; return each one's store time (ms) or None.

        Used by clients that run a route with functions. Raises `Code.DESTINATION_NOT_FOUND` if the route is missing.
        """

    async def list_routes(self, namespace: str) -> list[RouteInfo]:
        """Describe the routes of a namespace, sorted by name."""

    async def describe_route(self, name: str) -> RouteInfo:
        """Return a route's state. Raises `Code.DESTINATION_NOT_FOUND` if it is missing."""

    async def explain_route(self, queue: str, message: bytes) -> list[Explanation]:
        """Dry-run a message (an encoded batch of one) through a queue's routes. Raises `Code.DESTINATION_NOT_FOUND`."""


class Schedules(Protocol):
    """Recurring messages (SCHEDULE)."""

    async def create_schedule(self, spec: ScheduleSpec, replace: bool) -> ScheduleInfo:
        """Create a schedule, and its queue on first use. With `replace`, update an existing schedule if it differs.

        Raises `Code.BAD_PARAMETER` for an invalid definition, or for a name in use without `replace`. Raises
        `Code.MESSAGE_BODY_TOO_LARGE` for the message, and `Code.DESTINATION_NOT_FOUND`, `Code.NAMESPACE_NOT_FOUND` or
        `Code.MAXIMUM_OF_QUEUES_REACHED` for the queue.
        """

    async def list_schedules(self) -> list[ScheduleInfo]:
        """Describe all schedules, including finished ones, sorted by name."""

    async def read_schedule(self, name: str) -> ScheduleSpec:
        """Return a schedule's definition, with its message. Raises `Code.DESTINATION_NOT_FOUND`."""

    async def pause_schedule(self, name: str, paused: bool) -> ScheduleInfo:
        """Pause a schedule, or resume it with the next occurrence from now. Raises `Code.DESTINATION_NOT_FOUND`."""

    async def delete_schedule(self, name: str) -> None:
        """Delete a schedule, but not the messages it has sent. Raises `Code.DESTINATION_NOT_FOUND`."""


class Backups(Protocol):
    """Online backups (BACKUP)."""

    async def begin_backup(self) -> BackupPlan:
        """Pin a snapshot of the store. The store keeps running, but reclaims no space until the backup ends."""

    async def read_backup(self, backup_id: int, base_position: int, at: int, size: int) -> bytes:
        """Read up to 4 MiB, from byte `at`, of the segment at `base_position` or of the state (`backup.STATE`).

        A read at the position -3 returns nothing, and tells the store that the backup is complete.

        Raises `Code.BAD_PARAMETER` if the range is out of bounds or the backup has not been read for a minute.
        """

    async def end_backup(self, backup_id: int) -> None:
        """Release the snapshot. Idempotent."""


class Driver(
    CoreDriver,
    Administration,
    Browsing,
    Seeking,
    Pausing,
    RateLimits,
    Transactions,
    NamedProducers,
    PreparedMessages,
    DelayedMessages,
    Replays,
    Routes,
    Schedules,
    Backups,
    Protocol,
):
    """The full driver interface. Request/reply is separate: see `openmessaging.model.driver.rpc.Mailboxes`."""


class QueueUpkeep(Protocol):
    """Two optional methods of a driver with ADMIN. Each is used if the driver has it, so neither has a default."""

    async def outline_queue(self, name: str) -> QueueInfo:
        """Describe a queue more cheaply than `describe_queue`, for frequent calls.

        `partitions`, `offsets` and `config` must be exact. Counts may be estimates, and a queue that keeps its messages
        may leave out `groups`. Raises `Code.DESTINATION_NOT_FOUND`.
        """

    async def trim_before(self, queue: str, offset: int) -> None:
        """Delete the messages before an offset, in a queue with one partition.

        Emulations use this to shorten the queues that hold their state. Without it, they set `retention_bytes`.
        """


class FactoryDefaults:
    """The optional members of a driver factory, with their defaults."""

    def parse_url(self, url: str) -> AccessPoint | None:  # noqa: ARG002 - the default
        """Parse a URL whose scheme is `NAME`, `NAME+…` or `oms:NAME`, or return None for the standard's rules.

        Fill in default ports. A password goes into `account_key`, and `url` must parse to the same without it. This
        does not connect. Raises `Code.ACCESS_POINT_URL_ILLEGAL` with advice, and without the password.
        """
        return None

    def open_blocking(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Any:  # noqa: ARG002 - the default
        """Open a `BlockingDriver`, or return None: the blocking API then bridges to `open`. Raises as `open`."""
        return None


class DriverFactory(Protocol):
    """Opens drivers. Entry points in the group `openmessaging.drivers` refer to one. See also `FactoryDefaults`."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Open the system. Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` (with the cause) when it cannot."""


EMULATIONS = frozenset(
    (
        Capability.FILTER,
        Capability.EXPIRY,
        Capability.DELAY,
        Capability.DEAD_LETTER,
        Capability.KEY_ORDER,
        Capability.PRIORITY,
        Capability.TABLE,
        Capability.TRANSACTIONS,
        Capability.UNIQUE,
        Capability.SCHEDULE,
        Capability.ROUTING,
    )
)
"""Capabilities that the client can emulate; see `docs/how-to/emulate.md` for how, and the trade-offs."""


def missing_capability(
    capability: Capability, field: str, enabled_by: Mapping[Capability, str] | None = None
) -> OMSUnsupportException:
    """Build the error for a field or call whose capability is neither supported nor emulated."""
    return unsupported(field, next_step=next_step_for(capability, enabled_by))


def next_step_for(capability: Capability, enabled_by: Mapping[Capability, str] | None = None) -> str:
    """Return the next step to suggest when a capability is missing; `enabled_by` is the driver's."""
    if enabled_by and capability in enabled_by:
        return f"Add {enabled_by[capability]} to the URL"

    other = f"use a system that has {capability.value!r}, such as the embedded store (a directory) or `oms serve`"
    if capability in (Capability.PAUSE, Capability.RATE_LIMIT):  # A server of 0.1.0 or 0.2.0 lacks them too.
        return f"Use a system that has {capability.value!r}: an up-to-date `oms serve`, the embedded store, or Redis"
    if capability in EMULATIONS:
        name = capability.value
        return f"Add emulate={name} to the URL or emulate=[{name!r}] to App or connect, or {other}"
    return other.capitalize()


def capabilities_of(names: Iterable[str], argument: str) -> frozenset[Capability]:
    """Parse capability names. Raises `Code.BAD_PARAMETER` for an unknown one."""
    if isinstance(names, str):
        names = (names,)

    found = set()
    for name in names:
        try:
            found.add(Capability(name))
        except ValueError:
            known = ", ".join(["all", *sorted(EMULATIONS)] if argument == "emulate" else sorted(Capability))
            raise bad_argument(
                f"{argument}: unknown capability {name!r}", next_step=f"Use one of {known}", field=argument
            ) from None
    return frozenset(found)
