//! Reads the configurations of durable consumers from their streams' leaders. Unlike a list, the result is never partial.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use mainstem_record::Reader;
use mainstem_streams::StreamRef;
use mainstem_streams::config::ConsumerConfig;
use mainstem_streams::machine::StreamState;
use serde::{Deserialize, Serialize};

use crate::calls::NodeCall;
use crate::{Kind, Result, Service};

const STREAMS_PER_CALL: usize = 1000;
const CONCURRENT_CALLS: usize = 32;

#[derive(Deserialize, Serialize)]
pub(crate) struct StoredConsumer {
    pub(crate) stream: String,
    pub(crate) created_ns: u64,
    encoded_config: Vec<u8>,
}

impl StoredConsumer {
    pub(crate) fn config(&self) -> Result<ConsumerConfig> {
        ConsumerConfig::decode(&mut Reader::new(&self.encoded_config))
            .map_err(|error| Kind::Unavailable.with(error))
    }
}

impl Service {
    /// Reads the streams' durable consumers, or only those called `name`. It skips those of mirrors and sources.
    pub(crate) async fn durable_consumers(
        &self,
        streams: Vec<StreamRef>,
        name: Option<&str>,
    ) -> Result<Vec<StoredConsumer>> {
        let mut by_group = BTreeMap::<u32, Vec<StreamRef>>::new();
        for stream in streams {
            by_group.entry(stream.group()).or_default().push(stream);
        }
        let batches = Vec::from_iter(by_group.values().flat_map(|group| group.chunks(STREAMS_PER_CALL)));
        let mut found = Vec::new();
        for batches in batches.chunks(CONCURRENT_CALLS) {
            let calls = Vec::from_iter(batches.iter().map(|batch| self.read_group(batch, name)));
            found.extend(try_join_all(calls).await?.into_iter().flatten());
        }
        Ok(found)
    }

    /// Reads the consumers of one or more streams of the same Raft group.
    async fn read_group(&self, streams: &[StreamRef], name: Option<&str>) -> Result<Vec<StoredConsumer>> {
        let first = &streams[0];
        let call = ReadConsumerConfigs {
            account: first.account().to_string(),
            streams: streams.iter().map(|stream| stream.name().to_string()).collect(),
            name: name.map(str::to_owned),
        };
        self.call_leader(first, &call).await.map_err(|error| {
            Kind::Unavailable.with(format!(
                "cannot read the consumers of stream {:?}: {error}",
                first.name()
            ))
        })
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ReadConsumerConfigs {
    account: String,
    streams: Vec<String>,
    name: Option<String>,
}

impl NodeCall for ReadConsumerConfigs {
    const NAME: &'static str = "consumers.configs";
    type Reply = Vec<StoredConsumer>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let mut found = Vec::new();
        let visit = |stream: &StreamState| {
            let consumers = match &self.name {
                Some(name) => Vec::from_iter(stream.consumer_named(name)),
                None => stream.consumers().collect(),
            };
            for consumer in consumers {
                let config = &consumer.config;
                if config.is_durable() && !config.sourcing && config.check_unmanaged().is_ok() {
                    let mut encoded_config = Vec::new();
                    config.encode(&mut encoded_config);
                    found.push(StoredConsumer {
                        stream: stream.config.name.to_string(),
                        created_ns: consumer.created_ns,
                        encoded_config,
                    });
                }
            }
        };
        service
            .store()?
            .streams
            .consumers()
            .visit_streams(&self.account, &self.streams, visit)
            .await?;
        Ok(found)
    }
}
