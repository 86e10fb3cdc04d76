"""A mirror's plan: the queues to copy, and the features that the target cannot represent."""

from __future__ import annotations

from typing import Any

import msgspec

from openmessaging.model.errors import OMSDestinationException
from openmessaging.model.spi import Capability, Driver, QueueInfo


class Step(msgspec.Struct):
    """The plan for one queue."""

    queue: str
    """The queue's full name, which is the same on both sides."""
    source: QueueInfo
    """The queue as the source describes it."""
    partitions: int
    """The number of partitions in the target. For a queue that is yet to be created, it is the source's number."""
    is_there: bool
    """Whether the target already has the queue."""
    losses: list[str]
    """The features of this queue that the target cannot represent, with one sentence for each."""


class Plan(msgspec.Struct):
    """The plan for all queues."""

    steps: list[Step]
    """One step for each queue."""
    losses: list[str]
    """The features that the target cannot represent for any queue, with one sentence for each."""

    @property
    def is_lossless(self) -> bool:
        """Whether the target can represent everything."""
        return not self.losses and not any(step.losses for step in self.steps)


_FOR_ALL = {
    Capability.EXPIRY: "nothing expires in the target: expireTime is only kept as a header",
    Capability.KEY_ORDER: 'consumers of the target cannot ask for order="key", but partitions keep each key in order',
    Capability.DEAD_LETTER: "the target has no dead letters",
    Capability.TRANSACTIONS: "the target has no transactions",
}


def general_losses(source: Driver, target: Driver) -> list[str]:
    """The losses that apply to every queue."""
    lacks = source.capabilities - target.capabilities
    found = [text for capability, text in _FOR_ALL.items() if capability in lacks]
    if target.max_body_bytes < source.max_body_bytes:
        found.append(
            f"a body of more than {target.max_body_bytes:,} bytes is too large for the target, and stops the mirror"
        )
    if Capability.BROWSE not in source.capabilities:
        found.append("the source cannot be read by offset: messages are consumed by the mirror's own group")
    if not target.capabilities & {Capability.UNIQUE, Capability.BROWSE}:
        found.append("the target cannot be read back: after a crash some messages may be stored twice")
    return found


async def step_of(source: Driver, target: Driver, queue: str) -> Step:
    """Plan one queue. Raises `Code.DESTINATION_NOT_FOUND` if the source lacks it."""
    info = await source.describe_queue(queue)
    try:
        partitions = (await target.describe_queue(queue)).partitions
        is_there = True
    except OMSDestinationException:
        partitions, is_there = info.partitions, False
    losses = []
    if partitions != info.partitions:
        losses.append(
            f"it has {partitions} partitions in the target and {info.partitions} in the source: "
            "keys keep their order, but may change partitions"
        )
    if info.priority_partitions and Capability.PRIORITY not in target.capabilities:
        losses.append("messages keep their priority as a header, but the target does not deliver by priority")
    if info.delayed:
        losses.append(f"{info.delayed:,} messages are not due yet: they are copied once they are, with --follow")
    if held := sum(count for _, count in info.held_back):
        losses.append(f"an open transaction holds back {held:,} messages: they are copied once it ends, with --follow")
    settings = _settings(info.config)
    if settings:
        losses.append(f"its settings are not copied: {', '.join(f'{k}={v!r}' for k, v in sorted(settings.items()))}")
    return Step(queue, info, partitions, is_there, losses)


def _settings(config: dict[str, Any]) -> dict[str, Any]:
    usual = {"retention": "consumed", "tombstone_age": 86_400.0}
    return {name: value for name, value in config.items() if value and usual.get(name) != value}
