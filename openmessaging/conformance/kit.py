"""Gives each conformance test its own queues, and producers and consumers of the implementation under test.

In guest mode (`--guest`), the implementation uses an account with the least rights: it may send and receive, but may
create nothing. The kit then has the system's own client create the queues and groups that an operation uses, and skips
a case that needs more rights.
"""

from __future__ import annotations

import asyncio
import base64
import re
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

from openmessaging.chaos.proxy import Proxy
from openmessaging.conformance.case import TRAITS, Broken, Skip, equal, that
from openmessaging.conformance.protocol import Gone, Implementation, Refusal, camel
from openmessaging.conformance.systems import PREFIX, System
from openmessaging.model.errors import Code
from openmessaging.model.formats.json_form import from_value
from openmessaging.runtime.drivers import STATE_URL, resolve

SOON = 10.0
"""Seconds to wait for an expected event."""
QUIET = 0.4
"""Seconds to wait before concluding that nothing arrives."""


def message(
    queue: str, body: bytes | str = b"", key: str | None = None, properties: dict[str, Any] | None = None, **fields: Any
) -> dict[str, Any]:
    """Build a message in the standard's JSON form.

    Further keywords are header fields in snake case, such as `correlation_id`. The standard divides these between
    `header` and `extensionHeader`, and each is put where it belongs.
    """
    extension_header = {camel(name): value for name, value in fields.items()}
    header = {"destination": queue}
    for name in ("qos", "compression", "messageId", "bornTimestamp"):
        if name in extension_header:
            header[name] = extension_header.pop(name)
    if key is not None:
        extension_header["messageKey"] = key

    data = body.encode() if isinstance(body, str) else body
    parts: dict[str, Any] = {
        "version": "1.0.0",
        "header": header,
        "extensionHeader": extension_header,
        "properties": properties or {},
    }
    if data:
        parts["data"] = base64.b64encode(data).decode()
    return {"message": parts}


class Got:
    """A message that a consumer got: its `document` in the standard's JSON form, and the `receipt` that settles it."""

    def __init__(self, document: dict[str, Any], receipt: str = "") -> None:
        self.document = document
        self.receipt = receipt
        self._parts = document["message"]

    @property
    def body(self) -> bytes:
        """The body."""
        return base64.b64decode(self._parts.get("data", ""))

    @property
    def text(self) -> str:
        """The body as text."""
        return self.body.decode()

    @property
    def properties(self) -> dict[str, Any]:
        """Properties, as JSON values of the standard's form."""
        found: dict[str, Any] = self._parts.get("properties", {})
        return found

    def header(self, name: str) -> Any:
        """Return a field of `header` or `extensionHeader` by its standard name, or None if it is not set."""
        found = self._parts.get("header", {}).get(name)
        return from_value(name, self._parts.get("extensionHeader", {}).get(name) if found is None else found)

    @property
    def id(self) -> str:
        """The message id."""
        return str(self.header("messageId"))

    @property
    def count(self) -> int:
        """How often the message has been delivered, counting this time; 0 if `deliveryCount` is not set."""
        return int(self.header("deliveryCount") or 0)


class Producer:
    """A producer of the implementation."""

    def __init__(self, kit: Kit, handle: str) -> None:
        self.handle = handle
        self._kit = kit

    async def send(self, queue: str, body: bytes | str = b"x", **parts: Any) -> dict[str, Any]:
        """Send one message; its result."""
        answer = await self._kit.call("send", producer=self.handle, message=message(queue, body, **parts))
        result: dict[str, Any] = answer["results"][0]
        return result

    async def send_many(self, messages: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
        """Send a batch; its results."""
        answer = await self._kit.call("send", producer=self.handle, messages=list(messages))
        results: list[dict[str, Any]] = answer["results"]
        return results

    async def do(self, operation: str, **arguments: Any) -> Any:
        """Perform an operation on this producer; see `Kit.call`."""
        return await self._kit.call(operation, producer=self.handle, **arguments)


class Pull:
    """A pull consumer of the implementation."""

    def __init__(self, kit: Kit, handle: str) -> None:
        self.handle = handle
        self._kit = kit

    async def one(self, timeout: float = SOON) -> Got:
        """Receive one message, or fail the case."""
        found = await self.receive(timeout)
        if found is None:
            raise Broken(f"no message came within {timeout:g} s")
        return found

    async def receive(self, timeout: float) -> Got | None:
        """The next message, or None."""
        found = await self._kit.call("receive", consumer=self.handle, timeout=timeout)
        return Got(found[0]["message"], found[0]["receipt"]) if found else None

    async def batch(self, maximum: int = 100, timeout: float = SOON) -> list[Got]:
        """A batch receive."""
        found = await self._kit.call("receive", consumer=self.handle, max_messages=maximum, timeout=timeout)
        return [Got(each["message"], each["receipt"]) for each in found]

    async def take(self, count: int, timeout: float = SOON, ack: bool = True) -> list[Got]:
        """Receive and acknowledge `count` messages, or fail the case."""
        taken: list[Got] = []
        deadline = asyncio.get_running_loop().time() + timeout
        while len(taken) < count:
            left = deadline - asyncio.get_running_loop().time()
            some = await self.batch(count - len(taken), max(left, 0.01))
            if not some and left <= 0:
                raise Broken(f"{len(taken)} of {count} messages came within {timeout:g} s")
            taken += some
            if ack and some:
                await self.ack(*some)
        return taken

    async def nothing(self, seconds: float = QUIET) -> None:
        """Expect nothing: wait for `seconds`, and fail the case if a message arrives."""
        found = await self.receive(seconds)
        if found is not None:
            raise Broken(f"{found.text!r} (delivery {found.count}) came, and nothing should")

    async def ack(self, *messages: Got, as_text: bool = False) -> None:
        """Acknowledge."""
        receipts = [each.receipt for each in messages]
        await self._kit.call("ack", consumer=self.handle, receipts=receipts, as_text=as_text)

    async def nack(self, which: Got, delay: float | None = 0.0, reason: str = "", as_text: bool = False) -> None:
        """Nack a message."""
        await self._kit.call(
            "nack", consumer=self.handle, receipt=which.receipt, delay=delay, reason=reason, as_text=as_text
        )

    async def do(self, operation: str, **arguments: Any) -> Any:
        """Perform an operation on this consumer; see `Kit.call`."""
        return await self._kit.call(operation, consumer=self.handle, **arguments)

    async def close(self) -> None:
        """Stop and forget it."""
        await self._kit.call("release", handle=self.handle)


async def first_deliveries(*consumers: Pull) -> list[Got]:
    """Let all consumers receive for a second at a time, until at least one gets a message; return what they got."""
    for _ in range(int(SOON)):
        found = await asyncio.gather(*(each.receive(1.0) for each in consumers))
        if got := [each for each in found if each is not None]:
            return got
    return []


class Push:
    """A push consumer of the implementation with one listener."""

    def __init__(self, kit: Kit, handle: str, listener: str) -> None:
        self.handle = handle
        self.listener = listener
        self._kit = kit

    async def calls(self, count: int, timeout: float = SOON) -> list[list[Got]]:
        """Wait for `count` messages, and return the listener's calls."""
        found = await self._kit.call("deliveries", listener=self.listener, count=count, timeout=timeout)
        return [[Got(each["message"], each["receipt"]) for each in call] for call in found["calls"]]

    async def messages(self, count: int, timeout: float = SOON) -> list[Got]:
        """The messages that the listener received. Fails the case if fewer than `count` arrive."""
        got = [each for call in await self.calls(count, timeout) for each in call]
        that(len(got) >= count, f"the listener got {len(got)} of {count} messages within {timeout:g} s")
        return got

    async def most(self) -> int:
        """Return the most calls of the listener that have run at the same time."""
        return int((await self._kit.call("deliveries", listener=self.listener, count=0, timeout=0))["most"])

    async def do(self, operation: str, **arguments: Any) -> Any:
        """Perform an operation on this consumer; see `Kit.call`."""
        return await self._kit.call(operation, consumer=self.handle, **arguments)


def _messages_in(arguments: dict[str, Any]) -> list[dict[str, Any]]:
    return [*(arguments.get("messages") or ()), *([arguments["message"]] if arguments.get("message") else ())]


def _queues_in(operation: str, arguments: dict[str, Any]) -> list[str]:
    """Return the queues that an operation sends to, consumes from or creates."""
    queues = [each["message"]["header"]["destination"] for each in _messages_in(arguments)]
    queues += arguments.get("queues") or ()
    if operation == "createQueue":
        queues.append(arguments["queue"])
    return queues


def _group_in(arguments: dict[str, Any]) -> Any:
    """Return the consumer group that an operation names, if any. A broadcast consumer joins none."""
    if arguments.get("broadcast"):
        return None
    return arguments.get("group")


def _is_guest_queue(name: object) -> bool:
    return isinstance(name, str) and re.fullmatch(rf"{PREFIX}[\w.-]+", name, re.ASCII) is not None


def _is_valid_group(name: object) -> bool:
    return isinstance(name, str) and re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII) is not None


def _is_ordinary(operation: str, arguments: dict[str, Any]) -> bool:
    """Whether an operation is one that the least rights must allow."""
    if arguments.get("broadcast") or len(_messages_in(arguments)) > 1:  # Kafka stores a list in a transaction
        return False
    return operation in ("send", "createPullConsumer", "bindListener", "receive", "ack", "nack", "reject", "flush")


class Kit:
    """The context of one case.

    Every operation of a case goes through `call`. `do` is `call` on the case's access point, and `handle` is `call` for
    an operation that opens something which must be released.

    Args:
        implementation: The implementation under test.
        system: Controls the messaging system that the implementation is connected to.
        facts: The result of the operation `connect`: the handle of an access point, its capabilities and its limits.
        prefix: The start of the names of this case's queues and groups.
    """

    def __init__(self, implementation: Implementation, system: System, facts: dict[str, Any], prefix: str) -> None:
        self.implementation = implementation
        self.system = system
        self.facts = facts
        self.point: str = facts["point"]
        """The handle of the open access point."""
        self.time_limit: asyncio.Timeout | None = None
        self._time_left = 0.0
        self._pauses = 0
        self._prefix = prefix
        self._handles: list[str] = []
        self._proxies: list[Proxy] = []
        self._state: tempfile.TemporaryDirectory[str] | None = None
        self._created: set[str] = set()
        self._consumers: dict[str, dict[str, Any]] = {}
        """The arguments of each consumer of a group, by its handle."""

    @property
    def declared(self) -> frozenset[str]:
        """Capabilities declared by the implementation, emulations included, and the traits that it does not lack."""
        traits = TRAITS.keys() - self.facts.get("lacks", ())
        return frozenset((*self.facts["capabilities"], *self.facts.get("emulated", ()), *traits))

    def partitions(self, wanted: int) -> int:
        """Return the number of partitions for a case that also makes sense with one."""
        return wanted if "partitions" in self.declared else 1

    def need_namespaces(self) -> None:
        """Raise Skip if the system does not create and delete namespaces explicitly."""
        if "namespaces" not in self.declared:
            raise Skip("namespaces come into being by themselves here, or there is one only")

    def queue(self, label: str = "q") -> str:
        """The name of a queue of this case."""
        return f"{self._prefix}-{label}"

    def group(self, label: str = "g") -> str:
        """The name of a consumer group of this case."""
        return f"{self._prefix}-{label}"

    async def call(self, operation: str, **arguments: Any) -> Any:
        """Perform any operation and return its result. Raises Refusal, and in guest mode also Skip.

        The arguments are named in snake case. Those that are None are left out.
        """
        wire_arguments = {camel(name): value for name, value in arguments.items() if value is not None}
        if self.system.is_guest:
            return await self._call_as_guest(operation, arguments, wire_arguments)
        return await self.implementation.perform(operation, wire_arguments)

    async def _call_as_guest(self, operation: str, arguments: dict[str, Any], wire_arguments: dict[str, Any]) -> Any:
        """Provide what an operation uses, and then perform it. Raises Skip if it needs more than a guest's rights."""
        queues = _queues_in(operation, arguments)
        self._skip_unless_providable(operation, arguments, queues)

        # A group with an invalid name cannot be created. The implementation gets that name, and must refuse it.
        group = _group_in(arguments)
        if group is None or _is_valid_group(group):
            await self._provide(queues, arguments)
            if operation == "createQueue":  # The system's own client has just done all of it.
                return None

        try:
            return await self.implementation.perform(operation, wire_arguments)
        except Refusal as refusal:
            if refusal.code == Code.FORBIDDEN and not _is_ordinary(operation, arguments):
                raise Skip(f"{operation} needs more than the least rights") from None
            if refusal.field == "delayTime" and "delay" in self.declared:
                raise Skip("the queue was made without delayed messages") from None
            raise

    def _skip_unless_providable(self, operation: str, arguments: dict[str, Any], queues: list[str]) -> None:
        """Raise Skip if `_provide` cannot prepare an operation. Records each new queue, to notice a second creation."""
        creates_queue = operation == "createQueue"
        if creates_queue:
            expects_refusal = arguments["queue"] in self._created or arguments.get("partitions", 1) < 1
            if expects_refusal:
                raise Skip("it tests the creation of queues, which needs more than the least rights")
            self._created.add(arguments["queue"])

        if not all(_is_guest_queue(queue) for queue in queues):
            raise Skip("it uses a queue that was not made for the account")
        if creates_queue and arguments.get("config"):
            raise Skip("a queue's settings need more than the least rights")
        if arguments.get("start") not in (None, "earliest"):
            raise Skip("the start of a group is chosen by whoever makes it")

    async def _provide(self, queues: list[str], arguments: dict[str, Any]) -> None:
        """Have the system's own client create an operation's queues, and its consumer's group on each of them."""
        consumer = arguments
        if not _group_in(arguments):  # An operation such as `bindListener` has only the handle of its consumer.
            consumer = self._consumers.get(arguments.get("consumer", ""), {})

        partitions = arguments.get("partitions", 1)
        ordered = consumer.get("order") == "key"
        for queue in dict.fromkeys(queues):
            with self._time_limit_paused():  # the kit's own set-up does not count
                await self.system.provide(queue, partitions, consumer.get("group"), ordered=ordered)

    @contextmanager
    def _time_limit_paused(self) -> Iterator[None]:
        limit, now = self.time_limit, asyncio.get_running_loop().time
        if limit and not limit.expired() and (deadline := limit.when()):
            self._time_left = deadline - now()
            limit.reschedule(None)
        self._pauses += 1  # calls may overlap
        try:
            yield
        finally:
            self._pauses -= 1
            if limit and not limit.expired() and not self._pauses:
                limit.reschedule(now() + self._time_left)

    async def handle(self, operation: str, **arguments: Any) -> str:
        """Perform an operation that opens something, and return its handle. It is released when the case ends."""
        made = await self.call(operation, **arguments)
        handle: str = made["point"] if isinstance(made, dict) else made
        self._handles.append(handle)
        if arguments.get("group") and not arguments.get("broadcast"):
            self._consumers[handle] = arguments
        return handle

    async def do(self, operation: str, **arguments: Any) -> Any:
        """Perform an operation on the case's access point; see `call`."""
        return await self.call(operation, point=self.point, **arguments)

    async def connect(self, **arguments: Any) -> str:
        """Another access point, of the system under test unless `url` says another."""
        return await self.handle("connect", **arguments)

    def attributes_for_jobs(self) -> dict[str, Any]:
        """Return the attributes that jobs need. If the system cannot keep their records, that is a state URL.

        It names a temporary directory, which belongs to this case.
        """
        if not self.facts.get("needsStateUrl"):
            return {}

        self._state = self._state or tempfile.TemporaryDirectory(prefix="oms-conformance-")
        return {STATE_URL: self._state.name}

    async def connect_for_jobs(self, url: str | None = None, attributes: dict[str, Any] | None = None) -> str:
        """Return an access point on which jobs keep their records. Raises Skip in guest mode."""
        if self.system.is_guest:
            raise Skip("the queues for the states of jobs need more than the least rights")

        all_attributes = {**(attributes or {}), **self.attributes_for_jobs()}
        if url is None and not all_attributes:
            return self.point
        return await self.connect(url=url, attributes=all_attributes)

    async def create(self, queue: str, partitions: int = 1, **config: Any) -> str:
        """A queue that is created by the resource manager."""
        await self.do("createQueue", queue=queue, partitions=partitions, config=config)
        return queue

    async def producer(self, point: str | None = None, **options: Any) -> Producer:
        """A started producer."""
        return Producer(self, await self.handle("createProducer", point=point or self.point, **options))

    async def pull(
        self, queue: str | Sequence[str] = (), group: str | None = None, point: str | None = None, **options: Any
    ) -> Pull:
        """A started pull consumer."""
        queues = [queue] if isinstance(queue, str) else list(queue)
        named = {"queues": queues, "group": group or self.group(), **options}
        return Pull(self, await self.handle("createPullConsumer", point=point or self.point, **named))

    async def push(
        self,
        queue: str,
        listener: dict[str, Any] | None = None,
        group: str | None = None,
        batch: bool = False,
        point: str | None = None,
        **options: Any,
    ) -> Push:
        """A started push consumer with a listener."""
        where = point or self.point
        handle = await self.handle("createPushConsumer", point=where, group=group or self.group(), **options)
        bound = await self.call("bindListener", consumer=handle, queues=[queue], listener=listener or {}, batch=batch)
        return Push(self, handle, bound)

    async def set_up(self) -> tuple[str, Producer]:
        """Return the name of the case's queue, and a new producer."""
        return self.queue(), await self.producer()

    async def set_up_pull(self, **options: Any) -> tuple[str, Producer, Pull]:
        """Return the case's queue, a started producer and a started pull consumer."""
        return self.queue(), await self.producer(), await self.pull(self.queue(), **options)

    async def set_up_push(self, listener: dict[str, Any] | None = None, **options: Any) -> tuple[str, Producer, Push]:
        """Return the case's queue, a started producer and a started push consumer."""
        return self.queue(), await self.producer(), await self.push(self.queue(), listener, **options)

    async def service(self, queue: str, behaviour: str, **options: Any) -> str:
        """A started service."""
        named = {"group": self.group("service"), **options}
        return await self.handle("createService", point=self.point, queue=queue, behaviour=behaviour, **named)

    @asynccontextmanager
    async def refused(self, code: int | None = None, kind: str | None = None, what: str = "it") -> AsyncIterator[None]:
        """The block must be refused, with this code and class."""
        try:
            yield
        except Refusal as refusal:
            # A missing feature is not the refusal that the case expects. The runner decides whether it may be missing.
            if refusal.unsupported and kind != refusal.kind:
                raise

            if code is not None:
                equal(refusal.code, code, f"code of the error ({refusal.reason})")
            if kind is not None:
                equal(refusal.kind, kind, f"class of the error ({refusal.reason})")
            return
        raise Broken(f"{what} was not refused")

    @asynccontextmanager
    async def child(self) -> AsyncIterator[Any]:
        """Another process of the implementation under test on the same system, that may be killed. Raises Skip."""
        if self.system.is_guest:
            await self.system.provide(self.queue(), group=self.group())
        child = await self.system.child()
        if child is None:
            raise Skip("this system lives in one process")
        try:
            yield child
        finally:
            child.kill()
            await child.close()

    async def proxied(self, **attributes: Any) -> tuple[str, Proxy]:
        """An access point whose connections can be cut. Raises Skip where there are none, or none that can."""
        found = await self.system.proxied()
        if found is None:
            raise Skip("there is no connection that could be cut")
        url, proxy = found
        self._proxies.append(proxy)
        point = await self.connect(url=url, attributes={**self.system.attributes, **attributes})
        listed = resolve(self.system.url, self.system.attributes)
        is_cluster = listed.driver in ("oms", "http", "https") and len(listed.hosts) > 1
        if is_cluster or not proxy.connections:
            raise Skip("the system's clients go to the addresses that it tells them, past the kit's proxy")
        return point, proxy

    async def close(self) -> None:
        """Release the case's handles, then close its connections. A second call does nothing."""
        handles, self._handles = self._handles, []
        proxies, self._proxies = self._proxies, []

        for proxy in proxies:
            proxy.accept()
            proxy.flow()
        try:
            for handle in reversed(handles):
                with suppress(Refusal, Gone):
                    await self.implementation.perform("release", {"handle": handle})
        finally:  # the next case may need the same port
            for proxy in proxies:
                await proxy.close()
            if self._state is not None:
                self._state.cleanup()


async def round_trip(kit: Kit, **parts: Any) -> Got:
    """Send a message and receive it."""
    queue, producer, consumer = await kit.set_up_pull()
    await producer.send(queue, **parts)
    return await consumer.one()


async def refused_send(kit: Kit, code: int, what: str, **parts: Any) -> None:
    """A send of a message with these parts must be refused as a format error with this code."""
    producer = await kit.producer()
    async with kit.refused(code, "OMSMessageFormatException", what):
        await producer.send(kit.queue(), **parts)
