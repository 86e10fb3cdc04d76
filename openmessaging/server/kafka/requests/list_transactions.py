"""ListTransactions: the transactional ids that the user may see. Clients ask every broker, and a follower has none."""

from __future__ import annotations

from openmessaging.broker.kafka.transactional_ids import Status
from openmessaging.endpoint.security.grants import Action
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka import transacting
from openmessaging.server.kafka.client import Client

_STATES = {*Status, "PrepareCommit", "PrepareAbort", "PrepareEpochFence", "Dead"}


async def handle(client: Client, request: m.ListTransactionsRequest) -> m.ListTransactionsResponse:
    """List the ids that pass all filters."""
    states, producers, now_ms = set(request.state_filters), set(request.producer_id_filters), client.node.now_ms()
    with client.reporting(response := m.ListTransactionsResponse(0, 0, sorted(states - _STATES))):
        if not client.coordinates():
            return response

        by_producer = client.topics.look(lambda engine: engine.transactions.by_producer)
        for each in by_producer.copy().values():
            is_wanted = (
                (not states or each.status in states)
                and (not producers or each.producer_id in producers)
                and (request.duration_filter < 0 or now_ms - each.started_ms > request.duration_filter)
            )
            if is_wanted and transacting.may_use(client, each, Action.LOOK):
                listed = m.ListTransactionsTransactionState(each.id, each.producer_id, each.status)
                response.transaction_states.append(listed)
            await client.take_turns()
    return response
