"""The names that RocketMQ allows for topics and groups. Source: its `TopicValidator`."""

from openmessaging.drivers.naming import Naming

NAMES = Naming(forbidden=r"[^A-Za-z0-9_%|\-]")
LONGEST_TOPIC, LONGEST_GROUP = 127, 120
