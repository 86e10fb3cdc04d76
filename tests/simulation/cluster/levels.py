"""The kinds of run, by their names on the command line."""

from typing import Any

from tests.simulation.cluster.availability import AvailabilityRun
from tests.simulation.cluster.broker import BrokerRun
from tests.simulation.cluster.core import CoreRun
from tests.simulation.cluster.kafka import KafkaRun
from tests.simulation.cluster.log import LogRun
from tests.simulation.cluster.run import Run

LEVELS: dict[str, type[Run[Any]]] = {
    "core": CoreRun,
    "log": LogRun,
    "broker": BrokerRun,
    "kafka": KafkaRun,
    "availability": AvailabilityRun,
}
