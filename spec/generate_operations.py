"""Write `vectors/operations.json`, a call and its answer for every operation: `python spec/generate_operations.py`.

Like `generate.py`, it shares no code with the package.
"""

from __future__ import annotations

import json
import struct
from typing import Any, NamedTuple

from generate import BORN, FOLDER, batch, message_id, pack, tagged

CALL, RESULT, ERROR = 9, 10, 11


class Error(NamedTuple):
    """The body of an ERROR, in place of a result."""

    fields: list[Any]


ORDERS, COPIES, MAILBOX = "default://orders", "default://copies", "5" * 32
RECORD = [b"hello", None, None, None]
PAYLOAD = pack([RECORD])
BATCH = batch([RECORD])
MESSAGE_ID = message_id(BORN, 7, 0)
BACKOFF = {"initial": 0.5, "factor": 2.0, "maximum": 60.0, "jitter": 0.1, "max_delivery": 5}
CONFIG = {"start": "earliest", "order": "key", "invisible_time": 20.0, "backoff": BACKOFF}
CONFIG |= {"broadcast": False, "filter": None}
NAMESPACE = {"name": "sales", "config": {"max_backlog": 1000}, "backlog": {"messages": 0, "bytes": 0, "refused": 0}}
QUEUE = {"name": ORDERS, "partitions": 2, "messages": 1, "offsets": [[0, 1], [0, 0]], "groups": ["kitchen"]}
QUEUE |= {"config": {"retention": "keep"}, "lanes": [], "delayed": 0, "expired": 0}
GROUP = {"name": "kitchen", "queue": ORDERS, "lag": 1, "in_flight": 0, "retrying": 0, "floors": [0, 0]}
GROUP |= {"dead_letter_queue": f"{ORDERS}.kitchen.dead-letter", "oldest_ms": BORN, "config": CONFIG, "expired": 0}
JOB = {"state": "done", "attempt": 1, "progress": "null", "result": '{"total":7}', "error": None, "exception": None}
NEW_TASK_JOB = {"task": "shop.welcome", "namespace": "default", "call": b"{}", "token": "7" * 24, "job_id": "welcome-7"}
WORKERS = ["default://tasks", "default"]
RECORDS = "default://tasks.default.job-states.external"
NOTES = "default://tasks.default.job-notes.external"
DIGEST = "d" * 32
CLAIM = {"job_id": "job-1", "task": "add", "lease_id": 1, "partition": 0, "offset": 0, "attempt": 1, "keep": 3600.0}
VALUE = {"encoding": "tagged", "data": b"7"}
DONE = {"id": "job-1", "state": "done"}
JOB_ROW = DONE | {"task": "add", "since_ms": BORN, "attempt": 1, "worker": "host:7", "cursor": "0" * 28}
DELIVERY = {"destination": ORDERS, "partition": 0, "base_offset": 0, "store_ms": BORN, "data": BATCH, "first": 0}
DELIVERY |= {"last": 1, "lease_id": 0, "attempt": 1, "deadline_ms": 0}
PAGE = {"deliveries": [DELIVERY], "history": f"5e-1-1-{BORN}", "first": 0, "partitions": 2}
PARTS = {"head": BATCH[: -len(PAYLOAD)], "payload": PAYLOAD, "count": 1}
OUTGOING = {"destination": ORDERS, "partition": 0, "batch": PARTS, "priority": None, "timing": None, "unique": None}
CHECK = {"first": 6.0, "interval": 30.0, "limit": 15, "expire": 86400.0}
IN_DOUBT = {"transaction_id": "t-1", "destination": ORDERS, "partition": 0, "producer": "shop", "prepared_ms": BORN}
IN_DOUBT |= {"checks": 1, "next_check_ms": BORN + 36_000, "data": BATCH}
PLACEMENT = {"partition": 0, "base_offset": 0, "store_ms": BORN, "durability": "fsync", "original": None}
DELAYED = {"message_id": MESSAGE_ID, "queue": ORDERS, "partition": 1, "due_ms": BORN + 60_000}
DELAYED |= {"message_key": "alice", "size_bytes": 5}
COPY = {"name": "again", "source": ORDERS, "target": COPIES, "positions": [0, 0], "ends": [1, 0]}
OPERATORS = [
    {"kind": "filter", "condition": "color = 'red'"},
    {"kind": "deduplicate", "window": 60.0, "by": "key"},
    {"kind": "sample", "share": 0.5, "by": "id"},
    {"kind": "assign", "values": {"size": "'large'"}},
]
ROUTE = {"name": "default://red", "source": ORDERS, "targets": [COPIES], "operators": OPERATORS}
ROUTE |= {"trace": False, "backoff": BACKOFF}
ROUTE_INFO = {"route": ROUTE, "group": "route.red", "lag": 0, "routed": 3, "dropped": 2, "dead": 1}
ROUTE_INFO |= {"dead_letter_queue": f"{ORDERS}.route.red.dead-letter", "trouble": None, "paused": True}
STEP = {"operator": "filter color = 'red'", "verdict": "drops", "detail": ""}
EXPLANATION = {"route": "default://red", "source": ORDERS, "steps": [STEP], "targets": [], "then": []}
SCHEDULE = {"name": "hourly", "queue": COPIES, "cron": None, "zone": "UTC", "every": 3600.0, "end_ms": None}
SCHEDULE |= {"count": 24, "catch_up": 1000, "next_ms": BORN + 3_600_000, "sent": 0, "paused": False}
SCHEDULE |= {"left_out_ms": None, "problem": None, "growth": None}
PLAN = {"id": 1, "index": 20, "position": 4096, "time_ms": BORN, "digest": "ab" * 16, "state_bytes": 300}
PLAN |= {"segments": [{"base_index": 0, "base_position": 0, "size_bytes": 4096}], "users": b""}
MEMBER = {"node": "a", "role": "leader", "peer": "a.example:7669", "tcp": "a.example:7667", "http": None}
MEMBER |= {"matchIndex": 20, "lag": 0, "reachable": True, "installing": False}
STATUS = {"cluster": "shop", "node": "a", "role": "leader", "term": 3, "leader": "a", "serving": True}
STATUS |= {"commitIndex": 20, "lastIndex": 20, "appliedIndex": 20, "version": "0.2.0", "usersDigest": ""}
STATUS |= {"problems": [], "members": [MEMBER]}
USE = {"queue": ORDERS, "sends": False, "group": "kitchen", "config": CONFIG, "settings": None, "partitions": 1}
USE |= {"transactional": False}
PROBLEM = {"reason": f"shop has no right to receive {ORDERS}/kitchen", "next_step": "Grant it", "fatal": True}
NO_LEASE = [1418, "OMSRuntimeException", "the receipt (lease 99) was never issued", "", "receipt", "bad_argument"]
NO_QUEUE = [1404, "OMSDestinationException", "there is no such queue", "Create it", None]

CALLS: list[tuple[str, list[Any], Any]] = [
    ("create_namespace", ["sales"], None),
    ("list_namespaces", [], ["default", "sales"]),
    ("update_namespace", ["sales", {"max_backlog": 1000}], None),
    ("describe_namespace", ["sales"], NAMESPACE),
    ("delete_namespace", ["sales"], None),
    ("create_queue", [ORDERS, 2, {"retention": "keep"}], None),
    ("update_queue", [ORDERS, {"retention_age": 3600.0}], None),
    ("partition_count", [ORDERS], 2),
    ("list_queues", ["default"], [ORDERS]),
    ("open_producer", ["shop"], {"name": "shop", "producer_id": 7, "epoch": 1, "sequences": {ORDERS: 41}}),
    ("prepare", [{"batch": OUTGOING, "transaction_id": "t-1", "producer": "shop", "check": CHECK}], None),
    ("check_transactions", ["shop", 10], [IN_DOUBT]),
    ("poll_checks", ["shop", 10, "5f1d0c9a7be24e63", ["t-1"]], [IN_DOUBT]),
    ("list_transactions", [], [IN_DOUBT]),
    ("end_transaction", ["t-1", True], PLACEMENT),
    ("check_uses", [[USE]], [PROBLEM]),
    ("subscribe", [{"destination": ORDERS, "group": "kitchen", "config": CONFIG}], 1),
    ("describe_queue", [ORDERS], QUEUE),
    ("describe_queue", ["default://missing"], Error(NO_QUEUE)),
    ("describe_queues", ["default"], [QUEUE]),
    ("list_groups", [ORDERS], [GROUP]),
    ("describe_group", [ORDERS, "kitchen"], GROUP),
    ("read", [ORDERS, 0, 0, 100, 0.5], [DELIVERY]),
    ("read_page", [ORDERS, 0, 0, 100, 0.5, ""], PAGE),
    ("read_before", [ORDERS, 0, 1], DELIVERY),
    ("find_time", [ORDERS, 0, BORN], 0),
    ("peek", [ORDERS, "kitchen", 100, 1 << 20], [DELIVERY]),
    ("seek_group", [ORDERS, "kitchen", [1, None]], None),
    ("seek_group", [ORDERS, "kitchen", "earliest"], None),
    ("pause_group", [ORDERS, "kitchen", False], GROUP | {"paused": False, "rate_limit": None}),
    ("limit_group", [ORDERS, "kitchen", 50.0], GROUP | {"paused": False, "rate_limit": 50.0}),
    ("move", [1, 1, None, None, 3], [{"offset": 0, "reason": "it is no dead letter"}]),
    ("move", [1, 99, [0], COPIES, 3], Error(NO_LEASE)),
    ("flush", [1], None),
    ("unsubscribe", [1], None),
    ("subscribe", [{"destination": ORDERS, "group": "kitchen", "config": CONFIG, "holder": 7}], 2),
    ("resume_leases", [2, [99], 0, [[99, 0, 1]]], [99]),
    ("list_delayed", [ORDERS, 100], [DELAYED]),
    ("find_delayed", [ORDERS, MESSAGE_ID], DELAYED),
    ("reschedule_delayed", [ORDERS, MESSAGE_ID, BORN + 90_000], False),
    ("cancel_delayed", [ORDERS, MESSAGE_ID], False),
    ("begin_copy", ["again", ORDERS, COPIES, [[0, 1], [0, 0]], True], COPY),
    ("advance_copy", ["again", 1000], COPY | {"positions": [1, 0]}),
    ("list_copies", [], [COPY | {"positions": [1, 0]}]),
    ("end_copy", ["again"], None),
    ("open_view", [ORDERS], {"id": 1, "offsets": [[0, 1], [0, 0]]}),
    ("renew_view", [1], None),
    ("close_view", [1], None),
    ("create_route", [ROUTE, "latest"], None),
    ("pause_route", ["default://red", True], ROUTE_INFO),
    ("seen_by_route", ["default://red", [bytes(16), bytes(range(16))]], [BORN, None]),
    ("list_routes", ["default"], [ROUTE_INFO]),
    ("describe_route", ["default://red"], ROUTE_INFO),
    ("explain_route", [ORDERS, BATCH], [EXPLANATION]),
    ("delete_route", ["default://red"], None),
    ("create_schedule", [["hourly", COPIES, RECORD, "", "UTC", 3_600_000, 0, 0, 24, 1000, 0.0], False], SCHEDULE),
    ("list_schedules", [], [SCHEDULE]),
    ("read_schedule", ["hourly"], ["hourly", COPIES, RECORD, "", "UTC", 3_600_000, 0, 0, 24, 1000, 0.0]),
    ("pause_schedule", ["hourly", True], SCHEDULE | {"paused": True}),
    ("delete_schedule", ["hourly"], None),
    ("begin_backup", [], PLAN),
    ("read_backup", [1, 0, 0, 4], b"\x00\x01\x02\x03"),
    ("end_backup", [1], None),
    ("open_mailbox", [MAILBOX, [ORDERS, "kitchen"], 10], None),
    ("has_mailbox", [MAILBOX, BORN], True),
    ("services", [ORDERS], [{"queue": ORDERS, "group": "kitchen", "mailbox": MAILBOX}]),
    ("close_mailbox", [MAILBOX], None),
    ("post", [MAILBOX, [0, "call-1", 0, "6" * 32, "kitchen", RECORD]], False),
    ("purge_queue", [ORDERS], 1),
    ("delete_group", [ORDERS, "kitchen"], None),
    ("delete_queue", [ORDERS], None),
    ("connection_holders", [], [{"protocol": "native", "user": "web", "host": "::1", "client": "", "connections": 9}]),
    ("cluster_status", [], STATUS),
    ("cluster_add", ["d", "d.example:7669", "d.example:7667", ""], STATUS),
    ("cluster_remove", ["d"], STATUS),
    ("cluster_transfer", ["b"], STATUS | {"role": "follower", "term": 4, "leader": "b", "serving": False}),
    ("find_job", [MESSAGE_ID, "default://tasks", "default", 5.0], JOB),
    ("cancel_job", [MESSAGE_ID, "default://tasks", None], False),
    ("route_task", ["shop.welcome", "default", None, None], {"queue": "default://mails", "group": "default"}),
    ("enqueue_task", [NEW_TASK_JOB], {"job_id": "welcome-7", "queue": "default://mails"}),
    ("enqueue_jobs", [*WORKERS, [OUTGOING | {"destination": WORKERS[0]}], {"unique_key": DIGEST}, 0], "job-1"),
    ("heartbeat_jobs", [*WORKERS, [{"claim": CLAIM, "worker": "host:7", "call": b"{}"}]], ["held"]),
    ("finish_jobs", [*WORKERS, [{"claim": CLAIM, "outcome": {"state": "done", "result": VALUE}}]], ["held"]),
    ("get_job_checkpoint", [*WORKERS, "job-1"], b"120"),
    ("get_job", [*WORKERS, "job-1", 5.0], DONE | {"attempt": 1, "task": "add", "call": b"{}", "value": VALUE}),
    ("list_jobs", [*WORKERS, "done", None, 50, ""], {"jobs": [JOB_ROW], "more": False}),
    ("count_jobs", WORKERS, [{"task": "add", "state": "done", "count": 1}]),
    (
        "job_timeline",
        [*WORKERS, {"start_ms": 1_700_000_000_000, "step_ms": 60_000, "count": 60}],
        [{"task": "add", "state": "done", "interval": 59, "count": 1}],
    ),
    ("declare_job_limits", [*WORKERS, {"add": {"by_key": True, "concurrency": 2}, "mail": None}, ""], "5f97db7d-3"),
    ("get_job_limit_usage", [*WORKERS, "add", "acme"], {"limit": {"concurrency": 2}, "running": 1, "next_start_ms": 0}),
    ("revoke_job", [*WORKERS, "job-1"], False),
    ("withdraw_jobs", [*WORKERS, [{"job_id": "job-1", "state": "cancelled", "keep": 3600.0}]], ["over"]),
    ("list_expired_jobs", [*WORKERS, 200], ["job-2"]),
    ("run_job_now", [*WORKERS, "job-1"], False),
    ("retry_job", [*WORKERS, "job-1"], False),
    ("delete_job", [*WORKERS, "job-1"], None),
    ("list_job_notes", [*WORKERS, f"unique:{DIGEST}", -1], {"offsets": {f"unique:{DIGEST}/job-1": 0}, "total": 1}),
    ("read_key", [RECORDS, 0, "job-1", 0], {"deliveries": [DELIVERY | {"destination": RECORDS}], "more": False}),
    ("list_keys", [NOTES, 0, f"unique:{DIGEST}", -1], {"offsets": {f"unique:{DIGEST}/job-1": 0}, "total": 1}),
]


def shown(value: Any) -> Any:
    """A value in JSON, with bytes and whole floats tagged."""
    if isinstance(value, dict):
        return {name: shown(part) for name, part in value.items()}
    return list(map(shown, value)) if isinstance(value, list) else tagged(value)


def frame(kind: int, body: list[Any]) -> str:
    """A frame of request 1, in hexadecimal."""
    data = pack(body)
    return (struct.pack(">IBBHI", 8 + len(data), kind, 0, 0, 1) + data).hex()


def vector(name: str, arguments: list[Any], result: Any) -> dict[str, Any]:
    """One entry of the file."""
    call = {"operation": name, "arguments": shown(arguments), "call": frame(CALL, [name, arguments])}
    if isinstance(result, Error):
        return call | {"error": result.fields, "answer": frame(ERROR, result.fields)}
    return call | {"result": shown(result), "answer": frame(RESULT, [result])}


def text() -> str:
    """The file's text: one vector a line."""
    return "[\n" + ",\n".join(json.dumps(vector(*each)) for each in CALLS) + "\n]\n"


if __name__ == "__main__":
    (FOLDER / "operations.json").write_text(text(), encoding="utf-8")
