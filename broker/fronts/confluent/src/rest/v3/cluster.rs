//! The cluster and its brokers.

use std::time::Duration;

use axum::http::Uri;
use futures_util::future::join_all;
use mainstem_topics::{broker_id, calls};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::resource::{Reply, Resource, reply};
use crate::rest::request::Context;

const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

fn describe(context: &Context) -> Value {
    let cluster = Resource::cluster(context);
    let links = json!({
        "controller": cluster.broker(context.broker_id()).link(""),
        "acls": cluster.link("/acls"),
        "brokers": cluster.link("/brokers"),
        "broker_configs": cluster.link("/broker-configs"),
        "consumer_groups": cluster.link("/consumer-groups"),
        "topics": cluster.link("/topics"),
        "partition_reassignments": cluster.link("/topics/-/partitions/-/reassignment"),
    });
    cluster.describe("KafkaCluster", links)
}

pub(super) async fn list(context: Context) -> Reply {
    Resource::root(&context).list(
        "/clusters",
        "KafkaCluster",
        false,
        [describe(&context)].into_iter(),
    )
}

pub(super) async fn get(context: Context) -> Reply {
    reply(&describe(&context))
}

pub(super) async fn brokers(context: Context) -> Reply {
    let streams = context.proxy.topics.streams();
    let cluster = Resource::cluster(&context);
    let others = streams
        .cluster()
        .connected_peers()
        .into_iter()
        .map(|(node, reached_at)| async move {
            let response = timeout(
                ADDRESS_TIMEOUT,
                streams.cluster().call_frontend(node, calls::address_request()),
            )
            .await;
            let response = response.ok().and_then(Result::ok).flatten().unwrap_or_default();
            (
                broker_id(node),
                calls::AdvertisedListeners::decode(&response),
                String::from(reached_at),
            )
        });
    let mut brokers = join_all(others).await;
    brokers.push((
        context.broker_id(),
        (context.proxy.kafka)().address,
        context.base_url(),
    ));
    brokers.retain(|(id, ..)| context.path.broker.is_none_or(|wanted| wanted == *id));
    brokers.sort_by_key(|(id, ..)| *id);
    let items = brokers.into_iter().map(|(id, address, reached_at)| {
        let [internal, ..] = address.listeners;
        let broker = cluster.broker(id);
        let (host, port) = internal.unzip();
        let host = host
            .filter(|host| !host.is_empty())
            .or_else(|| Some(reached_at.parse::<Uri>().ok()?.host()?.to_owned()));
        let fields = json!({
            "host": host,
            "port": port,
            "rack": address.rack,
            "configs": broker.link("/configs"),
            "partition_replicas": broker.link("/partition-replicas"),
        });
        broker.describe("KafkaBroker", fields)
    });
    cluster.list("/brokers", "KafkaBroker", context.path.broker.is_some(), items)
}
