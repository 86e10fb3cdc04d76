"""What tasks can do on each system, by the product's own rules.

Capabilities that depend on a server come from the stored runs of the conformance kit, and the rest from the drivers'
classes. `tests/tasks/test_features.py` compares the table with real servers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pkgutil import resolve_name

from systems import NO, SYSTEMS, YES, reports

from openmessaging.model.spi import Capability, DriverDefaults
from openmessaging.tasks.store.queues import NEEDED, task_capabilities, why_no_results

OWN = ("embedded", "oms")
STATE_URL = "`state_url`"
DRIVERS = {
    "postgresql": "postgresql.driver:PostgresDriver",
    "redis": "redis.driver:RedisDriver",
    "nats": "nats.driver:NatsDriver",
    "kafka": "kafka.driver:KafkaDriver",
    "pulsar": "pulsar.driver:PulsarDriver",
    "rabbitmq": "rabbitmq.driver:RabbitmqDriver",
    "rocketmq": "rocketmq.driver:RocketmqDriver",
    "sqs": "sqs.driver:SqsDriver",
    "mosquitto": "mqtt.driver:MqttDriver",
    "artemis": "partial:PartialDriver",  # Its base class, because importing the driver needs a compiled client.
}


class System:
    """What a system's driver declares, for an account with all rights."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._driver = DriverDefaults if name in OWN else resolve_name(f"openmessaging.drivers.{DRIVERS[name]}")

        report = reports()[SYSTEMS[name]]
        self._options = {Capability(each): f"emulate={each}" for each in report.emulated}
        self._options.update(self._driver.enabled_by)

        declared = {each for each in Capability if each in report.capabilities and each not in self._driver.enabled_by}
        traits = self._driver.traits
        if self._driver.clients_send_schedules or Capability.SCHEDULE in self._options:  # An app emulates them unasked.
            declared.add(Capability.SCHEDULE)
        self._plain = task_capabilities(frozenset(declared), traits, has_job_table=self._declares("job_table"))

    def _declares(self, member: str) -> bool:
        if self.name in OWN:
            return False
        return member in vars(self._driver) or member in self._driver.__annotations__

    def needing(self, *capabilities: Capability) -> str:
        """Return the cell of a feature that needs these capabilities."""
        missing = sorted(set(capabilities) - self._plain)
        if not missing:
            return YES
        if any(each not in self._options for each in missing):
            return NO
        return f"`{'&'.join(self._options[each] for each in missing)}`"

    def delays(self) -> str:
        """Return the cell of delays, which names the system's limit if it has one."""
        cell, limit = self.needing(Capability.DELAY), self._driver.traits.max_delay
        return f"up to {limit / 60:g} min" if cell == YES and limit is not None else cell

    def results(self) -> str:
        """Return the cell of the features that need the state of jobs."""
        if why_no_results(self._driver.traits, self._plain.union(self._options)):
            return STATE_URL
        return self.needing(*NEEDED)

    def cron(self) -> str:
        """Return the cell of schedules."""
        cell = self.needing(Capability.SCHEDULE)
        return STATE_URL if cell == NO else cell

    def index(self) -> str:
        """Return whether jobs are found by an index."""
        return YES if self.name in OWN or self._declares("job_table") else NO

    def joins(self) -> str:
        """Return whether an enqueue can join a database transaction."""
        return YES if self._declares("send_statement") else NO


FEATURES: dict[str, Callable[[System], str]] = {
    "Results, progress, cancelling": System.results,
    "Unique jobs": System.results,
    "Steps": System.results,
    "Delays": System.delays,
    "Priorities": lambda system: system.needing(Capability.PRIORITY),
    "Cron": System.cron,
    "Rate limit": lambda system: system.needing(Capability.RATE_LIMIT),
    "Limits by key, debouncing, checkpoints": System.index,
    "Run now, and ending jobs without a worker": System.index,
    "Lookups by index": System.index,
    "Enqueue in a transaction": System.joins,
}


def tasks_table() -> Iterator[str]:
    """Yield a row for each system."""
    yield f"| | {' | '.join(FEATURES)} |"
    yield f"|---|{':-:|' * len(FEATURES)}"
    for system in map(System, (*OWN, *DRIVERS)):
        yield f"| {SYSTEMS[system.name]} | {' | '.join(cell(system) for cell in FEATURES.values())} |"
