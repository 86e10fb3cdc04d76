"""The permissions that each driver operation requires.

Users cannot call an operation that is missing from `TABLE`, and a test fails until it is added.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from openmessaging.endpoint.security.grants import Action
from openmessaging.model.destination import DEFAULT_NAMESPACE, full_name
from openmessaging.model.driver.checking import Use

SEND, RECEIVE, BROWSE, LOOK = Action.SEND, Action.RECEIVE, Action.BROWSE, Action.LOOK
MANAGE, USE = Action.MANAGE, Action.USE
ANYWHERE = "anywhere"
"""A placeholder resource: the action must be allowed on at least one resource."""

Need = tuple[int, str]
"""An action and a resource, as `grants.allowed` takes them."""
Lookup = Callable[[str, Any], Sequence[str]]
"""Returns the full queue names of a named resource, given its kind and name; see `Guard.lookup`."""
Arguments = dict[str, Any]
"""Arguments by name, defaults filled in."""


class Rule(NamedTuple):
    """The authorization rule of one operation."""

    needs: Callable[[Lookup, Arguments], Iterable[Need]]
    """Returns the required permissions; all must be granted."""
    keep: tuple[int, Callable[[Any], str]] | None = None
    """Filters a returned list: the required action, and a function that gives an item's resource."""
    audited: bool = False
    """Whether to audit every call, not only the first per identity and resource."""
    instead: int = 0
    """An action that is enough in place of the required one."""


def _on(action: int, name: str = "destination", *, audited: bool = False) -> Rule:
    """Require an action on the queue named by an argument."""
    return Rule(lambda _, given: [(action, given[name])], audited=audited)


def _on_group(action: int, *, audited: bool = False) -> Rule:
    return Rule(lambda _, given: [(action, f"{given['queue']}/{given['group']}")], audited=audited)


def _on_namespace(action: int, name: str, *, audited: bool = False) -> Rule:
    return Rule(lambda _, given: [(action, f"{given[name]}://")], audited=audited)


def _on_named(action: int, kind: str, name: str, *, audited: bool = False) -> Rule:
    """Require an action on all queues of a named resource, or ANYWHERE if the resource does not exist."""
    return Rule(lambda lookup, given: _all(action, lookup(kind, given[name])), audited=audited)


def _all(action: int, queues: Sequence[str]) -> list[Need]:
    return [(action, queue) for queue in queues] or [(action, ANYWHERE)]


def _server(_: Lookup, __: Arguments) -> list[Need]:
    return [(Action.ADMIN, "")]


def _free(_: Lookup, __: Arguments) -> list[Need]:
    return []


def needs_of(use: Use) -> list[Need]:
    """Return the permissions that a program needs for one use of a queue."""
    needs = [] if use.settings is None else _declaring(use.queue, use.settings)
    if use.sends:
        needs.append((SEND, use.queue))
    if use.group is not None:
        needs.append((RECEIVE, f"{use.queue}/{use.group}"))
    return needs


def _settings(_: Lookup, given: Arguments) -> list[Need]:
    return _declaring(given["name"], given["config"])


def _declaring(queue: str, settings: dict[str, Any]) -> list[Need]:
    """Require MANAGE on the queue, and SEND on the queue that receives its expired messages."""
    other = settings.get("expired_queue")
    needs: list[Need] = [(MANAGE, queue)]
    if isinstance(other, str) and other:
        needs.append((SEND, full_name(other, str(queue).partition("://")[0] or DEFAULT_NAMESPACE)))
    return needs


def _copy(lookup: Lookup, given: Arguments) -> list[Need]:
    queues = lookup("copy", given["name"])
    return [(BROWSE, queues[0]), (SEND, queues[1])] if queues else [(BROWSE, ANYWHERE)]


def _begin_copy(lookup: Lookup, given: Arguments) -> list[Need]:
    existing = _copy(lookup, given) if lookup("copy", given["name"]) else []
    return [(BROWSE, given["source"]), (SEND, given["target"]), *existing]


def _route(_: Lookup, given: Arguments) -> list[Need]:
    """A route outlives its creator, so it requires MANAGE as well as BROWSE and SEND."""
    route = given["route"]
    return [(MANAGE, route.source), (BROWSE, route.source), *((SEND, target) for target in route.targets)]


def _schedule(lookup: Lookup, given: Arguments) -> list[Need]:
    queue = given["spec"].queue
    existing = [(MANAGE, each) for each in lookup("schedule", given["spec"].name)]
    return [(MANAGE, queue), (SEND, queue), *existing]


def _open_mailbox(_: Lookup, given: Arguments) -> list[Need]:
    serves = given["serves"]
    return [(RECEIVE, f"{serves[0]}/{serves[1]}")] if serves else [(SEND, ANYWHERE)]


def _post(lookup: Lookup, given: Arguments) -> list[Need]:
    """Posting to a service requires SEND on its queue. A requester's address is known only from its requests, so
    posting there requires RECEIVE on any queue."""
    served = lookup("mailbox", given["address"])
    return [(SEND, served[0])] if served else [(RECEIVE, ANYWHERE)]


TABLE: dict[str, Rule] = {
    # sending
    "send": Rule(lambda _, given: [(SEND, each.destination) for each in given["batches"]]),
    "commit": Rule(lambda _, given: [(SEND, each.destination) for each in given["batches"]]),
    "submit": Rule(lambda _, given: [(SEND, given["batch"].destination)]),
    "ask": Rule(lambda _, given: [(SEND, given["batch"].destination)]),
    "send_now": Rule(lambda _, given: [(SEND, given["batch"].destination)]),
    "find_sent": Rule(lambda _, given: [(SEND, given["batch"].destination)]),
    "deliver_direct": Rule(lambda _, given: [(SEND, given["request"].destination)]),
    "soon": Rule(_free),
    "partition_count": _on(USE),  # the guard asks for more where it would create the queue
    "open_producer": _on_named(SEND, "producer", "name"),
    # transactions
    "prepare": Rule(lambda _, given: [(SEND, given["preparation"].batch.destination)]),
    "end_transaction": _on_named(SEND, "transaction", "transaction_id"),
    "check_transactions": _on_named(SEND, "checks", "producer"),
    "poll_checks": _on_named(SEND, "checks", "producer"),
    "list_transactions": Rule(_free, keep=(BROWSE, lambda each: each.destination)),
    # receiving and reading
    "subscribe": Rule(lambda _, given: [(RECEIVE, f"{given['spec'].destination}/{given['spec'].group}")]),
    "read": _on(BROWSE),
    "read_page": _on(BROWSE),
    "read_before": _on(BROWSE),
    "find_time": _on(BROWSE),
    "peek": _on_group(BROWSE),
    "open_view": _on(BROWSE),
    "renew_view": _on_named(BROWSE, "view", "view_id"),
    "close_view": _on_named(BROWSE, "view", "view_id"),
    # namespaces, queues, groups
    "create_namespace": _on_namespace(MANAGE, "name", audited=True),
    # Its limits protect other teams from the one that manages it, which therefore must not change them.
    "update_namespace": Rule(_server, audited=True),
    "describe_namespace": _on_namespace(LOOK, "name"),
    "delete_namespace": _on_namespace(MANAGE, "name", audited=True),  # the guard asks for more if it has limits
    "list_namespaces": Rule(_free, keep=(LOOK, lambda each: f"{each}://")),
    "create_queue": Rule(_settings, audited=True),
    "update_queue": Rule(_settings, audited=True),
    "delete_queue": _on(MANAGE, "name", audited=True),
    "purge_queue": _on(MANAGE, "name", audited=True),
    "list_queues": Rule(_free, keep=(LOOK, str)),
    "describe_queue": _on(LOOK, "name"),
    "describe_queues": Rule(_free, keep=(LOOK, lambda each: each.name)),
    "totals": Rule(_free, keep=(LOOK, lambda each: each.name)),
    "list_groups": Rule(_free, keep=(LOOK, lambda each: f"{each.queue}/{each.name}")),
    "describe_group": _on_group(LOOK),
    "seek_group": _on_group(MANAGE, audited=True),
    "pause_group": _on_group(MANAGE, audited=True),
    # Consumers set their group's other settings too, and an application declares the limit beside those.
    "limit_group": _on_group(MANAGE, audited=True)._replace(instead=RECEIVE),
    "delete_group": _on_group(MANAGE, audited=True),
    # delays and schedules
    "cancel_delayed": _on(SEND, audited=True),
    "reschedule_delayed": _on(SEND, audited=True),
    "list_delayed": _on(BROWSE),
    "find_delayed": _on(BROWSE),
    "create_schedule": Rule(_schedule, audited=True),
    "list_schedules": Rule(_free, keep=(LOOK, lambda each: each.queue)),
    "read_schedule": _on_named(BROWSE, "schedule", "name"),
    "pause_schedule": _on_named(MANAGE, "schedule", "name", audited=True),
    "delete_schedule": _on_named(MANAGE, "schedule", "name", audited=True),
    # routes and copies
    "create_route": Rule(_route, audited=True),
    "delete_route": _on_named(MANAGE, "route", "name", audited=True),
    "pause_route": _on_named(MANAGE, "route", "name", audited=True),
    "seen_by_route": _on_named(LOOK, "route", "name"),
    "list_routes": Rule(_free, keep=(LOOK, lambda each: each.route.source)),
    "describe_route": _on_named(LOOK, "route", "name"),
    "explain_route": _on(LOOK, "queue"),
    "begin_copy": Rule(_begin_copy, audited=True),
    "advance_copy": Rule(_copy),
    "list_copies": Rule(_free, keep=(LOOK, lambda each: each.source)),
    "end_copy": Rule(_copy, audited=True),
    # backups
    "begin_backup": Rule(_server, audited=True),
    "read_backup": Rule(_server),
    "end_backup": Rule(_server),
    # requests and answers
    "open_mailbox": Rule(_open_mailbox),
    "close_mailbox": Rule(_free),  # the guard closes only the user's own mailboxes
    "post": Rule(_post),
    "has_mailbox": Rule(_free),
    "services": Rule(_free, keep=(LOOK, lambda each: f"{each.queue}/{each.group}")),
    "close": Rule(_free),  # the underlying driver stays open
}
