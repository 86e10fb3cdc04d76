"""`Driver.check_uses` for NATS: read-only checks of permissions, settings, streams and consumers.

A user's permissions are known only if it may request `$SYS.REQ.USER.INFO`. NATS has no dry-run publish.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.checking import Check, Problems, declared_in, not_checked, refusal, with_refusal
from openmessaging.drivers.nats.connection import API, READ_TIMEOUT, Connection, parse_response
from openmessaging.drivers.nats.failures import ApiError, NoResponders, forbidden
from openmessaging.drivers.nats.groups import MARGIN, Group, Groups, plan
from openmessaging.drivers.nats.layout import Stream
from openmessaging.drivers.nats.settings import changed_config
from openmessaging.drivers.nats.streams import RELEASED, START_ITS_OWNER, Streams, may_hide
from openmessaging.drivers.nats.subjects import covers, overlap
from openmessaging.model import dead_letter
from openmessaging.model.driver.checking import NotChecked, Problem, Use
from openmessaging.model.errors import Code, OMSRuntimeException, OMSSecurityException, unless_missing
from openmessaging.model.spi import SubscriptionSpec

_USER_INFO = "$SYS.REQ.USER.INFO"


class Checks:
    """The checks of one program's uses."""

    def __init__(self, connection: Connection, streams: Streams, groups: Groups) -> None:
        self._connection = connection
        self._streams = streams
        self._groups = groups
        self._rights: dict[str, list[str]] = {}
        """The subjects that the user may (`allow`) and may not (`deny`) publish to."""
        self._asked_for_rights = asyncio.Event()
        self._declared: dict[str, Use] = {}

    def of(self, uses: Sequence[Use]) -> Iterator[Check]:
        """The checks of these uses."""
        self._declared = declared_in(uses)
        yield "the user's permissions", self._read_rights()
        for use in uses:
            yield use.queue, with_refusal(self._use(use, f"sending to {use.queue}"))

    async def _read_rights(self) -> Problems:
        try:
            answer = await self._connection.ask(_USER_INFO, timeout=READ_TIMEOUT)
            permissions = (parse_response(answer.data).get("data") or {}).get("permissions") or {}
            self._rights = permissions.get("publish") or {}
        except OMSSecurityException, ApiError, NoResponders:
            step = f"Allow {_USER_INFO}, which needs NATS 2.10"
            yield NotChecked.of("the user's permissions (the server does not show them)", step)
        finally:
            self._asked_for_rights.set()

    def _may(self, subject: str) -> bool:
        """Whether the user may publish to a subject, or to some that a pattern matches."""
        allowed = self._rights.get("allow")
        is_denied = any(covers(each, subject) for each in self._rights.get("deny") or ())
        return not is_denied and (not allowed or any(overlap(each, subject) for each in allowed))

    def _need(self, purpose: str, subject: str) -> Iterator[Problem]:
        # Permissions name JetStream's subjects with or without the domain, depending on the server that checks them.
        if not self._may(subject) and not self._may(subject.replace(API, self._connection.prefix, 1)):
            denied = forbidden(subject)
            yield Problem(f"{denied.reason}, which {purpose} needs", denied.next_step)

    async def _use(self, use: Use, sending: str) -> Problems:
        await self._asked_for_rights.wait()
        stream, exists, found = await self._queue(use.queue)
        for problem in (*found, *(self._sending(stream, sending) if use.sends else ())):
            yield problem
        if use.group is not None:
            spec = SubscriptionSpec(use.queue, use.group, use.config)
            async for problem in with_refusal(self._group(stream, exists, spec)):
                yield problem
            letters = Use(dead_letter.queue_of(use.queue, use.group), sends=True)
            async for problem in with_refusal(self._use(letters, f"the dead-letter queue {letters.queue}")):
                yield replace(problem, fatal=False)  # only a message that fails needs it

    async def _queue(self, queue: str) -> tuple[Stream, bool, list[Problem]]:
        """Return a queue's stream, or the one that would be created; whether it exists; and its problems."""
        declared = self._declared.get(queue)
        settings = (declared.settings if declared else None) or {}
        try:
            stream, info = await self._streams.look_up(queue)
        except OMSRuntimeException as failure:
            if failure.code == Code.FORBIDDEN and declared is None:
                return await self._streams.refresh(queue), True, [not_checked([f"the stream of {queue}"], failure)]
            if failure.code != Code.DESTINATION_NOT_FOUND or not (declared or self._streams.auto_create):
                raise
            config = self._streams.plan(queue, declared.partitions if declared else 1, settings)
            found = list(self._need(f"creating {queue}", f"{API}STREAM.CREATE.{config['name']}"))
            if declared is None and (reason := may_hide(queue)):
                found.append(Problem(reason, START_ITS_OWNER, fatal=False))
            return Stream.of(queue, config), False, found
        found = [hiding] if (hiding := await self._streams.hiding(stream)) else []
        try:
            if settings and changed_config(queue, info, settings, self._connection.version) != info["config"]:
                found += self._need(f"changing the settings of {queue}", f"{API}STREAM.UPDATE.{stream.native}")
        except OMSRuntimeException as failure:
            found.append(refusal(failure))
        return stream, True, [*found, *self._durability(stream, info)]

    def _durability(self, stream: Stream, info: dict[str, Any]) -> Iterator[Problem]:
        name = stream.native
        if info["config"].get("storage") == "memory":
            yield Problem(
                f"the stream {name} is in memory, and is lost when its servers stop", "Use `storage: file`", fatal=False
            )
        if stream.replicas < 3 and (info.get("cluster") or {}).get("name"):
            reason = f"the stream {name} has {stream.replicas} of 3 copies, so it stops when one of its nodes does"
            yield Problem(reason, f"nats stream edit {name} --replicas 3", fatal=False)
        if stream.retention == "interest" and not info["state"]["consumer_count"]:
            reason = f"the stream {name} has `interest` retention and no consumer, so it drops what is sent now"
            yield Problem(reason, "Start its groups first", fatal=False)

    def _sending(self, stream: Stream, purpose: str) -> Iterator[Problem]:
        try:
            subject = stream.fixed_subject(0) or (stream.filter(0) if stream.ours else stream.subject)
        except OMSRuntimeException as failure:
            yield refusal(failure)
            return
        if subject is not None:
            yield from self._need(purpose, subject)
        elif self._rights:
            yield NotChecked.of(f"{purpose} (each message has its own subject)", "Compare them with the permissions")

    async def _group(self, stream: Stream, stream_exists: bool, spec: SubscriptionSpec) -> Problems:
        about, group = f"group {spec.group} of {spec.destination}", None
        with unless_missing():
            group = await self._groups.find(stream, spec.group) if stream_exists else None
        path = f"{stream.native}.{group.consumer if group else plan(stream, spec)['name']}"
        for problem in self._receiving(about, path):
            yield problem
        if group is not None:
            group.check(stream, spec.config.backoff)
            for problem in self._weaknesses(about, group, spec):
                yield problem
            return
        for problem in self._need(f"creating {about}", f"{API}CONSUMER.CREATE.{path}"):
            yield problem
        if stream_exists and stream.retention == "workqueue":
            for other in await self._groups.all(Stream(stream.native, stream.queue, stream.subjects)):
                if any(overlap(each, stream.filter(None)) for each in other.subjects):
                    reason = f"{stream.queue} is a work queue, whose messages go to its group {other.name} alone"
                    yield Problem(reason, f"Join that group instead of {spec.group}")

    def _receiving(self, about: str, path: str) -> Iterator[Problem]:
        yield from self._need(about, f"{API}CONSUMER.MSG.NEXT.{path}")
        if not self._may(f"$JS.ACK.*.*.{path}.>"):  # the form with domain and account
            yield from self._need(about, f"$JS.ACK.{path}.>")
        if not (self._may(f"{RELEASED}.{path}") and self._may(f"{API}STREAM.MSG.GET.{RELEASED}")):
            reason = f"the user may not use the stream {RELEASED}, so prefetched messages count as attempts at a stop"
            yield Problem(reason, f"Allow {RELEASED}.> and {API}STREAM.MSG.GET.{RELEASED}", fatal=False)

    def _weaknesses(self, about: str, group: Group, spec: SubscriptionSpec) -> Iterator[Problem]:
        if group.ours:
            return
        config, edit = group.info["config"], f"nats consumer edit {group.info['stream_name']} {group.consumer}"
        if group.max_deliver > 0:
            reason = (
                f"{about} has max_deliver {group.max_deliver}: restarts can turn unprocessed messages into dead letters"
            )
            yield Problem(reason, f"{edit} --max-deliver=-1", fatal=False)
        if (waits := group.config.invisible_time + MARGIN) + MARGIN < spec.config.invisible_time:
            reason = f"{about} keeps its ack_wait of {waits:g} s: a process that stalls that long loses its leases"
            yield Problem(reason, f"{edit} --wait={spec.config.invisible_time:g}s", fatal=False)
        if (idle := config.get("inactive_threshold", 0) / 1e9) or config.get("mem_storage"):
            when = f"after {idle:g} s without a consumer" if idle else "when its servers stop"
            yield Problem(f"{about} loses its position {when}", "Use a durable consumer on disk", fatal=False)
