"""Which broker clients send a request to. Those not listed go to a coordinator."""

from __future__ import annotations

from openmessaging.server.kafka import messages as m

TO_PARTITIONS = {
    m.ProduceRequest,
    m.FetchRequest,
    m.ListOffsetsRequest,
    m.OffsetForLeaderEpochRequest,
    m.DeleteRecordsRequest,
    m.DescribeProducersRequest,
    m.ShareFetchRequest,
    m.ShareAcknowledgeRequest,
}
TO_ANY_BROKER = {
    m.MetadataRequest,
    m.FindCoordinatorRequest,
    m.DescribeClusterRequest,
    m.CreateTopicsRequest,
    m.DeleteTopicsRequest,
    m.CreatePartitionsRequest,
    m.DescribeConfigsRequest,
    m.AlterConfigsRequest,
    m.IncrementalAlterConfigsRequest,
    m.DescribeLogDirsRequest,
    m.DescribeQuorumRequest,
}
"""A follower forwards these to the leader."""
