"""The access point: a connection that creates producers, consumers and services.

Source: runtime interface 1.0.0, "messaging access point"; opening on first use is this project's.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from copy import copy
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Literal, Self, Unpack

from openmessaging.model.access_point import UrlLike, operation_timeout
from openmessaging.model.arguments.conversion import Limit, as_given, converting
from openmessaging.model.arguments.keywords import Properties, ReceiveOptions, SendHeaders
from openmessaging.model.arguments.other_words import explains_attributes, unknown_keyword
from openmessaging.model.arguments.signatures import shows_options
from openmessaging.model.destination import DEFAULT_NAMESPACE, check_name, check_namespace, full_name
from openmessaging.model.driver.transaction import SHARED_PRODUCER_ID, TransactionCheck
from openmessaging.model.errors import OMSDestinationException, OMSRuntimeException
from openmessaging.model.message import VERSION, Message
from openmessaging.model.spi import Backoff, Capability, GroupConfig, Traits
from openmessaging.model.timing import Seconds, seconds, wait_seconds
from openmessaging.runtime.aio.consuming.message import ReceivedMessage
from openmessaging.runtime.aio.driver import Openable, open_driver
from openmessaging.runtime.aio.lifecycle import Service
from openmessaging.runtime.aio.primitives import Driver, Lock, current_scope, finalize, with_usage_errors
from openmessaging.runtime.aio.producing.producer import Producer
from openmessaging.runtime.arguments import count_of, either, queue_of
from openmessaging.runtime.drivers import Options, resolve
from openmessaging.runtime.intervals import INTERVALS
from openmessaging.runtime.membership import Membership
from openmessaging.runtime.requirements import Requirements, requirements_of
from openmessaging.runtime.result import SendResult
from openmessaging.runtime.rpc import Request
from openmessaging.runtime.shared_failure import SharedFailure
from openmessaging.runtime.state import ServiceState, not_started
from openmessaging.runtime.transaction_check import CheckFunction, TransactionStateCheckListener
from openmessaging.system.release import release

# These are imported by the methods that create them, so that a program which only sends starts sooner.
if TYPE_CHECKING:
    from openmessaging.drivers.postgresql.joined import JoinedDatabase
    from openmessaging.runtime.aio.admin.resources import ResourceManager
    from openmessaging.runtime.aio.consuming.pull import PullConsumer
    from openmessaging.runtime.aio.consuming.push import PushConsumer
    from openmessaging.runtime.aio.consuming.router import Router
    from openmessaging.runtime.aio.consuming.stream import StreamingConsumer
    from openmessaging.runtime.aio.consuming.table import Table
    from openmessaging.runtime.aio.requesting.service import ServiceEndpoint

_SERVICE_BACKOFF = Backoff(initial=0.1, max_delivery=3)
DEFAULT_GROUP = "default"
"""Default consumer group and producer id, used when neither the call nor the attributes name one."""


@converting
def connect(
    url: UrlLike,
    attributes: Mapping[str, Any] | None = None,
    *,
    namespace: str = DEFAULT_NAMESPACE,
    requires: Iterable[str] = (),
    emulate: Iterable[str] = (),
) -> AccessPoint:
    """Connect to a directory or a broker.

    The connection opens when you enter it as a context manager, or on its first use.

    ```python
    async with oms.connect("./orders") as mq:
        await mq.send("orders", b"two pizzas")
    ```

    Args:
        url: Where the queues are. This is a directory (`./orders`), `memory://`, or a server (`oms://host`,
            `http://host`, `kafka://a,b`, `redis://localhost:6379`). A hosting provider's URL
            (`rediss://:password@host`) works unchanged, also as a pydantic value. So does the standard's long form,
            `oms:<driver>://[account@]host[:port],…/<region>[:namespace]`.
        attributes: Options of the connection and its driver, by name. The standard ones are `OPERATION_TIMEOUT` (in
            milliseconds, 30,000 unless set), `CONSUMER_ID` and `ACCOUNT_KEY`. Default: none.
        namespace: The namespace of queue names that have none. A namespace in the URL takes precedence. Default:
            `default`.
        requires: Capabilities that your program needs, such as `delay` or `filter`. Opening the connection fails if the
            system lacks one. Default: none.
        emulate: Capabilities that the client may emulate if the system lacks them, such as `delay` or `key-order`.
            `all` allows every emulation that is safe on the system. Default: none.

    Raises:
        OMSRuntimeException: The URL is invalid (`ErrorKind.BAD_URL`).
        OMSRuntimeException: The namespace is invalid, or a capability is unknown or cannot be emulated
            (`ErrorKind.BAD_ARGUMENT`).
    """
    return AccessPoint(url, attributes, namespace, requirements_of(requires, emulate))


class _Scope:
    """Connection state of one event loop (asyncio API) or one process (blocking API)."""

    def __init__(self) -> None:
        self.opening = Lock()
        self.open_failure = SharedFailure()
        self.driver: Driver | None = None
        self.services: list[Service] = []
        self.producers: dict[str, Producer] = {}
        """The producers of `AccessPoint.send`, keyed by namespace."""
        self.consumers: dict[object, PullConsumer] = {}
        """The consumers of `AccessPoint.receive`, keyed by its arguments."""
        self.for_state: _Scope | None = None
        """The same for the system at the state URL."""


@explains_attributes("connection")
class AccessPoint(Openable):
    """A connection to a messaging system. Create one with `connect`.

    Tasks and threads may share an access point. Its `send` and `receive` are enough for most programs. For more
    control, create a producer or a consumer.
    """

    intervals = INTERVALS

    def __init__(
        self, url: UrlLike, attributes: Mapping[str, Any] | None, namespace: str, requirements: Requirements
    ) -> None:
        self._parsed = resolve(url, attributes)
        self._attributes = self._parsed.attributes(attributes)
        self._requirements = requirements
        if "emulate" in self._parsed.options:
            self._requirements = requirements.also_emulating(str(self._attributes.pop("emulate")))
        self.namespace = check_namespace(self._parsed.namespace or namespace)
        """The current namespace; `resource_manager().switch_namespace` changes it."""
        self.operation_timeout = operation_timeout(self._attributes)
        """The timeout of calls in seconds. The attribute `OPERATION_TIMEOUT` sets it."""
        self._scopes: dict[object, _Scope] = {}
        self._stopped = False
        self._is_test_kit = False
        """Whether its store stands in for the app's own system, which may be a database."""

    @property
    def version(self) -> str:
        """The version of this library."""
        return release()

    @property
    def url(self) -> str:
        """The URL of the connection, without its password. The password is in `attributes`."""
        return self._parsed.url

    @property
    def system(self) -> str:
        """The name of the driver, such as `embedded`, `oms` or `kafka`. For `django://` it is `postgresql`."""
        return "postgresql" if self._parsed.driver == "django" else self._parsed.driver

    @property
    def spec_version(self) -> str:
        """The version of the OpenMessaging standard that this library implements."""
        return VERSION

    @property
    def attributes(self) -> dict[str, Any]:
        """A copy of the connection's attributes, including those that the URL sets."""
        return dict(self._attributes)

    @property
    def capabilities(self) -> frozenset[Capability]:
        """The features that are available, either natively or through emulation.

        Raises:
            OMSRuntimeException: The connection is not open (`ErrorKind.CLOSED`).
        """
        return self._opened().capabilities

    @property
    def traits(self) -> Traits:
        """The behaviour and limits of the system.

        Raises:
            OMSRuntimeException: The connection is not open (`ErrorKind.CLOSED`).
        """
        for scope in list(self._scopes.values()):  # They are the same for every event loop.
            if scope.driver is not None:
                return scope.driver.traits
        return self._opened().traits

    @property
    def emulated(self) -> frozenset[Capability]:
        """The capabilities that this process emulates.

        Raises:
            OMSRuntimeException: The connection is not open (`ErrorKind.CLOSED`).
        """
        return self._opened().emulated

    @property
    def not_emulated(self) -> frozenset[Capability]:
        """The capabilities that `emulate="all"` allows, but that cannot be emulated safely on this system.

        Raises:
            OMSRuntimeException: The connection is not open (`ErrorKind.CLOSED`).
        """
        return self._requirements.emulate - self.capabilities

    @property
    def max_body_bytes(self) -> int:
        """The size of the largest body that the system accepts. It is `sys.maxsize` until the connection is open."""
        drivers = [scope.driver for scope in list(self._scopes.values()) if scope.driver is not None]
        return drivers[0].max_body_bytes if drivers else sys.maxsize

    @property
    def server(self) -> tuple[str, int] | None:
        """The first host in the URL and its port, or None for an embedded store."""
        return next(iter(self._parsed.addresses), None)

    @property
    def is_own(self) -> bool:
        """Whether the system is this library's own store, embedded or behind a server."""
        return self._parsed.driver in ("embedded", "memory", "oms", "http", "https")

    @property
    def current_state(self) -> ServiceState:
        """The state of the connection, which is `ServiceState.STARTED` while it is open."""
        if any(scope.driver is not None for scope in list(self._scopes.values())):
            return ServiceState.STARTED
        return ServiceState.STOPPED if self._stopped else ServiceState.INITIALIZED

    @shows_options(SendHeaders)
    async def send(
        self,
        queue: str,
        body: object,
        *,
        key: str | None = None,
        properties: Properties | None = None,
        connection: object = None,
        wait_for_room: Seconds = 0,
        **headers: Unpack[SendHeaders],
    ) -> SendResult:
        """Send a message, and return when it is stored.

        ```python
        await mq.send("orders", {"item": "pizza"}, key="alice")
        await mq.send("reminders", "rate your order", delay=3600)
        ```

        Args:
            queue: The name of the queue.
            body: Bytes, a string (sent as UTF-8), or a dict, list, dataclass, Struct or pydantic model (sent as JSON).
            key: Messages with the same key go to the same partition and stay in order. Default: no key.
            properties: Your own fields, as a mapping from names to strings, bytes, booleans or numbers. Default: none.
            connection: A database connection or session. The send joins its transaction, as in `Producer.send`.
                Default: send at once.
            wait_for_room: The seconds to wait while the queue or its namespace is full. Default: 0.
            **headers: Header fields and times, such as `delay`, `ttl` and `priority`. See `Producer.create_message`.

        Returns:
            The id of the message, and where it was stored.

        Raises:
            OMSMessageFormatException: The body, a property or a header field is invalid (`ErrorKind.BAD_MESSAGE`).
            OMSMessageFormatException: The message exceeds a size limit (`ErrorKind.TOO_LARGE`).
            OMSDestinationException: The queue does not exist and may not be created (`ErrorKind.NOT_FOUND`).
            OMSTimeOutException: The system did not answer in time (`ErrorKind.TIMEOUT`). The message may still have
                been stored.
            OMSRuntimeException: The queue or its namespace is full, and nothing was stored (`ErrorKind.QUEUE_FULL`).
            OMSRuntimeException: The send failed for another of the reasons that `Producer.send` lists.
        """
        producers = self._scope().producers
        producer = producers.get(self.namespace) or producers.setdefault(self.namespace, self.create_producer())
        if connection is None and producer.current_state is not ServiceState.STARTED:
            await producer.start()

        message = producer.create_message(queue_of(queue), body, key=key, properties=properties, **headers)
        if connection is None and wait_for_room:
            return await producer.send(message, wait_for_room=wait_for_room)
        if connection is None:
            return await producer.send(message)

        [result] = await producer._send_joined(connection, [message])
        return result

    @converting
    @shows_options(ReceiveOptions)
    def receive(
        self,
        queue: str | Iterable[str],
        group: str | None = None,
        *,
        timeout: Seconds | None = None,
        prefetch: Limit = 32,
        **options: Unpack[ReceiveOptions],
    ) -> AsyncIterator[ReceivedMessage]:
        """Iterate over the messages of a queue, as a member of a consumer group.

        Acknowledge each message when you have handled it. A message that is not acknowledged is delivered again.

        ```python
        async for message in mq.receive("orders", group="kitchen"):
            print(message.text)
            await message.ack()
        ```

        Loops with the same arguments share one consumer, which stays in its group until the connection closes. You can
        therefore acknowledge messages after the loop, and the next loop continues where this one ended. With
        `broadcast=True`, each loop has its own consumer, which stops when you leave the loop.

        Args:
            queue: One queue, a list of queues, or a pattern such as `orders.*`.
            group: The consumer group. Its members share the messages, and each group gets every message. Default: the
                attribute `CONSUMER_ID`, or else `default`.
            timeout: The loop ends after this many seconds without a message. Default: it runs until the connection
                closes.
            prefetch: The maximum number of messages to fetch ahead. They return to the group when you leave the loop.
                Default: 32.
            **options: Options of `create_pull_consumer`, such as `order`, `start`, `filter`, `invisible_time` and
                `retry`.

        Raises:
            OMSDestinationException: The queue does not exist and may not be created (`ErrorKind.NOT_FOUND`).
            OMSRuntimeException: Receiving failed for one of the reasons that `PullConsumer.receive` lists.
            TypeError: An option is unknown.
        """
        known = ReceiveOptions.__annotations__
        for name in options.keys() - known:
            raise unknown_keyword("AccessPoint.receive", name, ["queue", "group", "timeout", "prefetch", *known])
        queues = tuple(map(self.full, [queue] if isinstance(queue, str) else queue))
        consumer = self.create_pull_consumer(queues, group, prefetch=prefetch, **options)
        key = None if options.get("broadcast") else (queues, consumer.group, prefetch, repr(sorted(options.items())))
        return with_usage_errors(self._messages(consumer, key, timeout))

    async def _messages(
        self, consumer: PullConsumer, key: object, timeout: Seconds | None
    ) -> AsyncIterator[ReceivedMessage]:
        if key is not None:
            consumer = self._scope().consumers.setdefault(key, consumer)
        await consumer.start()
        try:
            async for message in consumer.messages(timeout):
                yield message
        except OMSDestinationException:  # its queue or group was deleted, so the next loop has to join again
            if self._scope().consumers.get(key) is consumer:
                del self._scope().consumers[key]
                key = None
            raise
        finally:
            if key is None:
                await finalize(consumer.stop)

    @converting
    def create_producer(
        self,
        *,
        linger: Seconds = 0.0,
        batch_bytes: Limit = 1 << 20,
        buffer_bytes: Limit = 32 << 20,
        timeout: Seconds | None = None,
        compression: str = "none",
        name: str | None = None,
        producer_id: str | None = None,
        transaction_state_check_listener: TransactionStateCheckListener | CheckFunction | None = None,
        transaction_check: TransactionCheck | None = None,
    ) -> Producer:
        """Create a producer, which offers more ways to send than `send` does.

        ```python
        async with mq.create_producer(linger=0.005) as producer:
            await producer.send("orders", b"two pizzas")
        ```

        Args:
            linger: Seconds to wait for more messages before a batch is sent. Concurrent sends share a batch even
                without a wait. Default: 0.
            batch_bytes: A batch is sent as soon as it reaches this size. Default: 1 MiB.
            buffer_bytes: The maximum size of all unsent messages. `send` waits while the buffer is full. Default: 32
                MiB.
            timeout: Seconds that a send waits for space in the buffer, and then again for the response. Default: the
                connection's `OPERATION_TIMEOUT`.
            compression: How batches are compressed: `none`, `zstd` or `lz4`. Default: `none`.
            name: A name makes sends idempotent across reconnects and restarts. When another producer starts with the
                same name, this one is fenced: all its further sends fail. Default: no name.
            producer_id: Producers with the same id answer the transaction checks for each other's prepared messages.
                Default: the attribute `PRODUCER_ID`, or else `default`. Unrelated programs may share the id `default`.
                With it, a listener can roll back only the messages that this producer has prepared, but it can commit
                those of any program.
            transaction_state_check_listener: Decides whether to commit a prepared message that is in doubt. `prepare`
                requires this listener. Default: none.
            transaction_check: When and how often that listener is called. Default: `TransactionCheck()`.

        Raises:
            OMSRuntimeException: The compression is unknown, the name or producer id is invalid, or a number is out of
                range (`ErrorKind.BAD_ARGUMENT`).
        """
        return Producer(
            self,
            linger=wait_seconds(linger, "linger"),
            batch_bytes=count_of(batch_bytes, "batch_bytes"),
            buffer_bytes=count_of(buffer_bytes, "buffer_bytes"),
            timeout=self.operation_timeout if timeout is None else wait_seconds(timeout, "timeout"),
            compression=compression,
            producer_id=self.producer_id(producer_id),
            listener=transaction_state_check_listener,
            transaction_check=transaction_check,
            name=None if name is None else check_name(name, "name"),
        )

    @converting
    def create_pull_consumer(
        self,
        queue: str | Iterable[str] | None = None,
        group: str | None = None,
        *,
        order: Literal["none", "key"] = "none",
        start: str = "earliest",
        invisible_time: Seconds = 30.0,
        retry: Backoff | None = None,
        broadcast: bool = False,
        update: bool = False,
        filter: str | None = None,
        prefetch: Limit = 500,
        backoff: Backoff | None = None,
    ) -> PullConsumer:
        """Create a consumer that you poll with `receive` or `batch_receive`.

        ```python
        async with mq.create_pull_consumer("orders", "kitchen") as consumer:
            message = await consumer.receive(timeout=5)
        ```

        `order`, `start`, `invisible_time`, `retry` and `filter` are settings of the group. A group that already exists
        keeps its settings, unless you pass `update=True`.

        Args:
            queue: One queue, a list of queues, or a pattern such as `orders.*`. Default: none, until you call
                `bind_queue`.
            group: The consumer group. Default: the attribute `CONSUMER_ID`, or else `default`.
            order: With `key`, the group handles one message per key at a time, and different keys in parallel. Default:
                `none`.
            start: Where a new group starts: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`. Default: `earliest`.
            invisible_time: The visibility timeout, or lease. A received message is hidden from the rest of its group
                for this many seconds. Default: 30.
            retry: The delays between deliveries of a failed message, and the number of deliveries before it moves to
                the dead-letter queue. Default: `Backoff()`, which allows 16 deliveries.
            broadcast: Receive every message, through a private group that is deleted when the consumer stops. Default:
                False.
            update: Replace the settings of an existing group with these. Default: False.
            filter: An SQL condition that messages must match, such as `color = 'red' AND weight > 5`. If an existing
                group has a different filter, joining it fails with `ErrorKind.BAD_ARGUMENT`. Default: the group keeps
                its filter.
            prefetch: The maximum number of messages to fetch ahead of `receive`. With 0 or 1, nothing is fetched ahead,
                so idle consumers get their share. On this library's own store, a slow consumer fetches fewer
                automatically. Default: 500.
            backoff: An alias of `retry`.

        Raises:
            OMSRuntimeException: A name or an option is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        from openmessaging.runtime.aio.consuming.pull import PullConsumer

        retry = either("retry", retry, "backoff", backoff) or Backoff()
        config = GroupConfig(start, order, seconds(invisible_time, "invisible_time"), retry, filter=filter)
        return PullConsumer(
            self, Membership(self.group_name(group), config, broadcast, update), queue, count_of(prefetch, "prefetch")
        )

    @converting
    def create_push_consumer(
        self,
        group: str | None = None,
        *,
        order: Literal["none", "key"] = "none",
        start: str = "earliest",
        invisible_time: Seconds = 30.0,
        retry: Backoff | None = None,
        broadcast: bool = False,
        update: bool = False,
        filter: str | None = None,
        concurrency: Limit | None = None,
        batch: Limit | None = 100,
        prefetch: Limit | None = None,
        ack: Annotated[Literal["after success", "manual"], as_given] = "after success",
        max_processing: Seconds = 900.0,
        grace: Seconds = 30.0,
        backoff: Backoff | None = None,
        batch_size: Limit | None = 100,
    ) -> PushConsumer:
        """Create a consumer that calls a listener for each message. Add listeners with `PushConsumer.bind_queue`.

        ```python
        async with mq.create_push_consumer("kitchen", concurrency=8) as consumer:
            await consumer.bind_queue("orders", lambda message, context: print(message.text))
            ...
        ```

        Args:
            group: The consumer group. Default: the attribute `CONSUMER_ID`, or else `default`.
            order: With `key`, the group handles one message per key at a time. Default: `none`.
            start: Where a new group starts: `earliest`, `latest`, `offset:<n>` or `ts:<ms>`. Default: `earliest`.
            invisible_time: The length of a lease in seconds. The consumer renews it while a listener runs. Default: 30.
            retry: The delays between deliveries of a failed message, and their number. Default: `Backoff()`.
            broadcast: Receive every message, through a private group. Default: False.
            update: Replace the settings of an existing group with these. Default: False.
            filter: An SQL condition that messages must match, as in `create_pull_consumer`. Default: the group keeps
                its filter.
            concurrency: The maximum number of listener calls at a time. Setting it gives up the order within a
                partition, but not the order per key. Default: 16 with `order="key"`, and otherwise one call per
                partition.
            batch: The maximum number of messages per call, for a listener that is bound with `batch=True`. Default:
                100.
            prefetch: The maximum number of messages per queue to fetch while all listeners are busy. A slow listener
                fetches fewer or none, which leaves them to idle consumers. Default: 32, and up to 500 for a quick
                listener on this library's own store, Redis and Kafka.
            ack: With `after success`, a message is acknowledged when the listener returns. With `manual`, the listener
                acknowledges it through its context. In both modes, an exception nacks the message. Default:
                `after success`.
            max_processing: A call that runs for this many seconds is cancelled and counts as failed. 0 means no limit.
                A thread cannot be killed, so a long call in a thread should check `context.cancelled`. Default: 900.
            grace: Seconds that `stop` waits for running listeners. Default: 30.
            backoff: An alias of `retry`.
            batch_size: An alias of `batch`.

        Raises:
            OMSRuntimeException: A name or an option is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        from openmessaging.runtime.aio.consuming.push import PushConsumer

        size = either("batch", batch, "batch_size", batch_size, 100)
        retry = either("retry", retry, "backoff", backoff) or Backoff()
        config = GroupConfig(start, order, seconds(invisible_time, "invisible_time"), retry, filter=filter)
        return PushConsumer(
            self,
            Membership(self.group_name(group), config, broadcast, update),
            concurrency=count_of(concurrency or 0, "concurrency") or (16 if order == "key" else None),
            batch_size=count_of(100 if size is None else size, "batch" if size == batch else "batch_size"),
            prefetch=None if prefetch is None else count_of(prefetch, "prefetch"),
            auto_ack=ack == "after success",
            max_processing=seconds(max_processing, "max_processing"),
            grace=wait_seconds(grace, "grace"),
            intervals=self.intervals,
        )

    @converting
    def create_service(
        self,
        queue: str,
        handler: Callable[[Request], Any],
        *,
        group: str | None = None,
        concurrency: Limit = 16,
        invisible_time: Seconds = 10.0,
        retry: Backoff | None = None,
        broadcast: bool = False,
        grace: Seconds = 30.0,
        backoff: Backoff | None = None,
    ) -> ServiceEndpoint:
        """Create a service, which answers the requests that `Producer.request` sends to a queue.

        ```python
        async with mq.create_service("greetings", lambda request: f"Hello, {request.text}"):
            ...
        ```

        Args:
            queue: The queue that receives the requests.
            handler: A function that takes a `Request` and returns the reply. With asyncio, it may be a coroutine
                function. The reply is a body as for `send`, a message, or None for an empty body. A generator replies
                with a stream. An exception reaches the requester as an `OMSRemoteException`. That keeps the code and
                reason of an `OMSRuntimeException`, and has `ErrorKind.INTERNAL` for any other exception.
            group: Services in the same group share the requests, and each group gets every request. Default: the
                attribute `CONSUMER_ID`, or else `default`.
            concurrency: The maximum number of requests to handle at a time. Default: 16.
            invisible_time: If this service crashes, its requests go to another service after this many seconds.
                Default: 10.
            retry: The delays and the number of deliveries for a request whose service crashed. Default: 3 deliveries,
                with a first delay of 0.1 seconds.
            broadcast: Use a private group, so that this service gets every request. Default: False.
            grace: Seconds that `stop` waits for running handlers. Default: 30.
            backoff: An alias of `retry`.

        Raises:
            OMSRuntimeException: A name is invalid, or `concurrency` is less than 1 (`ErrorKind.BAD_ARGUMENT`).
        """
        from openmessaging.runtime.aio.requesting.service import ServiceEndpoint

        retry = either("retry", retry, "backoff", backoff) or _SERVICE_BACKOFF
        config = GroupConfig("earliest", "none", seconds(invisible_time, "invisible_time"), retry)
        membership = Membership(self.group_name(group), config, broadcast, False)
        return ServiceEndpoint(
            self,
            membership,
            queue,
            handler,
            concurrency=count_of(concurrency, "concurrency", 1),
            grace=wait_seconds(grace, "grace"),
        )

    def create_streaming_consumer(self) -> StreamingConsumer:
        """Create a consumer that reads partitions forwards and backwards, without a group."""
        from openmessaging.runtime.aio.consuming.stream import StreamingConsumer

        return StreamingConsumer(self)

    @converting
    def create_router(
        self,
        functions: Mapping[str, Callable[[Message], Any]],
        *,
        concurrency: Limit = 1,
        batch: Limit = 100,
        batch_size: Limit = 100,
    ) -> Router:
        """Create a router, which runs those routes of the current namespace that call the given functions.

        The router notices when routes are created and deleted. Several routers share the messages, even across
        processes.

        A function takes a message, which it may change. It returns a message, a body, a list of these to send one
        message for each, or None to drop the message. If it raises an exception, the message is delivered again, unless
        the exception is a `Reject`. A `Retry` sets the delay. A function may run twice for one message, but its result
        is stored only once.

        Args:
            functions: The functions, under the names that routes use for them. With asyncio, they may be coroutine
                functions.
            concurrency: The maximum number of calls at a time for each route. Messages with the same key stay in order.
                Default: 1.
            batch: The maximum number of messages per commit. Default: 100.
            batch_size: An alias of `batch`.
        """
        from openmessaging.runtime.aio.consuming.router import Router

        size = either("batch", count_of(batch, "batch", 1), "batch_size", count_of(batch_size, "batch_size", 1), 100)
        return Router(self, functions, concurrency=concurrency, batch_size=size)

    def table(self, queue: str) -> Table:
        """Return a view of a queue as a table, which holds the newest message for each key.

        Raises:
            OMSRuntimeException: The queue name is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        from openmessaging.runtime.aio.consuming.table import Table

        return Table(self, queue)

    def create_consumer(self, queue: str | Iterable[str] | None = None, group: str | None = None) -> PullConsumer:
        """Create a pull consumer. This is the name of `create_pull_consumer` in version 1.0.0-alpha of the standard."""
        return self.create_pull_consumer(queue, group)

    def resource_manager(self) -> ResourceManager:
        """Return the admin client for namespaces, queues, groups, routes and schedules."""
        from openmessaging.runtime.aio.admin.resources import ResourceManager

        return ResourceManager(self)

    def message_factory(self) -> Producer:
        """Return a producer whose `create_message` you can call without starting it."""
        return self.create_producer()

    def full(self, queue: str) -> str:
        """Return the full name of a queue, which includes its namespace: `default://orders`.

        Raises:
            OMSRuntimeException: The queue name is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        return full_name(queue, self.namespace)

    def group_name(self, group: str | None) -> str:
        """Validate a group name, or return the default for None. Raises `Code.BAD_PARAMETER` for an invalid name."""
        return check_name(group or self._attributes.get("CONSUMER_ID", DEFAULT_GROUP), "group")

    def producer_id(self, given: str | None) -> str:
        """Validate a producer id and return it, or return the default id for None.

        Raises:
            OMSRuntimeException: The id is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        return check_name(given or self._attributes.get("PRODUCER_ID", SHARED_PRODUCER_ID), "producer_id")

    async def startup(self) -> None:
        """Open the connection. This does nothing if it is already open.

        Raises:
            OMSRuntimeException: The driver is missing, or it cannot open the system (`ErrorKind.CANNOT_CONNECT`). A
                driver may report a more specific error instead.
            OMSTimeOutException: The connection did not open within `OPERATION_TIMEOUT` (`ErrorKind.TIMEOUT`).
            OMSUnsupportException: The system lacks a capability that `requires` names (`ErrorKind.UNSUPPORTED`).
        """
        self._stopped = False
        self._scopes.setdefault(current_scope(), _Scope())
        await self.get_driver()

    async def shutdown(self) -> None:
        """Stop all producers and consumers, and close the connection.

        If the system does not respond, this waits for at most `OPERATION_TIMEOUT` in total, and then raises the first
        error. With asyncio, it affects only what was started in the current event loop.
        """
        scope = self._scopes.pop(current_scope(), None)
        if scope is None:
            return
        async with scope.opening:
            self._stopped = not self._scopes
            if scope.driver is not None:
                scope.driver.begin_to_close()
            failure: Exception | None = None
            for service in list(scope.services):
                try:
                    await service.stop()
                except Exception as cause:  # still stop the others
                    failure = failure or cause
            driver, scope.driver = scope.driver, None
            if driver is not None:
                await driver.close()
            if failure is not None:
                raise failure

    async def close(self) -> None:
        """Close the connection. This is an alias of `shutdown`."""
        await self.shutdown()

    async def __aenter__(self) -> Self:
        await self.startup()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.shutdown()

    async def get_driver(self) -> Driver:
        """Return the driver, and open it on first use. Raises `ErrorKind.CLOSED` after `shutdown`."""
        scope = self._scope()
        if scope.driver is None:
            attempt = scope.open_failure.attempt()
            async with scope.opening:
                if self._scopes.get(current_scope()) is not scope:  # closed while this call waited
                    raise not_started("access point", ServiceState.STOPPED)
                if scope.driver is None:
                    options = Options(self._attributes)
                    with attempt:
                        driver = await open_driver(self._parsed, options, self._requirements)
                    try:
                        options.check_unused(self._parsed)
                    except OMSRuntimeException:
                        await driver.close()
                        raise
                    scope.driver = driver
        return scope.driver

    def attach(self, service: Service) -> None:
        """Register a started service, so that `shutdown` stops it."""
        scope = self._scopes.get(current_scope())
        if scope is not None:
            scope.services.append(service)

    def detach(self, service: Service) -> None:
        """Unregister a stopped service."""
        scope = self._scopes.get(current_scope())
        if scope is not None and service in scope.services:
            scope.services.remove(service)

    @cached_property
    def _joined_database(self) -> JoinedDatabase | None:
        from openmessaging.runtime.joined import joined_database

        return joined_database(self._parsed, self._attributes)

    @property
    def _settings_key(self) -> str:
        return self.traits.settings_key or self.system

    def _for_state(self) -> Self:
        """Return the access point of job states and schedules, which is this one unless it has a state URL.

        The other one is open, and is closed with this one. Raises as `capabilities`.
        """
        state_driver = self._opened().state_driver
        if state_driver is None:
            return self

        scope = self._scope()
        if scope.for_state is None:
            scope.for_state = _Scope()
            scope.for_state.driver = state_driver
            scope.for_state.services = scope.services

        other = copy(self)
        other._parsed = state_driver.address
        other._scopes = {current_scope(): scope.for_state}
        return other

    def _scope(self) -> _Scope:
        scope = self._scopes.get(current_scope())
        if scope is None:
            if self._stopped:
                raise not_started("access point", ServiceState.STOPPED)
            scope = self._scopes.setdefault(current_scope(), _Scope())
        return scope

    def _opened(self) -> Driver:
        scope = self._scopes.get(current_scope())
        if scope is None or scope.driver is None:
            raise not_started("access point", self.current_state)
        return scope.driver
