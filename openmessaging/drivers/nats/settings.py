"""Conversion between the settings of a queue and the configuration of its stream."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from openmessaging.drivers.nats.layout import (
    COMPACT,
    DEDUPLICATES,
    LIMITED,
    MARK,
    MAX_PARTITIONS,
    PARTITIONS,
    RETENTION,
    TOMBSTONE_AGE,
)
from openmessaging.model.driver.settings import BACKLOG_LIMITS, checked_limit, has_backlog_limits
from openmessaging.model.errors import Code, OMSUnsupportException, bad_argument, unsupported
from openmessaging.model.headers import shown

Version = tuple[int, int]
WINDOW_NS = 120 * 10**9
"""The duplicate window of a queue without `deduplication_window`. It deduplicates the driver's own retries."""
_MIN_WINDOW_NS = 10**8
_SINCE: dict[str, Version] = {
    **dict.fromkeys(("description", "subjects", "retention", "storage", "num_replicas", "placement"), (2, 10)),
    **dict.fromkeys(("max_consumers", "max_msgs", "max_bytes", "max_age", "max_msgs_per_subject"), (2, 10)),
    **dict.fromkeys(("max_msg_size", "discard", "discard_new_per_subject", "duplicate_window"), (2, 10)),
    **dict.fromkeys(("mirror", "mirror_direct", "sources", "subject_transform", "republish", "first_seq"), (2, 10)),
    **dict.fromkeys(("compression", "allow_direct", "allow_rollup_hdrs", "deny_delete", "deny_purge"), (2, 10)),
    **dict.fromkeys(("consumer_limits", "metadata"), (2, 10)),
    **dict.fromkeys(("allow_msg_ttl", "subject_delete_marker_ttl"), (2, 11)),
    **dict.fromkeys(("allow_atomic", "allow_msg_schedules", "persist_mode"), (2, 12)),
}
"""The fields that `nats={…}` may set. Servers before 2.12 ignore what they do not know."""
_DURATIONS = ("max_age", "duplicate_window", "subject_delete_marker_ttl")
_CHOICES = {
    "retention": ("limits", "interest", "workqueue"),
    "storage": ("file", "memory"),
    "discard": ("old", "new"),
    "compression": ("none", "s2"),
}
_OWN_SUBJECTS = frozenset(("subjects", "mirror", "sources", "subject_transform"))
"""Fields with which a stream's subjects are not partitions."""
_LIMIT_FIELDS = {"max_backlog": "max_msgs", "max_backlog_bytes": "max_bytes"}


def new_config(
    native: str, partitions: int, settings: Mapping[str, Any], version: Version, mark: str
) -> dict[str, Any]:
    """The configuration of a new stream. A random `mark` makes a concurrent creation fail instead of matching.

    Raises `Code.BAD_PARAMETER`, and OMSUnsupportException for a setting that NATS does not have.
    """
    if not 1 <= partitions <= MAX_PARTITIONS:
        what = f"partitions: {partitions} is not between 1 and {MAX_PARTITIONS}"
        raise bad_argument(what, next_step="Spread the messages over several queues", field="partitions")
    own = _native(settings.get("nats"), version)
    is_limited = has_backlog_limits(settings)
    metadata = {MARK: mark, RETENTION: "consumed"}
    config: dict[str, Any] = {
        "name": native,
        "storage": "file",
        "retention": own.get("retention", "workqueue" if is_limited else "limits"),
        "discard": "old",
        "allow_direct": True,
        "metadata": metadata,
    }
    if _OWN_SUBJECTS.isdisjoint(own):
        metadata[PARTITIONS] = str(partitions)
        config["subjects"] = _subjects(native, partitions, compact=False)
    elif partitions > 1:
        reason = "a stream with subjects of your own has one partition"
        raise bad_argument(reason, next_step="Leave `partitions` out", field="partitions")
    if version >= (2, 11):
        config["allow_msg_ttl"] = True
    if version >= (2, 12):
        config["allow_atomic"] = "mirror" not in own and own.get("persist_mode") != "async"
        # An interest stream would drop a delayed message, which no consumer is interested in yet.
        refuses_sends = is_limited or own.get("discard") == "new"
        if PARTITIONS in metadata and config["retention"] != "interest" and not refuses_sends:
            config |= {"allow_msg_schedules": True, "allow_rollup_hdrs": True}
    return _applied(config, settings, version)


def changed_config(queue: str, info: dict[str, Any], settings: Mapping[str, Any], version: Version) -> dict[str, Any]:
    """The configuration of an existing stream with these settings. Raises as `new_config`."""
    before: dict[str, Any] = info["config"]
    if MARK not in (before.get("metadata") or {}):
        _check_foreign(queue, before, settings, version)
        return before
    config = _applied(before, settings, version)
    _check_nothing_deleted(queue, before, config, info["state"])

    is_used = info["state"]["messages"] or info["state"]["consumer_count"]
    if is_used and (COMPACT in config["metadata"]) != (COMPACT in before["metadata"]):
        reason = f"{queue} has messages or groups, and NATS cannot move them to the subjects of `compact`"
        raise bad_argument(reason, next_step="Declare it before its first use, or use a new queue", field="compact")
    return config


def _check_nothing_deleted(queue: str, before: dict[str, Any], after: dict[str, Any], state: dict[str, Any]) -> None:
    """Raise `Code.BAD_PARAMETER` for a lower limit near the backlog, since NATS cuts a stream down to a new limit.

    The margin is for the messages that arrive until the change takes effect.
    """
    old, new = settings_of(before), settings_of(after)
    for name, used in (("max_backlog", state["messages"]), ("max_backlog_bytes", state.get("bytes", 0))):
        is_lowered = name in new and new[name] < old.get(name, math.inf)
        if is_lowered and 2 * used > new[name]:
            reason = f"{queue} has a backlog of {used:,}, and NATS would delete what exceeds {name}={new[name]:,}"
            raise bad_argument(reason, next_step="Drain the queue to half of the new limit first", field=name)


def settings_of(config: dict[str, Any]) -> dict[str, Any]:
    """A stream's configuration as settings of a queue."""
    metadata = config.get("metadata") or {}
    kind = config.get("retention", "limits")
    found: dict[str, Any] = {"retention": metadata.get(RETENTION, "keep") if kind == "limits" else "consumed"}
    if config.get("max_age", 0) > 0:
        found["retention_age"] = config["max_age"] / 10**9
    if LIMITED in metadata:
        found |= {name: config[field] for name, field in _LIMIT_FIELDS.items() if config.get(field, -1) > 0}
    elif config.get("max_bytes", -1) > 0:
        found["retention_bytes"] = config["max_bytes"]
    if COMPACT in metadata:
        found["compact"] = True
    if TOMBSTONE_AGE in metadata:
        found["tombstone_age"] = float(metadata[TOMBSTONE_AGE])
    if (DEDUPLICATES in metadata or PARTITIONS not in metadata) and config.get("duplicate_window"):
        found["deduplication_window"] = config["duplicate_window"] / 10**9
    if kind != "limits":
        found["nats"] = {"retention": kind}
    return found


def _applied(before: dict[str, Any], settings: Mapping[str, Any], version: Version) -> dict[str, Any]:
    """Return a copy of a stream's configuration with a queue's settings applied to it."""
    metadata = dict(before.get("metadata") or {})
    config = before | {"metadata": metadata}
    for name, value in settings.items():
        if name not in (*BACKLOG_LIMITS, "retention_bytes"):
            _apply_setting(config, name, value)
    _apply_sizes(config, settings)

    own = _native(settings.get("nats"), version)
    subject_fields = sorted(_OWN_SUBJECTS.intersection(own))
    if PARTITIONS in metadata and subject_fields:
        reason = f"nats: the subjects of {config['name']} are its partitions, so it cannot have `{subject_fields[0]}`"
        raise bad_argument(reason, next_step="Create a new queue with that setting", field="nats")

    metadata |= own.pop("metadata", {})
    _set(metadata, DEDUPLICATES, DEDUPLICATES in metadata or "duplicate_window" in own)
    config |= own

    if config["retention"] != "limits" and (settings.get("retention") == "keep" or COMPACT in metadata):
        reason = f"a stream with `{config['retention']}` retention deletes what is acknowledged, so it keeps nothing"
        raise bad_argument(reason, next_step='Leave out retention="keep" and `compact`', field="retention")

    _fit_window(config, before.get("max_age", 0))
    return config


def _apply_setting(config: dict[str, Any], name: str, value: Any) -> None:
    """Write one portable setting into a stream's configuration. The caller applies the setting `nats`."""
    metadata = config["metadata"]
    is_unset_emulation = name in ("filter", "expired_queue") and not value

    if name == "retention" and value in ("keep", "consumed"):
        metadata[RETENTION] = value
    elif name == "retention_age":
        config["max_age"] = 0 if value is None else _nanoseconds(name, value)
    elif name == "tombstone_age":
        metadata[TOMBSTONE_AGE] = str(_number(name, value))
    elif name == "deduplication_window":
        _set(metadata, DEDUPLICATES, value is not None)
        window = WINDOW_NS if value is None else _nanoseconds(name, value)
        config["duplicate_window"] = max(window, _MIN_WINDOW_NS)
    elif name == "compact":
        _set_compact(config, bool(value))
    elif name != "nats" and not is_unset_emulation:
        failure = unsupported(f"the setting {name} = {shown(value)}", next_step=_step_for(name))
        failure.field = name
        raise failure


def _apply_sizes(config: dict[str, Any], settings: Mapping[str, Any]) -> None:
    """Write `retention_bytes` and the limits on the backlog. A stream either deletes or refuses at all its limits."""
    metadata = config["metadata"]
    stored = settings_of(config)
    wanted = {name: settings.get(name, stored.get(name)) for name in (*BACKLOG_LIMITS, "retention_bytes")}
    limits = {name: checked_limit(name, wanted[name]) for name in BACKLOG_LIMITS if wanted[name] is not None}

    if limits:
        _check_may_refuse(config, next(iter(limits)), wanted["retention_bytes"] is not None, settings)
    if limits or LIMITED in metadata:
        config |= {field: limits.get(name, -1) for name, field in _LIMIT_FIELDS.items()}
        config["discard"] = "new" if limits else "old"
        _set(metadata, LIMITED, bool(limits))

    if not limits and "retention_bytes" in settings:
        size = settings["retention_bytes"]
        config["max_bytes"] = -1 if size is None else round(_number("retention_bytes", size))


def _check_may_refuse(config: dict[str, Any], name: str, deletes_by_size: bool, settings: Mapping[str, Any]) -> None:
    """Raise OMSUnsupportException unless the limits of a stream would count just its backlog."""
    if settings.get("retention") == "keep" or COMPACT in config["metadata"]:
        why, step = "NATS would count the messages that it keeps", 'Leave out retention="keep" and `compact`'
    elif deletes_by_size:
        why, step = "a stream cannot both delete and refuse messages by size", "Remove retention_bytes"
    elif config["retention"] == "limits" or config.get("allow_msg_schedules"):
        why, step = "NATS cannot make this stream count only its backlog", "Give it when the queue is created"
    else:
        return
    raise OMSUnsupportException(Code.BAD_REQUEST, f"{name} is not supported here: {why}", next_step=step, field=name)


def _step_for(name: str) -> str:
    if name in ("filter", "expired_queue"):
        return 'Allow an emulation, connect(…, emulate="all")'
    return "See docs/how-to/nats.md for the settings that NATS has"


def _fit_window(config: dict[str, Any], age_before: int) -> None:
    """Keep the duplicate window within `max_age`, as the server demands."""
    age, window = config.get("max_age", 0), config.get("duplicate_window")
    if DEDUPLICATES in config["metadata"]:
        if window and 0 < age < window:
            reason = f"NATS cannot deduplicate for longer than it keeps messages: {age / 1e9:g} s"
            step = "Raise `retention_age`, or lower `deduplication_window`"
            raise bad_argument(reason, next_step=step, field="deduplication_window")
    elif "mirror" not in config:
        wanted = WINDOW_NS if not window or window == age_before < WINDOW_NS else window
        config["duplicate_window"] = min(wanted, age or wanted)


def _set_compact(config: dict[str, Any], compact: bool) -> None:
    metadata = config["metadata"]
    if compact == (COMPACT in metadata):
        return
    if PARTITIONS not in metadata:
        reason = "`compact` needs a subject per key, and this stream has subjects of your own"
        raise bad_argument(reason, next_step='Give nats={"max_msgs_per_subject": 1} instead', field="compact")
    _set(metadata, COMPACT, compact)
    config["subjects"] = _subjects(config["name"], int(metadata[PARTITIONS]), compact)
    config["max_msgs_per_subject"] = 1 if compact else -1


def _check_foreign(queue: str, config: dict[str, Any], settings: Mapping[str, Any], version: Version) -> None:
    """Raise `Code.BAD_PARAMETER` unless another program's stream has these settings already."""
    has, own = settings_of(config), _native(settings.get("nats"), version)
    differing = [(name, config.get(name)) for name, value in own.items() if not _holds(config.get(name), value)]
    for name, value in settings.items():
        # `consumed` and `tombstone_age` only allow deleting.
        if name not in ("nats", "tombstone_age") and value != "consumed" and (value or None) != has.get(name):
            differing.append((name, has.get(name)))
    if differing:
        found = ", ".join(f"{name}={value!r}" for name, value in differing)
        reason = f"{queue} is in the stream {config['name']}, which another program made with {found}"
        step = f"Declare it with these settings or with none, or change them: nats stream edit {config['name']}"
        raise bad_argument(reason, next_step=step, field=differing[0][0])


def _holds(present: Any, wanted: Any) -> bool:
    if isinstance(wanted, Mapping):
        return all(_holds((present or {}).get(name), value) for name, value in wanted.items())
    return bool(present == wanted or not (present or wanted))


def _native(given: Any, version: Version) -> dict[str, Any]:
    """Check the setting `nats`, and convert its durations from seconds."""
    if not isinstance(given, Mapping | None):
        raise bad_argument(
            f"nats: {shown(given)} is not a dictionary",
            next_step="Give a dictionary of a stream's settings",
            field="nats",
        )
    own = dict(given or {})
    for name, value in own.items():
        if name not in _SINCE:
            step = f"Choose from: {', '.join(sorted(_SINCE))}"
            raise bad_argument(f"nats: {shown(name)} is not a stream setting", next_step=step, field="nats")
        if version < _SINCE[name]:
            raise unsupported(f"{name} before NATS {'.'.join(map(str, _SINCE[name]))}", next_step="Use a newer server")
        if name in _CHOICES and value not in _CHOICES[name]:
            step = f"Give one of {', '.join(_CHOICES[name])}"
            raise bad_argument(f"nats: {name} cannot be {shown(value)}", next_step=step, field="nats")
        if name in _DURATIONS and value != 0:
            own[name] = _nanoseconds(name, value)
        elif name == "subjects" and isinstance(value, str):
            own[name] = value.split(",")
        elif name == "metadata" and not isinstance(value, Mapping):
            raise bad_argument(
                "nats: metadata is not a dictionary", next_step="Give a dictionary of strings", field="nats"
            )
    return own


def _subjects(native: str, partitions: int, compact: bool) -> list[str]:
    return [f"{native}.{number}{'.*' if compact else ''}" for number in range(partitions)] + [f"{native}.delayed.>"]


def _set(metadata: dict[str, str], key: str, present: bool) -> None:
    if present:
        metadata[key] = "true"
    else:
        metadata.pop(key, None)


def _nanoseconds(name: str, seconds: Any) -> int:
    nanoseconds = round(_number(name, seconds) * 10**9)
    if nanoseconds >= 2**63:
        raise bad_argument(
            f"{name}: {shown(seconds)} is too long", next_step="Give a smaller number of seconds", field=name
        )
    return nanoseconds


def _number(name: str, value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < 2**63:
        raise bad_argument(f"{name}: {shown(value)} is not a positive number", field=name)
    return value
