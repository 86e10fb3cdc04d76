"""Grants: permissions on queues and groups.

A grant is written `ACTIONS RESOURCE`, such as `send,receive sales://orders*` or `receive sales://orders/kitchen`.
ACTIONS is a comma-separated list of `Action` names, or `*` for all. RESOURCE is `namespace://queue` with an optional
`/group`; `*` matches any characters of a name, and `*` alone matches everything. A grant without a group covers all
groups of its queues, and `sales://*` also covers the namespace itself. Anything not granted is denied.

Writing a pipeline's definition runs code on the workers. So a wildcard grants nothing but `look` on the queues
`oms-connect-*`, unless it begins with that prefix or is `* *`. Likewise, writing the schema registry's queue skips
its checks, so that takes a grant that spells out the namespace `oms.system`, or `* *`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import IntFlag
from functools import cache

import msgspec

from openmessaging.model.errors import bad_argument


class Action(IntFlag):
    """The actions that can be granted. USE is implied by others."""

    SEND = 1
    """Send messages, including delayed and prepared ones, and cancel delayed messages."""
    RECEIVE = 2
    """Receive and settle messages in a consumer group, and answer requests."""
    BROWSE = 4
    """Read messages without consuming them."""
    LOOK = 8
    """List queues and groups and see their sizes and settings. Implied by every other action."""
    MANAGE = 16
    """Create, change, purge and delete; move groups; routes, schedules and copies."""
    ADMIN = 32
    """Administer the server's users, connections and settings. Valid only on `*`."""
    USE = 64
    """Any of send, receive, browse and manage, even if limited to one group."""


GRANTABLE = {each.name.lower(): each for each in Action if each is not Action.USE and each.name}
_ALL = Action(sum(GRANTABLE.values()))
_USES = Action.SEND | Action.RECEIVE | Action.BROWSE | Action.MANAGE
_PIPELINES = "oms-connect-"
_SYSTEM = "oms.system"
_EXAMPLE = "A valid grant is `send,receive sales://orders*`"


class Grant(msgspec.Struct, frozen=True):
    """A parsed grant."""

    actions: int
    whole: bool
    """Whether it covers all resources and the server itself."""
    namespace: re.Pattern[str]
    queue: re.Pattern[str]
    all_queues: bool
    group: re.Pattern[str] | None
    pipelines: bool
    """Whether it covers the queues that hold the state of pipelines."""
    schemas: bool
    """Whether it covers the queue of the schema registry."""
    text: str

    def mask(self, namespace: str, queue: str, group: str | None) -> int:
        """Return the actions allowed on a queue, a group or, if `queue` is empty, a namespace."""
        if not self.whole and not self.namespace.fullmatch(namespace):
            return 0
        if not queue:
            return (self.actions if self.all_queues and self.group is None else 0) | Action.LOOK
        if not self.queue.fullmatch(queue):
            return 0
        if not self.pipelines and queue.startswith(_PIPELINES):
            return Action.LOOK
        if not self.schemas and (namespace, queue) == (_SYSTEM, "schemas"):
            return Action.LOOK
        used = Action.USE if self.actions & _USES else 0
        if self.group is not None and (group is None or not self.group.fullmatch(group)):
            return Action.LOOK | used
        return self.actions | Action.LOOK | used


@cache
def parse_grant(text: str) -> Grant:
    """Parse a grant. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) with a valid example."""
    actions, _, resource = text.partition(" ")
    resource = resource.strip()
    mask = 0
    for name in actions.split(","):
        if name != "*" and name not in GRANTABLE:
            allowed = ", ".join(GRANTABLE)
            raise bad_argument(f"{name!r} is not an action: use {allowed} and *", next_step=_EXAMPLE, field="grant")
        mask |= _ALL if name == "*" else GRANTABLE[name]
    if resource == "*":
        admin = bool(mask & Action.ADMIN)
        return Grant(mask, True, _pattern("*"), _pattern("*"), True, None, admin, admin, text)
    namespace, between, rest = resource.partition("://")
    queue, slash, group = rest.partition("/")
    if not namespace or not between or not queue or "/" in group or bool(slash) != bool(group):
        what = f"{resource!r} is neither namespace://queue nor namespace://queue/group nor *"
        raise bad_argument(what, next_step=_EXAMPLE, field="grant")
    if mask == Action.ADMIN:
        raise bad_argument("admin is for the whole server", next_step="Write it `admin *`", field="grant")
    return Grant(
        mask & ~Action.ADMIN,
        False,
        _pattern(namespace),
        _pattern(queue),
        queue == "*",
        _pattern(group) if group else None,
        queue.startswith(_PIPELINES),
        namespace == _SYSTEM,
        text,
    )


def allowed(grants: Iterable[Grant], resource: str) -> int:
    """Return the actions allowed on `namespace://queue`, `namespace://queue/group`, `namespace://` or, if `resource` is
    empty, the server."""
    namespace, between, rest = resource.partition("://")
    queue, slash, group = rest.partition("/")
    mask = 0
    for grant in grants:
        if between and namespace:
            mask |= grant.mask(namespace, queue, group if slash else None) & ~Action.ADMIN
        elif not resource and grant.whole:
            mask |= grant.actions
    return mask


def _pattern(text: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, text.split("*"))), re.DOTALL)
