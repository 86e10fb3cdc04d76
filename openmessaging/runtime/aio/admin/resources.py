"""The resource manager: the admin client for namespaces, queues, groups, routes and schedules. Changes apply at once.

Source: runtime interface 1.0.0, "resource manager" and "extension"; creating, deleting and listing routes follow 0.3.1;
describe, update, purge, groups and schedules are this project's.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any, Unpack

from openmessaging.model.arguments.conversion import Key, Limit, convert, converting
from openmessaging.model.arguments.keywords import (
    NamespaceSettings,
    Properties,
    QueueSettings,
    ScheduleHeaders,
    settings_for,
)
from openmessaging.model.arguments.rate import per_second
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.destination import check_namespace, full_name, split_name
from openmessaging.model.driver.replay import CopyInfo
from openmessaging.model.driver.routing import Explanation, Operator, Route, RouteInfo
from openmessaging.model.driver.schedule import ScheduleInfo
from openmessaging.model.driver.transaction import InDoubt
from openmessaging.model.errors import (
    Code,
    OMSDestinationException,
    OMSRuntimeException,
    OMSUnsupportException,
    bad_argument,
    error,
    unsupported,
)
from openmessaging.model.message import Message
from openmessaging.model.spi import (
    Backoff,
    Capability,
    DelayedInfo,
    GroupConfig,
    GroupInfo,
    NamespaceInfo,
    QueueInfo,
    missing_capability,
)
from openmessaging.model.timing import Seconds
from openmessaging.routing.text import read_operator
from openmessaging.runtime.advice import advice_for, advising
from openmessaging.runtime.aio.admin.dead_letters import MAX_REDRIVES, Redrive, letters
from openmessaging.runtime.aio.admin.replay import COPY_MESSAGES, PEEK_BYTES, between, find_key, resolve
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.aio.primitives import Driver
from openmessaging.runtime.arguments import either, message_of
from openmessaging.runtime.membership import checked_config
from openmessaging.runtime.packer import encode_single
from openmessaging.runtime.positions import (
    Position,
    Where,
    as_text,
    choice,
    messages_of,
    per_partition,
    split_key,
    stream_name,
)
from openmessaging.runtime.requirements import require
from openmessaging.runtime.result import QueueMetaData, RedriveReport
from openmessaging.runtime.schedule import Rule, scheduled_message, spec_of

if TYPE_CHECKING:
    from openmessaging.runtime.aio.access_point import AccessPoint


@converting
class ResourceManager:
    """The admin client, which manages namespaces, queues, consumer groups, schedules and routes.

    Get it from `AccessPoint.resource_manager`:

    ```python
    admin = mq.resource_manager()
    await admin.create_queue("orders", partitions=4)
    print((await admin.describe_queue("orders")).messages)
    ```

    A queue name is either bare (`orders`, in the current namespace) or full (`shop://orders`).
    """

    def __init__(self, access_point: AccessPoint) -> None:
        self._access_point = access_point

    @shows_options(NamespaceSettings)
    async def create_namespace(self, namespace: str, **config: Unpack[NamespaceSettings]) -> None:
        """Create a namespace.

        Args:
            namespace: The name of the namespace.
            **config: Its limits, such as `max_backlog=100_000`. If they cannot be set, no namespace is left behind.

        Raises:
            OMSDestinationException: The namespace already exists (`ErrorKind.ALREADY_EXISTS`).
            OMSRuntimeException: The name or a setting is invalid (`ErrorKind.BAD_ARGUMENT`).
            OMSSecurityException: Limits are given, and the user is not an admin of the server (`ErrorKind.FORBIDDEN`).
            OMSUnsupportException: The system has no limits on namespaces (`ErrorKind.UNSUPPORTED`).
        """
        given = convert(config, NamespaceSettings, "config")
        limits = {name: value for name, value in given.items() if value is not None}

        driver = await self._access_point.get_driver()
        await driver.create_namespace(check_namespace(namespace))
        if not limits:
            return

        try:
            await self.update_namespace(namespace, **limits)
        except OMSRuntimeException:
            with suppress(OMSRuntimeException):  # The first error is the one that explains.
                await driver.delete_namespace(namespace)
            raise

    @shows_options(NamespaceSettings)
    async def update_namespace(self, namespace: str, **config: Unpack[NamespaceSettings]) -> None:
        """Change the limits of a namespace. Those that you leave out keep their values, and None removes one.

        Args:
            namespace: The name of the namespace.
            **config: The limits to change, as for `create_namespace`.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: A setting is invalid (`ErrorKind.BAD_ARGUMENT`).
            OMSSecurityException: The user is not an admin of the server (`ErrorKind.FORBIDDEN`).
            OMSUnsupportException: The system has no limits on namespaces (`ErrorKind.UNSUPPORTED`).
        """
        settings = dict(convert(config, NamespaceSettings, "config"))
        driver = await self._access_point.get_driver()
        try:
            await driver.update_namespace(check_namespace(namespace), settings)
        except OMSRuntimeException as failure:
            if not _is_unknown_call(failure):
                raise
            step = "Only the embedded store and `oms serve` from release 0.6 on have limits on namespaces"
            raise unsupported(next(iter(settings), "update_namespace"), next_step=step) from failure

    async def describe_namespace(self, namespace: str | None = None) -> NamespaceInfo:
        """Return the limits and the backlog of a namespace, by default the current one.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
        """
        name = check_namespace(namespace or self._access_point.namespace)
        driver = await self._access_point.get_driver()
        try:
            return await driver.describe_namespace(name)
        except OMSRuntimeException as failure:
            if not _is_unknown_call(failure):
                raise

        await self._require_namespace(name)
        return NamespaceInfo(name)

    async def delete_namespace(self, namespace: str) -> None:
        """Delete an empty namespace.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The namespace still has queues (`ErrorKind.BAD_ARGUMENT`).
        """
        driver = await self._access_point.get_driver()
        await driver.delete_namespace(check_namespace(namespace))

    async def switch_namespace(self, namespace: str) -> None:
        """Make a namespace the current one of the access point, so that bare queue names refer to it.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
        """
        await self._require_namespace(namespace)
        self._access_point.namespace = namespace

    async def _require_namespace(self, namespace: str) -> None:
        if namespace not in await self.list_namespaces():
            raise error(Code.NAMESPACE_NOT_FOUND, f"there is no namespace {namespace!r}", next_step="Create it first")

    async def list_namespaces(self) -> set[str]:
        """Return the names of all namespaces."""
        driver = await self._access_point.get_driver()
        return set(await driver.list_namespaces())

    @shows_options(QueueSettings)
    async def create_queue(self, queue: str, partitions: int = 1, **config: Unpack[QueueSettings]) -> None:
        """Create a queue.

        Queues are usually created on first use. Create one yourself to choose its partitions or settings.

        Args:
            queue: The name of the queue.
            partitions: The number of partitions. Default: 1.
            **config: The settings of the queue, such as `retention="keep"`.

        Raises:
            OMSDestinationException: The queue already exists (`ErrorKind.ALREADY_EXISTS`).
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The name, the number of partitions or a setting is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        driver = await self._access_point.get_driver()
        with advising(driver):
            await driver.create_queue(self._access_point.full(queue), partitions, self._settings(config))

    @shows_options(QueueSettings)
    async def update_queue(self, queue: str, **config: Unpack[QueueSettings]) -> None:
        """Change settings of a queue. Settings that you leave out keep their values.

        Args:
            queue: The name of the queue.
            **config: The settings to change, as for `create_queue`.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        with advising(driver):
            await driver.update_queue(self._access_point.full(queue), self._settings(config))

    def _settings(self, config: QueueSettings) -> dict[str, Any]:
        return settings_for(self._access_point._settings_key, config)

    async def delete_queue(self, queue: str) -> None:
        """Delete a queue, with its messages and consumer groups.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        await driver.delete_queue(self._access_point.full(queue))

    async def purge_queue(self, queue: str) -> int:
        """Delete all messages of a queue, and return their number.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        return await driver.purge_queue(self._access_point.full(queue))

    async def list_queues(self, namespace: str | None = None) -> set[str]:
        """Return the full names of the queues in a namespace, by default the current one.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        return set(await driver.list_queues(namespace or self._access_point.namespace))

    async def describe_queues(self, namespace: str | None = None) -> list[QueueInfo]:
        """Describe all queues in a namespace, by default the current one.

        The result is sorted by name. It takes one round trip if the system allows that.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        name = namespace or self._access_point.namespace
        try:
            return await driver.describe_queues(name)
        except OMSRuntimeException as failure:
            is_answer_too_large = failure.code == Code.MESSAGE_BODY_TOO_LARGE
            if not _is_unknown_call(failure) and not is_answer_too_large:
                raise
        found: list[QueueInfo] = []
        for queue in sorted(await driver.list_queues(name)):
            with suppress(OMSDestinationException):  # deleted meanwhile
                found.append(await driver.describe_queue(queue))
        return found

    async def describe_queue(self, queue: str) -> QueueInfo:
        """Return the partitions, offsets, groups and settings of a queue.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        return await driver.describe_queue(self._access_point.full(queue))

    async def list_streams(self, queue: str) -> list[str]:
        """List the streams of a queue. There is one for each partition and each priority partition.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        info = await self.describe_queue(queue)
        return [stream_name(info.name, partition) for partition in range(len(info.offsets))]

    async def list_groups(self, queue: str | None = None) -> list[GroupInfo]:
        """Describe the consumer groups of a queue, or by default those of all queues.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        return await driver.list_groups(None if queue is None else self._access_point.full(queue))

    async def describe_group(self, queue: str, group: str) -> GroupInfo:
        """Return the lag, the number of messages in flight and the settings of a consumer group.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        return await driver.describe_group(self._access_point.full(queue), group)

    async def delete_group(self, queue: str, group: str) -> None:
        """Delete a consumer group.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        await driver.delete_group(self._access_point.full(queue), group)

    async def pause_group(self, queue: str, group: str) -> GroupInfo:
        """Stop deliveries to all consumers of a group, until you call `resume_group`.

        The pause survives restarts, and producers can still send. Messages that consumers have already fetched are
        still handled. Pausing a paused group does nothing.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system cannot pause groups (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.PAUSE)
        return await driver.pause_group(self._access_point.full(queue), group, True)

    async def resume_group(self, queue: str, group: str) -> GroupInfo:
        """Resume a paused group. Its waiting consumers continue at once.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system cannot pause groups (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.PAUSE)
        return await driver.pause_group(self._access_point.full(queue), group, False)

    async def limit_group(self, queue: str, group: str, rate_limit: float | str | None) -> GroupInfo:
        """Set a rate limit that all consumers of a group share.

        The limit survives restarts, and retries count towards it. Deliveries are spread evenly, so `"60/m"` means one
        every second. After an idle period, the group gets one message at once, plus what the limit allows in a tenth of
        a second.

        Args:
            queue: The name of the queue.
            group: The name of the consumer group.
            rate_limit: Messages per second, or a string such as `50/s`, `100/m`, `10/h` or `500/d`. None removes the
                limit.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The rate is invalid (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: The system does not support rate limits (`ErrorKind.UNSUPPORTED`).
        """
        rate = per_second(rate_limit)
        driver = await self._driver_with(Capability.RATE_LIMIT)
        return await driver.limit_group(self._access_point.full(queue), group, rate)

    async def list_delayed(self, queue: str, maximum: Limit = 100) -> list[DelayedInfo]:
        """List the delayed messages of a queue that are not due yet.

        On PostgreSQL, on RocketMQ and with emulated priorities, the list is ordered by due time. Elsewhere, it has each
        partition's messages in the order in which they were sent.

        Args:
            queue: The name of the queue.
            maximum: The maximum number of messages to list. Default: 100.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system cannot list delayed messages (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._access_point.get_driver()
        if Capability.RECALL not in driver.capabilities:
            raise missing_capability(Capability.RECALL, "list_delayed")
        return await driver.list_delayed(self._access_point.full(queue), maximum)

    async def list_transactions(self) -> list[InDoubt]:
        """List the prepared messages that are neither committed nor rolled back, oldest first and up to 8 MiB.

        Raises:
            OMSUnsupportException: The system does not support prepared messages (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.PREPARE)
        return await driver.list_transactions()

    async def end_transaction(self, transaction_id: Key, *, commit: bool) -> None:
        """Commit or roll back a prepared message whose producer is gone. Repeating the call does nothing.

        Args:
            transaction_id: An id from `list_transactions`.
            commit: True delivers the message, and False drops it.

        Raises:
            OMSTransactionException: The transaction is unknown, or was decided the other way
                (`ErrorKind.TRANSACTION_STATE`).
            OMSUnsupportException: The system does not support prepared messages (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.PREPARE)
        await driver.end_transaction(transaction_id, commit)

    async def filter(self, queue: str, sql: str) -> None:
        """Set a filter for all consumer groups of a queue.

        The filter applies to later receives. Messages that a group has already skipped are not delivered again.

        Args:
            queue: The name of the queue.
            sql: An SQL condition that messages must match. An empty string removes the filter.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The condition is invalid (`ErrorKind.BAD_ARGUMENT`). The error points at the mistake,
                and its `field` is `filter`.
            OMSUnsupportException: The system does not support filters (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._access_point.get_driver()
        if Capability.FILTER not in driver.capabilities:
            step = 'Filter in each consumer, or allow an emulation: connect(…, emulate="all")'
            raise unsupported("filter", next_step=advice_for(driver, step))
        with advising(driver):
            await driver.update_queue(self._access_point.full(queue), {"filter": sql.strip() or None})

    async def get_filter(self, queue: str) -> str | None:
        """Return the filter of a queue, or None if it has none.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        return (await self.describe_queue(queue)).config.get("filter") or None

    async def delete_filter(self, queue: str) -> None:
        """Remove the filter of a queue.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        await self.filter(queue, "")

    async def list_filters(self, namespace: str | None = None) -> dict[str, str]:
        """Return the filters in a namespace (by default the current one), keyed by the full name of their queue.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
        """
        found = [(queue, await self.get_filter(queue)) for queue in sorted(await self.list_queues(namespace))]
        return {queue: sql for queue, sql in found if sql}

    async def seek_group(self, queue: str, group: str, to: Position) -> None:
        """Move a consumer group to another position, to replay or skip messages.

        Leases in the moved partitions end. Acknowledging one of their messages then fails with
        `ErrorKind.LEASE_EXPIRED`.

        A position is one of these:

        - `earliest`, `latest` or `offset:<n>`, which applies to every partition.
        - `ts:<ms>` or a datetime, for the first message that was stored at or after that time.
        - `key:<k>` or `last-key:<k>`, for the first or last message with a key. Only its partition moves.
        - A mapping from partition to offset.

        A key is found by scanning the queue, starting with the partition of the key. Messages that were sent in batches
        are scanned much faster than those sent singly.

        Args:
            queue: The name of the queue.
            group: The name of the consumer group.
            to: The new position.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The position is invalid, or no message has the key (`ErrorKind.BAD_ARGUMENT`).
        """
        driver = await self._access_point.get_driver()
        name = self._access_point.full(queue)
        if not isinstance(to, str | datetime):
            await driver.seek_group(name, group, per_partition(to, await driver.describe_queue(name)))
        elif key := split_key(as_text(to)):
            await driver.seek_group(name, group, await find_key(driver, await driver.describe_queue(name), *key))
        else:
            await driver.seek_group(name, group, as_text(to))

    async def peek(self, queue: str, group: str, max_messages: Limit = 10) -> list[Message]:
        """Return the messages that a group would receive next, without consuming them.

        Args:
            queue: The name of the queue.
            group: The name of the consumer group.
            max_messages: The maximum number of messages. Fewer are returned if they are large. Default: 10.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system does not support peeking (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.PEEK)
        name = self._access_point.full(queue)
        return messages_of(await driver.peek(name, group, max_messages, PEEK_BYTES))

    async def browse(
        self,
        queue: str,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        key: Key | None = None,
        partition: int | None = None,
    ) -> AsyncIterator[Message]:
        """Iterate over the stored messages of a queue, without affecting any consumer group.

        The partitions are read one after the other, each in order.

        Args:
            queue: The name of the queue.
            start: The first position, in any form that `seek_group` takes. Default: `earliest`.
            end: The position before which to stop. Default: `latest`, the end of the queue when the iteration begins.
            key: Return only the messages with this key. The whole range is still scanned. Default: all messages.
            partition: Read only this partition. Default: all partitions.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: A position or the partition is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        driver = await self._access_point.get_driver()
        if Capability.TABLE not in driver.capabilities:  # where tables can be read, so can queues that keep messages
            require(driver.capabilities, Capability.BROWSE)
        info = await driver.describe_queue(self._access_point.full(queue))
        if info.config.get("retention") != "keep" and not info.config.get("compact"):
            require(driver.capabilities, Capability.BROWSE)
        starts = await resolve(driver, info, start)
        ends = await resolve(driver, info, end)
        if partition is not None and not 0 <= partition < len(info.offsets):
            step = f"Use 0 to {len(info.offsets) - 1}"
            raise bad_argument(f"{info.name} has no partition {partition}", next_step=step, field="partition")
        for number in range(len(info.offsets)) if partition is None else (partition,):
            async for messages in between(Reader(driver, info.name, number), starts[number], ends[number]):
                for message in messages:
                    if key is None or message.message_key == key:
                        yield message

    async def copy_queue(
        self,
        source: str,
        target: str,
        start: Position = "earliest",
        end: Position = "latest",
        *,
        name: Key | None = None,
        progress: Callable[[CopyInfo], object] | None = None,
    ) -> CopyInfo:
        """Copy messages to another queue. They keep their keys, properties, ids and order.

        Consumer groups are not affected. To resume a copy after an interruption or a crash, call this again with the
        same name, or for the same queues if it had no name. A resumed copy keeps its original range, and neither skips
        nor duplicates a message.

        A named copy is remembered after it has completed, so it is not repeated. See `list_copies` and `end_copy`.

        Args:
            source: The queue to copy from.
            target: The queue to copy to. It is created if it does not exist.
            start: The first position, in any form that `seek_group` takes. Default: `earliest`.
            end: The position before which to stop. Default: `latest`, the end of the queue when the copy begins.
            name: A name that identifies the copy. Default: no name.
            progress: A function that is called with a `CopyInfo` after each batch. Default: none.

        Raises:
            OMSDestinationException: The source does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: A position is invalid, another copy has the name, or the target is compacted and a
                message has no key (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: The system does not support copies (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.COPY)
        info = await driver.describe_queue(self._access_point.full(source))
        full_target = self._access_point.full(target)
        starts = await resolve(driver, info, start)
        bounds = list(zip(starts, await resolve(driver, info, end), strict=True))
        called = name or f"{info.name} to {full_target}"
        copy = await driver.begin_copy(called, info.name, full_target, bounds, name is not None)
        while True:
            if copy.left or name is None:
                copy = await driver.advance_copy(called, COPY_MESSAGES)
            if progress is not None:
                progress(copy)
            if not copy.left:
                return copy

    async def list_copies(self) -> list[CopyInfo]:
        """List the unfinished copies, and the completed copies that have a name."""
        driver = await self._driver_with(Capability.COPY)
        return await driver.list_copies()

    async def end_copy(self, name: Key) -> None:
        """Abandon an unfinished copy, or forget a completed one.

        Raises:
            OMSDestinationException: There is no copy with this name (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._driver_with(Capability.COPY)
        await driver.end_copy(name)

    async def dead_letters(self, queue: str, group: str) -> list[Message]:
        """List the dead letters of a group that have not been redriven, oldest first and at most 100,000.

        Raises:
            OMSDestinationException: The queue or the group does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._driver_with(Capability.REDRIVE)
        return await letters(driver, self._access_point.full(queue), group)

    async def redrive(
        self,
        queue: str,
        group: str,
        *,
        to: str | None = None,
        where: Where = None,
        rate: float | None = None,
        limit: Limit | None = None,
        max_redrives: Limit = MAX_REDRIVES,
        progress: Callable[[int], object] | None = None,
    ) -> RedriveReport:
        """Move the dead letters of a group back to their queue, so that this group receives them again.

        ```python
        report = await admin.redrive("orders", "kitchen", limit=100)
        print(report.redriven)
        ```

        Messages keep their id, key, body and own properties. The `dead-letter.*` properties are removed, except for the
        counter `dead-letter.redrives`. A message that cannot be moved is skipped.

        A crash loses no message. The embedded store and `oms serve` also duplicate none, while other systems may repeat
        a few. In some cases, such as a compacted queue, other groups receive the messages too. A warning then names
        those groups.

        Args:
            queue: The queue that the group consumes.
            group: The name of the consumer group. With `prepared`, the prepared messages that were given up are
                delivered to all groups.
            to: Send the messages to this queue instead, for all its groups. Default: their original queue.
            where: Selects the messages to move. It is an SQL condition, a function that takes a message, or a mapping
                of required property values, in which `key` means the message key. Default: all.
            rate: The maximum number of messages per second. Default: no limit.
            limit: The maximum number of messages, oldest first. Default: no limit.
            max_redrives: Skip messages that were already redriven this many times. Default: 3.
            progress: A function that is called with the number of messages moved since its last call. Default: none.

        Raises:
            OMSDestinationException: The queue, the target or its namespace does not exist (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The condition is invalid (`ErrorKind.BAD_ARGUMENT`). The error's `field` is `filter`.
            OMSUnsupportException: The system cannot redrive dead letters (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._access_point.get_driver()
        target = None if to is None else self._access_point.full(to)
        job = Redrive(driver, target, choice(where), rate, sys.maxsize if limit is None else limit, max_redrives)
        return await job.run(self._access_point.full(queue), group, progress)

    async def routing(self, source: str, target: str) -> None:
        """Create a route named `<source>-to-<target>`, which copies each new message to the target.

        This is the standard's short form of `create_routing`, and it raises the same errors.
        """
        name = f"{split_name(source)[1]}-to-{split_name(target)[1]}"
        await self.create_routing(name, source, target)

    async def create_routing(
        self,
        name: str,
        source: str,
        targets: str | Sequence[str],
        operators: Iterable[Operator | str] = (),
        *,
        start: str | datetime = "latest",
        trace: bool = False,
        retry: Backoff | None = None,
        backoff: Backoff | None = None,
    ) -> RouteInfo:
        """Create a route, which passes the messages of a queue through operators to other queues.

        ```python
        await admin.create_routing("large", "orders", "review", ["filter amount > 100"])
        ```

        The route runs whenever the store is open. A route that calls functions also needs a router, from
        `AccessPoint.create_router`.

        Args:
            name: The name of the route, in the namespace of the source.
            source: The queue to read. Like the targets, it is created on first use.
            targets: One queue, or a list of up to 8. Each gets every message that passes the operators.
            operators: The operators to apply, in order. Each is an object from `openmessaging.routing`, or a string
                such as `filter amount > 100`, `deduplicate by key within 60`, `sample 10%`, `set region = 'EU'` or
                `call enrich`. Default: none.
            start: Where the route starts in the source, as for a consumer group. Default: `latest`, which routes only
                new messages.
            trace: Record the path of each message in its property `route.hops`. Default: False.
            retry: The delays after a function fails, and the number of deliveries before a message moves to the
                dead-letter queue. Default: `Backoff()`.
            backoff: An alias of `retry`.

        Raises:
            OMSDestinationException: The route already exists (`ErrorKind.ALREADY_EXISTS`).
            OMSDestinationException: A queue does not exist and may not be created (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: An operator is invalid, or the routes would form a cycle (`ErrorKind.BAD_ARGUMENT`).
            OMSUnsupportException: The system does not support routes (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.ROUTING)
        full = self._access_point.full
        named = full_name(name, full(source).partition("://")[0])
        wanted = [targets] if isinstance(targets, str) else targets
        route = Route(
            named,
            full(source),
            [full(target) for target in wanted],
            [read_operator(each) if isinstance(each, str) else each for each in operators],
            trace,
            checked_config(GroupConfig(backoff=either("retry", retry, "backoff", backoff) or Backoff())).backoff,
        )
        with advising(driver):
            await driver.create_route(route, as_text(start))
        return await driver.describe_route(named)

    async def delete_routing(self, name: str) -> None:
        """Delete a route. Its queues are kept.

        Raises:
            OMSDestinationException: The route does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system does not support routes (`ErrorKind.UNSUPPORTED`).
        """
        driver = await self._driver_with(Capability.ROUTING)
        await driver.delete_route(self._access_point.full(name))

    async def pause_routing(self, name: str) -> RouteInfo:
        """Pause a route, so that new messages wait in its source. Pausing a paused route does nothing.

        Raises:
            OMSDestinationException: The route does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system does not support routes (`ErrorKind.UNSUPPORTED`).
        """
        return await (await self._driver_with(Capability.ROUTING)).pause_route(self._access_point.full(name), True)

    async def resume_routing(self, name: str) -> RouteInfo:
        """Resume a route from where it was paused.

        Raises:
            OMSDestinationException: The route does not exist (`ErrorKind.NOT_FOUND`).
            OMSUnsupportException: The system does not support routes (`ErrorKind.UNSUPPORTED`).
        """
        return await (await self._driver_with(Capability.ROUTING)).pause_route(self._access_point.full(name), False)

    async def list_routings(self, namespace: str | None = None) -> list[RouteInfo]:
        """Describe the routes in a namespace, by default the current one.

        Raises:
            OMSDestinationException: The namespace does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._driver_with(Capability.ROUTING)
        return await driver.list_routes(namespace or self._access_point.namespace)

    async def describe_routing(self, name: str) -> RouteInfo:
        """Return the definition, lag and counters of a route.

        Raises:
            OMSDestinationException: The route does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._driver_with(Capability.ROUTING)
        return await driver.describe_route(self._access_point.full(name))

    async def explain_routing(self, queue: str, message: Message) -> list[Explanation]:
        """Show what the routes of a queue would do with a message, without sending it.

        The result has the verdict of each operator, and also follows the routes of the targets.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
            OMSMessageFormatException: The message is invalid (`ErrorKind.BAD_MESSAGE`).
        """
        driver = await self._driver_with(Capability.ROUTING)
        return await driver.explain_route(self._access_point.full(queue), encode_single(message_of(message)))

    @shows_options(ScheduleHeaders)
    async def create_schedule(
        self,
        name: str,
        queue: str,
        body: object,
        *,
        cron: str | None = None,
        every: Seconds | None = None,
        growth: float | None = None,
        zone: str = "UTC",
        start: datetime | float | None = None,
        end: datetime | float | None = None,
        count: int | None = None,
        catch_up: int = 1_000,
        replace: bool = False,
        key: Key | None = None,
        message_key: Key | None = None,
        properties: Properties | None = None,
        **headers: Unpack[ScheduleHeaders],
    ) -> ScheduleInfo:
        """Create a schedule, which sends a message to a queue repeatedly and survives restarts.

        ```python
        await admin.create_schedule("nightly", "reports", b"build", cron="0 3 * * *")
        ```

        Give either `cron` or `every`. Each message has the property `schedule.name`, and its scheduled time in
        milliseconds as `schedule.time`.

        Args:
            name: The name of the schedule. The rules for queue names apply.
            queue: The queue to send to. It is created on first use.
            body: The body of each message, as for `send`. It may have up to 64 KiB.
            cron: A cron expression with five fields (minute, hour, day of month, month, day of week) as in Debian's
                cron, or with six fields that start with seconds. It needs the extra `openmessaging[cron]`.
            every: The interval in seconds, from 0.1 to a century.
            growth: The interval is multiplied by this factor after each message, until it reaches a day. The factor is
                from 1.1 to 1,000. With `every=2, growth=2`, the intervals are 2, 4, 8, 16 … seconds. Default: the
                interval is constant.
            zone: The time zone of `cron`, such as `Europe/Berlin`. Default: `UTC`.
            start: With `every`, the time of the first message. With `cron`, no message is sent before this time. It is
                a datetime (local time if naive) or seconds since the epoch. Default: `every` starts one interval from
                now, and `cron` at its next match.
            end: No message is scheduled after this time. Default: no end.
            count: The schedule ends after this many messages. Default: no limit.
            catch_up: How many missed messages are sent after the store was closed or its clock jumped forward. The
                newest are sent, up to 10,000. With 1, all missed messages collapse into one. A worker that starts also
                applies this limit to the jobs that were sent while it was down. Default: 1,000.
            replace: Update an existing schedule with this name. Identical settings change nothing. Default: False.
            key: The key of each message. Default: no key.
            message_key: The standard's name for `key`.
            properties: The properties of each message. Default: none.
            **headers: Header fields as in `Producer.create_message`, except for delay, expiry and partition.

        Raises:
            OMSRuntimeException: The name is in use, and `replace` is not set (`ErrorKind.ALREADY_EXISTS`).
            OMSRuntimeException: The rule is invalid or never fires, or a number is out of range
                (`ErrorKind.BAD_ARGUMENT`).
            OMSDestinationException: The queue does not exist and may not be created (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: The store has too many queues to create this one (`ErrorKind.LIMIT_REACHED`).
            OMSMessageFormatException: The message is invalid or too large.
            OMSUnsupportException: The system does not support schedules, or the extra for `cron` is not installed
                (`ErrorKind.UNSUPPORTED`).
        """
        message = scheduled_message(queue, body, message_key, properties, {"key": key, **headers})
        rule = Rule(cron, every, zone, start, end, count, catch_up, growth)
        spec = spec_of(name, self._access_point.full(queue), message, rule)
        driver = await self._driver_with(Capability.SCHEDULE)
        with advising(driver):
            return await driver.create_schedule(spec, replace)

    async def list_schedules(self) -> list[ScheduleInfo]:
        """Describe all schedules, sorted by name. Finished schedules are listed until you delete them."""
        return await (await self._driver_with(Capability.SCHEDULE)).list_schedules()

    async def describe_schedule(self, name: str) -> ScheduleInfo:
        """Return the next send time and the counters of a schedule.

        Raises:
            OMSDestinationException: The schedule does not exist (`ErrorKind.NOT_FOUND`).
        """
        for info in await self.list_schedules():
            if info.name == name:
                return info
        raise error(
            Code.DESTINATION_NOT_FOUND,
            f"there is no schedule {name}",
            next_step="See `oms schedule list`",
            field="name",
        )

    async def pause_schedule(self, name: str) -> ScheduleInfo:
        """Pause a schedule, until you call `resume_schedule`.

        Raises:
            OMSDestinationException: The schedule does not exist (`ErrorKind.NOT_FOUND`).
        """
        return await (await self._driver_with(Capability.SCHEDULE)).pause_schedule(name, True)

    async def resume_schedule(self, name: str) -> ScheduleInfo:
        """Resume a schedule. The messages that it missed while it was paused are not sent.

        Raises:
            OMSDestinationException: The schedule does not exist (`ErrorKind.NOT_FOUND`).
        """
        return await (await self._driver_with(Capability.SCHEDULE)).pause_schedule(name, False)

    async def delete_schedule(self, name: str) -> None:
        """Delete a schedule. The messages that it has already sent are kept.

        Raises:
            OMSDestinationException: The schedule does not exist (`ErrorKind.NOT_FOUND`).
        """
        await (await self._driver_with(Capability.SCHEDULE)).delete_schedule(name)

    async def _driver_with(self, capability: Capability) -> Driver:
        driver = await self._access_point.get_driver()
        with advising(driver):
            require(driver.capabilities, capability)
        return driver


class Extension:
    """The standard's accessor for queue metadata. Get it from `get_extension` of a producer or consumer."""

    def __init__(self, access_point: AccessPoint) -> None:
        self._access_point = access_point

    async def get_queue_meta_data(self, queue: str) -> list[QueueMetaData]:
        """Return the first and next offset of each partition of a queue.

        Raises:
            OMSDestinationException: The queue does not exist (`ErrorKind.NOT_FOUND`).
        """
        driver = await self._access_point.get_driver()
        info = await driver.describe_queue(self._access_point.full(queue))
        return [
            QueueMetaData(info.name, partition, first, following)
            for partition, (first, following) in enumerate(info.offsets)
        ]


def _is_unknown_call(failure: OMSRuntimeException) -> bool:
    """Return whether a call failed because the driver, or a server of an earlier release, does not have it."""
    return isinstance(failure, OMSUnsupportException) or failure.field == "operation"
