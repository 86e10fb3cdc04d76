"""AddOffsetsToTxn: announces a group's offsets. They need no partition here, so this only begins the transaction."""

from __future__ import annotations

from functools import partial

from openmessaging.broker.topics import transactions
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import transacting
from openmessaging.server.kafka.client import Client
from openmessaging.serving.security.grants import Action


async def handle(client: Client, request: m.AddOffsetsToTxnRequest) -> m.AddOffsetsToTxnResponse:
    """Begin the transaction, unless it is open."""
    response, begin = m.AddOffsetsToTxnResponse(), partial(transactions.add_partitions, partitions=())
    with client.reporting(response):
        client.need_group(Action.RECEIVE, request.group_id, ())
        transacting.change(client, request.transactional_id, request.producer_id, request.producer_epoch, begin)
        transacting.note_connection(client, request.transactional_id)
    return response
