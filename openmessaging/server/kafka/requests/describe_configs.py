"""DescribeConfigs: the settings of a topic, or those of a broker that clients and tools ask for."""

from __future__ import annotations

from openmessaging.broker.assignment import INITIAL_DELAY
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.config import join_address
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import settings
from openmessaging.server.kafka.client import NODE_ID, Client
from openmessaging.serving.security.grants import Action


async def handle(client: Client, request: m.DescribeConfigsRequest) -> m.DescribeConfigsResponse:
    """Give the named settings of each resource, or all."""
    response = m.DescribeConfigsResponse()
    for (kind, name), keys in {
        (x.resource_type, x.resource_name): x.configuration_keys for x in request.resources
    }.items():
        response.results.append(result := m.DescribeConfigsResult(resource_type=kind, resource_name=name))
        with client.reporting(result):
            for key, text, source, value_type in _settings(client, kind, name):
                if not keys or key in keys:
                    synonyms = [m.DescribeConfigsSynonym(key, text, source)] if request.include_synonyms else []
                    fixed = kind != settings.TOPIC
                    found = m.DescribeConfigsResourceResult(key, text, fixed, source, False, synonyms, value_type)
                    result.configs.append(found)
    return response


def _settings(client: Client, kind: int, name: str) -> list[tuple[str, str, int, int]]:
    if kind == settings.TOPIC:
        queue = client.queue(name, Action.LOOK)
        return settings.described(settings.own_settings(queue), queue)
    if kind != settings.BROKER or name not in ("", str(NODE_ID)):
        raise KafkaError(Error.INVALID_REQUEST, f"only topics and the broker {NODE_ID} have settings")
    limits = client.topics.engine.limits
    protocol = ("SASL_" if client.node.security.active else "") + ("SSL" if client.credentials.secure else "PLAINTEXT")
    values = {
        "advertised.listeners": (f"{protocol}://{join_address(client.broker)}", settings.LIST),
        "auto.create.topics.enable": (str(limits.auto_create).lower(), settings.BOOLEAN),
        "broker.id": (NODE_ID, settings.INT),
        "default.replication.factor": (1, settings.INT),
        "delete.topic.enable": ("true", settings.BOOLEAN),
        "group.initial.rebalance.delay.ms": (round(INITIAL_DELAY * 1000), settings.INT),
        "log.cleanup.policy": (settings.value({}, "cleanup.policy"), settings.LIST),
        "log.message.timestamp.type": (settings.value({}, "message.timestamp.type"), settings.STRING),
        "log.retention.bytes": (settings.value({}, "retention.bytes"), settings.LONG),
        "log.retention.ms": (settings.value({}, "retention.ms"), settings.LONG),
        "message.max.bytes": (settings.value({}, "max.message.bytes"), settings.INT),
        "min.insync.replicas": (1, settings.INT),
        "node.id": (NODE_ID, settings.INT),
        "num.partitions": (limits.default_partitions, settings.INT),
    }
    return [(key, str(value), settings.STATIC, value_type) for key, (value, value_type) in values.items() if name]
