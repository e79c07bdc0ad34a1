//! Tests every message in every version: the reference codec must decode our encoding and re-encode the same bytes.

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable};
use proptest::prelude::*;

use super::Sample;
use crate::messages as ours;
use crate::messages::{FetchedPartition, FetchedTopic, ProduceRequest};
use crate::{APIS, Api, ErrorCode, Reader, Request, Value, Writer};

fn assert_matches_reference_codec<
    O: Value + Sample + PartialEq + std::fmt::Debug,
    T: Decodable + Encodable,
>(
    api: &Api,
) {
    for version in api.min_version..=api.max_version {
        let flexible = api.is_flexible(version);
        let what = format!("{} {version}", api.name);
        let mut out = Vec::new();
        let mut writer = Writer {
            out: &mut out,
            version,
            flexible,
        };
        O::sample(&mut 0).write(&mut writer);
        let mut rest = Bytes::from(out.clone());
        let read = T::decode(&mut rest, version).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert!(!rest.has_remaining(), "{what}");
        let mut written = BytesMut::new();
        read.encode(&mut written, version).unwrap();
        assert_eq!(written, out, "{what}");
        let mut reader = Reader::new(&out, version, flexible);
        let back = O::read(&mut reader).unwrap();
        assert!(reader.rest().is_empty(), "{what}");
        let mut again = Vec::new();
        let mut writer = Writer {
            out: &mut again,
            version,
            flexible,
        };
        back.write(&mut writer);
        assert_eq!(again, out, "{what}");
        for end in 0..out.len() {
            assert!(
                O::read(&mut Reader::new(&out[..end], version, flexible)).is_err(),
                "{what}"
            );
        }
    }
}

macro_rules! compared {
    ($($test:ident: $api:ident $request:ident $response:ident;)*) => {$(
        #[test]
        fn $test() {
            assert_matches_reference_codec::<ours::$request, theirs::$request>(&Api::$api);
            assert_matches_reference_codec::<ours::$response, theirs::$response>(&Api::$api);
        }
    )*};
}

compared! {
    list_offsets: LIST_OFFSETS ListOffsetsRequest ListOffsetsResponse;
    metadata: METADATA MetadataRequest MetadataResponse;
    offset_commit: OFFSET_COMMIT OffsetCommitRequest OffsetCommitResponse;
    offset_fetch: OFFSET_FETCH OffsetFetchRequest OffsetFetchResponse;
    find_coordinator: FIND_COORDINATOR FindCoordinatorRequest FindCoordinatorResponse;
    join_group: JOIN_GROUP JoinGroupRequest JoinGroupResponse;
    heartbeat: HEARTBEAT HeartbeatRequest HeartbeatResponse;
    leave_group: LEAVE_GROUP LeaveGroupRequest LeaveGroupResponse;
    sync_group: SYNC_GROUP SyncGroupRequest SyncGroupResponse;
    describe_groups: DESCRIBE_GROUPS DescribeGroupsRequest DescribeGroupsResponse;
    list_groups: LIST_GROUPS ListGroupsRequest ListGroupsResponse;
    sasl_handshake: SASL_HANDSHAKE SaslHandshakeRequest SaslHandshakeResponse;
    api_versions: API_VERSIONS ApiVersionsRequest ApiVersionsResponse;
    create_topics: CREATE_TOPICS CreateTopicsRequest CreateTopicsResponse;
    delete_topics: DELETE_TOPICS DeleteTopicsRequest DeleteTopicsResponse;
    init_producer_id: INIT_PRODUCER_ID InitProducerIdRequest InitProducerIdResponse;
    describe_configs: DESCRIBE_CONFIGS DescribeConfigsRequest DescribeConfigsResponse;
    sasl_authenticate: SASL_AUTHENTICATE SaslAuthenticateRequest SaslAuthenticateResponse;
    delete_records: DELETE_RECORDS DeleteRecordsRequest DeleteRecordsResponse;
    create_partitions: CREATE_PARTITIONS CreatePartitionsRequest CreatePartitionsResponse;
    alter_configs: ALTER_CONFIGS AlterConfigsRequest AlterConfigsResponse;
    incremental_alter_configs: INCREMENTAL_ALTER_CONFIGS IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse;
    offset_delete: OFFSET_DELETE OffsetDeleteRequest OffsetDeleteResponse;
    delete_groups: DELETE_GROUPS DeleteGroupsRequest DeleteGroupsResponse;
    offset_for_leader_epoch: OFFSET_FOR_LEADER_EPOCH OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
    add_partitions_to_txn: ADD_PARTITIONS_TO_TXN AddPartitionsToTxnRequest AddPartitionsToTxnResponse;
    add_offsets_to_txn: ADD_OFFSETS_TO_TXN AddOffsetsToTxnRequest AddOffsetsToTxnResponse;
    end_txn: END_TXN EndTxnRequest EndTxnResponse;
    write_txn_markers: WRITE_TXN_MARKERS WriteTxnMarkersRequest WriteTxnMarkersResponse;
    txn_offset_commit: TXN_OFFSET_COMMIT TxnOffsetCommitRequest TxnOffsetCommitResponse;
    describe_acls: DESCRIBE_ACLS DescribeAclsRequest DescribeAclsResponse;
    create_acls: CREATE_ACLS CreateAclsRequest CreateAclsResponse;
    delete_acls: DELETE_ACLS DeleteAclsRequest DeleteAclsResponse;
    describe_client_quotas: DESCRIBE_CLIENT_QUOTAS DescribeClientQuotasRequest DescribeClientQuotasResponse;
    alter_client_quotas: ALTER_CLIENT_QUOTAS AlterClientQuotasRequest AlterClientQuotasResponse;
    describe_user_scram_credentials: DESCRIBE_USER_SCRAM_CREDENTIALS DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse;
    alter_user_scram_credentials: ALTER_USER_SCRAM_CREDENTIALS AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse;
    describe_log_dirs: DESCRIBE_LOG_DIRS DescribeLogDirsRequest DescribeLogDirsResponse;
    elect_leaders: ELECT_LEADERS ElectLeadersRequest ElectLeadersResponse;
    alter_partition_reassignments: ALTER_PARTITION_REASSIGNMENTS AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse;
    list_partition_reassignments: LIST_PARTITION_REASSIGNMENTS ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse;
    describe_cluster: DESCRIBE_CLUSTER DescribeClusterRequest DescribeClusterResponse;
    describe_producers: DESCRIBE_PRODUCERS DescribeProducersRequest DescribeProducersResponse;
    describe_transactions: DESCRIBE_TRANSACTIONS DescribeTransactionsRequest DescribeTransactionsResponse;
    list_transactions: LIST_TRANSACTIONS ListTransactionsRequest ListTransactionsResponse;
    consumer_group_heartbeat: CONSUMER_GROUP_HEARTBEAT ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
    consumer_group_describe: CONSUMER_GROUP_DESCRIBE ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse;
    describe_topic_partitions: DESCRIBE_TOPIC_PARTITIONS DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse;
    describe_quorum: DESCRIBE_QUORUM DescribeQuorumRequest DescribeQuorumResponse;
    list_config_resources: LIST_CONFIG_RESOURCES ListConfigResourcesRequest ListConfigResourcesResponse;
    share_group_heartbeat: SHARE_GROUP_HEARTBEAT ShareGroupHeartbeatRequest ShareGroupHeartbeatResponse;
    share_group_describe: SHARE_GROUP_DESCRIBE ShareGroupDescribeRequest ShareGroupDescribeResponse;
    alter_share_group_offsets: ALTER_SHARE_GROUP_OFFSETS AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse;
    delete_share_group_offsets: DELETE_SHARE_GROUP_OFFSETS DeleteShareGroupOffsetsRequest DeleteShareGroupOffsetsResponse;
}

/// The reference codec has only the first version of these requests. Real clients test the second.
#[test]
fn first_versions_of_share_requests() {
    let first_version = |mut api: Api| {
        api.max_version = api.min_version;
        api
    };
    let api = first_version(Api::SHARE_FETCH);
    assert_matches_reference_codec::<ours::ShareFetchRequest, theirs::ShareFetchRequest>(&api);
    assert_matches_reference_codec::<ours::ShareFetchResponse, theirs::ShareFetchResponse>(&api);
    let api = first_version(Api::SHARE_ACKNOWLEDGE);
    assert_matches_reference_codec::<ours::ShareAcknowledgeRequest, theirs::ShareAcknowledgeRequest>(&api);
    assert_matches_reference_codec::<ours::ShareAcknowledgeResponse, theirs::ShareAcknowledgeResponse>(&api);
    let api = first_version(Api::DESCRIBE_SHARE_GROUP_OFFSETS);
    assert_matches_reference_codec::<
        ours::DescribeShareGroupOffsetsRequest,
        theirs::DescribeShareGroupOffsetsRequest,
    >(&api);
    assert_matches_reference_codec::<
        ours::DescribeShareGroupOffsetsResponse,
        theirs::DescribeShareGroupOffsetsResponse,
    >(&api);
}

#[test]
fn api_versions_response_carries_features() {
    let mut out = Vec::new();
    let mut writer = Writer {
        out: &mut out,
        version: 3,
        flexible: true,
    };
    ours::ApiVersionsResponse::default().write_with_features(&mut writer, &[("a", 2)]);
    let read = theirs::ApiVersionsResponse::decode(&mut Bytes::from(out), 3).unwrap();
    let supported = &read.supported_features[0];
    let used = &read.finalized_features[0];
    assert_eq!((&*supported.name, supported.max_version), ("a", 2));
    assert_eq!(
        (&*used.name, used.max_version_level, read.finalized_features_epoch),
        ("a", 2, 1)
    );
}

#[test]
fn fetch_request() {
    assert_matches_reference_codec::<ours::FetchRequest, theirs::FetchRequest>(&Api::FETCH);
}

#[test]
fn produce_response() {
    // Versions 0 to 2 only ever get an error response, and the reference codec no longer supports them.
    let mut api = Api::PRODUCE;
    api.min_version = 3;
    assert_matches_reference_codec::<ours::ProduceResponse, theirs::ProduceResponse>(&api);
}

#[test]
fn produce_request() {
    for version in 3..=Api::PRODUCE.max_version {
        let partition = theirs::produce_request::PartitionProduceData::default()
            .with_index(3)
            .with_records(Some("records".into()));
        let topic = theirs::produce_request::TopicProduceData::default()
            .with_name(theirs::TopicName("a.b".into()))
            .with_partition_data(vec![partition.clone(), partition]);
        let request = theirs::ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(1500)
            .with_topic_data(vec![topic]);
        let mut written = BytesMut::new();
        request.encode(&mut written, version).unwrap();
        let mut reader = Reader::new(&written, version, Api::PRODUCE.is_flexible(version));
        let read = ProduceRequest::read(&mut reader).unwrap();
        assert!(reader.rest().is_empty());
        assert_eq!(
            (read.transactional_id, read.acks, read.timeout_ms),
            (None, -1, 1500)
        );
        assert_eq!((read.topics.len(), read.topics[0].name), (1, "a.b"));
        let partitions = &read.topics[0].partitions;
        assert_eq!(partitions.len(), 2);
        assert!(
            partitions
                .iter()
                .all(|of| (of.partition, of.records) == (3, b"records"))
        );
    }
}

#[test]
fn fetch_response() {
    let partition = |partition, records: &[&'static str]| FetchedPartition {
        partition,
        error: ErrorCode(partition as i16),
        high_watermark: 70,
        last_stable: 60,
        log_start: 7,
        records: records.iter().map(|piece| Bytes::from(*piece)).collect(),
    };
    let topics = ["a", "b"].map(|name| FetchedTopic {
        name: name.into(),
        partitions: vec![
            partition(1, &["one", "two"]),
            partition(2, &[]),
            partition(3, &["three"]),
        ],
    });
    for version in Api::FETCH.min_version..=Api::FETCH.max_version {
        for count in 0..=topics.len() {
            let response = ours::FetchResponse {
                error: ErrorCode::INVALID_FETCH_SESSION_EPOCH,
                throttle_ms: 250,
                session_id: 5,
                topics: topics[..count].to_vec(),
            };
            let pieces = ours::encode_fetch_response(version, 99, &response);
            let mut response = Bytes::from(pieces.concat());
            assert_eq!(response.get_i32() as usize, response.remaining());
            let header = if Api::FETCH.is_flexible(version) { 1 } else { 0 };
            let header = theirs::ResponseHeader::decode(&mut response, header).unwrap();
            assert_eq!(header.correlation_id, 99);
            let read = theirs::FetchResponse::decode(&mut response, version).unwrap();
            assert!(!response.has_remaining());
            let session = if version >= 7 { (71, 5) } else { (0, 0) };
            assert_eq!((read.error_code, read.session_id), session);
            assert_eq!((read.responses.len(), read.throttle_time_ms), (count, 250));
            for (topic, expected) in read.responses.iter().zip(&topics) {
                assert_eq!(&*topic.topic.0, expected.name);
                for (partition, expected) in topic.partitions.iter().zip(&expected.partitions) {
                    assert_eq!(partition.partition_index, expected.partition);
                    assert_eq!(partition.error_code, expected.error.0);
                    assert_eq!((partition.high_watermark, partition.last_stable_offset), (70, 60));
                    let records = partition.records.as_deref().unwrap_or_default();
                    assert_eq!(records, expected.records.concat());
                }
            }
        }
    }
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_a_panic(key in 0..93_i16, version in -1..14_i16, body: Vec<u8>) {
        let frame = [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0; 4], &body].concat();
        if let Ok(Request { body: Some((api, reader)), .. }) = Request::read(&frame) {
            prop_assert!(APIS.contains(api));
            let _ = ProduceRequest::read(&mut reader.clone());
            let _ = ours::MetadataRequest::read(&mut reader.clone());
            let _ = ours::JoinGroupRequest::read(&mut reader.clone());
        }
    }

    #[test]
    fn what_is_announced_is_not_allocated(count in 1_000_000..i32::MAX) {
        let message = [&count.to_be_bytes()[..], &[0; 100]].concat();
        prop_assert!(ours::MetadataRequest::read(&mut Reader::new(&message, 1, false)).is_err());
    }
}
