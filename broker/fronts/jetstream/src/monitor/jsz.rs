//! `/jsz`: streams and consumers, by account.

use std::collections::BTreeMap;

use mainstem_monitoring::{BadQuery, Query};
use mainstem_streams::{AccountInfo, Streams};
use serde::Serialize;

use super::cluster::{self, MetaCluster};
use super::{Config, Stats};
use crate::FrontContext;
use crate::json::info::{ApiStats, ClusterInfo, ConsumerInfo, InfoDetail, StreamInfo};
use crate::json::is_default;
use crate::json::time::Time;
use crate::{JetStream, RequestLimits};

/// Default number of accounts in a response.
const DEFAULT_ACCOUNTS_LIMIT: usize = 1024;
/// Page size for listing consumers.
const PAGE_SIZE: usize = 256;

/// Query parameters of `/jsz`.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    account: Option<String>,
    accounts: bool,
    streams: bool,
    consumers: bool,
    config: bool,
    /// Includes the number of streams and consumers that this node leads.
    raft: bool,
    /// Responds only on the leader of the metadata group.
    pub(super) leader_only: bool,
    offset: usize,
    limit: usize,
}

impl Options {
    pub(super) fn parse(query: &Query) -> Result<Self, BadQuery> {
        query.bool("stream-leader-only")?;
        let consumers = query.bool("consumers")?;
        let streams = query.bool("streams")? || consumers;
        let limit = usize::try_from(query.uint("limit")?).unwrap_or(usize::MAX);
        Ok(Self {
            account: query.get("acc").map(str::to_owned),
            accounts: query.bool("accounts")? || streams,
            streams,
            consumers,
            config: query.bool("config")?,
            raft: query.bool("raft")?,
            leader_only: query.bool("leader-only")?,
            offset: usize::try_from(query.uint("offset")?).unwrap_or(usize::MAX),
            limit: if limit == 0 { DEFAULT_ACCOUNTS_LIMIT } else { limit },
        })
    }
}

/// The `/jsz` response.
#[derive(Debug, Default, Serialize)]
pub(super) struct Jsz {
    #[serde(flatten)]
    stats: Stats,
    server_id: String,
    now: Time,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disabled: bool,
    config: Config,
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<RequestLimits>,
    streams: usize,
    #[serde(skip_serializing_if = "is_default")]
    streams_leader: usize,
    consumers: usize,
    #[serde(skip_serializing_if = "is_default")]
    consumers_leader: usize,
    messages: u64,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta_cluster: Option<MetaCluster>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    account_details: Vec<AccountDetail>,
    total: usize,
}

#[derive(Debug, Serialize)]
struct AccountDetail {
    name: String,
    id: String,
    #[serde(flatten)]
    stats: Stats,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stream_detail: Vec<StreamDetail>,
}

#[derive(Debug, Serialize)]
struct StreamDetail {
    name: String,
    #[serde(flatten)]
    info: StreamInfo,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumer_detail: Vec<ConsumerInfo>,
}

impl Jsz {
    /// The response of a node without JetStream.
    pub(super) fn disabled(front: &FrontContext) -> Self {
        Self {
            server_id: front.server_id.clone(),
            now: Time(front.clock.wall_ns()),
            disabled: true,
            ..Self::default()
        }
    }
}

pub(super) async fn build_jsz(jetstream: &JetStream, options: &Options) -> Jsz {
    let usage = jetstream.account_usage();
    let streams = jetstream.streams();
    let of_account = |(name, _): &(String, AccountInfo)| {
        let local_streams = streams.as_ref().map(|streams| streams.local_streams(name));
        (name.clone(), local_streams.unwrap_or_default())
    };
    // Each node reports only its local replicas.
    let mut local_streams: BTreeMap<String, Vec<mainstem_streams::StreamInfo>> =
        usage.iter().map(of_account).collect();
    let is_led = |info: &&mainstem_streams::StreamInfo| {
        let cluster = info.cluster.as_ref();
        options.raft && cluster.is_none_or(|cluster| cluster.leader_since_ns > 0)
    };
    let led = || local_streams.values().flatten().filter(is_led);
    let mut response = Jsz {
        stats: jetstream.stats(),
        server_id: jetstream.front.server_id.clone(),
        now: Time(jetstream.front.clock.wall_ns()),
        disabled: jetstream.streams().is_none(),
        config: jetstream.monitor_config(),
        limits: Some(jetstream.config.limits),
        streams: local_streams.values().map(Vec::len).sum(),
        streams_leader: led().count(),
        // A consumer has the same leader as its stream.
        consumers_leader: led().map(|info| info.state.consumers).sum(),
        consumers: usage.iter().map(|(_, info)| info.consumers).sum(),
        messages: local_streams.values().flatten().map(|info| info.state.msgs).sum(),
        bytes: usage
            .iter()
            .map(|(_, info)| info.memory_bytes + info.store_bytes)
            .sum(),
        meta_cluster: cluster::meta_cluster(jetstream),
        account_details: Vec::new(),
        total: usage.len(),
    };
    let selected = usage.into_iter().filter(|(name, _)| match &options.account {
        Some(account) => name == account,
        None => options.accounts,
    });
    for (name, info) in selected.skip(options.offset).take(options.limit) {
        let streams = local_streams.remove(&name).unwrap_or_default();
        let detail = account_detail(jetstream, name, &info, streams, options).await;
        response.account_details.push(detail);
    }
    response
}

async fn account_detail(
    jetstream: &JetStream,
    name: String,
    info: &AccountInfo,
    local_streams: Vec<mainstem_streams::StreamInfo>,
    options: &Options,
) -> AccountDetail {
    let stream_detail = match jetstream.streams() {
        Some(streams) if options.streams => {
            stream_details(jetstream, &streams, &name, local_streams, options).await
        }
        _ => Vec::new(),
    };
    AccountDetail {
        id: name.clone(),
        stats: Stats {
            memory: info.memory_bytes,
            storage: info.store_bytes,
            // "Unlimited" is -1, which nats-server reports as `u64::MAX`.
            reserved_memory: info.limits.max_memory_bytes as u64,
            reserved_storage: info.limits.max_store_bytes as u64,
            api: ApiStats {
                level: 0,
                ..jetstream.api_stats(&name)
            },
            ..Stats::default()
        },
        name,
        stream_detail,
    }
}

async fn stream_details(
    jetstream: &JetStream,
    streams: &Streams,
    account: &str,
    local_streams: Vec<mainstem_streams::StreamInfo>,
    options: &Options,
) -> Vec<StreamDetail> {
    let idle_times = jetstream.peer_idle_times();
    let mut details = Vec::with_capacity(local_streams.len());
    let names: Vec<_> = local_streams
        .iter()
        .map(|info| info.config.name.to_string())
        .collect();
    for (name, info) in names
        .into_iter()
        .zip(jetstream.describe_all(account, local_streams).await)
    {
        let consumer_detail = if options.consumers {
            all_consumers(streams, account, &name).await
        } else {
            Vec::new()
        };
        let mut info = info.into_detail(options.config);
        info.cluster = Some(match info.cluster {
            Some(cluster) => cluster.with_idle_times(&idle_times),
            None => ClusterInfo::standalone(&jetstream.front.server_name()),
        });
        details.push(StreamDetail {
            name,
            info,
            consumer_detail,
        });
    }
    details
}

/// Lists all consumers of a stream. Only the leader knows their progress.
async fn all_consumers(streams: &Streams, account: &str, stream: &str) -> Vec<ConsumerInfo> {
    let mut details = Vec::new();
    loop {
        let page = streams
            .consumers()
            .local_list(account, stream, details.len(), PAGE_SIZE)
            .await;
        let items = page.map(|page| page.items).unwrap_or_default();
        if items.is_empty() {
            return details;
        }
        let now_ns = streams.wall_ns();
        let show = |info| ConsumerInfo::new(info, InfoDetail::ListEntry, now_ns);
        details.extend(items.into_iter().map(show));
    }
}
