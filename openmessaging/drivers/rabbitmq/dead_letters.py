"""Publishing of dead letters, which neither waits for an alarm nor stores a letter twice because of one."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from openmessaging.drivers.rabbitmq.sender import Publication, Sender
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.message import Record

_REMEMBER_FOR = 600.0
"""Seconds for which a late confirm is kept. Its consumer may have stopped, and then never asks for it."""


class _Written(NamedTuple):
    """A dead letter that was on its way when an alarm began."""

    record: Record
    """It is kept so that no other record gets its `id`."""
    publication: Publication
    sending: asyncio.Task[list[OMSRuntimeException | None]]


class LetterSender:
    """Stores dead letters. A consumer repeats a call that has failed, with the same `Record` objects."""

    def __init__(self, sender: Sender) -> None:
        self._sender = sender
        self._loop = asyncio.get_running_loop()
        self._written: dict[int, _Written] = {}
        """By the `id` of the record."""

    async def store(self, letters: Sequence[tuple[Record, Publication]]) -> None:
        """Publish the letters that are not stored yet. Raises `Blocked` during an alarm, and as `Sender.publish`."""
        unstored = [letter for letter in letters if not self._was_stored(letter[0])]
        publications = [publication for _, publication in unstored]
        sending = self._loop.create_task(self._sender.publish(publications, for_consumer=True))

        try:
            has_ended = await self._sender.alarm.wait_unless_raised(sending)
        except asyncio.CancelledError:
            sending.cancel()
            raise

        if not has_ended:
            for record, publication in unstored:
                self._written[id(record)] = _Written(record, publication, sending)
            sending.add_done_callback(lambda _: self._loop.call_later(_REMEMBER_FOR, self._forget, sending))
            raise self._sender.alarm.blocked()

        for failure in filter(None, sending.result()):
            raise failure

    def _was_stored(self, record: Record) -> bool:
        """Return whether an earlier call has stored a letter after all. Raises `Blocked` while that is open."""
        written = self._written.get(id(record))
        if written is None:
            return False
        if not written.sending.done():
            raise self._sender.alarm.blocked()

        del self._written[id(record)]
        written.sending.result()
        return written.publication.failure is None

    def _forget(self, sending: object) -> None:
        self._written = {key: each for key, each in self._written.items() if each.sending is not sending}
