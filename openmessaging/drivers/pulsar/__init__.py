"""Pulsar: queues as partitioned topics, consumer groups as subscriptions. See `docs/how-to/pulsar.md`."""

from openmessaging.drivers.connecting import keep_entry_point
from openmessaging.drivers.pulsar.factory import PulsarFactory

driver = PulsarFactory()
"""The entry point."""
keep_entry_point(__name__)

__all__ = ["PulsarFactory", "driver"]
