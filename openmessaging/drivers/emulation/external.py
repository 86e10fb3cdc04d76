"""Keeps job states and schedules in a second system, which the attribute STATE_URL names.

The queues there end in `.external`. So the same system can also be the broker of another app, and neither takes the
other's jobs or schedules for its own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from msgspec.structs import replace

from openmessaging.drivers.emulation.layer import Layer, outline
from openmessaging.drivers.emulation.state import STATE_QUEUE, SharedState, shared_state
from openmessaging.model.access_point import AccessPoint
from openmessaging.model.destination import full_name, split_name
from openmessaging.model.driver.checking import Problem, Use
from openmessaging.model.errors import Code, OMSDestinationException, error
from openmessaging.model.jobs.keys import SUFFIX
from openmessaging.model.spi import Capability, Done, Driver, OutgoingBatch, Placement, QueueInfo

_CAPABILITIES = frozenset((Capability.ADMIN, Capability.BROWSE, Capability.KEEP, Capability.TABLE))
_BY_QUEUE = frozenset(
    (
        "apply_retention",
        "find_time",
        "list_keys",
        "partition_count",
        "read",
        "read_before",
        "read_key",
        "read_page",
        "recent_partition_count",
        "update_queue",
    )
)
"""The methods whose first argument is a queue, and whose result need not be translated."""
_FORWARDED = frozenset(
    (
        "begin_to_close",
        "close",
        "compacts",
        "emulated",
        "enabled_by",
        "in_process",
        "list_namespaces",
        "max_body_bytes",
        "soon",
        "traits",
    )
)


def keeps_own_state(driver: Driver) -> bool:
    """Return whether a system has a job table, or the job operations of our own broker."""
    return driver.job_table is not None or hasattr(driver, "finish_jobs")


class StateDriver:
    """The part of a driver that job states need, for the queues of the second system.

    Args:
        address: the second system's URL.
        driver: its driver, with the timeout of the access point.
        native: the same driver without the timeout, which would cut the scheduler's long reads short.
    """

    job_table = None
    state_driver = None

    def __init__(self, address: AccessPoint, driver: Driver, native: Driver) -> None:
        self.address = address
        self.capabilities = driver.capabilities & _CAPABILITIES
        self.schedules: SharedState = shared_state(native, full_name(STATE_QUEUE + SUFFIX))
        self.keyed_reads = self if hasattr(driver, "read_key") else None
        """This driver as `KeyedReads`, if the system's driver has them."""
        self._driver = driver

    def __getattr__(self, name: str) -> Any:
        if name in _BY_QUEUE:
            return partial(_call_with_suffix, getattr(self._driver, name))
        if name in _FORWARDED:
            return getattr(self._driver, name)
        raise AttributeError(name)

    def send(self, batches: Sequence[OutgoingBatch]) -> Awaitable[list[Placement]]:
        """Store batches."""
        return self._driver.send([_with_suffix(batch) for batch in batches])

    def submit(self, batch: OutgoingBatch, done: Done) -> None:
        """Queue a batch for sending."""
        self._driver.submit(_with_suffix(batch), done)

    def send_now(self, batch: OutgoingBatch) -> Placement | None:
        """Store a batch if that needs no waiting."""
        return self._driver.send_now(_with_suffix(batch))

    async def create_queue(self, name: str, partitions: int, config: dict[str, Any]) -> None:
        """Create a queue, and its namespace if only the first system has that."""
        try:
            await self._driver.create_queue(name + SUFFIX, partitions, config)
        except OMSDestinationException as failure:
            if failure.code != Code.NAMESPACE_NOT_FOUND:
                raise

            namespace, _ = split_name(name)
            with suppress(OMSDestinationException):  # Another client has been quicker.
                await self._driver.create_namespace(namespace)
            await self._driver.create_queue(name + SUFFIX, partitions, config)

    async def describe_queue(self, name: str) -> QueueInfo:
        """Return a queue's offsets and settings. It has no groups, so they are not looked up."""
        info = await outline(self._driver, name + SUFFIX)
        return replace(info, name=name)

    async def describe_group(self, queue: str, group: str) -> NoReturn:
        """Raise `Code.DESTINATION_NOT_FOUND`, since all groups are in the first system."""
        raise error(Code.DESTINATION_NOT_FOUND, f"the group {group} of {queue} is not kept at the state URL")

    async def list_queues(self, namespace: str) -> list[str]:
        """Return the queues that keep the state of a namespace's jobs."""
        names = await self._driver.list_queues(namespace)
        return [name.removesuffix(SUFFIX) for name in names if name.endswith(SUFFIX)]

    async def check_uses(self, uses: Sequence[Use]) -> list[Problem]:
        """Return the problems of the second system with these queues."""
        problems = await self._driver.check_uses([replace(use, queue=use.queue + SUFFIX) for use in uses])
        return [replace(each, reason=f"{each.reason} (at the state URL)") for each in problems]


class ExternalStateLayer(Layer):
    """Pairs a broker's driver with the driver of the second system, which stores its job states and schedules."""

    clients_send_schedules = True

    def __init__(self, inner: Driver, state_driver: StateDriver) -> None:
        super().__init__(inner, frozenset())
        self.capabilities |= {Capability.SCHEDULE}
        self.state_driver = state_driver

    def begin_to_close(self) -> None:
        """Tell both drivers that the access point is closing."""
        self.inner.begin_to_close()
        self.state_driver.begin_to_close()

    async def close(self) -> None:
        """Close both drivers."""
        try:
            await self.inner.close()
        finally:
            await self.state_driver.close()


def _call_with_suffix(method: Callable[..., Any], queue: str, *arguments: Any) -> Any:
    return method(queue + SUFFIX, *arguments)


def _with_suffix(batch: OutgoingBatch) -> OutgoingBatch:
    return replace(batch, destination=batch.destination + SUFFIX)
