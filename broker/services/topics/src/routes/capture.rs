//! `mainstem.from`: chooses the key and the partition of a captured message.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use mainstem_core::account::Account;
use mainstem_routing::{Destination, Message, Target};
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, StreamRef, Streams};

use super::rules::{PARTITIONER, Route};
use super::{Partitioner, TopicRoutes};
use crate::schemas::CaptureCheck;

pub(super) struct Capture {
    streams: Arc<OnceLock<Weak<Streams>>>,
    account: Arc<Account>,
    route: Arc<Route>,
    partitioner: Partitioner,
    schemas: Option<CaptureCheck>,
    /// Caches each partition's stream ID. IDs are never reused.
    partitions: Vec<AtomicU64>,
}

impl Capture {
    pub(super) fn new(routes: &TopicRoutes, account: &str, route: &Arc<Route>) -> Self {
        Self {
            streams: Arc::clone(&routes.streams),
            schemas: CaptureCheck::new(
                &routes.router,
                account,
                routes.registry.validator(account),
                &route.topic,
            ),
            account: routes.node.accounts.get_or_create(account),
            route: Arc::clone(route),
            partitioner: route
                .topic
                .config
                .metadata
                .get(PARTITIONER)
                .and_then(|name| Partitioner::parse(name))
                .unwrap_or_default(),
            partitions: (0..route.topic.partitions)
                .map(|_| AtomicU64::new(u64::MAX))
                .collect(),
        }
    }

    fn stream_for(&self, key: &[u8]) -> Result<StreamRef, Error> {
        let streams = self
            .streams
            .get()
            .and_then(Weak::upgrade)
            .ok_or(Error::NotAvailable)?;
        let topic = &self.route.topic;
        let partition = self.partitioner.partition(key, topic.partitions);
        let cached = &self.partitions[partition as usize];
        if let Some(stream) = streams.by_id(StreamId(cached.load(Relaxed))) {
            return Ok(stream);
        }
        let stream = topic
            .partition(&streams, &self.account.name, partition as i32)
            .ok_or(Error::NotAvailable)?;
        cached.store(stream.id().0, Relaxed);
        Ok(stream)
    }
}

impl Destination for Capture {
    fn resolve(&self, message: &Message<'_>, targets: &mut Vec<Target>) -> Result<(), Error> {
        let Message { subject, headers, .. } = *message;
        let key = self
            .route
            .from
            .iter()
            .find(|from| from.overlaps(subject))
            .and_then(|from| from.key_of(subject));
        let stream = match &key {
            Some(key) => self.stream_for(key)?,
            None => self.stream_for(
                mainstem_message::kafka::decode(headers)
                    .key
                    .as_deref()
                    .unwrap_or(subject),
            )?,
        };
        let headers: Option<bytes::Bytes> = key.map(|key| mainstem_message::with_key(headers, &key).into());
        if let Some(schemas) = &self.schemas
            && !message.is_placeholder
        {
            schemas.check(headers.as_deref().unwrap_or(message.headers), message.payload)?;
        }
        if !message.is_probe {
            self.account.topics.count_routed(&self.route.topic.name, 1);
        }
        targets.push(Target {
            stream,
            subject: subject.to_vec(),
            headers,
        });
        Ok(())
    }
}
