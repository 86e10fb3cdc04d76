"""The handler of each request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.codec import Message
from openmessaging.server.kafka.requests import (
    alter_configs,
    api_versions,
    consumer_group_heartbeat,
    create_partitions,
    create_topics,
    delete_groups,
    delete_records,
    delete_topics,
    describe_acls,
    describe_cluster,
    describe_configs,
    describe_groups,
    describe_log_dirs,
    describe_producers,
    fetch,
    find_coordinator,
    heartbeat,
    init_producer_id,
    join_group,
    leave_group,
    list_groups,
    list_offsets,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    produce,
    sasl,
    sync_group,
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
    m.ConsumerGroupHeartbeatRequest: consumer_group_heartbeat.handle,
}
BEFORE_SIGN_IN = (m.ApiVersionsRequest, m.SaslHandshakeRequest, m.SaslAuthenticateRequest)
