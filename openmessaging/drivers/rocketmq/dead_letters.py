"""RocketMQ's own dead-letter queues, `%DLQ%GROUP`. Brokers move messages there unchanged, so they carry no reason."""

from __future__ import annotations

from openmessaging.drivers.rocketmq.names import NAMES
from openmessaging.model import dead_letter
from openmessaging.model.message import Record

DLQ, _RETRY = "%DLQ%", "%RETRY%"


def describe_letter(record: Record, topic: str, origin: str) -> None:
    """Give a message of such a queue the properties of a dead letter. `origin`: its topic before, if that is known."""
    if not topic.startswith(DLQ):
        return
    group = topic.removeprefix(DLQ)
    if origin.startswith(_RETRY):  # %RETRY%GROUP_TOPIC
        origin = origin[len(_RETRY + group) + 1 :]
    facts = {"reason": f"RocketMQ moved it to {topic}", "group": NAMES.group_of(group)}
    if origin and (queue := NAMES.queue_of(origin)):
        facts["queue"] = queue
    record.properties = {**(record.properties or {}), **{dead_letter.PREFIX + name: facts[name] for name in facts}}
