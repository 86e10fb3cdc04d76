"""The handler of each request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from openmessaging.model.kafka.errors import KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.codec import Message, Parts
from openmessaging.server.kafka.frames import Request
from openmessaging.server.kafka.refusals import Hangup
from openmessaging.server.kafka.requests import (
    add_offsets_to_txn,
    add_partitions_to_txn,
    alter_configs,
    alter_share_group_offsets,
    api_versions,
    consumer_group_describe,
    consumer_group_heartbeat,
    create_partitions,
    create_topics,
    delete_groups,
    delete_records,
    delete_share_group_offsets,
    delete_topics,
    describe_acls,
    describe_cluster,
    describe_configs,
    describe_groups,
    describe_log_dirs,
    describe_producers,
    describe_quorum,
    describe_share_group_offsets,
    describe_transactions,
    end_txn,
    fetch,
    find_coordinator,
    heartbeat,
    init_producer_id,
    join_group,
    leave_group,
    list_groups,
    list_offsets,
    list_partition_reassignments,
    list_transactions,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    produce,
    sasl,
    share_acknowledge,
    share_fetch,
    share_group_heartbeat,
    sync_group,
    txn_offset_commit,
)

HANDLERS: dict[type[Message], Callable[[Client, Any], Awaitable[Message | None]]] = {
    m.ProduceRequest: produce.handle,
    m.FetchRequest: fetch.handle,
    m.ListOffsetsRequest: list_offsets.handle,
    m.MetadataRequest: metadata.handle,
    m.OffsetCommitRequest: offset_commit.handle,
    m.OffsetFetchRequest: offset_fetch.handle,
    m.FindCoordinatorRequest: find_coordinator.handle,
    m.JoinGroupRequest: join_group.handle,
    m.HeartbeatRequest: heartbeat.handle,
    m.LeaveGroupRequest: leave_group.handle,
    m.SyncGroupRequest: sync_group.handle,
    m.DescribeGroupsRequest: describe_groups.handle,
    m.ListGroupsRequest: list_groups.handle,
    m.SaslHandshakeRequest: sasl.handshake,
    m.ApiVersionsRequest: api_versions.handle,
    m.CreateTopicsRequest: create_topics.handle,
    m.DeleteTopicsRequest: delete_topics.handle,
    m.DeleteRecordsRequest: delete_records.handle,
    m.InitProducerIdRequest: init_producer_id.handle,
    m.OffsetForLeaderEpochRequest: offset_for_leader_epoch.handle,
    m.DescribeAclsRequest: describe_acls.handle,
    m.DescribeConfigsRequest: describe_configs.handle,
    m.AlterConfigsRequest: alter_configs.replace,
    m.DescribeLogDirsRequest: describe_log_dirs.handle,
    m.SaslAuthenticateRequest: sasl.authenticate,
    m.CreatePartitionsRequest: create_partitions.handle,
    m.DeleteGroupsRequest: delete_groups.handle,
    m.IncrementalAlterConfigsRequest: alter_configs.change,
    m.OffsetDeleteRequest: offset_delete.handle,
    m.DescribeClusterRequest: describe_cluster.handle,
    m.DescribeProducersRequest: describe_producers.handle,
    m.AddPartitionsToTxnRequest: add_partitions_to_txn.handle,
    m.AddOffsetsToTxnRequest: add_offsets_to_txn.handle,
    m.EndTxnRequest: end_txn.handle,
    m.TxnOffsetCommitRequest: txn_offset_commit.handle,
    m.DescribeTransactionsRequest: describe_transactions.handle,
    m.ListTransactionsRequest: list_transactions.handle,
    m.ConsumerGroupHeartbeatRequest: consumer_group_heartbeat.handle,
    m.ConsumerGroupDescribeRequest: consumer_group_describe.consumer_groups,
    m.ShareGroupDescribeRequest: consumer_group_describe.share_groups,
    m.ShareGroupHeartbeatRequest: share_group_heartbeat.handle,
    m.ShareFetchRequest: share_fetch.handle,
    m.ShareAcknowledgeRequest: share_acknowledge.handle,
    m.DescribeShareGroupOffsetsRequest: describe_share_group_offsets.handle,
    m.AlterShareGroupOffsetsRequest: alter_share_group_offsets.handle,
    m.DeleteShareGroupOffsetsRequest: delete_share_group_offsets.handle,
    m.ListPartitionReassignmentsRequest: list_partition_reassignments.handle,
    m.DescribeQuorumRequest: describe_quorum.handle,
}
BEFORE_SIGN_IN = (m.ApiVersionsRequest, m.SaslHandshakeRequest, m.SaslAuthenticateRequest)
_MAY_BE_STALE = (
    *BEFORE_SIGN_IN,
    m.FetchRequest,
    m.ShareFetchRequest,
    m.HeartbeatRequest,
    m.ConsumerGroupHeartbeatRequest,
    m.ShareGroupHeartbeatRequest,
)
"""Frequent requests that a replaced leader may answer without harm, unless it refuses them."""


async def respond(client: Client, request: Request) -> Parts:
    """Handle a request, and return the response's frame, if any. Send it after `Client.settle`."""
    if request.body is None:
        return request.answer(api_versions.unsupported())
    try:
        response = await HANDLERS[client.request](client, request.body)
    except KafkaError as refusal:  # the leadership ended just after the handler had checked it
        raise Hangup(refusal.reason) from refusal
    client.needs_confirmation |= not client.has_written and client.request not in _MAY_BE_STALE
    return [] if response is None else request.answer(response)
