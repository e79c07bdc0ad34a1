//! The Kafka REST proxy: Confluent's v2 and v3 APIs on [`mainstem_topics`] and the schema registry.
//!
//! Producing and metadata are served by the node that receives the request. Requests about groups and consumer instances are
//! forwarded to the account's group coordinator.

mod cluster;
mod consumer;
mod coordinator;
mod error;
mod format;
mod request;
mod v2;
mod v3;

use std::sync::Arc;

use axum::response::IntoResponse;
use front_http_common::{App, Relay};
use mainstem_topics::Topics;
use mainstem_topics::calls::AdvertisedListeners;
use send_sync::SendSync;

/// The current settings of the node's Kafka frontend.
pub struct KafkaSettings {
    pub auto_create: bool,
    pub max_batch_bytes: usize,
    pub address: AdvertisedListeners,
}

#[derive(SendSync)]
struct Proxy {
    topics: Arc<Topics>,
    relay: Arc<Relay>,
    kafka: Box<dyn Fn() -> KafkaSettings + Send + Sync>,
    instances: consumer::Directory,
}

type Router = axum::Router<Arc<Proxy>>;

pub fn app(
    topics: Arc<Topics>,
    relay: Arc<Relay>,
    kafka: impl Fn() -> KafkaSettings + Send + Sync + 'static,
) -> App {
    let proxy = Arc::new(Proxy {
        topics,
        relay,
        kafka: Box::new(kafka),
        instances: consumer::Directory::default(),
    });
    let router = v2::router(&proxy).merge(v3::router(&proxy)).with_state(proxy);
    App {
        streams_body: |head| {
            head.uri.path().starts_with("/v3/")
                && head.uri.path().split('/').skip(6).eq(["records"])
                && head.method == "POST"
        },
        consumes_messages: |request| request.method() == "GET" && request.uri().path().contains("/records"),
        ..App::new(router, |rejection| error::Error::from(rejection).into_response())
    }
}
