//! Metrics of streams and consumers.

use std::sync::Arc;

use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_streams::{ConsumerInfo, StreamInfo, Streams};

use crate::{FrontContext, JetStream};

/// Maximum number of streams, and of consumers, with their own time series, to bound label cardinality. The first ones by
/// account and name are chosen.
const MAX_SERIES: usize = 1000;
/// Page size for listing streams and consumers.
const PAGE_SIZE: usize = 256;

/// The source of JetStream metrics. Yields none while JetStream is disabled.
pub(super) struct Metrics(pub(super) Arc<FrontContext>);

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async {
            let Some(jetstream) = self.0.jetstream() else {
                return Vec::new();
            };
            let Some(streams) = jetstream.streams() else {
                return Vec::new();
            };
            let mut families = api_families(&jetstream);
            let mut collected = Collected::default();
            for account in jetstream.account_usage().into_iter().map(|(name, _)| name) {
                collect(&streams, &account, &mut collected).await;
            }
            families.extend(collected.stream_families());
            families.extend(collected.backlog_families());
            families.extend(collected.consumer_families());
            families
        })
    }
}

fn api_families(jetstream: &JetStream) -> Vec<Family> {
    let stats = jetstream.api.stats();
    vec![
        Family::counter(
            "mainstem_nats_jetstream_api_requests_total",
            "JetStream API requests completed.",
        )
        .with(&[], stats.total),
        Family::counter(
            "mainstem_nats_jetstream_api_errors_total",
            "JetStream API requests that returned an error.",
        )
        .with(&[], stats.errors),
        Family::gauge(
            "mainstem_nats_jetstream_api_inflight",
            "JetStream API requests queued or in progress.",
        )
        .with(&[], stats.inflight),
        Family::counter(
            "mainstem_stream_source_skipped_total",
            "Messages that a mirror or source skipped because its stream can never store them.",
        )
        .with(&[], jetstream.sources.skipped()),
    ]
}

/// The streams and consumers that get their own time series, each with its account. Consumers also carry their stream's last
/// sequence.
#[derive(Default)]
struct Collected {
    streams: Vec<(String, StreamInfo, Option<Backlog>)>,
    consumers: Vec<(String, ConsumerInfo, u64)>,
}

/// The combined backlog of one stream's consumers.
#[derive(Clone, Copy, Default)]
struct Backlog {
    /// Messages pending delivery, summed over all consumers.
    pending: u64,
    ack_pending: u64,
    /// Lag of the slowest consumer.
    lag: u64,
}

impl Backlog {
    fn add(&mut self, consumer: &ConsumerInfo, last_seq: u64) {
        self.pending += consumer.num_pending;
        self.ack_pending += consumer.num_ack_pending as u64;
        self.lag = self.lag.max(lag(consumer, last_seq));
    }
}

/// Distance from the consumer's ack floor to the stream's last sequence.
fn lag(consumer: &ConsumerInfo, last_seq: u64) -> u64 {
    last_seq.saturating_sub(consumer.ack_floor.stream)
}

async fn collect(streams: &Streams, account: &str, collected: &mut Collected) {
    let mut offset = 0;
    while collected.streams.len() < MAX_SERIES {
        let limit = PAGE_SIZE.min(MAX_SERIES - collected.streams.len());
        let page = streams.stream_list(account, None, offset, limit, |_| true).await;
        let items = page.map(|page| page.items).unwrap_or_default();
        if items.is_empty() {
            return;
        }
        offset += items.len();
        for info in items {
            let backlog = collect_consumers(streams, account, &info, collected).await;
            collected.streams.push((account.to_owned(), info, backlog));
        }
    }
}

/// Collects a stream's consumers and returns their backlog, or `None` if not all of them were collected.
async fn collect_consumers(
    streams: &Streams,
    account: &str,
    stream: &StreamInfo,
    collected: &mut Collected,
) -> Option<Backlog> {
    let mut offset = 0;
    let mut backlog = Backlog::default();
    while collected.consumers.len() < MAX_SERIES && offset < stream.state.consumers {
        let limit = PAGE_SIZE.min(MAX_SERIES - collected.consumers.len());
        let page = streams
            .consumers()
            .local_list(account, &stream.config.name, offset, limit)
            .await;
        let items = page.map(|page| page.items).unwrap_or_default();
        if items.is_empty() {
            break;
        }
        offset += items.len();
        for info in items {
            backlog.add(&info, stream.state.last_seq);
            collected
                .consumers
                .push((account.to_owned(), info, stream.state.last_seq));
        }
    }
    (offset >= stream.state.consumers).then_some(backlog)
}

impl Collected {
    fn stream_families(&self) -> Vec<Family> {
        let family = |name: &'static str, help: &'static str, value: fn(&StreamInfo) -> u64| {
            self.streams
                .iter()
                .fold(Family::gauge(name, help), |family, (account, info, _)| {
                    family.with(
                        &[("account", account), ("stream", &info.config.name)],
                        value(info),
                    )
                })
        };
        vec![
            family(
                "mainstem_stream_messages",
                "Messages stored in a stream.",
                |info| info.state.msgs,
            ),
            family("mainstem_stream_bytes", "Bytes stored in a stream.", |info| {
                info.state.bytes
            }),
            family(
                "mainstem_stream_last_sequence",
                "Last sequence of a stream.",
                |info| info.state.last_seq,
            ),
            family("mainstem_stream_consumers", "Consumers of a stream.", |info| {
                info.state.consumers as u64
            }),
        ]
    }

    /// Backlog metrics of the streams whose consumers were all collected.
    fn backlog_families(&self) -> Vec<Family> {
        let family = |name: &'static str, help: &'static str, value: fn(Backlog) -> u64| {
            let known = self
                .streams
                .iter()
                .filter_map(|(account, info, backlog)| Some((account, info, (*backlog)?)));
            known.fold(Family::gauge(name, help), |family, (account, info, backlog)| {
                let labels = [("account", &**account), ("stream", &*info.config.name)];
                family.with(&labels, value(backlog))
            })
        };
        vec![
            family(
                "mainstem_stream_pending",
                "Messages pending delivery, across all consumers of a stream.",
                |backlog| backlog.pending,
            ),
            family(
                "mainstem_stream_ack_pending",
                "Messages pending acknowledgement, across all consumers of a stream.",
                |backlog| backlog.ack_pending,
            ),
            family(
                "mainstem_stream_lag",
                "The largest lag of a stream's consumers.",
                |backlog| backlog.lag,
            ),
        ]
    }

    fn consumer_families(&self) -> Vec<Family> {
        let family = |name: &'static str, help: &'static str, value: fn(&ConsumerInfo, u64) -> u64| {
            let family = Family::gauge(name, help);
            self.consumers
                .iter()
                .fold(family, |family, (account, info, last_seq)| {
                    let labels: [(&str, &str); 3] = [
                        ("account", account),
                        ("stream", &info.stream),
                        ("consumer", &info.name),
                    ];
                    family.with(&labels, value(info, *last_seq))
                })
        };
        vec![
            family(
                "mainstem_consumer_pending",
                "Messages pending delivery by a consumer.",
                |info, _| info.num_pending,
            ),
            family(
                "mainstem_consumer_ack_pending",
                "Messages delivered and pending acknowledgement.",
                |info, _| info.num_ack_pending as u64,
            ),
            family(
                "mainstem_consumer_redelivered",
                "Unacknowledged messages that were delivered more than once.",
                |info, _| info.num_redelivered as u64,
            ),
            family(
                "mainstem_consumer_lag",
                "Sequences between the consumer's ack floor and the stream's last sequence.",
                lag,
            ),
        ]
    }
}
