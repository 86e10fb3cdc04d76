"""`Driver.check_uses` for RabbitMQ: checks for missing permissions, invalid settings and weaker guarantees."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from aiormq.exceptions import ChannelAccessRefused, ConnectionClosed
from msgspec.structs import replace

from openmessaging.drivers.checking import Problems, declared_in, run_checks
from openmessaging.drivers.rabbitmq import amazon_mq, probes
from openmessaging.drivers.rabbitmq.admin import RabbitmqAdmin
from openmessaging.drivers.rabbitmq.client import Channel
from openmessaging.drivers.rabbitmq.failures import consumer_limit_in, too_many_partitions
from openmessaging.drivers.rabbitmq.groups import no_new_group
from openmessaging.drivers.rabbitmq.locks import CLASSIC, LOCK
from openmessaging.drivers.rabbitmq.ordered import KEY_ORDER
from openmessaging.drivers.rabbitmq.settings import plan_of
from openmessaging.drivers.rabbitmq.topology import NAMES, Layout, no_queue
from openmessaging.model import dead_letter
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.errors import (
    Code,
    OMSRuntimeException,
    OMSSecurityException,
    OMSUnsupportException,
    bad_argument,
)

_DEFAULT_LIMIT = 20
"""The delivery limit of quorum queues from RabbitMQ 4.0."""
_CONSUMER_LIMIT_SINCE = (3, 11)
"""Older versions are not probed, since RabbitMQ 3.10 has no setting `consumer_max_per_channel`."""
_HIDDEN = NotChecked.of(
    "the durability and limits of queues that the user may not read and configure",
    "Set the attribute `management` and grant `read`, or check once as their owner",
)


class RabbitmqChecks(RabbitmqAdmin):
    """The driver's `check_uses`."""

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Report missing permissions, invalid settings and weaker guarantees. RabbitMQ logs each probe that it
        refuses."""
        declared = declared_in(uses)
        readers: dict[str, set[str]] = {}
        checks = [(use.queue, self._check(use, use.queue in declared, readers)) for use in uses]
        checks.append(("the limit of consumers per channel", self._check_consumer_limit(uses)))

        problems = self._unsupported_queue_types(uses) + await run_checks(checks)
        for queue, groups in readers.items():
            if len(groups) > 1:
                reason = f"the groups {', '.join(sorted(groups))} would all read the one native queue {queue}"
                problems.append(Problem(reason, "Have a queue bound for each further group: QUEUE__group-GROUP"))
        return problems

    def _unsupported_queue_types(self, uses: Sequence[Use]) -> list[Problem]:
        if not self._link.is_amazon_mq:
            return []

        problems = []
        keeps_messages = any(use.settings and use.settings.get("retention") == "keep" for use in uses)
        if self._options.streams or keeps_messages:
            problems.append(amazon_mq.NO_STREAMS)
        if self._link.version < amazon_mq.QUORUM_QUEUES_SINCE:
            problems.append(amazon_mq.NO_QUORUM_QUEUES)

        return problems

    async def _check_consumer_limit(self, uses: Sequence[Use]) -> Problems:
        """Report the consumed queues that have more partitions than a channel may have consumers."""
        if self._link.version < _CONSUMER_LIMIT_SINCE:
            return

        declared = declared_in(uses)
        partitions: dict[str, int] = {}
        for queue in sorted({use.queue for use in uses if use.group is not None}):
            described = await self._topology.find(queue) or declared.get(queue) or self._options
            partitions[queue] = described.partitions or 1

        if max(partitions.values(), default=1) == 1:
            return

        widest = max(partitions, key=partitions.__getitem__)
        await self._learn_consumer_limit(widest, partitions[widest] + 1)  # A consumer overlaps with its replacement.

        limit = self._link.consumer_limit
        for queue, count in partitions.items():
            if limit is not None and count > limit:
                yield _problem(too_many_partitions(queue, count, limit))

    async def _learn_consumer_limit(self, queue: str, consumers: int) -> None:
        """Try this many consumers on a temporary queue. It is named like a lock, to need no further permission."""

        async def consume(channel: Channel) -> None:
            temporary = f"{NAMES.spellings(queue)[-1]}__{secrets.token_hex(4)}{LOCK}"
            await channel.queue_declare(temporary, exclusive=True, arguments=CLASSIC)
            try:
                for _ in range(consumers):
                    await channel.consume(temporary, probes.ignore)
            except ConnectionClosed as failure:
                if (limit := consumer_limit_in(failure)) is None:
                    raise
                self._link.consumer_limit = limit

        async with self._link.spare() as link:
            await link.call(f"queue {queue}", consume)

    async def _check(self, use: Use, declared: bool, readers: dict[str, set[str]]) -> Problems:
        try:
            async for problem in self._problems(use, declared, readers):
                yield problem
        except OMSRuntimeException as failure:
            if (
                not isinstance(failure, OMSSecurityException | OMSUnsupportException)
                and failure.code != Code.BAD_PARAMETER
            ):
                raise
            yield _problem(failure, use.queue)

    async def _problems(self, use: Use, declared: bool, readers: dict[str, set[str]]) -> Problems:
        if use.settings is not None:
            plan_of(use.partitions, use.settings, self._options.streams)
        layout = await self._topology.find(use.queue)
        if layout is None:
            native = NAMES.spellings(use.queue)[-1]
            if not declared and self._options.partitions is None:
                yield _problem(no_queue(use.queue, "Create it, or switch auto_create on"))
            elif lacking := await self._to_create(native, f"the queue {use.queue}"):
                yield lacking
            return
        if await self._may_belong_to_celery(layout):
            reason = f"{layout.name} may be a queue of Celery, whose workers delete the messages that they cannot read"
            yield Problem(reason, "If it is, use another virtual host or another queue name", fatal=False)
        if use.settings:
            await self._check_update(layout, plan_of(layout.partitions, use.settings, streams=False), use.settings)
        if use.sends and not await self._may_send(layout):
            yield self._lacks("write", _target(layout), f"send to {use.queue}")
        if use.group is not None:
            async for problem in self._group_problems(use, use.group, layout, readers):
                yield problem
        elif use.sends and layout.queues and (self._options.priorities or not layout.is_whole):
            try:
                for problem in self._weaker(layout.name, await self._facts(layout.queues[0])):
                    yield problem
            except OMSSecurityException:
                yield _HIDDEN

    async def _may_belong_to_celery(self, layout: Layout) -> bool:
        """Whether another client has declared the queue, in a virtual host where a Celery worker has run."""
        is_foreign = bool(layout.queues) and not layout.is_whole
        return is_foreign and await probes.has_exchange(self._link, "celery.pidbox")

    async def _group_problems(self, use: Use, group: str, layout: Layout, readers: dict[str, set[str]]) -> Problems:
        """Report what keeps a group from receiving, or weakens its guarantees."""
        queues = await self._queues_of_group(use, group, layout, readers)
        if queues is None:
            if lacking := await self._new_group_problem(group, layout):
                yield lacking
            return

        native = queues[0]
        facts = await self._facts(native)
        if facts.kind == "stream":
            yield _problem(no_groups_on_stream(native))
            return

        for problem in self._weaker(native, facts):
            yield problem
        if use.config.order == "key":
            lacking = await self._order_problem(native, group)
            if lacking:
                yield lacking
        if lacking := await self._attempts_problem(native, facts, group, use.config.backoff.max_delivery):
            yield lacking
        if lacking := await self._dead_letter_problem(use.queue, facts, group):
            yield lacking

    async def _queues_of_group(
        self, use: Use, group: str, layout: Layout, readers: dict[str, set[str]]
    ) -> list[str] | None:
        """Return the existing native queues that a group would read, or None if it needs new ones.

        `readers` collects the groups of each native queue that several groups might end up sharing.
        """
        if use.config.broadcast:
            return None

        queues = await self._groups.find(layout, group)
        if queues is not None:
            if queues == layout.queues:
                readers.setdefault(queues[0], set()).add(group)
            return queues

        if not layout.queues or await self._groups.is_claimed(layout):
            return None

        # The first group takes the main queue.
        if not layout.is_whole:
            readers.setdefault(layout.queues[0], set()).add(group)
        return layout.queues

    async def _new_group_problem(self, group: str, layout: Layout) -> Problem | None:
        """Return the reason why a group cannot get native queues of its own, if there is one."""
        own = await self._groups.own_queues(layout, group)
        refused = no_new_group(layout, group)
        if refused is not None:
            return _problem(refused)
        return await self._to_create(own[0], f"the group {group}")

    async def _attempts_problem(self, native: str, facts: probes.Facts, group: str, most: int) -> Problem | None:
        """Return a warning if a native queue's delivery limit gives a group fewer than `most` attempts."""
        limit = facts.delivery_limit
        if limit is not None and limit + 1 < most:
            reason = f"the delivery limit of {native} gives the group {group} {limit + 1} attempts, not {most}"
            return Problem(reason, f"Raise the limit, or set max_delivery={limit + 1}", fatal=False)

        has_default = limit is None and facts.kind == "quorum" and self._link.version >= (4, 0)
        if has_default and most > _DEFAULT_LIMIT and not await probes.may_write(self._link, ""):
            return self._lacks("write", "amq.default", f"retry more than {_DEFAULT_LIMIT} times", fatal=False)
        return None

    async def _dead_letter_problem(self, queue: str, facts: probes.Facts, group: str) -> Problem | None:
        """Return the missing permission for storing a group's dead letters, if there is one."""
        if self._rejects(facts):
            return None

        name = dead_letter.queue_of(queue, group)
        letters = await self._topology.find(name)
        native = NAMES.spellings(name)[-1]
        step = ", or give the queue a dead-letter exchange and set the attribute dead_letter_exchange"

        if letters is None and probes.fits(native) and not await probes.may_configure(self._link, native):
            return self._lacks("configure", native, f"create the dead-letter queue of {group}", False, step)
        if letters is not None and not await self._may_send(letters):
            return self._lacks("write", _target(letters), f"store the dead letters of {group}", False, step)
        return None

    async def _to_create(self, native: str, what: str) -> Problem | None:
        """The first missing permission for creating a native queue and using it, if any."""
        if not probes.fits(native):
            return NotChecked.of(f"{what} (the name is too long for RabbitMQ)", "Use a shorter name")

        lacking = await self._first_lack(native, what)
        if lacking is None:
            return None

        # One refusal hides the next, and the names of its streams, groups and dead letters begin like its own.
        pattern = "^" + native.replace(".", r"\.") + ".*"
        step = f"Grant `configure`, `write` and `read` on {pattern} (rabbitmqctl set_permissions)"
        return replace(lacking, next_step=step)

    async def _first_lack(self, native: str, what: str) -> Problem | None:
        if not await probes.may_configure(self._link, native):
            return self._lacks("configure", native, f"create {what}")
        if not await probes.may_write(self._link, native):
            return self._lacks("write", native, f"bind {what}")
        # Removing a binding that does not exist takes the permission to read its source.
        unbound = await probes.refusal(self._link, lambda channel: channel.exchange_unbind(native, native, "oms-probe"))
        return self._lacks("read", native, f"use {what}") if isinstance(unbound, ChannelAccessRefused) else None

    async def _order_problem(self, native: str, group: str) -> Problem | None:
        """The missing permission for keeping the order of keys in a native queue, if any."""
        lock = native + KEY_ORDER + LOCK
        if await probes.may_configure(self._link, lock):
            return None
        return self._lacks("configure", lock, f"keep the order of keys in the group {group}")

    def _rejects(self, facts: probes.Facts) -> bool:
        """Whether the dead letters of a native queue are left to its dead-letter exchange."""
        chosen = self._options.dead_letter_exchange
        return "x-dead-letter-exchange" in facts.arguments if chosen is None else chosen

    def _weaker(self, native: str, facts: probes.Facts) -> list[Problem]:
        found: list[Problem] = []
        if self._management and facts.may_have_limit:
            step = "Check the attribute `management`, and that the user has the tag `management`"
            found.append(NotChecked.of("the policies of queues (the management API does not show them)", step))
        elif not facts.configurable and not self._management:
            found.append(_HIDDEN)
        if not facts.durable or facts.auto_delete:
            when = "when its last consumer leaves" if facts.durable else "when RabbitMQ restarts"
            found.append(Problem(f"{native} and its messages are deleted {when}", "Use a quorum queue", fatal=False))
        levels = facts.arguments.get("x-max-priority") or (facts.kind == "quorum" and self._link.version >= (4, 0))
        if self._options.priorities and facts.configurable and not levels:
            step = 'Use RabbitMQ 4, or a queue with rabbitmq={"x-queue-type": "classic", "x-max-priority": 9}'
            found.append(Problem(f"{native} ignores priorities", step, fatal=False))
        return found

    async def _may_send(self, layout: Layout) -> bool:
        return await probes.may_write(self._link, _target(layout))

    def _lacks(self, right: str, name: str, purpose: str, fatal: bool = True, otherwise: str = "") -> Problem:
        reason = f"the user {self._link.user} cannot {purpose}: it lacks the permission `{right}` on {name}"
        return Problem(reason, f"Grant it (rabbitmqctl set_permissions){otherwise}", fatal)


def no_groups_on_stream(native: str) -> OMSRuntimeException:
    """The error for a consumer group on a RabbitMQ stream that another client created."""
    reason = f"{native} is a stream, which keeps no progress for a group over AMQP 0-9-1"
    step = (
        "Read it by offset (the attribute `streams`, then `browse` or a streaming consumer), or bind a separate queue"
    )
    return bad_argument(reason, next_step=step, field="queue")


def _target(layout: Layout) -> str:
    return layout.name if layout.is_whole or not layout.queues else "amq.default"


def _problem(failure: OMSRuntimeException, queue: str = "") -> Problem:
    return Problem(f"{queue}: {failure.reason}" if queue else failure.reason, failure.next_step or "")
