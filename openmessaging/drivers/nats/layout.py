"""The mapping of a queue to a JetStream stream and its subjects.

    stream orders: orders.0, orders.1 …        the partitions of a queue that this driver laid out
                   orders.0.KEY                the same in a compacted queue, which keeps one message per subject
                   orders.delayed.>            messages that are not due yet, one subject each

Any other stream is a queue of one partition, and so is each of its subjects.
"""

from __future__ import annotations

import hashlib
import re
from typing import Any

import msgspec

from openmessaging.drivers.naming import Naming
from openmessaging.drivers.nats.codec import SUBJECT, Position
from openmessaging.drivers.nats.subjects import covers, is_literal
from openmessaging.model.errors import bad_argument
from openmessaging.model.message import Record

PARTITIONS, MARK, RETENTION = "oms-partitions", "oms-mark", "oms-retention"
COMPACT, DEDUPLICATES, TOMBSTONE_AGE = "oms-compact", "oms-deduplicates", "oms-tombstone-age"
LIMITED = "oms-backlog"
"""Metadata keys of the streams that this driver creates."""
MAX_PARTITIONS = 256
MAX_NAME_BYTES = 255
"""The server's limit for the name of a stream or consumer."""
NAMES = Naming(forbidden=r"[\s.*>/\\]")
_PLAIN_KEY = re.compile(r"[A-Za-z0-9_-]{1,64}")


class Stream(msgspec.Struct, frozen=True):
    """A queue's stream."""

    native: str
    queue: str
    """Full name."""
    subjects: list[str]
    subject: str | None = None
    """The subject, perhaps with wildcards, if the queue is only that part of the stream."""
    partitions: int = 1
    ours: bool = False
    """Whether it has this driver's layout, with a subject per partition."""
    unseen: str | None = None
    """The permission error, if the user may not look the stream up. The other fields are then guesses."""
    retention: str = "limits"
    trimmed: bool = False
    """Whether consumers delete what all groups have acknowledged."""
    is_limited: bool = False
    """Whether it has `max_backlog` or `max_backlog_bytes`."""
    compact: bool = False
    tombstone_ttl: int = 0
    """Seconds after which the server deletes a tombstone; 0: never."""
    deduplicates: bool = True
    """Whether senders may choose keys to deduplicate by."""
    confirms: bool = True
    direct: bool = False
    """Whether it serves direct gets."""
    atomic: bool = False
    """Whether it accepts atomic batches."""
    max_message_bytes: int = -1
    """The stream's maximum message size, headers included; -1: unlimited."""
    ttl: bool = False
    """Whether its messages may expire."""
    schedules: bool = False
    """Whether it supports delayed messages."""
    replicas: int = 1
    on_disk: bool = True
    only_subject: str | None = None
    """The one subject of a queue that is not laid out in partitions; None if it has several, or wildcards."""

    @classmethod
    def of(cls, queue: str, config: dict[str, Any], subject: str | None = None) -> Stream:
        """Describe a stream by its configuration."""
        metadata, subjects = config.get("metadata") or {}, config.get("subjects") or []
        ours, compact = metadata.get(PARTITIONS, "").isdecimal(), COMPACT in metadata
        ttl, chosen = bool(config.get("allow_msg_ttl")), [subject] if subject else subjects
        return cls(
            native=config["name"],
            queue=queue,
            subjects=subjects,
            subject=subject,
            partitions=int(metadata[PARTITIONS]) if ours else 1,
            ours=ours,
            retention=config.get("retention", "limits"),
            trimmed=metadata.get(RETENTION) == "consumed" and config.get("retention") == "limits" and not compact,
            is_limited=LIMITED in metadata,
            compact=compact,
            tombstone_ttl=max(round(float(metadata.get(TOMBSTONE_AGE, 86_400))), 1) if compact and ttl else 0,
            deduplicates=DEDUPLICATES in metadata or not ours,
            confirms=not config.get("no_ack"),
            direct=bool(config.get("allow_direct")),
            max_message_bytes=config.get("max_msg_size", -1),
            atomic=bool(config.get("allow_atomic")),
            ttl=ttl,
            schedules=ours and bool(config.get("allow_msg_schedules")),
            replicas=int(config.get("num_replicas", 1)),
            on_disk=config.get("storage", "file") == "file" and config.get("persist_mode") != "async",
            only_subject=chosen[0] if not ours and len(chosen) == 1 and is_literal(chosen[0]) else None,
        )

    def fixed_subject(self, partition: int) -> str | None:
        """The subject of all messages of a partition; None if it depends on the message.

        Raises `Code.BAD_PARAMETER` for a stream that cannot be sent to.
        """
        if not self.confirms or not self.subjects:
            why = "does not confirm messages (no_ack)" if self.subjects else "has no subjects: it copies other streams"
            raise bad_argument(f"the stream {self.native} {why}", next_step="Send to another queue")
        if not self.ours:
            return self.only_subject
        return None if self.compact else f"{self.native}.{partition}"

    def subject_for(self, partition: int, record: Record) -> str:
        """The subject for a message when `fixed_subject` is None: by its key, or its property `nats_subject`.

        Raises `Code.BAD_PARAMETER` if the message gives none.
        """
        if self.compact:
            if (key := record.message_key) is None:
                reason = f"{self.queue} is compacted, and the message has no key"
                raise bad_argument(reason, next_step="Give each message a key", field="messageKey")
            token = key if _PLAIN_KEY.fullmatch(key) else "=" + hashlib.sha256(key.encode()).hexdigest()
            return f"{self.native}.{partition}.{token}"
        chosen = (record.properties or {}).get(SUBJECT)
        taken = [self.subject] if self.subject else self.subjects
        is_subject = isinstance(chosen, str) and is_literal(chosen)
        if is_subject and all(any(covers(each, str(chosen)) for each in one) for one in (taken, self.subjects)):
            return str(chosen)
        reason = f"{self.queue} takes {', '.join(taken)}: it is unclear which subject to send the message to"
        step = f"Send to the subject as if it were a queue, or name one of these in the property {SUBJECT}"
        raise bad_argument(reason, next_step=step, field="destination")

    def filter(self, partition: int | None) -> str:
        """The subjects of a partition, or of all."""
        if not self.ours:
            return self.subject or ">"
        return f"{self.native}.{'*' if partition is None else partition}{'.*' if self.compact else ''}"

    @property
    def delayed(self) -> str:
        """The subjects of delayed messages."""
        return f"{self.native}.delayed.>"

    def position(self, subject: str, sequence: int, stored_ms: int) -> Position:
        """Build the `Position` of a stored message, with the partition taken from its subject."""
        if not self.ours:
            return Position(self.native, sequence, stored_ms, 0, subject, self.subjects == [subject])
        number = subject.split(".", 2)[1] if self.compact else subject.rpartition(".")[2]
        return Position(self.native, sequence, stored_ms, int(number) if number.isdecimal() else 0)


def check_length(native: str, kind: str) -> None:
    """Raise `Code.BAD_PARAMETER` if the name of a `queue` or `group` is too long for NATS."""
    if (size := len(native.encode())) > MAX_NAME_BYTES:
        reason = f"the {kind} {native[:60]}… has a name of {size} bytes in NATS, which allows {MAX_NAME_BYTES}"
        raise bad_argument(reason, next_step="Use a shorter name: a dot or blank takes four bytes", field=kind)
