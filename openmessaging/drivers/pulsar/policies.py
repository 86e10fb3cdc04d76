"""A queue's settings as topic policies.

The settings are also kept in a property of the topic. That marks the topics of this library, and shows them to accounts
that may only produce and consume: reading a policy takes an admin of the tenant.
"""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import msgspec

from openmessaging.drivers.pulsar.connection import Connection
from openmessaging.drivers.pulsar.partitioners import partitioner
from openmessaging.model.driver.settings import BACKLOG_LIMITS, QueueConfig
from openmessaging.model.errors import Code, OMSRuntimeException, bad_argument, error, unsupported
from openmessaging.model.formats.stored import BROKER_SETTINGS

logger = logging.getLogger("openmessaging")

PARTITIONER, _SETTINGS = "oms-partitioner", "oms-settings"
"""Properties of a topic."""
WEEK = 7 * 24 * 60
"""The default retention of new queues, in minutes."""
_COMPACT_AFTER = 16 << 20
"""The bytes that are added to a partition of a compacted queue between two compactions."""
_RETAINING = frozenset(("retention", "retention_age", "retention_bytes", "compact"))
_EMULATED = {"deduplication_window": "unique", "expired_queue": "expiry", "filter": "filter"}
_NATIVE = frozenset(
    """autoSubscriptionCreation backlogQuota compactionThreshold deduplicationEnabled deduplicationSnapshotInterval
    delayedDelivery dispatchRate inactiveTopicPolicies maxConsumers maxConsumersPerSubscription maxMessageSize
    maxProducers maxSubscriptionsPerTopic maxUnackedMessagesOnConsumer maxUnackedMessagesOnSubscription messageTTL
    offloadPolicies partitioner persistence publishRate replication retention schema schemaCompatibilityStrategy
    schemaValidationEnforced subscribeRate subscriptionDispatchRate subscriptionTypesEnabled""".split()  # noqa: SIM905
)
"""The names in `pulsar={...}`: the policies as the admin API's paths spell them, `schema` and `partitioner`."""


def checked(config: Mapping[str, Any]) -> dict[str, Any]:
    """A queue's settings, with the JSON that a command line gives as text decoded.

    Raises `Code.BAD_PARAMETER`, and OMSUnsupportException for a setting that Pulsar lacks.
    """
    portable = {name: value for name, value in config.items() if name != "pulsar"}
    for name in sorted(portable.keys() - _RETAINING - {"tombstone_age"}):
        if name in (*_EMULATED, *BACKLOG_LIMITS) and portable.pop(name) is None:
            continue
        if name in BACKLOG_LIMITS:
            step = "Leave it out. Pulsar's backlog quota is checked only now and then, and disconnects the producers"
            raise unsupported(name, next_step=step)
        step = f"Allow an emulation, emulate=[{_EMULATED[name]!r}]" if name in _EMULATED else "Use pulsar={...}"
        raise unsupported(name, next_step=step)
    try:
        msgspec.convert(portable, QueueConfig)
    except msgspec.ValidationError as failure:
        raise bad_argument(f"queue settings: {failure}", next_step="Correct the setting") from None
    given = config.get("pulsar") or {}
    if not isinstance(given, Mapping) or given.keys() - _NATIVE:
        wrong = sorted(given.keys() - _NATIVE)[0] if isinstance(given, Mapping) else given
        step = f"Give a dict with some of: {', '.join(sorted(_NATIVE))}"
        raise bad_argument(f"pulsar: {wrong!r} is not a topic policy", next_step=step, field="pulsar")
    native = {name: _decoded(name, value) for name, value in given.items()}
    if "partitioner" in native:
        partitioner(native["partitioner"])
    return {**portable, "pulsar": native} if native else portable


def _decoded(name: str, value: Any) -> Any:
    try:
        return json.loads(value if isinstance(value, str) else json.dumps(value))
    except TypeError, ValueError:
        if isinstance(value, str):
            return value
        raise bad_argument(f"pulsar: {name} is not JSON", next_step="Give plain values", field="pulsar") from None


def recorded(found: Mapping[str, str]) -> dict[str, Any]:
    """The settings in a topic's properties; none if it was made by another client or by a release up to 0.2."""
    stored = found.get(_SETTINGS, "{}")
    BROKER_SETTINGS.check_json(stored, "the topic")
    with suppress(ValueError):
        if isinstance(settings := json.loads(stored), dict):
            return settings
    return {}


def is_ours(found: Mapping[str, str]) -> bool:
    """Whether the topic with these properties got its settings from this library, and so has a retention."""
    return _SETTINGS in found


def properties(config: Mapping[str, Any], hashing: str | None) -> dict[str, str]:
    """The properties of a topic with these settings. `hashing` is its partitioner unless they name one."""
    native = dict(config.get("pulsar", {}))
    hashing = native.get("partitioner", hashing)
    native.pop("offloadPolicies", None)  # it may hold credentials, and every user of the topic can read properties
    shown = {name: value for name, value in {**config, "pulsar": native}.items() if value not in (None, {})}
    return {_SETTINGS: json.dumps(shown), **({PARTITIONER: hashing} if hashing else {})}


def of_new(config: Mapping[str, Any]) -> dict[str, Any]:
    """The policies of a new topic: it keeps messages for groups that join later, and stores resends once."""
    return {"retention": _retention(config), "deduplicationEnabled": True, **_policies(config, config)}


def _policies(given: Mapping[str, Any], whole: Mapping[str, Any]) -> dict[str, Any]:
    """The policies that the `given` settings touch, for a topic whose settings then are `whole`."""
    wanted: dict[str, Any] = {}
    if given.keys() & _RETAINING:
        wanted["retention"] = _retention(whole)
    if "compact" in given:
        wanted["compactionThreshold"] = _COMPACT_AFTER if given["compact"] else 0
    return wanted | {name: value for name, value in given.get("pulsar", {}).items() if name != "partitioner"}


def _retention(config: Mapping[str, Any]) -> dict[str, int]:
    age, size = config.get("retention_age"), config.get("retention_bytes")
    # Groups cannot read the compacted copy, so a compacted queue needs its log to give a new group every key.
    unlimited = -1 if config.get("retention") == "keep" or config.get("compact") else WEEK
    return {
        "retentionTimeInMinutes": unlimited if age is None else max(round(age / 60), 1),
        "retentionSizeInMB": -1 if size is None else max(math.ceil(size / (1 << 20)), 1),
    }


async def _fitted(connection: Connection, path: str, retention: dict[str, int]) -> dict[str, int]:
    """Return a retention policy whose size limit is above the topic's backlog quota, as the brokers require.

    Standalone's default quota is 10 GB.
    """
    quotas = await connection.find(f"persistent/{quote(path)}/backlogQuotaMap?applied=true") or {}
    least = [(quota.get("limitSize", -1) >> 20) + 1 for quota in quotas.values()]
    return {**retention, "retentionSizeInMB": max([retention["retentionSizeInMB"], *least])}


def _is_limited(retention: Mapping[str, Any]) -> bool:
    size = retention.get("retentionSizeInMB")
    return isinstance(size, int) and size > 0


def _satisfies(kept: Mapping[str, int], retention: Mapping[str, int]) -> bool:
    """Whether a topic's retention is this one, or is what `_fitted` may have made of it."""
    size, wanted = kept["retentionSizeInMB"], retention["retentionSizeInMB"]
    same_time = kept["retentionTimeInMinutes"] == retention["retentionTimeInMinutes"]
    return same_time and (size == wanted or size > wanted > 0)


async def apply(connection: Connection, path: str, wanted: Mapping[str, Any]) -> None:
    """Set policies of the topic `TENANT/NAMESPACE/TOPIC`.

    Raises `Code.FORBIDDEN`, and `Code.BAD_PARAMETER` that names a refused one.
    """
    for name, value in wanted.items():
        method, target, body = "POST", f"persistent/{quote(path)}/{name}", value
        if name == "retention" and isinstance(value, dict) and _is_limited(value):
            body = await _fitted(connection, path, value)
        elif name == "messageTTL":
            target, body = f"{target}?messageTTL={quote(str(value))}", None
        elif name == "backlogQuota" and isinstance(value, dict) and value.get("limitTime", -1) > 0:
            target += "?backlogQuotaType=message_age"
        elif name == "schemaCompatibilityStrategy":
            method = "PUT"
        elif name == "schema" and isinstance(value, dict):
            text = value.get("schema", "")
            target = f"schemas/{quote(path)}/schema"
            body = {"properties": {}, **value, "schema": text if isinstance(text, str) else json.dumps(text)}
        try:
            await connection.admin(method, target, body)
        except OMSRuntimeException as failure:
            if failure.code in (Code.UNAUTHORIZED, Code.FORBIDDEN, Code.SERVICE_NOT_AVAILABLE):
                raise
            step = "Give the value as Pulsar's admin API takes it. The brokers need topicLevelPoliciesEnabled"
            raise bad_argument(f"{name} of {path}: {failure.reason}", next_step=step, field="pulsar") from failure


async def is_released(connection: Connection, path: str) -> bool:
    """Whether a topic has the two policies that releases up to 0.2 gave theirs. False if they may not be read."""
    kept = await connection.find(f"persistent/{quote(path)}/retention", Code.FORBIDDEN, Code.BAD_PARAMETER)
    if not kept or kept["retentionSizeInMB"] != -1:
        return False
    return await connection.find(f"persistent/{quote(path)}/deduplicationEnabled") is True


async def describe(connection: Connection, path: str, found: Mapping[str, str]) -> dict[str, Any]:
    """Read a topic's settings from its properties (`found`), and from its policies if the account may read them."""
    config = recorded(found)
    hidden = (Code.FORBIDDEN, Code.BAD_PARAMETER)
    kept = await connection.find(f"persistent/{quote(path)}/retention", *hidden)
    if kept and not (config and _satisfies(kept, _retention(config))):
        minutes, megabytes = kept["retentionTimeInMinutes"], kept["retentionSizeInMB"]
        config = {name: value for name, value in config.items() if not name.startswith("retention")}
        config |= {"retention": "keep"} if minutes < 0 else {"retention_age": minutes * 60.0}
        config |= {"retention_bytes": megabytes << 20} if megabytes > 0 else {}
    if not is_ours(found) and await connection.find(f"persistent/{quote(path)}/compactionThreshold", *hidden):
        config["compact"] = True
    return config


class Change(msgspec.Struct, frozen=True):
    """The steps that give a topic new settings."""

    policies: dict[str, Any] = {}
    properties: dict[str, str] = {}
    warning: str | None = None


async def plan(connection: Connection, path: str, found: Mapping[str, str], config: Mapping[str, Any]) -> Change:
    """Compute the changes that give a topic with the properties `found` these settings.

    A topic that another client created is changed only through `pulsar={...}`. Raises `Code.BAD_PARAMETER` if another
    setting differs on such a topic, `Code.FORBIDDEN` if the account may not make the change, and as `checked`.
    """
    given = checked(config)
    before = await describe(connection, path, found)
    native = given.get("pulsar", {})
    marked = is_ours(found)
    foreign = not marked and not await is_released(connection, path)
    if foreign:
        given = _not_yet_met(given, before)

    whole = _merged(before, given)
    wanted = _policies(given, whole)
    if marked and wanted.get("retention") == _retention(before):
        del wanted["retention"]
    marks = _missing_marks(native, found)

    try:
        differing = {name: value for name, value in wanted.items() if not await _has(connection, path, name, value)}
    except OMSRuntimeException as failure:
        if failure.code != Code.FORBIDDEN:
            raise
        if not marked:
            return Change(warning=f"the account may not read the policies of {path}, so its settings stay as they are")
        if wanted.items() <= of_new(before).items() and not marks:
            return Change()
        reason = f"{path} has the settings {before}, which the account may not change"
        step = "Have an admin of the tenant do it, or declare them as they are"
        raise error(Code.FORBIDDEN, reason, next_step=step) from None

    if not (differing or marks):
        return Change()

    warning = None if marked else f"{path}, which others may use, gets a new {', '.join([*differing, *marks])}"
    if foreign:
        _check_explicit(path, given, differing)
        return Change(differing, marks, warning)
    return Change(differing, properties(whole, None), warning)


def _not_yet_met(given: Mapping[str, Any], before: Mapping[str, Any]) -> dict[str, Any]:
    """Return the given settings without the portable ones that a topic already has, or has by default."""
    met = {**msgspec.structs.asdict(QueueConfig()), **before}
    return {name: value for name, value in given.items() if name == "pulsar" or met[name] != value}


def _merged(before: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return all the settings that a topic has once the given ones are applied."""
    whole = {**before, **given, "pulsar": {**before.get("pulsar", {}), **given.get("pulsar", {})}}
    if given.get("retention") == "keep" and "retention_age" not in given:
        whole.pop("retention_age", None)
    return whole


def _missing_marks(native: Mapping[str, Any], found: Mapping[str, str]) -> dict[str, str]:
    """Return the topic property that names the given partitioner, unless the topic already has it."""
    if "partitioner" not in native:
        return {}
    marks = {PARTITIONER: native["partitioner"]}
    return {} if marks.items() <= found.items() else marks


def _check_explicit(path: str, given: Mapping[str, Any], differing: Mapping[str, Any]) -> None:
    """Refuse to change a policy of another client's topic, unless `pulsar={...}` names that policy."""
    implied = {name: value for name, value in differing.items() if name not in given.get("pulsar", {})}
    if implied:
        step = f"Declare the queue without them, or change the topic on purpose: pulsar={implied}"
        reason = f"{path} was made by another client, and lacks these settings: {', '.join(given)}"
        raise bad_argument(reason, next_step=step, field=next(iter(given)))


async def _has(connection: Connection, path: str, name: str, value: Any) -> bool:
    """Whether a topic has a policy, of its own or from its namespace."""
    if name == "schema":  # the brokers make no new version for the same one
        schema = await connection.find(f"schemas/{quote(path)}/schema") or {}
        return isinstance(value, dict) and _decoded(name, schema.get("data")) == _decoded(name, value.get("schema"))
    if name == "backlogQuota":
        quotas = await connection.find(f"persistent/{quote(path)}/backlogQuotaMap") or {}
        return isinstance(value, dict) and any(value.items() <= each.items() for each in quotas.values())
    found = await connection.find(f"persistent/{quote(path)}/{name}?applied=true")
    if isinstance(value, dict) and isinstance(found, dict):
        if name == "retention" and _is_limited(value):
            value = await _fitted(connection, path, value)
        return bool(value.items() <= found.items())
    return bool(found == value)


async def update(connection: Connection, path: str, found: Mapping[str, str], config: Mapping[str, Any]) -> None:
    """Give a topic with the properties `found` these settings, and keep its others. Raises as `plan` and `apply`."""
    change = await plan(connection, path, found, config)
    if change.warning:
        logger.warning("%s", change.warning)
    await apply(connection, path, change.policies)
    if change.properties:
        await connection.admin("PUT", f"persistent/{quote(path)}/properties", change.properties)
