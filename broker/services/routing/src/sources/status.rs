//! Position and status requests between the leaders of an origin and a destination.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_rpc::Call;
use mainstem_rpc::sources::{PositionRequest, PositionResponse, Problem, Status, StatusRequest};
use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::config::{StreamConfig, StreamSource};
use mainstem_streams::{Error, LeaderLocation, StreamRef, Streams};
use tokio::time::timeout;

use super::feed::{Feed, FeedError};
use super::{Destination, Feeds, Service, Sources, external, source_id};

/// Time limit for a mirror's or source's status request. It leaves time to respond before a client's default timeout.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Sources {
    /// The status of each origin of each stream. It waits for feeds that are starting, so that an interest stream keeps what is
    /// published after its mirror's creation was confirmed.
    #[crate::boxed]
    pub async fn statuses(&self, account: &str, configs: &[&StreamConfig]) -> Vec<Vec<Status>> {
        let mut streams = Vec::new();
        for config in configs {
            let mut origins = Vec::new();
            for source in config.origins() {
                origins.push(self.status(account, &config.name, source));
            }
            streams.push(join_all(origins));
        }
        join_all(streams).await
    }

    /// Waits for the feeds of a new or changed origin to start, so that an interest stream keeps what is published next.
    pub async fn await_feeds(&self, account: &str, origin: &str) {
        let is_fed = |(stream, config): &&Destination| {
            let own = self.node.accounts.get_or_create(stream.account());
            let mut namesakes = config.origins().filter(|source| *source.name == *origin);
            namesakes.any(|source| {
                external::origin_account(&self.node, &own, config, source)
                    .is_ok_and(|found| found.name == account)
            })
        };
        let fed: Vec<_> = self
            .destinations
            .lock()
            .values()
            .filter(is_fed)
            .cloned()
            .collect();
        let mut statuses = Vec::new();
        for (stream, config) in &fed {
            for source in config.origins() {
                statuses.push(self.status(stream.account(), &config.name, source));
            }
        }
        join_all(statuses).await;
    }

    #[crate::boxed]
    pub async fn status(&self, account: &str, stream: &str, source: &StreamSource) -> Status {
        let service = self
            .running
            .lock()
            .as_ref()
            .map(|(service, _)| Arc::clone(service));
        let request = async {
            let service = service.ok_or(Error::NotAvailable)?;
            let destination = service.streams.find(account, stream)?;
            service.status(&destination, source, false).await
        };
        let status = timeout(STATUS_TIMEOUT, request)
            .await
            .unwrap_or(Err(Error::NotAvailable));
        status.unwrap_or_else(|error| error_status(&error.into()))
    }
}

pub(super) fn error_status(fault: &FeedError) -> Status {
    let problem = match fault {
        FeedError::Streams(Error::StreamNotFound) => Problem::StreamNotFound,
        FeedError::Streams(Error::ConsumerNotFound) => Problem::ConsumerNotFound,
        FeedError::AckPolicy => Problem::AckPolicy,
        _ => Problem::Other,
    };
    Status {
        problem: problem.into(),
        description: fault.to_string(),
        ..Status::default()
    }
}

/// Sends a request to the stream's leader. Returns `None` if that is this node.
async fn call_leader<C: Call>(
    streams: &Streams,
    stream: &StreamRef,
    request: &C,
) -> Result<Option<C::Response>, Error> {
    let cluster = streams.cluster();
    match cluster.await_leader_location(stream).await {
        LeaderLocation::Local => Ok(None),
        LeaderLocation::Unknown => Err(Error::NotAvailable),
        LeaderLocation::Remote(node) => {
            let response = cluster.call(node, request).await;
            response
                .map(Some)
                .inspect_err(|_| cluster.forget_leader(stream.account(), stream.name(), node))
        }
    }
}

/// Like [`Reads::source_position`](mainstem_streams::Reads::source_position), from any node.
pub(crate) async fn position(
    streams: &Streams,
    destination: &StreamRef,
    source: Option<StreamId>,
) -> Result<SourceSeq, Error> {
    let request = PositionRequest {
        destination: destination.id().0,
        source: source.map(|id| id.0),
    };
    match call_leader(streams, destination, &request).await? {
        Some(PositionResponse { seq, stored_ns }) => Ok(SourceSeq { seq, stored_ns }),
        None => streams.reads().source_position(destination, source).await,
    }
}

impl Service {
    pub(super) async fn handle_position_request(
        self: Arc<Self>,
        request: PositionRequest,
    ) -> Option<PositionResponse> {
        let stream = self.streams.by_id(StreamId(request.destination))?;
        let SourceSeq { seq, stored_ns } = self
            .streams
            .reads()
            .source_position(&stream, request.source.map(StreamId))
            .await
            .ok()?;
        Some(PositionResponse { seq, stored_ns })
    }

    pub(super) async fn status(
        self: &Arc<Self>,
        destination: &StreamRef,
        source: &StreamSource,
        restart: bool,
    ) -> Result<Status, Error> {
        let config = self.streams.config(destination.account(), destination.name());
        let config = config.ok_or(Error::StreamNotFound)?;
        let node = &self.sources.node;
        let is_remote =
            external::is_remote(node, &node.accounts.get_or_create(destination.account()), source);
        // The feed runs on the leader of this stream.
        let host = match self.find_origin(destination, &config, source) {
            _ if is_remote => destination.clone(),
            Ok(origin) => origin,
            Err(FeedError::Streams(error)) => return Err(error),
            Err(fault) => return Ok(error_status(&fault)),
        };
        let request = StatusRequest {
            destination: destination.id().0,
            source: source_id(source).0,
            restart,
        };
        match call_leader(&self.streams, &host, &request).await? {
            Some(status) => Ok(status),
            None => Arc::clone(self)
                .handle_status_request(request)
                .await
                .ok_or(Error::NotAvailable),
        }
    }

    pub(super) async fn handle_status_request(self: Arc<Self>, request: StatusRequest) -> Option<Status> {
        let key = (StreamId(request.destination), StreamId(request.source));
        let mut feeds = self.sources.feeds.subscribe();
        let response = async {
            let is_running = |feeds: &Feeds| {
                feeds
                    .get(&key)
                    .is_some_and(|feed| feed.check_current(&self.streams).is_ok())
            };
            let feed = Arc::clone(feeds.wait_for(is_running).await.ok()?.get(&key)?);
            if request.restart {
                feed.restart.notify_one();
            }
            self.describe(&feed).await
        };
        let either = async {
            tokio::select! {
                status = response => status,
                status = self.describe_remote(key) => status,
            }
        };
        timeout(STATUS_TIMEOUT, either).await.ok()?
    }

    async fn describe(&self, feed: &Feed) -> Option<Status> {
        let mut state = feed.state.subscribe();
        let state = state
            .wait_for(|state| {
                let is_final =
                    |fault: &FeedError| !matches!(fault, FeedError::Streams(error) if crate::is_transient(error));
                state.backlog.is_some() || state.fault.as_ref().is_some_and(|(fault, _)| is_final(fault))
            })
            .await
            .ok()?
            .clone();
        let fault = state.fault.as_ref().map(|(fault, _)| fault);
        let mut status = feed.cycles.status(fault);
        let Some((filters, next_seq)) = &state.backlog else {
            return Some(status);
        };
        let last_seq = self
            .streams
            .reads()
            .bounds(feed.origin.account(), feed.origin.name())
            .ok()?
            .last_seq;
        if feed.config.mirror.is_some() && *next_seq > feed.source.opt_start_seq.max(last_seq + 1) {
            status = error_status(&FeedError::Paused(
                "the origin was recreated, and has not reached the mirror's last sequence",
            ));
        }
        status.lag = self
            .streams
            .reads()
            .count_from(&feed.origin, filters, *next_seq)
            .await
            .ok()?;
        status.inactive_ns = Some(
            state
                .fault
                .map_or(0, |(_, since)| since.elapsed().as_nanos() as u64),
        );
        Some(status)
    }
}
