"""A consumer's group name and settings, used for every queue it binds."""

from __future__ import annotations

import logging
import uuid

from msgspec.structs import replace

from openmessaging.model.driver.ranges import capped, group_out_of_range
from openmessaging.model.spi import GroupConfig, SubscriptionSpec

_COMPARED = ("order", "invisible_time", "backoff")
logger = logging.getLogger("openmessaging")


def checked_config(config: GroupConfig) -> GroupConfig:
    """Check the settings that a program asks for, and return them as every driver gets them.

    Raises `ErrorKind.BAD_ARGUMENT` for a value with which no system can deliver. Other values that are out of range
    only cause a warning, because released programs use them on the systems that accept them.
    """
    config = replace(config, backoff=capped(config.backoff))
    wrong = group_out_of_range(config)
    for setting in wrong:
        if setting.is_fatal:
            raise setting.error()

    for setting in wrong:
        logger.warning("%s, so the embedded store and `oms serve` refuse it", setting.reason)
    return config


class Membership:
    """Group name and settings of one consumer; a broadcast consumer gets a group of its own."""

    def __init__(self, group: str, config: GroupConfig, broadcast: bool, update: bool) -> None:
        self.group = f"{group}.{uuid.uuid4().hex}" if broadcast else group
        self.config = config
        self._broadcast = broadcast
        self._update = update

    def spec(self, queue: str) -> SubscriptionSpec:
        """The subscription request for a queue (full name). Raises as `checked_config`."""
        return SubscriptionSpec(queue, self.group, checked_config(self.config), self._broadcast, self._update)

    def overruled(self, theirs: GroupConfig) -> list[str]:
        """Describe the requested settings that differ from an existing group's."""
        ours = replace(self.config, backoff=capped(self.config.backoff))
        pairs = [(name, getattr(ours, name), getattr(theirs, name)) for name in _COMPARED]
        return [f"{name}={has!r}, not {asked!r}" for name, asked, has in pairs if asked != has]

    @property
    def asks(self) -> bool:
        """Whether it requests non-default settings that an existing group would override."""
        usual = GroupConfig()
        differs = any(getattr(self.config, name) != getattr(usual, name) for name in _COMPARED)
        return differs and not self._update and not self._broadcast
