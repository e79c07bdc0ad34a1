//! Mirrors and sources in the API: their status, the streams that cannot take part, and `mirror_direct`.

use mainstem_routing::sources::{Problem, Status};
use mainstem_streams::config::{Retention, StreamConfig, StreamSource};
use mainstem_streams::{CAPTURES_KEY, Error, LeaderLocation, StreamRef, Streams};
use serde::Serialize;

use super::JetStream;
use super::error::ApiError;
use super::guard::is_managed;
use super::json::info::{InfoDetail, StreamInfo};
use super::json::stream::{External, Transform};
use super::subject::Op;

/// The part of a stream's info that describes its origins and mirrors.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Origins {
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<SourceInfo>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sources: Vec<SourceInfo>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    alternates: Vec<Alternate>,
}

/// A stream from which a client can read the same messages.
#[derive(Debug, Serialize)]
struct Alternate {
    name: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<Box<str>>,
    cluster: Box<str>,
}

#[derive(Debug, Serialize)]
struct SourceInfo {
    name: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external: Option<External>,
    lag: u64,
    /// Nanoseconds since the source was last active, or -1 if it never was.
    active: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ApiError>,
    #[serde(skip_serializing_if = "str::is_empty")]
    filter_subject: Box<str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subject_transforms: Vec<Transform>,
}

impl SourceInfo {
    fn new(source: StreamSource, status: Status, is_mirror: bool) -> Self {
        let (kind, failed, ack_policy) = if is_mirror {
            ("mirror", 10029, 10214)
        } else {
            ("source", 10045, 10217)
        };
        Self {
            name: source.name,
            external: source.external.map(Into::into),
            lag: status.lag,
            // Clients interpret 0 as "never".
            active: status.inactive_ns.map_or(-1, |ns| ns.max(1) as i64),
            error: match status.problem() {
                Problem::None => None,
                Problem::StreamNotFound => Some(Error::StreamNotFound.into()),
                Problem::ConsumerNotFound => Some(Error::ConsumerNotFound.into()),
                Problem::AckPolicy => Some(ApiError::new(
                    400,
                    ack_policy,
                    format!("stream {kind} {}", status.description),
                )),
                Problem::Other => Some(ApiError::new(500, failed, status.description)),
            },
            filter_subject: source.filter_subject,
            subject_transforms: source.subject_transforms.into_iter().map(Into::into).collect(),
        }
    }
}

fn describe(
    info: mainstem_streams::StreamInfo,
    statuses: Vec<Status>,
    detail: InfoDetail,
    now_ns: u64,
) -> StreamInfo {
    let is_mirror = info.config.mirror.is_some();
    let origins = info.config.origins().zip(statuses);
    let mut sources: Vec<_> = origins
        .map(|(source, status)| SourceInfo::new(source.clone(), status, is_mirror))
        .collect();
    let mut info = StreamInfo::new(info, detail, now_ns);
    info.origins = Origins {
        mirror: sources.pop_if(|_| is_mirror),
        sources,
        alternates: Vec::new(),
    };
    info
}

impl JetStream {
    /// The response to `STREAM.INFO`: a stream's info with the status of its origins, and its alternates.
    pub(super) async fn describe(&self, account: &str, info: mainstem_streams::StreamInfo) -> StreamInfo {
        let alternates = self.alternates(account, &info);
        let mut info = self.describe_with_origins(account, info).await;
        info.origins.alternates = alternates;
        info
    }

    /// A stream's info after a creation or an update.
    pub(super) async fn describe_after_change(
        &self,
        account: &str,
        info: mainstem_streams::StreamInfo,
    ) -> StreamInfo {
        if info.config.retention != Retention::Limits {
            self.sources.await_feeds(account, &info.config.name).await;
        }
        self.describe_with_origins(account, info).await
    }

    async fn describe_with_origins(&self, account: &str, info: mainstem_streams::StreamInfo) -> StreamInfo {
        let statuses = self.sources.statuses(account, &[&info.config]).await.pop();
        describe(
            info,
            statuses.unwrap_or_default(),
            InfoDetail::WithVersions,
            self.front.clock.wall_ns(),
        )
    }

    /// The stream and its mirrors. As in nats-server, empty on a standalone node or if there is no mirror.
    fn alternates(&self, account: &str, info: &mainstem_streams::StreamInfo) -> Vec<Alternate> {
        let mirrors = self.sources.mirrors(account, &info.config.name);
        let Some(cluster) = info.cluster.as_ref().filter(|_| !mirrors.is_empty()) else {
            return Vec::new();
        };
        std::iter::once(info.config.name.clone())
            .chain(mirrors)
            .map(|name| Alternate {
                name,
                domain: self.config.domain.clone(),
                cluster: cluster.name.clone(),
            })
            .collect()
    }

    pub(super) async fn describe_all(
        &self,
        account: &str,
        infos: Vec<mainstem_streams::StreamInfo>,
    ) -> Vec<StreamInfo> {
        let configs: Vec<_> = infos.iter().map(|info| &info.config).collect();
        let statuses = self.sources.statuses(account, &configs).await;
        infos
            .into_iter()
            .zip(statuses)
            .map(|(info, statuses)| {
                describe(info, statuses, InfoDetail::ListEntry, self.front.clock.wall_ns())
            })
            .collect()
    }

    /// Rewrites a direct get to address a mirror if the stream is deleted or has lost its quorum. Otherwise the stream itself
    /// serves the get, so that it never returns a mirror's stale data.
    pub(super) fn redirect_to_mirror(&self, account: &str, op: &Op<'_>) -> Option<String> {
        let (name, dot, subject) = match *op {
            Op::DirectGet { stream } => (stream, "", ""),
            Op::DirectGetLast { stream, subject } => (stream, ".", subject),
            _ => return None,
        };
        let streams = self.streams.load();
        let streams = streams.as_deref()?;
        if streams
            .find(account, name)
            .is_ok_and(|stream| has_quorum(streams, &stream) || !streams.allows_direct(account, name))
        {
            return None;
        }
        let mirror = self
            .sources
            .direct_mirrors(account, name)
            .into_iter()
            .find(|mirror| has_quorum(streams, mirror))?;
        Some(format!("DIRECT.GET.{}{dot}{subject}", mirror.name()))
    }
}

fn has_quorum(streams: &Streams, stream: &StreamRef) -> bool {
    let cluster = streams.cluster();
    match cluster.leader_location(stream) {
        LeaderLocation::Local => true,
        LeaderLocation::Remote(_) if cluster.has_replica(stream.account(), stream.name()) => true,
        _ => {
            let (all, reachable) = cluster.replicas_of(stream);
            2 * reachable.len() > all.len()
        }
    }
}

/// Refuses mirrors, sources and imports involving other frontends' streams. Those frontends rely on being the only writers of
/// their streams, and the only consumers of queues.
pub(super) fn check_origins(config: &StreamConfig) -> Result<(), ApiError> {
    if let Some(source) = config.origins().find(|source| is_managed(&source.name)) {
        return Err(ApiError::invalid_stream(format!(
            "stream {:?} is internal and can not be mirrored or sourced",
            source.name
        )));
    }
    let is_fed = config.origins().next().is_some() || config.is_importing();
    if is_fed && (is_managed(&config.name) || config.metadata.contains_key(CAPTURES_KEY)) {
        Err(ApiError::invalid_stream(
            "queues, topics and internal streams can not be filled from other streams",
        ))
    } else {
        Ok(())
    }
}
