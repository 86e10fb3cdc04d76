"""Validation and stored form of a queue's settings in Redis."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from openmessaging.drivers.queues import checked_settings
from openmessaging.model.driver.settings import QueueConfig
from openmessaging.model.errors import bad_argument, unsupported

FOREIGN = {"retention": "keep"}
"""The settings of a stream that another program made."""
PLACEHOLDER = '{"fields":true,"deduplication_window":-1,"placeholder":"oms upgrade --finish"}'
"""The options of a registry entry that takes the place of a deleted state queue, to keep 0.4.0 out.

That release reads no format number, but it takes the entry for its queue. Its workers fail at startup, because they
update the queue's settings and the window is invalid. Its senders cannot store a cancellation or a unique key, because
those are not field maps. 0.5.0 sees an empty queue, to which it copies nothing. Later releases see no queue.
"""
_COMMON = ("deduplication_window", "compact", "tombstone_age")
"""The portable queue settings among `Options`; the rest come from the setting `redis`."""


class _Native(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """The setting `redis`."""

    maxlen: Annotated[int, msgspec.Meta(ge=1, le=1 << 40)] | None = None
    """The maximum number of entries per partition. A send deletes the oldest ones beyond it, consumed or not."""
    fields: bool = False
    """Whether a body is stored as a field map."""


class Options(msgspec.Struct, frozen=True, omit_defaults=True):
    """The queue settings that affect sends."""

    deduplication_window: float | None = None
    maxlen: int | None = None
    fields: bool = False
    compact: bool = False
    tombstone_age: float = QueueConfig().tombstone_age

    @classmethod
    def of(cls, settings: Mapping[str, Any]) -> Options:
        """Extract the options from validated queue settings."""
        return cls(**{name: settings[name] for name in _COMMON if name in settings}, **settings.get("redis", {}))

    @classmethod
    def read(cls, text: str) -> Options:
        """Parse the stored JSON."""
        if text == PLACEHOLDER:  # An account without scripts cannot see the placeholder, and may create its stream.
            return cls()
        return msgspec.json.decode(text or "{}", type=cls)

    @property
    def text(self) -> str:
        """The JSON to store; empty if all options have their defaults."""
        return "" if self == Options() else msgspec.json.encode(self).decode()

    @property
    def settings(self) -> dict[str, Any]:
        """The options that differ from their defaults, as queue settings."""
        plain = Options()
        native = {name: value for name, value in msgspec.structs.asdict(self).items() if value != getattr(plain, name)}
        common = {name: native.pop(name) for name in _COMMON if name in native}
        return common | ({"redis": native} if native else {})


def retention_of(settings: Mapping[str, Any]) -> bytes:
    """Encode `retention` and `retention_age` in the stored format that all releases read."""
    return msgspec.json.encode({name: settings.get(name) for name in ("retention", "retention_age")})


def checked_config(config: Mapping[str, Any], before: Mapping[str, Any]) -> dict[str, Any]:
    """Merge and validate queue settings.

    Raises `Code.BAD_PARAMETER` for an invalid one, OMSUnsupportException for an unsupported one.
    """
    merged = {**before, **config}
    merged.pop("redis", None)
    try:
        whole = msgspec.convert(merged, QueueConfig)
    except msgspec.ValidationError as cause:
        raise bad_argument(f"settings: {cause}", next_step="See QueueConfig", field="config") from cause
    try:
        native = msgspec.convert({**before.get("redis", {}), **(config.get("redis") or {})}, _Native, strict=False)
    except msgspec.ValidationError as cause:
        raise bad_argument(
            f"redis: {cause}", next_step="The valid names are maxlen and fields", field="redis"
        ) from cause
    if whole.retention_bytes is not None:
        raise unsupported("retention_bytes", next_step='Limit the number of messages instead: redis={"maxlen": N}')
    merged.pop("retention_age", None)  # releases have stored it without a bound
    checked_settings(merged, ("retention", *_COMMON))
    if whole.compact and native.fields:
        raise bad_argument(
            "a compacted queue cannot hold field maps",
            next_step="Leave out either `compact` or `fields`",
            field="compact",
        )
    options = Options(whole.deduplication_window, native.maxlen, native.fields, whole.compact, whole.tombstone_age)
    return {
        "retention": "keep" if whole.compact else whole.retention,
        "retention_age": whole.retention_age,
        **options.settings,
    }
