"""Named producers on Redis.

Only the newest producer of a name may send. Opening a name raises its epoch, which fences the earlier producers: their
sends are refused.

A Redis hash for each name holds the producer's id, its epoch and the queues that it has sent to. A send cannot check
that hash, because in Redis Cluster it can read only the keys in its queue's hash slot. So each queue keeps its own copy
of the epoch. A producer enlists a queue before its first send there, and a newer producer updates the epoch in every
enlisted queue.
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
        """Producer ids by name, epoch and queue, for the queues that are already enlisted."""

    async def open(self, name: str) -> ProducerEpoch:
        """Open a named producer. Earlier producers of that name get the error `ErrorKind.FENCED` from now on."""
        command = script(scripts.OPEN_PRODUCER, [_key(name)], secrets.randbits(PRODUCER_BITS), secrets.token_hex(8))
        (found,), _ = await self._connection.write(command)
        fields = as_dict(found)
        producer, epoch = fields[b"id"].decode(), int(fields[b"epoch"])
        enlisted_queues = [field.decode() for field in fields if b"://" in field]  # only queue names contain "://"

        # Fence the earlier producers in each queue, and collect the last sequence number that was stored there.
        sequences: dict[str, int] = {}
        for destination in enlisted_queues:
            if (queue := await self._catalog.look_up(destination)) is not None:
                keys = [queue.keys.of("producers"), queue.keys.of("batches")]
                (last,), _ = await self._connection.write(script(scripts.FENCE, keys, producer, epoch))
                if last is not None:
                    sequences[destination] = int(last)

        # A scheduler opens its producer for each send, so the fenced epochs must not pile up.
        # Keep the entries of other names (key[0]), and those of this or a later epoch (key[1]).
        self._ids = {key: each for key, each in self._ids.items() if key[0] != name or key[1] >= epoch}
        self._enlisted = {key: each for key, each in self._enlisted.items() if key[0] != name or key[1] >= epoch}
        self._ids[name, epoch] = producer
        return ProducerEpoch(name, int(producer), epoch, sequences)

    async def enlist(self, name: str, epoch: int, queue: str) -> str:
        """Add a queue to the producer's hash before the first send to it, and return the producer's id.

        Raises `ErrorKind.FENCED` if a newer producer of the same name has fenced this one.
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
        if int(current) != epoch:
            raise fenced(name)

        # If the server has lost its data, a newer producer can have the same epoch, but it has a different id.
        stored_id = producer.decode()
        own_id = self._ids.get((name, epoch), stored_id)
        if stored_id != own_id:
            raise fenced(name)


def _key(name: str) -> str:
    """Return the key of a producer's hash."""
    return f"{names.PREFIX}producer/{name}"
