"""Every limit of the product: what it is, its figure from the code, what changes it, and the error beyond it."""

from __future__ import annotations

from typing import NamedTuple

from openmessaging.broker.atomic.idempotent import MAX_PRODUCERS
from openmessaging.broker.draft import Limits
from openmessaging.broker.replay.copies import MAX_KEPT
from openmessaging.broker.routes.decisions import MAX_ROUTES
from openmessaging.endpoint.native.settings import Limits as ServerLimits
from openmessaging.filters.tokens import MAX_CHARACTERS
from openmessaging.model import batch, destination, headers, key_value, limits
from openmessaging.model.driver import schedule
from openmessaging.model.errors import Code
from openmessaging.routing.validation import MAX_OPERATORS, MAX_TARGETS
from openmessaging.server.http.api import messages, sends
from openmessaging.server.http.settings import HttpLimits
from openmessaging.tasks.context import MAX_CHECKPOINT_BYTES, MAX_PROGRESS_BYTES
from openmessaging.tasks.options import MAX_JOB_ID
from openmessaging.tasks.worker.policy import UNKNOWN_SECONDS

_BROKER, _SERVER, _HTTP = Limits(), ServerLimits(), HttpLimits()


class Limit(NamedTuple):
    """One limit."""

    what: str
    value: int
    setting: str = ""
    """What changes it; empty: nothing does."""
    beyond: Code | str = ""
    """The code of the error, or what happens instead."""
    bytes: bool = False


LIMITS = {
    "A message": [
        Limit("body", limits.MAX_BODY_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("properties together", key_value.MAX_PROPERTIES_BYTES, "", Code.MESSAGE_ATTRIBUTES_TOO_LARGE, True),
        Limit("name of a property", key_value.MAX_NAME_BYTES, "", Code.MESSAGE_ATTRIBUTES_TOO_LARGE, True),
        Limit(
            "a header field that is a string, such as the message key",
            headers.MAX_STRING_BYTES,
            "",
            Code.MESSAGE_HEADER_TOO_LARGE,
            True,
        ),
        Limit("name of a queue, group or namespace", destination.MAX_NAME_BYTES, "", Code.BAD_PARAMETER, True),
        Limit("body of a schedule's message", schedule.MAX_BODY_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
    ],
    "A list of messages sent in one call": [
        Limit("to an embedded store", limits.MAX_ENTRY_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("to `oms serve`", _SERVER.max_frame_bytes, "`limits.max_frame_bytes`", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("as JSON over HTTP", sends.MAX_SEND_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("number of messages", batch.MAX_MESSAGES, "", Code.BAD_PARAMETER),
        Limit("number of messages as JSON over HTTP", messages.MAX_MESSAGES, "", Code.BAD_PARAMETER),
        Limit(
            "named producers of a store; a mirror takes one per partition",
            MAX_PRODUCERS,
            "",
            "a long idle producer is forgotten, and then gets `PRODUCER_ID_ALREADY_EXISTS`; mirrors go last",
        ),
        Limit(
            "messages that wait in a producer",
            32 << 20,
            "`create_producer(buffer_bytes=…)`",
            "`send` waits, and the other ways to send get `STORAGE_SERVICE_BUSY`",
            True,
        ),
    ],
    "A response": [
        Limit(
            "a receive or a read; one message may be larger",
            limits.READ_BYTES,
            "",
            "the next call returns the rest",
            True,
        ),
        Limit("a page of messages over HTTP", messages.PAGE_BYTES, "", "the rest is on the next page", True),
    ],
    "A job of a task": [
        Limit("arguments and compressed later steps", limits.MAX_BODY_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("result", limits.MAX_BODY_BYTES, "", "the job fails", True),
        Limit("progress", MAX_PROGRESS_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("checkpoint", MAX_CHECKPOINT_BYTES, "", Code.MESSAGE_BODY_TOO_LARGE, True),
        Limit("characters of a `job_id`", MAX_JOB_ID, "", Code.BAD_PARAMETER),
        Limit(
            "seconds of waiting for a worker that knows the task",
            int(UNKNOWN_SECONDS),
            "",
            "the job becomes a dead letter",
        ),
    ],
    "A store": [
        Limit("queues", _BROKER.max_queues, "", Code.MAXIMUM_OF_QUEUES_REACHED),
        Limit("namespaces", _BROKER.max_namespaces, "", Code.MAXIMUM_OF_NAMESPACES_REACHED),
        Limit("partitions of a queue", _BROKER.max_partitions, "", Code.BAD_PARAMETER),
        Limit(
            "prepared messages, neither committed nor rolled back", _BROKER.max_prepared, "", Code.STORAGE_SERVICE_BUSY
        ),
        Limit("schedules", _BROKER.max_schedules, "", Code.BAD_PARAMETER),
        Limit("routes", MAX_ROUTES, "", Code.BAD_PARAMETER),
        Limit("targets of a route", MAX_TARGETS, "", Code.BAD_PARAMETER),
        Limit("operators of a route", MAX_OPERATORS, "", Code.BAD_PARAMETER),
        Limit("characters of a filter", MAX_CHARACTERS, "", Code.BAD_PARAMETER),
        Limit("copies of queues, running or finished with a name", MAX_KEPT, "", Code.BAD_PARAMETER),
    ],
    "A server": [
        Limit(
            "connections of all clients",
            _SERVER.max_connections,
            "`limits.max_connections`",
            Code.SERVICE_NOT_AVAILABLE,
        ),
        Limit(
            "sends of one connection that were not answered yet",
            _SERVER.window_bytes,
            "`limits.window_bytes`",
            "the connection waits",
            True,
        ),
        Limit(
            "answers that one connection has not read",
            _SERVER.unread_bytes,
            "`limits.unread_bytes`",
            "it gets no more messages until it reads",
            True,
        ),
        Limit(
            "HTTP connections of all clients",
            _HTTP.max_connections,
            "`http.max_connections`",
            "`SERVICE_NOT_AVAILABLE`",
        ),
        Limit(
            "body of an HTTP request", _HTTP.max_body_bytes, "`http.max_body_bytes`", Code.MESSAGE_BODY_TOO_LARGE, True
        ),
        Limit(
            "HTTP request bodies being received, together",
            _HTTP.max_bodies_bytes,
            "`http.max_bodies_bytes`",
            Code.STORAGE_SERVICE_BUSY,
            True,
        ),
    ],
}
