//! Version negotiation, SASL, and the reasons for closing a connection.

use mainstem_core::config::AuthConfig;
use wire_kafka::messages::{ApiVersionsRequest, ApiVersionsResponse, MetadataRequest};
use wire_kafka::{Api, Value as _};

use super::fixture::{Fixture, PASSWORD, users};
use crate::config::KafkaConfig;

#[tokio::test]
async fn an_unknown_api_versions_version_is_answered_in_version_0() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    client.send(Api::API_VERSIONS, 99, |_| {}).await;
    let response: ApiVersionsResponse = client.receive(Api::API_VERSIONS, 0).await;
    assert_eq!(response.error.0, 35);
    let own = response.apis.iter().find(|api| api.key == 18).unwrap();
    let retried: ApiVersionsResponse = client
        .call(Api::API_VERSIONS, own.last, &ApiVersionsRequest::default())
        .await;
    assert_eq!(retried.error.0, 0);
    assert!(retried.apis.iter().any(|api| api.key == 3));
}

#[tokio::test]
async fn another_unsupported_version_closes_the_connection() {
    let fixture = Fixture::start().await;
    for (api, version) in [(Api::METADATA, 99), (Api::FETCH, 3)] {
        let mut client = fixture.connect().await;
        client.send(api, version, |_| {}).await;
        assert_eq!(client.read_frame().await, None, "{}", api.name);
    }
}

#[tokio::test]
async fn before_login_only_api_versions_is_answered() {
    let fixture = Fixture::start_with_users().await;
    let mut client = fixture.connect().await;
    let response: ApiVersionsResponse = client
        .call(Api::API_VERSIONS, 3, &ApiVersionsRequest::default())
        .await;
    assert_eq!(response.error.0, 0);
    client
        .send(Api::METADATA, 12, |writer| {
            MetadataRequest::default().write(writer)
        })
        .await;
    assert_eq!(client.read_frame().await, None);
}

#[tokio::test]
async fn an_oversized_request_is_refused_by_its_length_alone() {
    // With a long connect timeout, only the request size limit can close a connection before the client's deadline.
    let config = KafkaConfig {
        max_request_bytes: 1 << 20,
        connect_timeout_ms: 600_000,
        ..KafkaConfig::default()
    };
    let fixture = Fixture::start_with(config, &users()).await;
    for (mut client, limit) in [
        (fixture.connect().await, 64_i32 << 10),
        (fixture.log_in("admin").await, 1 << 20),
    ] {
        client.write(&(limit + 1).to_be_bytes()).await;
        assert_eq!(client.read_frame().await, None, "{limit}");
    }
}

#[tokio::test]
async fn an_unknown_mechanism_is_answered_with_the_supported_ones() {
    let fixture = Fixture::start_with_users().await;
    let mut response = fixture.connect().await.handshake(1, "GSSAPI").await;
    assert_eq!(response.error.0, 33);
    response.mechanisms.sort();
    assert_eq!(response.mechanisms, ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
}

#[tokio::test]
async fn authenticating_without_a_handshake_is_an_illegal_state() {
    let fixture = Fixture::start_with_users().await;
    let mut client = fixture.connect().await;
    assert_eq!(client.authenticate(&format!("\0admin\0{PASSWORD}")).await, 34);
    assert_eq!(client.read_frame().await, None);
}

#[tokio::test]
async fn a_failed_login_is_reported_and_closes_the_connection() {
    let fixture = Fixture::start_with_users().await;
    for message in ["\0admin\0wrong", "\0nobody\0secret", "admin\0secret", ""] {
        let mut client = fixture.connect().await;
        client.handshake(1, "PLAIN").await;
        assert_eq!(client.authenticate(message).await, 58, "{message:?}");
        assert_eq!(client.read_frame().await, None, "{message:?}");
    }
}

#[tokio::test]
async fn after_handshake_version_0_tokens_have_no_header() {
    let fixture = Fixture::start_with_users().await;
    let mut client = fixture.connect().await;
    client.handshake(0, "PLAIN").await;
    client
        .write_frame(format!("\0admin\0{PASSWORD}").as_bytes())
        .await;
    assert_eq!(client.read_frame().await, Some(Vec::new()));
    assert_eq!(client.metadata(12, None, false).await.brokers.len(), 1);
}

#[tokio::test]
async fn oauthbearer_accepts_only_the_brokers_token() {
    let auth = AuthConfig {
        token: Some("t0ken".to_owned()),
        ..AuthConfig::default()
    };
    let fixture = Fixture::start_with(KafkaConfig::default(), &auth).await;
    // A wrong token gets a challenge, and fails when the client acknowledges it.
    for (value, errors) in [
        ("Bearer t0ken", &[0][..]),
        ("bearer t0ken", &[0]),
        ("Bearer other", &[0, 58]),
        ("Basic t0ken", &[58]),
    ] {
        let mut client = fixture.connect().await;
        assert_eq!(client.handshake(1, "OAUTHBEARER").await.error.0, 0);
        let message = format!("n,,\x01host=localhost\x01auth={value}\x01\x01");
        for (message, error) in [&*message, "\x01"].into_iter().zip(errors) {
            assert_eq!(client.authenticate(message).await, *error, "{value}");
        }
        if errors == [0] {
            client.metadata(12, None, false).await;
        } else {
            assert_eq!(client.read_frame().await, None, "{value}");
        }
    }
}

#[tokio::test]
async fn a_reload_disconnects_only_removed_users() {
    let fixture = Fixture::start_with_users().await;
    let mut kept = fixture.log_in("admin").await;
    let mut removed = fixture.log_in("reader").await;
    let mut auth = users();
    auth.users.retain(|user| user.name != "reader");
    let front = &fixture.serving.front;
    front.access.reload(&auth, &front.node.accounts);
    assert_eq!(removed.read_frame().await, None);
    assert_eq!(kept.metadata(12, None, false).await.brokers.len(), 1);
}
