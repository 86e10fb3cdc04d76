"""The traits of a messaging system: how it behaves and where its limits are, as its driver declares them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec


class Traits(msgspec.Struct, frozen=True, kw_only=True):
    """What shared code has to know about a messaging system, beyond its capabilities.

    The defaults describe a system with partitions and without limits, so a driver only names what differs.
    """

    # Queues and groups

    has_partitions: bool = True
    """Whether a queue can have more than one partition."""
    has_groups: bool = True
    """Whether a queue can have several consumer groups, each of which receives every message. Otherwise the runtime
    refuses a second group on the same connection. Only the driver can know those of other connections."""
    has_replay: bool = True
    """Whether a new group can choose where it starts. Otherwise the first group gets whatever is waiting, and a
    further group only gets what is sent after it was created."""
    keeps_order: bool = True
    """Whether a single consumer receives a partition's messages in the order in which they were sent."""
    key_order_suffix: str | None = None
    """The ending of the names of queues that keep the order of each key, even without KEY_ORDER."""
    redelivers_in_order: bool = True
    """Whether that order also holds for the messages that an earlier consumer has left unacknowledged."""
    group_offsets: Literal["none", "joint", "independent", "assigned"] = "joint"
    """How a group keeps its place in the partitions.

    - `none`: not by the offsets that `read` takes, even if the driver has BROWSE and SEEK.
    - `joint`: by offsets, but a seek in one partition may disturb the others.
    - `independent`: by an offset for each partition, which a seek can move alone.
    - `assigned`: by an offset for each partition, which belongs to one connection at a time.
    """
    counts_retries_in_flight: bool = False
    """Whether `describe_group` counts a message that waits for a retry as in flight, and not as retrying."""
    has_current_counts: bool = True
    """Whether the counts of `describe_queue` and `describe_group` include what was just sent. Otherwise only a receive
    that brings nothing shows that a queue is empty."""

    # Limits

    max_delay: float | None = None
    """The longest delay of a message in seconds, or None if there is no limit."""
    max_lease: float | None = None
    """The longest time in seconds for which one delivery can stay invisible, or None if there is no limit. It also
    limits the pause before a retry."""

    # Reading by offset

    offsets: Literal["consecutive", "shared", "sparse"] = "consecutive"
    """How the messages of a partition are numbered.

    - `consecutive`: the difference of two offsets is a number of messages.
    - `shared`: consecutively across the whole queue, so a group has one offset for all partitions.
    - `sparse`: with gaps, which do not mean that messages were deleted.
    """
    max_first_offset: int | None = 1
    """The highest offset at which a new partition can begin, or None if it can begin anywhere. A partition that begins
    later has lost messages."""
    store_times: Literal["approximate", "indexed", "ascending"] = "approximate"
    """How far a query can trust `find_time` to skip messages.

    - `approximate`: not at all.
    - `indexed`: all messages before the offset that it finds are older, but an older one may also follow.
    - `ascending`: store times never decrease within a partition.
    """
    counts_uncommitted: bool = False
    """Whether end offsets include the messages of open transactions. `find_time` must then stop before those."""
    browses_kept_queues: bool = False
    """Whether queues with `retention="keep"` can be read by offset even when the driver does not declare BROWSE."""

    # Retention and settings

    retention: Literal["settings", "groups", "limited", "unknown"] = "settings"
    """What decides how long a message is kept.

    - `settings`: the settings of its queue.
    - `groups`: those too, but it is always kept until every group has acknowledged it.
    - `limited`: the system deletes every message after some time, so it cannot hold state.
    - `unknown`: the driver does not say how long messages are kept. Tasks can store their results there, but the
      emulations that need lasting state are refused.
    """
    settings_key: str | None = None
    """The queue setting that holds the system's own settings, as in `redis={…}`. By default it is the URL's scheme."""
    inherited_settings: tuple[str, ...] = ()
    """The settings, beside retention and deduplication, that the side queue of a priority copies from its queue."""
    checkpoint_settings: Mapping[str, Any] | None = None
    """The settings of a queue of which only the last message matters. By default `retention_bytes` keeps it small."""
    log_settings: Mapping[str, Any] | None = None
    """The settings of a queue that has no group and keeps the last message of each key for ever. By default it is
    compacted if the system can do that."""

    # Working with emulations

    deduplicates: bool = False
    """Whether a send honours the `unique.key` of a batch within the `deduplication_window`, even without UNIQUE."""
    delays_are_optional: bool = False
    """Whether other clients of the same system may lack DELAY, and emulate it, although this one has it."""

    def lease_within(self, seconds: float) -> float:
        """Return the longest lease that the system allows, up to this many seconds."""
        return seconds if self.max_lease is None else min(seconds, self.max_lease)
