//! Tests that the cluster ID and the shared secret decide which nodes connect.

use std::num::NonZeroU64;
use std::sync::Arc;

use mainstem_transport::{ClusterId, Hello, Identity, NodeId, Options, PeerConnectError, Secret, Service};
use tokio::sync::mpsc;

use crate::streams::{Event, EventCollector, Node, TEST_TIMEOUT, node_with, options, wait_down, wait_up};

const SECRET: &str = "the secret of this cluster";

fn start(node_id: NodeId, secret: Option<&str>) -> (Node, mpsc::Receiver<Event>) {
    let options = Options {
        secret: secret.map(|secret| Secret(secret.to_owned())),
        format_version: 8,
        ..options(node_id)
    };
    let (events, received) = mpsc::channel(1000);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    (
        node_with(options, Arc::new(EventCollector(events)), listener),
        received,
    )
}

async fn meet(from: &Node, to: &Node) -> Result<Hello, PeerConnectError> {
    from.transport
        .request_hello(&to.address.to_string(), TEST_TIMEOUT)
        .await
}

fn set_identity(node: &Node, cluster_id: u64, members: &[NodeId]) {
    node.transport.update_admission_rules(|rules| {
        rules.identity = Identity {
            cluster_id: NonZeroU64::new(cluster_id).map(ClusterId),
            has_data: true,
            members: members.iter().copied().collect(),
        };
    });
}

#[tokio::test]
async fn a_new_cluster_id_closes_the_streams_of_another_cluster() {
    let (a, mut at_a) = start(1, None);
    let (b, mut at_b) = start(2, None);
    set_identity(&b, 7, &[2]);
    a.dial(&[(2, b.address)]);
    b.dial(&[(1, a.address)]);
    wait_up(&mut at_a, 2).await;
    wait_up(&mut at_b, 1).await;

    set_identity(&a, 8, &[1]);
    wait_down(&mut at_a).await;
    wait_down(&mut at_b).await;
    for refused in [meet(&a, &b).await, meet(&b, &a).await] {
        let text = refused.unwrap_err().to_string();
        assert!(
            text.contains("different clusters") && text.contains("cluster recover"),
            "{text}"
        );
    }
    assert!(a.transport.meets_other_cluster() && b.transport.meets_other_cluster());
    assert!(!a.transport.is_connected(2, Service::Append));
}

#[tokio::test]
async fn a_node_with_data_and_no_id_must_be_a_member() {
    let (a, _at_a) = start(1, None);
    let (b, mut at_b) = start(2, None);
    set_identity(&a, 7, &[1]);
    set_identity(&b, 0, &[2]);
    assert!(matches!(
        meet(&a, &b).await,
        Err(PeerConnectError::OtherCluster(_))
    ));
    assert!(matches!(
        meet(&b, &a).await,
        Err(PeerConnectError::OtherCluster(_))
    ));

    set_identity(&a, 7, &[1, 2]);
    b.dial(&[(1, a.address)]);
    wait_up(&mut at_b, 1).await;
    b.transport.adopt_cluster_id(1);
    assert_eq!(b.transport.cluster_id(), a.transport.cluster_id());
}

#[tokio::test]
async fn only_nodes_with_the_same_secret_connect() {
    let (a, mut at_a) = start(1, Some(SECRET));
    let (same, _at_same) = start(2, Some(SECRET));
    let (other, _at_other) = start(3, Some("the secret of another cluster"));
    let (none, _at_none) = start(4, None);
    a.dial(&[(2, same.address)]);
    wait_up(&mut at_a, 2).await;
    assert!(a.transport.has_secret(2));
    assert_eq!(meet(&a, &other).await, Err(PeerConnectError::Secret));
    assert_eq!(meet(&none, &a).await, Err(PeerConnectError::Secret));
    assert_eq!(meet(&a, &none).await, Err(PeerConnectError::PeerLacksSecret));
}

#[tokio::test]
async fn requiring_the_secret_closes_the_streams_without_it() {
    let (a, mut at_a) = start(1, Some(SECRET));
    let (b, mut at_b) = start(2, None);
    let (other, _at_other) = start(3, Some("the secret of another cluster"));
    a.transport
        .update_admission_rules(|rules| rules.is_secret_optional = true);
    a.dial(&[(2, b.address)]);
    b.dial(&[(1, a.address)]);
    wait_up(&mut at_a, 2).await;
    wait_up(&mut at_b, 1).await;
    assert!(!a.transport.has_secret(2));
    assert_eq!(meet(&other, &a).await, Err(PeerConnectError::Secret));

    a.transport
        .update_admission_rules(|rules| rules.is_secret_optional = false);
    wait_down(&mut at_a).await;
    wait_down(&mut at_b).await;
}

#[tokio::test]
async fn only_an_empty_node_follows_a_member_without_the_secret() {
    let (member, _at_member) = start(1, None);
    member.transport.set_hello(Hello {
        initialised: true,
        ..meet(&member, &member).await.unwrap()
    });
    let (empty, _at_empty) = start(2, Some(SECRET));
    let (with_data, _at_with_data) = start(3, Some(SECRET));
    set_identity(&with_data, 0, &[3]);
    assert!(meet(&empty, &member).await.is_ok());
    assert_eq!(
        meet(&with_data, &member).await,
        Err(PeerConnectError::PeerLacksSecret)
    );
}
