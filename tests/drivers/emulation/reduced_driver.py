"""A store in memory from which capabilities were taken away, as a driver: `DRIVER_IMPL` names `driver`."""

from typing import Any

from msgspec.structs import replace

from openmessaging.drivers.embedded import driver as embedded
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.destination import full_name
from openmessaging.model.spi import Capability

TAKEN = frozenset((Capability.FILTER, Capability.DELAY, Capability.DEAD_LETTER))
ATTRIBUTES = {"DRIVER_IMPL": f"{__name__}:driver"}


class Lesser:
    """A driver that says it can do less; it is never asked for what it does not say."""

    def __init__(self, inner: Any, taken: frozenset[Capability] = TAKEN) -> None:
        self._inner = inner
        self.capabilities = inner.capabilities - taken
        self.max_body_bytes = inner.max_body_bytes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def subscribe(self, spec: Any) -> Any:
        assert not spec.config.filter
        return self._inner.subscribe(spec)


class Factory:
    def __init__(self, taken: frozenset[Capability] = TAKEN) -> None:
        self.taken = taken

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Any:
        return Lesser(await embedded.open(access_point, attributes), self.taken)


driver = Factory()
without_priority = Factory(frozenset([Capability.PRIORITY]))


class Straight(Factory):
    def open_blocking(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Any:
        return Lesser(embedded.open_blocking(access_point, attributes), self.taken)


straight = Straight()


class Logs:
    """Creates, writes and reads the internal queues that clients share when they emulate a feature.

    It adds the default namespace to each queue's name.
    """

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    async def create_queue(self, name: str, *settings: Any) -> None:
        await self._inner.create_queue(full_name(name), *settings)

    async def describe_queue(self, name: str) -> Any:
        return await self._inner.describe_queue(full_name(name))

    async def send(self, batches: Any) -> Any:
        return await self._inner.send([replace(batch, destination=full_name(batch.destination)) for batch in batches])

    async def read(self, name: str, *where: Any) -> Any:
        return await self._inner.read(full_name(name), *where)


class WithSharedState(Factory):
    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Any:
        lesser = await super().open(access_point, attributes)
        lesser.logs = Logs(lesser)
        return lesser


without_order = WithSharedState(frozenset([Capability.KEY_ORDER]))
