//! Tokens, re-authentication, quotas, and permissions on groups and transactional IDs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_auth::{MAX_TOKEN_BYTES, TokenClaims, TokenVerifier, Verification};
use mainstem_core::config::{AuthConfig, IssuerConfig, Permissions, Quota, RoleConfig};
use wire_kafka::messages::*;
use wire_kafka::{Api, Value as _};

use super::client::Client;
use super::fixture::{Fixture, PASSWORD, users};
use super::records::{Produce, fetch_from};
use crate::config::KafkaConfig;

/// Accepts tokens of the form `eyPADDING.USER.SECONDS`.
struct Verifier;

impl TokenVerifier for Verifier {
    fn verify(&self, token: &str) -> Verification {
        let parts: Vec<_> = token.split('.').collect();
        let seconds = parts[2].parse().map_err(|_| "invalid".to_owned());
        Verification::Done(seconds.map(|seconds| TokenClaims {
            issuer: "corp".to_owned(),
            user: parts[1].to_owned(),
            account: "A".to_owned(),
            roles: vec!["all".to_owned()],
            issued_at: None,
            signing_key: 0,
            expires: Instant::now() + Duration::from_secs(seconds),
        }))
    }

    fn is_withdrawn(&self, _: &str, _: u64) -> bool {
        false
    }
}

async fn start_with_issuer() -> Fixture {
    let mut auth = users();
    auth.issuers.push(IssuerConfig {
        name: "corp".to_owned(),
        account: "A".to_owned(),
        ..IssuerConfig::default()
    });
    auth.roles.push(RoleConfig {
        name: "all".to_owned(),
        ..RoleConfig::default()
    });
    let fixture = Fixture::start_with(KafkaConfig::default(), &auth).await;
    fixture
        .serving
        .front
        .access
        .set_token_verifier(Arc::new(Verifier));
    fixture
}

/// Logs in with a token of the largest size, which ends in `USER.SECONDS`.
async fn present(client: &mut Client, claims: &str) -> SaslAuthenticateResponse {
    let token = format!("ey{}.{claims}", "x".repeat(MAX_TOKEN_BYTES - claims.len() - 3));
    assert_eq!(client.handshake(1, "OAUTHBEARER").await.error.0, 0);
    let request = SaslAuthenticateRequest {
        message: format!("n,,\x01auth=Bearer {token}\x01\x01").into(),
    };
    client.call(Api::SASL_AUTHENTICATE, 2, &request).await
}

#[tokio::test]
async fn a_session_lasts_as_long_as_its_latest_token() {
    let fixture = start_with_issuer().await;
    let mut polling = fixture.connect().await;
    assert!((500_000..=600_000).contains(&present(&mut polling, "ann.600").await.lifetime_ms));
    polling.create("orders", 1).await;
    let mut renewed = fixture.connect().await;
    let mut idle = fixture.connect().await;
    present(&mut renewed, "ann.3").await;
    assert!(present(&mut renewed, "ann.600").await.lifetime_ms > 500_000);
    present(&mut idle, "ann.3").await;
    present(&mut polling, "ann.3").await;

    // The first fetch ends early, to let the client renew. The second one does not outlive the token.
    for _ in 0..2 {
        polling
            .send(Api::FETCH, 4, |writer| fetch_from(0).write(writer))
            .await;
    }
    while polling.read_frame().await.is_some() {}
    assert_eq!(idle.read_frame().await, None);
    assert_eq!(renewed.metadata(12, None, false).await.topics.len(), 1);
}

#[tokio::test]
async fn a_second_login_keeps_the_user_and_the_mechanism() {
    let fixture = start_with_issuer().await;
    let mut client = fixture.connect().await;
    present(&mut client, "ann.600").await;
    let refused = client.handshake(1, "PLAIN").await;
    assert_eq!(
        (refused.error.0, refused.mechanisms),
        (33, vec!["OAUTHBEARER".to_owned()])
    );
    assert_eq!(present(&mut client, "bob.600").await.error.0, 58);
    assert_eq!(client.read_frame().await, None);

    let mut client = fixture.log_in("reader").await;
    for (user, error) in [("reader", 0), ("admin", 58)] {
        client.handshake(1, "PLAIN").await;
        assert_eq!(client.authenticate(&format!("\0{user}\0{PASSWORD}")).await, error);
    }
}

#[tokio::test]
async fn an_implicit_user_may_log_in_as_another() {
    let auth = AuthConfig {
        no_auth_user: Some("reader".to_owned()),
        ..users()
    };
    let fixture = Fixture::start_with(KafkaConfig::default(), &auth).await;
    fixture.log_in("admin").await.create("other", 1).await;
}

fn with_quota(quota: Quota) -> AuthConfig {
    let mut auth = users();
    auth.users[0].quota = quota;
    auth
}

#[tokio::test]
async fn a_producer_in_debt_pauses_alone_until_its_quota_changes() {
    let quota = Quota {
        bytes_per_second: Some(1_000),
        ..Quota::default()
    };
    let fixture = Fixture::start_with(KafkaConfig::default(), &with_quota(quota)).await;
    let mut producer = fixture.log_in("admin").await;
    producer.create("orders", 1).await;
    let large = Produce {
        records: super::records::batch(500_000, 1_000),
        ..Produce::default()
    };
    large.send(&mut producer).await;
    let response: ProduceResponse = producer.receive(Api::PRODUCE, large.version).await;
    assert!(response.throttle_ms > 400_000, "{response:?}");
    Produce::default().send(&mut producer).await;

    // Another connection of the same user is served, and its record is stored before the paused connection's record.
    let mut other = fixture.log_in("admin").await;
    for _ in 0..3 {
        other.metadata(12, None, false).await;
    }
    assert_eq!(
        Produce::default().call(&mut fixture.log_in("writer").await).await,
        (0, 1)
    );

    let front = &fixture.serving.front;
    front.access.reload(&users(), &front.node.accounts);
    let response: ProduceResponse = producer.receive(Api::PRODUCE, large.version).await;
    assert_eq!(
        (response.topics[0].partitions[0].offset, response.throttle_ms),
        (2, 0)
    );
}

#[tokio::test]
async fn a_new_connection_is_closed_while_its_user_stays_in_debt() {
    let quota = Quota {
        bytes_per_second: Some(1_000),
        fetch_bytes_per_second: Some(1_000),
        ..Quota::default()
    };
    let fixture = Fixture::start_with(KafkaConfig::default(), &with_quota(quota)).await;
    let mut producer = fixture.log_in("admin").await;
    producer.create("orders", 1).await;
    let large = Produce {
        records: super::records::batch(500_000, 1_000),
        ..Produce::default()
    };
    large.call(&mut producer).await;
    let mut consumer = fixture.log_in("admin").await;
    consumer
        .send(Api::FETCH, 4, |writer| fetch_from(0).write(writer))
        .await;
    consumer.read_frame().await.unwrap();

    let mut producer = fixture.log_in("admin").await;
    let mut consumer = fixture.log_in("admin").await;
    Produce::default().send(&mut producer).await;
    consumer
        .send(Api::FETCH, 4, |writer| fetch_from(0).write(writer))
        .await;
    assert_eq!(producer.read_frame().await, None);
    assert_eq!(consumer.read_frame().await, None);
    assert_eq!(fixture.serving.front.access.users().quota_refusals()["A"], 2);
    assert_eq!(
        Produce::default().call(&mut fixture.log_in("writer").await).await,
        (0, 1)
    );
}

#[tokio::test]
async fn a_paused_consumer_is_disconnected_with_its_user() {
    let quota = Quota {
        fetch_bytes_per_second: Some(1),
        ..Quota::default()
    };
    let mut auth = with_quota(quota);
    let fixture = Fixture::start_with(KafkaConfig::default(), &auth).await;
    let mut client = fixture.log_in("admin").await;
    client.create("orders", 1).await;
    Produce::default().call(&mut client).await;
    for _ in 0..2 {
        client
            .send(Api::FETCH, 4, |writer| fetch_from(0).write(writer))
            .await;
    }
    let response = client.read_frame().await.unwrap();
    assert!(i32::from_be_bytes(response[4..8].try_into().unwrap()) > 100_000);
    auth.users.remove(0);
    let front = &fixture.serving.front;
    front.access.reload(&auth, &front.node.accounts);
    assert_eq!(client.read_frame().await, None);
}

/// Sends the latest version of a request with these fields, and returns the error code at `$path` of its response.
macro_rules! error_of {
    ($client:ident, $api:ident, $request:ident { $($field:ident $(: $value:expr)?),* } => $response:ident $($path:tt)*) => {{
        #[allow(clippy::needless_update)]
        let request = $request { $($field $(: $value)?,)* ..$request::default() };
        let response: $response = $client.call(Api::$api, Api::$api.max_version, &request).await;
        response $($path)*.error.0
    }};
}

/// Starts a broker where `writer` may use only groups and transactional IDs that start with `own`. `admin` has already used the
/// names `own` and `other`.
async fn start_with_names() -> Fixture {
    let mut auth = users();
    let mut permissions = Permissions::default();
    permissions.groups.allow = Some(vec!["own*".to_owned()]);
    permissions.transactional_ids = permissions.groups.clone();
    auth.users[2].permissions = Some(Arc::new(permissions));
    let fixture = Fixture::start_with(KafkaConfig::default(), &auth).await;
    let mut admin = fixture.log_in("admin").await;
    admin.create("orders", 1).await;
    for name in ["own", "other"] {
        let errors = [
            error_of!(admin, FIND_COORDINATOR, FindCoordinatorRequest { keys: vec![name.into()] }
                => FindCoordinatorResponse.coordinators[0]),
            commit(&mut admin, name).await,
            init_producer(&mut admin, name).await,
        ];
        assert_eq!(errors, [0; 3]);
    }
    fixture
}

async fn commit(client: &mut Client, group: &str) -> i16 {
    let topics = vec![CommitTopic {
        name: "orders".to_owned(),
        partitions: vec![CommitPartition::default()],
    }];
    error_of!(client, OFFSET_COMMIT, OffsetCommitRequest { group: group.into(), topics }
        => OffsetCommitResponse.topics[0].partitions[0])
}

async fn init_producer(client: &mut Client, id: &str) -> i16 {
    error_of!(client, INIT_PRODUCER_ID, InitProducerIdRequest { transactional_id: Some(id.into()), transaction_timeout_ms: 1_000 }
        => InitProducerIdResponse)
}

async fn offsets_in_transaction(client: &mut Client, id: &str, group: &str) -> [i16; 2] {
    let topics = vec![TxnCommitTopic {
        name: "orders".to_owned(),
        partitions: vec![TxnCommitPartition::default()],
    }];
    [
        error_of!(client, ADD_OFFSETS_TO_TXN, AddOffsetsToTxnRequest { transactional_id: id.into(), group: group.into() }
            => AddOffsetsToTxnResponse),
        error_of!(client, TXN_OFFSET_COMMIT, TxnOffsetCommitRequest { transactional_id: id.into(), group: group.into(), topics }
            => TxnOffsetCommitResponse.topics[0].partitions[0]),
    ]
}

#[tokio::test]
async fn every_group_request_needs_permission_for_the_group() {
    let fixture = start_with_names().await;
    let mut client = fixture.log_in("writer").await;
    let other = || "other".to_owned();
    let offsets = OffsetsGroup {
        group: other(),
        ..OffsetsGroup::default()
    };
    let errors = [
        error_of!(client, FIND_COORDINATOR, FindCoordinatorRequest { keys: vec![other()] }
            => FindCoordinatorResponse.coordinators[0]),
        error_of!(client, JOIN_GROUP, JoinGroupRequest { group: other(), session_timeout_ms: 10_000 } => JoinGroupResponse),
        error_of!(client, SYNC_GROUP, SyncGroupRequest { group: other() } => SyncGroupResponse),
        error_of!(client, HEARTBEAT, HeartbeatRequest { group: other() } => HeartbeatResponse),
        error_of!(client, LEAVE_GROUP, LeaveGroupRequest { group: other() } => LeaveGroupResponse),
        error_of!(client, CONSUMER_GROUP_HEARTBEAT, ConsumerGroupHeartbeatRequest { group: other() }
            => ConsumerGroupHeartbeatResponse),
        error_of!(client, CONSUMER_GROUP_DESCRIBE, ConsumerGroupDescribeRequest { groups: vec![other()] }
            => ConsumerGroupDescribeResponse.groups[0]),
        error_of!(client, DESCRIBE_GROUPS, DescribeGroupsRequest { groups: vec![other()] } => DescribeGroupsResponse.groups[0]),
        error_of!(client, DELETE_GROUPS, DeleteGroupsRequest { groups: vec![other()] } => DeleteGroupsResponse.groups[0]),
        error_of!(client, OFFSET_FETCH, OffsetFetchRequest { groups: vec![offsets] } => OffsetFetchResponse.groups[0]),
        error_of!(client, OFFSET_DELETE, OffsetDeleteRequest { group: other() } => OffsetDeleteResponse),
        commit(&mut client, "other").await,
    ];
    assert_eq!(errors, [30; 12]);
    assert_eq!(offsets_in_transaction(&mut client, "own", "other").await, [30; 2]);
    let listed: ListGroupsResponse = client
        .call(Api::LIST_GROUPS, 5, &ListGroupsRequest::default())
        .await;
    assert_eq!(
        Vec::from_iter(listed.groups.iter().map(|listed| &listed.group)),
        ["own"]
    );
    assert_eq!(commit(&mut client, "own-2").await, 0);
    // A user whose permissions do not mention groups may use any group.
    assert_eq!(commit(&mut fixture.log_in("reader").await, "other").await, 0);
}

#[tokio::test]
async fn every_transaction_request_needs_permission_for_the_id() {
    let fixture = start_with_names().await;
    let mut client = fixture.log_in("writer").await;
    let other = || "other".to_owned();
    let topics = vec![OffsetsTopic {
        name: "orders".to_owned(),
        partitions: vec![0],
    }];
    let errors = [
        error_of!(client, FIND_COORDINATOR, FindCoordinatorRequest { kind: 1, keys: vec![other()] }
            => FindCoordinatorResponse.coordinators[0]),
        init_producer(&mut client, "other").await,
        error_of!(client, ADD_PARTITIONS_TO_TXN, AddPartitionsToTxnRequest { transactional_id: other(), topics }
            => AddPartitionsToTxnResponse.topics[0].partitions[0]),
        error_of!(client, END_TXN, EndTxnRequest { transactional_id: other() } => EndTxnResponse),
        error_of!(client, DESCRIBE_TRANSACTIONS, DescribeTransactionsRequest { transactional_ids: vec![other()] }
            => DescribeTransactionsResponse.transactions[0]),
    ];
    assert_eq!(errors, [53; 5]);
    assert_eq!(offsets_in_transaction(&mut client, "other", "own").await, [53; 2]);
    let listed: ListTransactionsResponse = client
        .call(Api::LIST_TRANSACTIONS, 1, &ListTransactionsRequest::default())
        .await;
    assert_eq!(
        Vec::from_iter(listed.transactions.iter().map(|listed| &listed.transactional_id)),
        ["own"]
    );
    assert_eq!(init_producer(&mut client, "own-2").await, 0);

    let mut produce = Produce::default();
    assert_eq!(produce.call(&mut client).await, (0, 0));
    // Sets the batch's transactional attribute.
    produce.records[22] |= 0x10;
    assert_eq!(produce.call(&mut client).await.0, 53);
}
