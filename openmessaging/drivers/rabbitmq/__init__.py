"""RabbitMQ: quorum queues behind exchanges, over AMQP 0-9-1 (`spec/mappings/rabbitmq.md`)."""

from openmessaging.drivers.connecting import keep_entry_point
from openmessaging.drivers.rabbitmq.factory import RabbitmqFactory

__all__ = ["RabbitmqFactory", "driver"]

driver = RabbitmqFactory()
"""The entry point."""
keep_entry_point(__name__)
