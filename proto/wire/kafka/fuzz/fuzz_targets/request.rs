//! Fuzzes request parsing: arbitrary bytes give a request or an error, and a parsed request survives a write/read round trip.

#![no_main]

use libfuzzer_sys::fuzz_target;
use wire_kafka::messages::*;
use wire_kafka::{Api, Reader, Request, Value, Writer};

fuzz_target!(|data: &[u8]| {
    let Ok(Request {
        body: Some((api, body)),
        ..
    }) = Request::read(data)
    else {
        return;
    };
    match *api {
        Api::PRODUCE => drop(ProduceRequest::read(&mut body.clone())),
        Api::FETCH => check::<FetchRequest>(body),
        Api::LIST_OFFSETS => check::<ListOffsetsRequest>(body),
        Api::METADATA => check::<MetadataRequest>(body),
        Api::OFFSET_COMMIT => check::<OffsetCommitRequest>(body),
        Api::OFFSET_FETCH => check::<OffsetFetchRequest>(body),
        Api::FIND_COORDINATOR => check::<FindCoordinatorRequest>(body),
        Api::JOIN_GROUP => check::<JoinGroupRequest>(body),
        Api::HEARTBEAT => check::<HeartbeatRequest>(body),
        Api::LEAVE_GROUP => check::<LeaveGroupRequest>(body),
        Api::SYNC_GROUP => check::<SyncGroupRequest>(body),
        Api::DESCRIBE_GROUPS => check::<DescribeGroupsRequest>(body),
        Api::LIST_GROUPS => check::<ListGroupsRequest>(body),
        Api::SASL_HANDSHAKE => check::<SaslHandshakeRequest>(body),
        Api::API_VERSIONS => check::<ApiVersionsRequest>(body),
        Api::CREATE_TOPICS => check::<CreateTopicsRequest>(body),
        Api::DELETE_TOPICS => check::<DeleteTopicsRequest>(body),
        Api::DELETE_RECORDS => check::<DeleteRecordsRequest>(body),
        Api::INIT_PRODUCER_ID => check::<InitProducerIdRequest>(body),
        Api::OFFSET_FOR_LEADER_EPOCH => check::<OffsetForLeaderEpochRequest>(body),
        Api::ADD_PARTITIONS_TO_TXN => check::<AddPartitionsToTxnRequest>(body),
        Api::ADD_OFFSETS_TO_TXN => check::<AddOffsetsToTxnRequest>(body),
        Api::END_TXN => check::<EndTxnRequest>(body),
        Api::WRITE_TXN_MARKERS => check::<WriteTxnMarkersRequest>(body),
        Api::TXN_OFFSET_COMMIT => check::<TxnOffsetCommitRequest>(body),
        Api::DESCRIBE_ACLS => check::<DescribeAclsRequest>(body),
        Api::CREATE_ACLS => check::<CreateAclsRequest>(body),
        Api::DELETE_ACLS => check::<DeleteAclsRequest>(body),
        Api::DESCRIBE_CLIENT_QUOTAS => check::<DescribeClientQuotasRequest>(body),
        Api::ALTER_CLIENT_QUOTAS => check::<AlterClientQuotasRequest>(body),
        Api::DESCRIBE_USER_SCRAM_CREDENTIALS => check::<DescribeUserScramCredentialsRequest>(body),
        Api::ALTER_USER_SCRAM_CREDENTIALS => check::<AlterUserScramCredentialsRequest>(body),
        Api::DESCRIBE_CONFIGS => check::<DescribeConfigsRequest>(body),
        Api::ALTER_CONFIGS => check::<AlterConfigsRequest>(body),
        Api::DESCRIBE_LOG_DIRS => check::<DescribeLogDirsRequest>(body),
        Api::SASL_AUTHENTICATE => check::<SaslAuthenticateRequest>(body),
        Api::CREATE_PARTITIONS => check::<CreatePartitionsRequest>(body),
        Api::DELETE_GROUPS => check::<DeleteGroupsRequest>(body),
        Api::ELECT_LEADERS => check::<ElectLeadersRequest>(body),
        Api::INCREMENTAL_ALTER_CONFIGS => check::<IncrementalAlterConfigsRequest>(body),
        Api::ALTER_PARTITION_REASSIGNMENTS => check::<AlterPartitionReassignmentsRequest>(body),
        Api::LIST_PARTITION_REASSIGNMENTS => check::<ListPartitionReassignmentsRequest>(body),
        Api::OFFSET_DELETE => check::<OffsetDeleteRequest>(body),
        Api::DESCRIBE_CLUSTER => check::<DescribeClusterRequest>(body),
        Api::DESCRIBE_PRODUCERS => check::<DescribeProducersRequest>(body),
        Api::DESCRIBE_TRANSACTIONS => check::<DescribeTransactionsRequest>(body),
        Api::LIST_TRANSACTIONS => check::<ListTransactionsRequest>(body),
        Api::CONSUMER_GROUP_HEARTBEAT => check::<ConsumerGroupHeartbeatRequest>(body),
        Api::CONSUMER_GROUP_DESCRIBE => check::<ConsumerGroupDescribeRequest>(body),
        Api::DESCRIBE_TOPIC_PARTITIONS => check::<DescribeTopicPartitionsRequest>(body),
        Api::DESCRIBE_QUORUM => check::<DescribeQuorumRequest>(body),
        Api::LIST_CONFIG_RESOURCES => check::<ListConfigResourcesRequest>(body),
        Api::SHARE_GROUP_HEARTBEAT => check::<ShareGroupHeartbeatRequest>(body),
        Api::SHARE_GROUP_DESCRIBE => check::<ShareGroupDescribeRequest>(body),
        Api::SHARE_FETCH => check::<ShareFetchRequest>(body),
        Api::SHARE_ACKNOWLEDGE => check::<ShareAcknowledgeRequest>(body),
        Api::DESCRIBE_SHARE_GROUP_OFFSETS => check::<DescribeShareGroupOffsetsRequest>(body),
        Api::ALTER_SHARE_GROUP_OFFSETS => check::<AlterShareGroupOffsetsRequest>(body),
        Api::DELETE_SHARE_GROUP_OFFSETS => check::<DeleteShareGroupOffsetsRequest>(body),
        _ => unreachable!("{} is served and not read here", api.name),
    }
});

fn check<T: Value + PartialEq + std::fmt::Debug>(body: Reader<'_>) {
    let Ok(message) = T::read(&mut body.clone()) else {
        return;
    };
    let mut out = Vec::new();
    message.write(&mut Writer {
        out: &mut out,
        version: body.version,
        flexible: body.flexible,
    });
    let again = T::read(&mut Reader::new(&out, body.version, body.flexible));
    assert_eq!(again, Ok(message));
}
