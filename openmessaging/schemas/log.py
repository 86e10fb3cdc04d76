"""A registry's changes as messages in a queue, which several processes may write without a lock.

A message proposes a change for the revision on which it was decided. Every reader accepts the first proposal for each
revision and skips the others, whose writers decide again. So this is no table: the messages have no key, the first one
wins, and the state needs all of them in order.
"""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from openmessaging.model.errors import Code, OMSDestinationException, OMSRuntimeException, error
from openmessaging.model.formats.stored import SCHEMA_CHANGES
from openmessaging.model.message import Message, Record
from openmessaging.runtime.aio.access_point import AccessPoint
from openmessaging.runtime.aio.admin.replay import between
from openmessaging.runtime.aio.consuming.reader import Reader
from openmessaging.runtime.packer import Packer
from openmessaging.schemas.errors import ErrorCode, refusal
from openmessaging.schemas.state import Change, State

logger = logging.getLogger("openmessaging.schemas")

NAMESPACE = "oms.system"
QUEUE = f"{NAMESPACE}://schemas"
_ATTEMPTS = 1000
"""Proposals for one change. Each one that is skipped means that another writer has succeeded."""


class _Proposal(msgspec.Struct):
    revision: int
    token: str
    """Random, so that the writer recognizes it."""
    time_ms: int
    change: msgspec.Raw
    checksum: int = 0
    """Tells a stray or edited message, which is skipped, from a change of a newer release, which must not be."""

    def computed_checksum(self) -> int:
        return zlib.crc32(f"{self.revision} {self.token} {self.time_ms} ".encode() + bytes(self.change))


class ChangeLog:
    """The queue of a registry, and the state that it adds up to. The first write creates the queue."""

    def __init__(self, access_point: AccessPoint) -> None:
        self._access_point = access_point
        self._reading = asyncio.Lock()
        self._writing = asyncio.Lock()
        self._computing = asyncio.Semaphore(2)  # leaves the loop's other threads, and most of the GIL, to the broker
        self._reset()

    def _reset(self) -> None:
        self._state = State()
        self._tokens: set[str] = set()
        self._offset = 0
        self._last = b""
        """The body of the message before `_offset`."""

    async def read(self) -> State:
        """The state with every change that is stored by now.

        Raises OMSRuntimeException (`Code.STORAGE_SERVICE_ERROR`) if some are lost.
        """
        async with self._reading:
            # The last message is read again, to notice that the queue was replaced or restored from a backup.
            messages = await self._messages(max(self._offset - 1, 0))
            if self._offset and (not messages or messages.pop(0).data != self._last):
                self._reset()
                messages = await self._messages(0)
            if messages:
                self._state, tokens = await asyncio.to_thread(_replay, self._state, messages)
                self._tokens.update(tokens)
                self._offset, self._last = (messages[-1].offset or 0) + 1, messages[-1].data
            return self._state

    async def compute[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function that parses or compares schemas, outside the event loop."""
        async with self._computing:
            return await asyncio.to_thread(function, *arguments)

    async def write[T](self, decide: Callable[[State], tuple[Change | None, T]]) -> tuple[State, T]:
        """Store the change that `decide` makes of the current state; return the new state and its result."""
        async with self._writing:
            for _ in range(_ATTEMPTS):
                state = await self.read()
                change, result = await self.compute(decide, state)
                if change is None:
                    return state, result
                proposal = _Proposal(state.revision, uuid.uuid4().hex, time.time_ns() // 1_000_000, _encode(change))
                proposal.checksum = proposal.computed_checksum()
                await self._append(proposal)
                await self.read()
                if proposal.token in self._tokens:
                    return state.after([(change, proposal.time_ms)]), result
        raise error(
            Code.STORAGE_SERVICE_BUSY, "other processes keep changing the schema registry", next_step="Try again"
        )

    async def _messages(self, offset: int) -> list[Message]:
        driver = await self._access_point.get_driver()
        try:
            first, end = (await driver.describe_queue(QUEUE)).offsets[0]
        except OMSDestinationException:
            return []
        if first:
            raise _lost()
        return [message async for chunk in between(Reader(driver, QUEUE, 0), offset, end) for message in chunk]

    async def _append(self, proposal: _Proposal) -> None:
        driver = await self._access_point.get_driver()
        if proposal.revision == 0:
            with suppress(OMSDestinationException):
                await driver.create_namespace(NAMESPACE)
            try:
                await driver.create_queue(QUEUE, 1, {"retention": "keep"})
            except OMSDestinationException:  # perhaps a consumer has created it, with the default retention
                await driver.update_queue(QUEUE, {"retention": "keep"})
        packer = Packer(NAMESPACE, "none")
        packer.capabilities = driver.capabilities
        batch, _ = packer.pack(QUEUE, 0, (Record(msgspec.json.encode(proposal)),), True)
        await driver.send((batch,))


def _encode(change: Change) -> msgspec.Raw:
    """A change as it is stored. Raises RegistryError if it could not be read back, which would stop every reader."""
    try:
        encoded = msgspec.json.encode(change)
        msgspec.json.decode(encoded, type=Change)
    except (TypeError, ValueError, RecursionError, msgspec.DecodeError) as cause:
        step = "Give each field of the definition its documented type"
        raise refusal(ErrorCode.INVALID_SCHEMA, f"this cannot be stored: {cause}", step) from None
    return msgspec.Raw(encoded)


def _replay(state: State, messages: list[Message]) -> tuple[State, list[str]]:
    """The state after some messages, and the tokens of the proposals that were accepted."""
    accepted: list[_Proposal] = []
    for message in messages:
        SCHEMA_CHANGES.check_message(message.record, QUEUE)
        try:
            proposal = msgspec.json.decode(message.data, type=_Proposal)
        except msgspec.DecodeError, UnicodeError, RecursionError:
            proposal = None
        if proposal is None or proposal.checksum != proposal.computed_checksum():
            logger.warning("%s: the message at offset %s is not the registry's, and is skipped", QUEUE, message.offset)
            continue
        if proposal.revision > state.revision + len(accepted):
            raise _lost()
        if proposal.revision == state.revision + len(accepted):
            accepted.append(proposal)
    try:
        changes = [(msgspec.json.decode(each.change, type=Change), each.time_ms) for each in accepted]
    except msgspec.DecodeError as cause:
        reason = f"{QUEUE} holds a change that this version does not know: {cause}"
        raise error(Code.STORAGE_SERVICE_ERROR, reason, next_step="Upgrade openmessaging") from cause
    return state.after(changes), [each.token for each in accepted]


def _lost() -> OMSRuntimeException:
    step = "Restore a backup. Or delete the queue to start anew, if no message with an old schema id is left"
    text = f"messages of {QUEUE} were removed, so schema ids could be given twice"
    return error(Code.STORAGE_SERVICE_ERROR, text, next_step=step)
