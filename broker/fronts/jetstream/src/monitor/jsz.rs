//! `/jsz`: streams and consumers, by account.

use std::collections::BTreeMap;

use mainstem_monitoring::{BadQuery, Query};
use mainstem_streams::{AccountInfo, Streams};
use serde::Serialize;

use super::cluster::{self, MetaCluster};
use super::{Config, Stats};
use crate::FrontContext;
use crate::json::info::{ApiStats, ClusterInfo, ConsumerInfo, Shown, StreamInfo};
use crate::json::is_default;
use crate::json::time::Time;
use crate::now_ns;
use crate::{JetStream, RequestLimits};

/// Default number of accounts in a response.
const ACCOUNTS_LIMIT: usize = 1024;
/// Page size for listing consumers.
const PAGE: usize = 256;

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
            limit: if limit == 0 { ACCOUNTS_LIMIT } else { limit },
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
            now: Time(now_ns()),
            disabled: true,
            ..Self::default()
        }
    }
}

pub(super) async fn jsz(jetstream: &JetStream, options: &Options) -> Jsz {
    let used = jetstream.used();
    let streams = jetstream.streams();
    let of_account = |(name, _): &(String, AccountInfo)| {
        let here = streams.as_ref().map(|streams| streams.streams_here(name));
        (name.clone(), here.unwrap_or_default())
    };
    // Each node reports only its local replicas.
    let mut here: BTreeMap<String, Vec<mainstem_streams::StreamInfo>> = used.iter().map(of_account).collect();
    let is_led = |info: &&mainstem_streams::StreamInfo| {
        let cluster = info.cluster.as_ref();
        options.raft && cluster.is_none_or(|cluster| cluster.leader_since_ns > 0)
    };
    let led = || here.values().flatten().filter(is_led);
    let mut answer = Jsz {
        stats: jetstream.stats(),
        server_id: jetstream.front.server_id.clone(),
        now: Time(now_ns()),
        disabled: jetstream.streams().is_none(),
        config: jetstream.shown_config(),
        limits: Some(jetstream.config.limits),
        streams: here.values().map(Vec::len).sum(),
        streams_leader: led().count(),
        // A consumer has the same leader as its stream.
        consumers_leader: led().map(|info| info.state.consumers).sum(),
        consumers: used.iter().map(|(_, info)| info.consumers).sum(),
        messages: here.values().flatten().map(|info| info.state.msgs).sum(),
        bytes: used
            .iter()
            .map(|(_, info)| info.memory_bytes + info.store_bytes)
            .sum(),
        meta_cluster: cluster::meta(jetstream),
        account_details: Vec::new(),
        total: used.len(),
    };
    let shown = used.into_iter().filter(|(name, _)| match &options.account {
        Some(account) => name == account,
        None => options.accounts,
    });
    for (name, info) in shown.skip(options.offset).take(options.limit) {
        let streams = here.remove(&name).unwrap_or_default();
        let detail = detail(jetstream, name, &info, streams, options).await;
        answer.account_details.push(detail);
    }
    answer
}

async fn detail(
    jetstream: &JetStream,
    name: String,
    info: &AccountInfo,
    here: Vec<mainstem_streams::StreamInfo>,
    options: &Options,
) -> AccountDetail {
    let stream_detail = match jetstream.streams() {
        Some(streams) if options.streams => stream_details(jetstream, &streams, &name, here, options).await,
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
    here: Vec<mainstem_streams::StreamInfo>,
    options: &Options,
) -> Vec<StreamDetail> {
    let silences = jetstream.silences();
    let mut details = Vec::with_capacity(here.len());
    let names: Vec<_> = here.iter().map(|info| info.config.name.to_string()).collect();
    for (name, info) in names.into_iter().zip(jetstream.describe_all(account, here).await) {
        let consumer_detail = match options.consumers {
            true => all_consumers(streams, account, &name).await,
            false => Vec::new(),
        };
        let mut info = info.into_detail(options.config);
        info.cluster = Some(match info.cluster {
            Some(cluster) => cluster.with_silences(&silences),
            None => ClusterInfo::alone(&jetstream.front.server_name()),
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
        let page = streams.consumers_now(account, stream, details.len(), PAGE).await;
        let items = page.map(|page| page.items).unwrap_or_default();
        if items.is_empty() {
            return details;
        }
        let now_ns = now_ns();
        let show = |info| ConsumerInfo::new(info, Shown::Listed, now_ns);
        details.extend(items.into_iter().map(show));
    }
}
