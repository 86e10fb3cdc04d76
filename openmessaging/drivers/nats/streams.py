"""Finding and creating the streams of queues.

A queue's name is that of a stream, or else a subject that another program's stream captures. A user that may not look
streams up can still send to a subject, and receive from a consumer that exists.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import secrets
from time import monotonic
from typing import Any

from openmessaging.drivers.naming import in_use
from openmessaging.drivers.nats.connection import PAUSE, Connection, once_known
from openmessaging.drivers.nats.failures import code_of
from openmessaging.drivers.nats.layout import MAX_NAME_BYTES, NAMES, Stream, check_length
from openmessaging.drivers.nats.settings import changed_config, new_config
from openmessaging.drivers.nats.subjects import is_literal, is_subject
from openmessaging.drivers.queues import no_namespace, no_queue
from openmessaging.model.destination import DEFAULT_NAMESPACE, split_name
from openmessaging.model.driver.checking import Problem
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, bad_argument, error
from openmessaging.system.attempts import Attempts

logger = logging.getLogger("openmessaging")

MAX_AGE = 5.0
"""Seconds for which a queue's partition count is cached."""
RELEASED = "OMS_RELEASED"
"""The stream that records released deliveries (`releases.py`)."""
_MARKER = "__-"
"""The name suffix of the empty stream that represents a namespace."""
_NOT_QUEUES = ("KV_", "OBJ_", "$", RELEASED)
_DERIVED = re.compile(
    r"\.(dead-letter|job-states|job-notes|job-cancellations|answers)\Z|\.rpc-service\.|\Arpc\.mailbox\.|[.-]oms-"
)
"""The names that this library derives from a queue's."""
START_ITS_OWNER = "If it is meant as another program's subject, create that stream first. Else declare the queue"
_NOT_CLUSTERED, _NO_PEERS = 10074, 10005
_TOO_MANY_COPIES = frozenset((_NO_PEERS, 10002, 10023, 10028, 10047, 10120))
_PLACEMENT_TIMEOUT = 2.0
"""Seconds to wait for three nodes, because a node that has just started is not a candidate at once."""


class Streams:
    """The streams of a server, by queue. If `replicas` is None, new streams get three replicas where possible."""

    def __init__(self, connection: Connection, auto_create: bool, partitions: int, replicas: int | None) -> None:
        self._connection = connection
        self.auto_create = auto_create
        self._partitions = partitions
        self._replicas = replicas
        self._known: dict[str, tuple[Stream, float]] = {}

    async def get(self, queue: str, create: bool = True) -> Stream:
        """The stream of a queue (full name), auto-created if enabled.

        Raises `Code.FORBIDDEN`, `Code.DESTINATION_NOT_FOUND` or `Code.NAMESPACE_NOT_FOUND`.
        """
        known = self._known.get(queue)
        if known is not None:
            return known[0]
        try:
            stream = await self.refresh(queue)
        except OMSRuntimeException as missing:
            if missing.code != Code.DESTINATION_NOT_FOUND or not create or not self.auto_create:
                raise
        else:
            with contextlib.suppress(OMSRuntimeException):
                if (hiding := await self.hiding(stream)) is not None:
                    logger.warning("%s. %s", hiding.reason, hiding.next_step)
            return stream
        try:
            stream = await self._create(queue, self._partitions, {})
        except OMSRuntimeException as failure:
            if failure.code != Code.DESTINATION_ALREADY_EXISTS:
                raise
            return await once_known(lambda: self.refresh(queue))  # created concurrently
        if reason := may_hide(queue):
            logger.warning("%s. %s", reason, START_ITS_OWNER)
        return stream

    async def hiding(self, stream: Stream) -> Problem | None:
        """Return a warning if a queue's own stream shadows a subject of that name in another program's stream."""
        if stream.ours and (subject := _dotted(stream.queue)):
            with contextlib.suppress(OMSSecurityException):
                for other in await self._connection.pages(stream.queue, "STREAM.NAMES", "streams", subject=subject):
                    info = await self._connection.manage(stream.queue, f"STREAM.INFO.{other}")
                    if Stream.of(stream.queue, info["config"]).ours:
                        continue
                    reason = f"{subject} is the stream {stream.native}, which hides that subject of the stream {other}"
                    step = f"To use {other}, consume the queue, delete it, and restart its clients"
                    return Problem(reason, step, fatal=False)
        return None

    async def recent(self, queue: str) -> Stream:
        """Like `get`, but refresh an old cache entry, in case the queue was recreated with another partition count."""
        stream = await self.get(queue)
        if stream.ours and monotonic() - self._known.get(queue, (stream, 0.0))[1] > MAX_AGE:
            self._remember(stream)
            with contextlib.suppress(OMSRuntimeException, TimeoutError):  # the send itself waits or reports the error
                async with asyncio.timeout(1.0):
                    return await self.refresh(queue)
        return stream

    async def refresh(self, queue: str) -> Stream:
        """Look a queue's stream up, or guess it if the user may not.

        Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND`.
        """
        try:
            return (await self.look_up(queue))[0]
        except OMSRuntimeException as failure:
            if failure.code != Code.FORBIDDEN or not (subject := _as_subject(queue)) or self._connection.ended:
                raise
            only = subject if is_literal(subject) else None
            native = NAMES.spellings(queue)[-1]
            return self._remember(Stream(native, queue, [subject], subject, unseen=failure.reason, only_subject=only))

    async def look_up(self, queue: str) -> tuple[Stream, dict[str, Any]]:
        """Fetch a queue's stream and its stream info. Raises `Code.FORBIDDEN` or `Code.DESTINATION_NOT_FOUND`."""
        try:
            info, subject = await self._by_name(queue), None
        except OMSRuntimeException as failure:
            if failure.code not in (Code.DESTINATION_NOT_FOUND, Code.FORBIDDEN):
                raise
            if failure.code == Code.DESTINATION_NOT_FOUND:
                self.forget(queue)
            subject = _as_subject(queue)
            if subject is None or (info := await self._by_subject(queue, subject)) is None:
                raise
        return self._remember(Stream.of(queue, info["config"], subject)), info

    async def _by_name(self, queue: str) -> Any:
        answers: dict[str, dict[str, Any] | OMSRuntimeException] = {}

        async def exists(native: str) -> bool:
            if len(native.encode()) > MAX_NAME_BYTES:
                answers[native] = no_queue(queue)
            elif native not in answers:
                try:
                    answers[native] = await self._connection.manage(queue, f"STREAM.INFO.{native}")
                except OMSRuntimeException as failure:
                    if failure.code not in (Code.DESTINATION_NOT_FOUND, Code.FORBIDDEN):
                        raise
                    answers[native] = failure
            return isinstance(answers[native], dict)

        native = await in_use(NAMES.spellings(queue), exists)
        await exists(native)
        if isinstance(answer := answers[native], OMSRuntimeException):
            raise answer
        return answer

    async def _by_subject(self, queue: str, subject: str) -> dict[str, Any] | None:
        """The info of another program's stream that captures a subject."""
        tokens, is_derived = subject.split("."), bool(_DERIVED.search(subject))
        try:
            names = await self._connection.pages(queue, "STREAM.NAMES", "streams", subject=subject)
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN and (len(tokens) == 1 or is_derived):
                return None
            raise  # a new stream might hide the subject
        if len(names) > 1:
            reason = f"{subject} spans the streams {', '.join(names)}"
            raise bad_argument(reason, next_step="Name a subject within one of them", field="queue")
        if not names:
            return None
        try:
            info = await self._connection.manage(queue, f"STREAM.INFO.{names[0]}")
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN and is_derived:
                return None
            raise
        stream = Stream.of(queue, info["config"])
        # `orders.>` also matches the name of a dead-letter queue of `orders.paid`, whose groups would get the dead
        # letters.
        if stream.ours or (is_derived and not any(each.endswith(f".{tokens[-1]}") for each in stream.subjects)):
            return None
        return info

    def _remember(self, stream: Stream) -> Stream:
        self._known[stream.queue] = stream, monotonic()
        return stream

    def forget(self, queue: str) -> None:
        """Drop a stream from the cache."""
        self._known.pop(queue, None)

    def plan(self, queue: str, partitions: int, settings: dict[str, Any]) -> dict[str, Any]:
        """The configuration of a queue's new stream. Raises `Code.BAD_PARAMETER` or OMSUnsupportException."""
        native = NAMES.spellings(queue)[-1]
        check_length(native, "queue")
        return new_config(native, partitions, settings, self._connection.version, secrets.token_hex(8))

    async def create(self, queue: str, partitions: int, settings: dict[str, Any]) -> Stream:
        """Create a queue.

        Raises `Code.NAMESPACE_NOT_FOUND`, `Code.DESTINATION_ALREADY_EXISTS`, `Code.BAD_PARAMETER`,
        OMSUnsupportException for a setting that NATS does not have.
        """
        self.plan(queue, partitions, settings)
        try:
            stream, _ = await self.look_up(queue)
        except OMSRuntimeException as missing:
            if missing.code not in (Code.DESTINATION_NOT_FOUND, Code.FORBIDDEN):
                raise
            try:
                return await self._create(queue, partitions, settings)
            except OMSRuntimeException as failure:
                raise missing if failure.code == missing.code == Code.FORBIDDEN else failure from None
        where = f" as a subject of the stream {stream.native}" if stream.subject else ""
        raise error(
            Code.DESTINATION_ALREADY_EXISTS,
            f"{queue} already exists{where}",
            next_step="Use it, or choose another name",
        )

    async def _create(self, queue: str, partitions: int, settings: dict[str, Any]) -> Stream:
        config = self.plan(queue, partitions, settings)
        namespace, _ = split_name(queue)
        if not await self.has_namespace(namespace):
            raise no_namespace(namespace)
        return self._remember(Stream.of(queue, (await self.create_native(queue, config))["config"]))

    async def create_native(self, about: str, config: dict[str, Any]) -> dict[str, Any]:
        """Create a stream and return its info. Without a configured replica count, it gets up to three replicas, as
        many as the cluster can place."""
        call = f"STREAM.CREATE.{config['name']}"
        if "num_replicas" in config or self._replicas:
            return await self._connection.manage(about, call, {"num_replicas": self._replicas, **config})
        copies, reason = 3, ""
        attempts: Attempts | None = None
        while True:
            try:
                info = await self._connection.manage(about, call, {"num_replicas": copies, **config})
                break
            except OMSRuntimeException as failure:
                code = code_of(failure)
                attempts = attempts or Attempts(_PLACEMENT_TIMEOUT, longest=PAUSE)  # an election may have come first
                if code == _NOT_CLUSTERED:
                    copies = self._replicas = 1
                elif code == _NO_PEERS and await attempts.pause():
                    continue
                elif code in _TOO_MANY_COPIES and copies > 1:
                    copies, reason = copies - 1, failure.reason
                else:
                    raise
        if reason and info.get("cluster", {}).get("name"):
            text = "%s. It has %d instead of 3 copies; add more with `nats stream edit %s --replicas 3`"
            logger.warning(text, reason, copies, config["name"])
        return info

    async def update(self, queue: str, settings: dict[str, Any]) -> None:
        """Change the settings of a stream that this driver made.

        Raises `Code.BAD_PARAMETER` if another program's stream has different settings.
        """
        stream, info = await self.look_up(queue)
        config = changed_config(queue, info, settings, self._connection.version)
        if config != info["config"]:
            found = await self._connection.manage(queue, f"STREAM.UPDATE.{stream.native}", config)
            self._remember(Stream.of(queue, found["config"], stream.subject))

    async def delete(self, queue: str) -> None:
        """Delete a stream.

        Raises `Code.DESTINATION_NOT_FOUND`, and `Code.BAD_PARAMETER` for a queue that is only a subject of one.
        """
        stream, _ = await self.look_up(queue)
        if stream.subject:
            step = f"Purge it, or delete the whole queue {stream.native}"
            raise bad_argument(f"{queue} is a subject of the stream {stream.native}", next_step=step, field="queue")
        self.forget(queue)
        await self._connection.manage(queue, f"STREAM.DELETE.{stream.native}")

    async def count(self, stream: Stream, subjects: str) -> int:
        """The number of messages with certain subjects."""
        counts: dict[str, int] = {}
        while True:
            asked = {"subjects_filter": subjects, "offset": len(counts)}
            page = await self._connection.manage(stream.queue, f"STREAM.INFO.{stream.native}", asked)
            before = len(counts)
            counts |= page["state"].get("subjects") or {}
            if len(counts) == before or len(counts) >= page.get("total", 0):
                return sum(counts.values())

    async def names(self) -> list[str]:
        """The names of all streams."""
        return await self._connection.pages("the streams", "STREAM.NAMES", "streams")

    async def queues(self, namespace: str) -> list[str]:
        """Full names of the queues of a namespace, sorted. Raises `Code.NAMESPACE_NOT_FOUND`."""
        names = await self.names()
        if namespace not in _namespaces(names):
            raise no_namespace(namespace)
        return sorted(queue for queue in _queues(names) if split_name(queue)[0] == namespace)

    async def namespaces(self) -> list[str]:
        """All namespaces, sorted."""
        return sorted(_namespaces(await self.names()))

    async def has_namespace(self, namespace: str) -> bool:
        """Whether a namespace exists."""
        return namespace == DEFAULT_NAMESPACE or namespace in _namespaces(await self.names())

    async def create_namespace(self, name: str) -> None:
        """Create a namespace as an empty stream. Raises `Code.NAMESPACE_ALREADY_EXISTS`."""
        if await self.has_namespace(name):
            raise error(
                Code.NAMESPACE_ALREADY_EXISTS,
                f"the namespace {name} already exists",
                next_step="Use it, or choose another name",
            )
        native = marker_of(name)
        await self.create_native(name, {"name": native, "subjects": [native], "storage": "file"})

    async def delete_namespace(self, name: str) -> None:
        """Raises `Code.NAMESPACE_NOT_FOUND` if missing, `Code.BAD_REQUEST` if it has queues or is the default one."""
        names = await self.names()
        if name not in _namespaces(names):
            raise no_namespace(name)
        if name == DEFAULT_NAMESPACE:
            raise error(
                Code.BAD_REQUEST, "the default namespace cannot be deleted", next_step="Delete its queues instead"
            )
        if any(split_name(queue)[0] == name for queue in _queues(names)):
            raise error(Code.BAD_REQUEST, f"the namespace {name} has queues", next_step="Delete them first")
        await self._connection.manage(name, f"STREAM.DELETE.{marker_of(name)}")


def _as_subject(queue: str) -> str | None:
    """A queue's name as a subject; None if it cannot be one. Those with `$` and `_INBOX` are the system's."""
    namespace, name = split_name(queue)
    is_usable = namespace == DEFAULT_NAMESPACE and is_subject(name) and not name.startswith(("$", "_INBOX"))
    return name if is_usable else None


def _dotted(queue: str) -> str | None:
    """Return a queue's name if it looks like a user's subject: dotted, and not derived by this library."""
    subject = _as_subject(queue)
    return subject if subject and "." in subject and not _DERIVED.search(subject) else None


def may_hide(queue: str) -> str | None:
    """The warning for auto-creating a stream for a queue whose name looks like a subject; None for other names."""
    subject = _dotted(queue)
    if subject is None or subject.startswith("cron."):  # An app gives each cron function such a queue.
        return None
    return f"no stream takes the subject {subject}, so it gets its own, which other clients will not use"


def _queues(names: list[str]) -> set[str]:
    found = (NAMES.queue_of(name) for name in names if not name.startswith(_NOT_QUEUES) and not name.endswith(_MARKER))
    return {queue for queue in found if queue is not None}


def marker_of(namespace: str) -> str:
    """The name of the stream that represents a namespace."""
    return NAMES.group(namespace) + _MARKER


def _namespaces(names: list[str]) -> set[str]:
    marked = {NAMES.group_of(name.removesuffix(_MARKER)) for name in names if name.endswith(_MARKER)}
    return {DEFAULT_NAMESPACE, *marked, *(split_name(queue)[0] for queue in _queues(names))}
