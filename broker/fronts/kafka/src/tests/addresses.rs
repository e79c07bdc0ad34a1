//! The addresses that brokers advertise.

use front_common::ports::ListenAddrs;
use mainstem_core::config::AuthConfig;
use mainstem_topics::calls::AdvertisedListeners;

use super::fixture::front;
use crate::admin::brokers::{BrokerCache, DOWN_LISTING_PERIOD, id_of};
use crate::config::{ExternalConfig, KafkaConfig};
use crate::listener::Listener;

#[test]
fn the_advertised_address_defaults_to_the_bound_one() {
    for (advertise, bound, host, port) in [
        (None, "192.0.2.1:9092", "192.0.2.1", 9092),
        // A wildcard address advertises an empty host, which peers replace with the host by which they know the node.
        (None, "0.0.0.0:9092", "", 9092),
        (Some("n1.example"), "0.0.0.0:9092", "n1.example", 9092),
        (Some("n1.example:31092"), "0.0.0.0:9092", "n1.example", 31092),
        (Some("[2001:db8::1]:31092"), "[::]:9092", "2001:db8::1", 31092),
        (Some("[2001:db8::1]"), "[::]:9092", "2001:db8::1", 9092),
        (Some("2001:db8::1"), "[::]:9092", "2001:db8::1", 9092),
    ] {
        let config = KafkaConfig {
            advertise: advertise.map(str::to_owned),
            ..KafkaConfig::default()
        };
        let front = front(config, &AuthConfig::default());
        assert_eq!(
            Listener::Internal.address(&front, bound.parse().unwrap()),
            (host.to_owned(), port),
            "{advertise:?} {bound}"
        );
    }
}

#[test]
fn each_listener_advertises_its_own_host_and_a_plaintext_port_keeps_its_number() {
    let config = KafkaConfig {
        advertise: Some("inside.example".to_owned()),
        external: Some(ExternalConfig {
            advertise: Some("outside.example:31094".to_owned()),
            ..ExternalConfig::default()
        }),
        ..KafkaConfig::default()
    };
    let front = front(config, &AuthConfig::default());
    let bound = |port: u16| Some(([0, 0, 0, 0], port).into());
    front.set_listening(
        Listener::Internal,
        ListenAddrs {
            client: bound(9092),
            ..ListenAddrs::default()
        },
    );
    front.set_listening(
        Listener::External,
        ListenAddrs {
            client: bound(9094),
            plaintext: bound(9095),
            ..ListenAddrs::default()
        },
    );
    let address = |host: &str, port| Some((host.to_owned(), port));
    assert_eq!(
        front.advertised().listeners,
        [
            address("inside.example", 9092),
            None,
            address("outside.example", 31094),
            address("outside.example", 9095)
        ]
    );
}

#[test]
fn unreachable_peers_are_listed_only_by_a_minority() {
    let mut cache = BrokerCache::default();
    for node in 2..=4 {
        let mut advertised = AdvertisedListeners::default();
        advertised.listeners[0] = Some((format!("n{node}.example"), 9092));
        cache.advertised.insert(node, advertised);
    }
    // Returns the peers that node 1 of a four-node cluster advertises.
    let listed = |reachable: &[u64], listener| -> Vec<i32> {
        let reachable: Vec<_> = reachable.iter().map(|node| (*node, Box::default())).collect();
        cache
            .advertised_brokers(&reachable, 4, listener)
            .iter()
            .map(|broker| broker.id)
            .collect()
    };
    assert_eq!(listed(&[2, 3], 0), [2, 3].map(id_of));
    assert_eq!(listed(&[2], 0), [2, 3, 4].map(id_of));
    assert!(listed(&[2, 3], 2).is_empty(), "no peer has an external listener");
}

#[test]
fn a_peer_that_is_down_is_recent_for_a_bounded_time() {
    let mut cache = BrokerCache::default();
    let now = tokio::time::Instant::now();
    cache.advertised.entry(2).or_default().listeners[0] = Some(("n2.example".to_owned(), 9092));
    cache.down_since.insert(2, now);
    assert!(cache.advertised_brokers(&[(2, Box::default())], 3, 0).is_empty());
    assert_eq!(cache.recent_brokers(0, now).len(), 1);
    assert!(cache.recent_brokers(0, now + DOWN_LISTING_PERIOD).is_empty());
}
