"""Named producers.

A producer's key holds its id, its epoch and the queues that it has sent to. Each queue has its own copy of the epoch,
beside its sequence numbers, because a send can read no other slot of a cluster. A producer registers a queue before its
first send there, and a newer producer of the name fences every registered queue, so no stale send gets through.
"""

from __future__ import annotations

import secrets

from openmessaging.drivers.redis import names, scripts
from openmessaging.drivers.redis.catalog import Catalog
from openmessaging.drivers.redis.connection import script
from openmessaging.drivers.redis.failures import fenced
from openmessaging.drivers.redis.node import as_dict
from openmessaging.model.batch import PRODUCER_BITS
from openmessaging.model.spi import ProducerEpoch


class Producers:
    """The named producers that one driver has opened."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._connection = catalog.connection
        self._ids: dict[tuple[str, int], str] = {}
        """Producer ids by name and epoch."""
        self._enlisted: dict[tuple[str, int, str], str] = {}
        """Ids by name, epoch and queue."""

    async def open(self, name: str) -> ProducerEpoch:
        """Open a named producer. Earlier producers of that name get the error `ErrorKind.FENCED` from now on."""
        command = script(scripts.OPEN_PRODUCER, [_key(name)], secrets.randbits(PRODUCER_BITS), secrets.token_hex(8))
        (found,), _ = await self._connection.write(command)
        fields = as_dict(found)
        producer, epoch = fields[b"id"].decode(), int(fields[b"epoch"])
        sequences: dict[str, int] = {}
        for destination in [field.decode() for field in fields if b"://" in field]:
            if (queue := await self._catalog.look_up(destination)) is not None:
                keys = [queue.keys.of("producers"), queue.keys.of("batches")]
                (last,), _ = await self._connection.write(script(scripts.FENCE, keys, producer, epoch))
                if last is not None:
                    sequences[destination] = int(last)

        # A scheduler opens its producer for each send, so the fenced epochs must not pile up.
        self._ids = {key: each for key, each in self._ids.items() if key[0] != name or key[1] >= epoch}
        self._enlisted = {key: each for key, each in self._enlisted.items() if key[0] != name or key[1] >= epoch}
        self._ids[name, epoch] = producer
        return ProducerEpoch(name, int(producer), epoch, sequences)

    async def enlist(self, name: str, epoch: int, queue: str) -> str:
        """Register a queue before a producer's first send to it, and return the producer's id.

        Raises `ErrorKind.FENCED` if it is fenced.
        """
        producer = self._enlisted.get((name, epoch, queue))
        if producer is None:
            command = script(scripts.ENLIST, [_key(name)], self._ids.get((name, epoch), ""), epoch, queue)
            (found,), _ = await self._connection.write(command)
            if found is None:
                raise fenced(name)
            producer = self._enlisted[name, epoch, queue] = found.decode()
        return producer

    async def check(self, name: str, epoch: int) -> None:
        """Raise `ErrorKind.FENCED` if a newer producer of the same name has fenced this one."""
        producer, current = await self._connection.execute(("HGET", _key(name), "id"), ("HGET", _key(name), "epoch"))
        if producer is None:  # the server has lost its data, and nobody has opened the name since
            return
        if int(current) != epoch or producer.decode() != self._ids.get((name, epoch), producer.decode()):
            raise fenced(name)


def _key(name: str) -> str:
    return f"{names.PREFIX}producer/{name}"
