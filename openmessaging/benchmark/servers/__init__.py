"""The servers that the benchmark starts on this machine, with settings for production."""

from openmessaging.benchmark.servers.artemis import ArtemisServer
from openmessaging.benchmark.servers.kafka import KafkaServer
from openmessaging.benchmark.servers.mosquitto import MosquittoServer
from openmessaging.benchmark.servers.nats import NatsServer
from openmessaging.benchmark.servers.oms import OmsKafka, OmsServe
from openmessaging.benchmark.servers.oms_cluster import OmsCluster
from openmessaging.benchmark.servers.pulsar import PulsarServer
from openmessaging.benchmark.servers.rabbitmq import RabbitmqServer
from openmessaging.benchmark.servers.redis import RedisServer
from openmessaging.benchmark.servers.rocketmq import RocketmqServer
from openmessaging.benchmark.servers.server import BenchServer

SERVERS: dict[str, type[BenchServer]] = {
    "oms": OmsServe,
    "oms-cluster": OmsCluster,
    "oms-kafka": OmsKafka,
    "kafka": KafkaServer,
    "redis": RedisServer,
    "nats": NatsServer,
    "rabbitmq": RabbitmqServer,
    "pulsar": PulsarServer,
    "rocketmq": RocketmqServer,
    "mosquitto": MosquittoServer,
    "artemis": ArtemisServer,
}
"""By their names in `--on`."""

__all__ = [
    "SERVERS",
    "ArtemisServer",
    "BenchServer",
    "KafkaServer",
    "MosquittoServer",
    "NatsServer",
    "OmsCluster",
    "OmsKafka",
    "OmsServe",
    "PulsarServer",
    "RabbitmqServer",
    "RedisServer",
    "RocketmqServer",
]
