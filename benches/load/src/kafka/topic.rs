//! Creates and deletes the topic of a run.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail};
use wire_kafka::messages::{
    CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, NewConfig, NewTopic,
};

use crate::Target;
use crate::address::Address;
use crate::kafka::client::{CREATE_TOPICS, Client, DELETE_TOPICS, METADATA, check_error_code};
use crate::poll::sleep;

const TIMEOUT_MS: i32 = 60_000;
/// Maximum wait for all partitions to have a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A topic that exists for the duration of one run.
#[derive(Debug)]
pub struct Topic {
    pub name: String,
    /// The leader of each partition.
    pub leaders: Vec<Address>,
}

impl Topic {
    /// Creates the topic and waits for its leaders. The name is unique per run, because brokers delete topics asynchronously.
    ///
    /// # Errors
    /// The broker is unreachable, or refuses.
    pub fn create(target: &Target, name: &str, partitions: usize, configs: Vec<NewConfig>) -> Result<Self> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let name = format!("{name}-{:x}", now.as_nanos());
        let mut client = Client::open(target.address(0))?;
        let wanted = NewTopic {
            name: name.clone(),
            partitions: i32::try_from(partitions)?,
            replicas: -1,
            configs,
            ..NewTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![wanted],
            timeout_ms: TIMEOUT_MS,
            validate_only: false,
        };
        let created: CreateTopicsResponse = client.call(CREATE_TOPICS, &request)?;
        let created = created
            .topics
            .first()
            .context("the topic is missing from the broker's response")?;
        check_error_code("creating a topic", created.error)?;
        let started = Instant::now();
        loop {
            if let Some(leaders) = fetch_leaders(&mut client, target.address(0), &name, partitions)? {
                return Ok(Self { name, leaders });
            }
            if started.elapsed() > LEADER_TIMEOUT {
                bail!("partitions have no leader");
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// # Errors
    /// The broker cannot be reached, or refuses.
    pub fn delete(self, target: &Target) -> Result<()> {
        let request = DeleteTopicsRequest {
            names: vec![self.name],
            timeout_ms: TIMEOUT_MS,
            ..DeleteTopicsRequest::default()
        };
        let deleted: DeleteTopicsResponse = Client::open(target.address(0))?.call(DELETE_TOPICS, &request)?;
        deleted
            .topics
            .iter()
            .try_for_each(|topic| check_error_code("deleting the topic", topic.error))
    }
}

/// Returns each partition's leader, or `None` while any partition has none.
fn fetch_leaders(
    client: &mut Client,
    address: &Address,
    topic: &str,
    partitions: usize,
) -> Result<Option<Vec<Address>>> {
    let wanted = MetadataRequestTopic {
        name: Some(topic.to_owned()),
        ..MetadataRequestTopic::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![wanted]),
        may_create: false,
        ..MetadataRequest::default()
    };
    let metadata: MetadataResponse = client.call(METADATA, &request)?;
    let mut found: Vec<_> = metadata
        .topics
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .collect();
    found.sort_by_key(|partition| partition.partition);
    let leaders = found.iter().map_while(|partition| {
        let broker = metadata
            .brokers
            .iter()
            .find(|broker| broker.node_id == partition.leader_id)?;
        Some(Address {
            host: broker.host.clone(),
            port: u16::try_from(broker.port).ok()?,
            login: address.login.clone(),
        })
    });
    let leaders: Vec<Address> = leaders.collect();
    Ok((leaders.len() == partitions).then_some(leaders))
}
