"""The numbers of the stored formats that have no header of their own, and the refusal of later ones.

Format 1 states no number, so that every release reads it. A later format states its own: a message in the property
`oms.format`, and a document in its member `format`. `spec/stored-formats.md` lists all formats.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, error
from openmessaging.model.message import Record

PROPERTY = "oms.format"
FIRST = 1


class _Numbered(msgspec.Struct):
    format: int = FIRST


class StoredFormat(NamedTuple):
    """A kind of stored data. Its checks raise `ErrorKind.UNSUPPORTED` for a format that this release does not know.

    `where` names the queue, file or table in the error.
    """

    name: str
    newest: int = FIRST
    """The highest number that this release reads."""
    code: Code = Code.STORAGE_SERVICE_ERROR
    """The code of the error.

    The default avoids OMSUnsupportException, because callers treat that as a missing feature and carry on without it.
    """

    def check(self, number: int, where: str) -> None:
        """Raise an error if a format number is higher than this release can read."""
        if number <= self.newest:
            return

        reason = f"{where} has {self.name} in format {number}, and this release reads only up to format {self.newest}"
        step = "A newer release has written it. Upgrade openmessaging"
        raise error(self.code, reason, next_step=step, kind=ErrorKind.UNSUPPORTED)

    def check_message(self, record: Record, where: str) -> None:
        """Refuse a message of a later format, whatever its body is."""
        self.check(format_of_message(record), where)

    def check_json(self, document: bytes | str, where: str) -> None:
        """Refuse JSON of a later format. Anything else passes, so that the caller's decoder reports damage."""
        self.check(_format_of_document(document, msgspec.json.decode), where)

    def check_msgpack(self, document: bytes, where: str) -> None:
        """Refuse MessagePack of a later format. Anything else passes, as in `check_json`."""
        self.check(_format_of_document(document, msgspec.msgpack.decode), where)


def is_later_format(failure: OMSRuntimeException) -> bool:
    """Return whether an error is the refusal of a `StoredFormat` with the default code."""
    return failure.code == Code.STORAGE_SERVICE_ERROR and failure.kind is ErrorKind.UNSUPPORTED


def format_of_message(record: Record) -> int:
    """Return the number of a message's format."""
    number = (record.properties or {}).get(PROPERTY)
    return number if isinstance(number, int) else FIRST


def _format_of_document(document: bytes | str, decode: Callable[..., _Numbered]) -> int:
    try:
        return decode(document, type=_Numbered).format
    except ValueError, RecursionError:  # Format 1 may be a list, plain text, or a map with the user's names as keys.
        return FIRST


STORE_FILE = StoredFormat("a node's records", code=Code.UNSUPPORTED_VERSION)
SCHEMA_CHANGES = StoredFormat("changes of schemas")
CALLBACKS = StoredFormat("callbacks")

JOB_STATES = StoredFormat("states of jobs")
TASK_QUEUES = StoredFormat("queues of tasks")
SCHEDULE_OWNERS = StoredFormat("owners of schedules")
# With this code, the relay leaves the refused row in the outbox and goes on sending the others.
OUTBOX = StoredFormat("outbox entries", code=Code.UNSUPPORTED_VERSION)

SHARED_STATE = StoredFormat("shared state")
BROKER_SETTINGS = StoredFormat("settings of queues and groups")

PIPELINE_STATE = StoredFormat("pipeline state")
MANIFEST = StoredFormat("manifests")
SINK_PROGRESS = StoredFormat("a sink's progress")
MIRROR_POSITIONS = StoredFormat("a mirror's positions")
SPARK_STAGING = StoredFormat("rows staged by Spark")
QUERY_CHECKPOINT = StoredFormat("query checkpoints")
