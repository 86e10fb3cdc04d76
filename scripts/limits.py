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
from openmessaging.routing.validation import MAX_OPERATORS, MAX_TARGETS
from openmessaging.server.http.api import messages, sends
from openmessaging.server.http.settings import HttpLimits
from openmessaging.tasks.context import MAX_PROGRESS_BYTES
from openmessaging.tasks.options import MAX_JOB_ID
from openmessaging.tasks.worker.policy import UNKNOWN_SECONDS

_BROKER, _SERVER, _HTTP = Limits(), ServerLimits(), HttpLimits()


class Limit(NamedTuple):
    """One limit."""

    what: str
    value: int
    setting: str = ""
    """What changes it; empty: nothing does."""
    beyond: str = ""
    """The code of the error, or what happens instead."""
    bytes: bool = False


LIMITS = {
    "A message": [
        Limit("body", limits.MAX_BODY_BYTES, "", "1413", True),
        Limit("properties together", key_value.MAX_PROPERTIES_BYTES, "", "1411", True),
        Limit("name of a property", key_value.MAX_NAME_BYTES, "", "1411", True),
        Limit("a header field that is text, such as the message key", headers.MAX_STRING_BYTES, "", "1412", True),
        Limit("name of a queue, group or namespace", destination.MAX_NAME_BYTES, "", "1418", True),
        Limit("body of a schedule's message", schedule.MAX_BODY_BYTES, "", "1413", True),
    ],
    "A list of messages sent in one call": [
        Limit("to an embedded store", limits.MAX_ENTRY_BYTES, "", "1413", True),
        Limit("to `oms serve`", _SERVER.max_frame_bytes, "`limits.max_frame_bytes`", "1413", True),
        Limit("as JSON over HTTP", sends.MAX_SEND_BYTES, "", "1413", True),
        Limit("number of messages", batch.MAX_MESSAGES, "", "1418"),
        Limit("number of messages as JSON over HTTP", messages.MAX_MESSAGES, "", "1418"),
        Limit(
            "named producers of a store; a mirror takes one per partition",
            MAX_PRODUCERS,
            "",
            "one that has long sent nothing is forgotten (1409), a mirror's last",
        ),
        Limit(
            "messages that wait in a producer",
            32 << 20,
            "`create_producer(buffer_bytes=…)`",
            "`send` waits, others get 1502",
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
        Limit("arguments, with the steps that follow", limits.MAX_BODY_BYTES, "", "1413", True),
        Limit("result", limits.MAX_BODY_BYTES, "", "the job fails", True),
        Limit("progress", MAX_PROGRESS_BYTES, "", "1413", True),
        Limit("characters of a `job_id`", MAX_JOB_ID, "", "1418"),
        Limit("seconds of waiting for a worker that knows the task", int(UNKNOWN_SECONDS), "", "it is a dead letter"),
    ],
    "A store": [
        Limit("queues", _BROKER.max_queues, "", "1416"),
        Limit("namespaces", _BROKER.max_namespaces, "", "1417"),
        Limit("partitions of a queue", _BROKER.max_partitions, "", "1418"),
        Limit("prepared messages, neither committed nor rolled back", _BROKER.max_prepared, "", "1502"),
        Limit("schedules", _BROKER.max_schedules, "", "1418"),
        Limit("routes", MAX_ROUTES, "", "1418"),
        Limit("targets of a route", MAX_TARGETS, "", "1418"),
        Limit("operators of a route", MAX_OPERATORS, "", "1418"),
        Limit("characters of a filter", MAX_CHARACTERS, "", "1418"),
        Limit("copies of queues, running or finished with a name", MAX_KEPT, "", "1418"),
    ],
    "A server": [
        Limit("connections of all clients", _SERVER.max_connections, "`limits.max_connections`", "1503"),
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
            "the connection is closed",
        ),
        Limit("body of an HTTP request", _HTTP.max_body_bytes, "`http.max_body_bytes`", "1413", True),
        Limit(
            "HTTP request bodies being received, together",
            _HTTP.max_bodies_bytes,
            "`http.max_bodies_bytes`",
            "1502",
            True,
        ),
    ],
}
