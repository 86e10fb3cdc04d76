"""RocketMQ 5: one broker with its proxy, or a cluster with accounts."""

from openmessaging.testing.servers.rocketmq.cluster import RocketmqCluster
from openmessaging.testing.servers.rocketmq.node import (
    LOGGING,
    VERSION,
    Rocketmq,
    RocketmqStock,
    free_ports_around,
)
from openmessaging.testing.servers.rocketmq.requests import ask_cluster

SETUPS = (Rocketmq, RocketmqStock, RocketmqCluster)

__all__ = [
    "LOGGING",
    "SETUPS",
    "VERSION",
    "Rocketmq",
    "RocketmqCluster",
    "RocketmqStock",
    "ask_cluster",
    "free_ports_around",
]
