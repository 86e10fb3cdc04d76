"""`Driver.check_uses` for Kafka: read-only checks of ACLs, topic settings and replication. Nothing is changed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from openmessaging.drivers.checking import Check, Problems, declared_in
from openmessaging.drivers.kafka.catalog import SAY_IT, Catalog, unreadable
from openmessaging.drivers.kafka.groups import Groups
from openmessaging.drivers.kafka.settings import IN_SYNC, REPLICAS, changes
from openmessaging.drivers.kafka.task_queues import PARTITIONS, how_to_grow
from openmessaging.drivers.kafka.topics import Topic, Topics, described_changes
from openmessaging.model.dead_letter import queue_of
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException

_CERTAIN = (Code.BAD_REQUEST, Code.BAD_PARAMETER)
_NEW_TOPICS = NotChecked.of(
    "READ and WRITE on topics that do not exist yet (Kafka does not show them)",
    "Create the topics, those for dead letters too, and check again",
)


class Checks:
    """The checks of a program's uses of topics and groups against a cluster. `largest`: the bytes of the largest record
    that the driver sends."""

    def __init__(self, topics: Topics, catalog: Catalog, groups: Groups, largest: int) -> None:
        self._topics = topics
        self._catalog = catalog
        self._groups = groups
        self._largest = largest

    def of(self, uses: Sequence[Use]) -> Iterator[Check]:
        """The checks of these uses."""
        declared, groups = declared_in(uses), set()
        for use in uses:
            yield use.queue, self._of_use(use, use.queue in declared)
            if use.group is not None and not use.config.broadcast:
                if use.group not in groups:
                    groups.add(use.group)
                    yield f"the group {use.group}", self._of_group(use.group)
                letters = queue_of(use.queue, use.group)
                yield letters, self._of_dead_letters(letters)

    async def _of_group(self, group: str) -> Problems:
        if await self._groups.is_forbidden(group):
            yield Problem(f"the account may not use the group {group}", "Grant READ on it")

    async def _of_use(self, use: Use, is_declared: bool) -> Problems:
        native = await self._topics.native(use.queue)
        try:
            topic = await self._topics.find(use.queue)
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN:
                step = f"Grant {' and '.join(_rights_of(use)) or 'DESCRIBE'} on it"
                yield Problem(f"the account may not use the topic {native}", step)
                return
            if failure.code != Code.DESTINATION_NOT_FOUND:
                raise
        else:
            for problem in self._of_topic(use, topic):
                yield problem
            if use.settings and (of_settings := await self._of_settings(use, topic)):
                yield of_settings
            return
        if not is_declared and not self._topics.creates:
            yield Problem(f"the topic {native} does not exist", "Create it, or leave auto_create on")
            return
        if use.settings is not None or not is_declared:
            try:
                await self._topics.create(use.queue, self._partitions_of(use), use.settings or {}, dry_run=True)
            except OMSRuntimeException as failure:
                if failure.code not in (Code.FORBIDDEN, *_CERTAIN):
                    raise
                step = "Create it, or grant CREATE on it" if failure.code == Code.FORBIDDEN else failure.next_step
                yield Problem(f"the topic {native} cannot be created: {failure.reason}", step)
                return
            if use.queue in self._catalog.task_queues and self._partitions_of(use) == 1:
                step = f"Give it more, as with `partitions={PARTITIONS}` in its declaration or in the URL"
                yield Problem(_has_one_partition(native), step, fatal=False)
        if self._topics.brokers.has_acls and _rights_of(use):
            yield _NEW_TOPICS

    def _partitions_of(self, use: Use) -> int:
        """The number of partitions with which a missing topic would be created."""
        if use.settings is not None:
            return use.partitions
        return self._catalog.new_partitions(use.queue) or self._topics.new_partitions or use.partitions

    def _of_topic(self, use: Use, topic: Topic) -> Iterator[Problem]:
        if topic.rights is None and self._topics.brokers.has_acls:
            yield NotChecked.of("the rights on topics (the brokers do not show them)", "Look them up with kafka-acls")
        for right in _rights_of(use):
            if not topic.allows(right):
                yield Problem(f"the account lacks {right} on the topic {topic.native}", f"Grant {right} on it")
        if use.group is not None and use.queue in self._catalog.task_queues and topic.partitions == 1:
            yield Problem(_has_one_partition(topic.native), how_to_grow(topic.native, 1), fatal=False)
        if not use.sends:
            return
        if not topic.config:
            yield NotChecked.of("the settings of topics that do not show them", "Grant DESCRIBE_CONFIGS on them")
        if self._catalog.is_guessed(topic):
            yield Problem(unreadable(topic), SAY_IT, fatal=False)
        if topic.max_bytes > self._largest:
            reason = (
                f"{topic.native} accepts records of {topic.max_bytes:,} bytes, but "
                f"this client sends at most {self._largest:,}"
            )
            yield Problem(reason, f'Set KAFKA_SETTINGS={{"message.max.bytes": {topic.max_bytes}}}', fatal=False)
        if topic.replicas == 1 and self._topics.brokers.count > 1:
            reason = f"{topic.native} has one replica, so it is lost if its broker is lost"
            yield Problem(reason, f"Raise its {REPLICAS} with Kafka's own tools", fatal=False)
        elif topic.replicas > 2 and topic.config.get(IN_SYNC) == "1":
            reason = f"{topic.native} confirms sends that only one broker has, when the others lag"
            yield Problem(reason, f"Set its {IN_SYNC} to 2", fatal=False)

    async def _of_settings(self, use: Use, topic: Topic) -> Problem | None:
        try:
            changed = changes(use.settings or {}, topic.config, topic.replicas)
        except OMSRuntimeException as failure:
            return Problem(f"{topic.native}: {failure.reason}", failure.next_step)
        if not changed:
            return None

        change = f"change the topic {topic.native}: {described_changes(changed, topic)}"
        if not topic.allows("ALTER_CONFIGS"):
            step = "Leave the settings out, or grant DESCRIBE_CONFIGS and ALTER_CONFIGS on it"
            return Problem(f"the account may not {change}", step)

        try:
            await self._topics.alter(topic, changed, dry_run=True)
        except OMSRuntimeException as failure:
            if failure.code not in (Code.FORBIDDEN, *_CERTAIN):
                raise
            return Problem(f"the cluster refuses to {change} ({failure.reason})", failure.next_step)
        return Problem(
            f"the declared settings {change}",
            "Leave the settings out if the topic belongs to another team",
            fatal=False,
        )

    async def _of_dead_letters(self, queue: str) -> Problems:
        step = "Create it and grant WRITE on it, or grant CREATE and WRITE"
        try:
            try:
                if (await self._topics.find(queue)).allows("WRITE"):
                    return
            except OMSRuntimeException as failure:
                if failure.code != Code.DESTINATION_NOT_FOUND:
                    raise
                await self._topics.create(queue, 1, {}, dry_run=True)
                if self._topics.brokers.has_acls:
                    yield _NEW_TOPICS
                return
        except OMSRuntimeException as failure:
            if failure.code not in (Code.FORBIDDEN, *_CERTAIN):
                raise
            step = step if failure.code == Code.FORBIDDEN else failure.next_step
        native = await self._topics.native(queue)
        yield Problem(f"dead letters cannot be stored in the topic {native}", step, fatal=False)


def _has_one_partition(native: str) -> str:
    return f"the task queue {native} has one partition, so only one worker at a time gets its jobs"


def _rights_of(use: Use) -> list[str]:
    return ["WRITE"] * use.sends + ["READ"] * (use.group is not None)
