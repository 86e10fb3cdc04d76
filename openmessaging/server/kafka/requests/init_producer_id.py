"""InitProducerId: an id for an idempotent producer. It is random, so nothing is stored until the producer sends."""

from __future__ import annotations

import secrets

from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.serving.security.grants import Action
from openmessaging.serving.security.operations import ANYWHERE

_ID_BITS = 53
"""What a JavaScript number holds."""


async def handle(client: Client, request: m.InitProducerIdRequest) -> m.InitProducerIdResponse:
    """Give a new id, also to a producer that had one."""
    response = m.InitProducerIdResponse(producer_epoch=-1)
    with client.reporting(response):
        if request.transactional_id is not None:
            raise no_transactions()
        client.need(Action.SEND, ANYWHERE, Error.CLUSTER_AUTHORIZATION_FAILED)
        response.producer_id, response.producer_epoch = secrets.randbits(_ID_BITS), 0
    return response


def no_transactions() -> KafkaError:
    """The refusal of a transactional producer, with the one code that all clients take as final."""
    reason = "this server has no transactions for Kafka's clients. Leave transactional.id out"
    return KafkaError(Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, reason)
