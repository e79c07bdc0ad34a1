//! Read logic shared by all protocols: batches, long polls, event streams and resumption.

pub(crate) mod response;
pub(crate) mod settle;
pub(crate) mod source;
pub(crate) mod subscription;
mod tracker;

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use front_http_common::EVENT_STREAM;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

use self::response::BatchReceiver;
use self::source::Source;
use self::subscription::{Command, Options, Reader, SubscriptionHandle};
use crate::call::{Call, parse_duration_param};
use crate::error::{Error, Result};
use crate::session::token::Token;

pub(crate) const DEFAULT_LEASE: Duration = Duration::from_secs(30);
/// Upper limit of `lease`, `wait`, and the time that a subscription is kept without a reader.
pub(crate) const MAX_DURATION: Duration = Duration::from_secs(600);
/// How long a read waits for stored messages if its source does not report whether any are waiting; see [`Options::latency`].
pub(crate) const UNKNOWN_BACKLOG_WAIT: Duration = Duration::from_millis(500);
const DEFAULT_WAIT: Duration = Duration::from_secs(5);
const DEFAULT_EVENT_STREAM_KEEP: Duration = Duration::from_secs(30);
const MAX_BATCH: u16 = 1000;
const MAX_FILTERS: usize = 100;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadParams {
    /// Messages in a batch (10 by default), or unsettled messages of an event stream (100).
    #[param(minimum = 1, maximum = 1000)]
    max: Option<u16>,
    /// How long a batch waits for its first message; 5s by default.
    #[param(example = "1s")]
    wait: Option<String>,
    /// How stored messages are settled: `manual` or `client-individual` by their handles, `client` also by a later handle, `auto` by being sent.
    #[param(inline)]
    ack: Option<AckMode>,
    /// After this long, an unsettled message is delivered again; 30s by default.
    #[param(example = "30s")]
    lease: Option<String>,
    /// How long the subscription waits for the next read. By default 30s for an event stream outside a group, and otherwise 0.
    #[param(example = "30s")]
    keep: Option<String>,
    /// Continue after this cursor or event ID. The `Last-Event-ID` header takes precedence.
    after: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum AckMode {
    Auto,
    Manual,
    Client,
    ClientIndividual,
}

#[derive(Clone, Copy)]
pub(crate) struct ReadMode {
    pub(crate) is_event_stream: bool,
    pub(crate) max: u16,
    pub(crate) wait: Duration,
    ack: AckMode,
    lease: Duration,
}

pub(crate) struct Read<'a> {
    call: &'a Call,
    pub(crate) mode: ReadMode,
    pub(crate) keep: Option<Duration>,
    after: Option<String>,
}

impl<'a> Read<'a> {
    pub(crate) fn new(call: &'a Call, default_ack: AckMode) -> Result<Self> {
        let params: ReadParams = call.query()?;
        let format = front_http_common::negotiate(&call.head.headers, &["application/json", EVENT_STREAM]);
        let is_stream = format.ok_or_else(|| {
            Error::new(
                StatusCode::NOT_ACCEPTABLE,
                "a read returns application/json or text/event-stream",
            )
        })? == EVENT_STREAM;
        let mode = ReadMode {
            is_event_stream: is_stream,
            max: params.max.unwrap_or(if is_stream { 100 } else { 10 }),
            wait: parse_duration_param("wait", params.wait.as_deref(), MAX_DURATION)?.unwrap_or(DEFAULT_WAIT),
            ack: params.ack.unwrap_or(default_ack),
            lease: parse_duration_param("lease", params.lease.as_deref(), MAX_DURATION)?
                .unwrap_or(DEFAULT_LEASE),
        };
        if !(1..=MAX_BATCH).contains(&mode.max) {
            return Err(Error::invalid(format!("max must be between 1 and {MAX_BATCH}")));
        }
        if mode.lease.is_zero() {
            return Err(Error::invalid("lease must not be 0"));
        }
        let after = call
            .header("last-event-id")?
            .map(str::to_owned)
            .or(params.after)
            .filter(|after| !after.is_empty());
        Ok(Self {
            call,
            mode,
            keep: parse_duration_param("keep", params.keep.as_deref(), MAX_DURATION)?,
            after,
        })
    }

    /// Returns the position after the cursor, from which a replay resumes.
    pub(crate) fn next_position(&self) -> Result<Option<u64>> {
        let next = |after: &String| {
            after
                .parse::<u64>()
                .ok()
                .filter(|seen| *seen < i64::MAX as u64)
                .map(|seen| seen + 1)
                .ok_or_else(|| Error::invalid(format!("invalid cursor {after:?}")))
        };
        self.after.as_ref().map(next).transpose()
    }

    fn token(&self) -> Result<Option<Token>> {
        self.after
            .as_deref()
            .map(|after| Token::parse("cursor", after))
            .transpose()
    }

    /// Continues the subscription that the cursor names, unless it has ended or its node is unreachable.
    pub(crate) async fn resume(&self) -> Result<Option<Response>> {
        let (Some(token), call) = (self.token()?, self.call) else {
            return Ok(None);
        };
        if call.is_peer(token.node) {
            // A node that is draining answers 503.
            return Ok(call
                .forward(token.node)
                .await
                .ok()
                .filter(|response| response.status() != StatusCode::SERVICE_UNAVAILABLE));
        }
        match call.gateway.subscriptions.get(call.principal(), token.id) {
            Some(handle) if *handle.path != *call.head.uri.path() => {
                Err(Error::invalid(format!("the cursor belongs to {}", handle.path)))
            }
            Some(handle) => self.attach(&handle, Some(token.number), false).await,
            None => Ok(None),
        }
    }

    /// Reads from a new subscription.
    pub(crate) async fn start(&self, source: Source, mut options: Options) -> Result {
        if !options.is_replay {
            options.keep = self
                .keep
                .or((self.mode.is_event_stream && !options.is_shared).then_some(DEFAULT_EVENT_STREAM_KEEP))
                .unwrap_or_default();
        }
        let is_complete = options.is_replay || options.is_durable && self.mode.ack != AckMode::Auto;
        let handle = subscription::start(self.call, source, options)?;
        self.attach(&handle, None, self.after.is_some() && !is_complete)
            .await?
            .ok_or_else(subscription_ended)
    }

    /// Reads from an existing named subscription (an MQTT session).
    pub(crate) async fn join(&self, handle: &SubscriptionHandle) -> Result {
        let after = self
            .token()?
            .filter(|token| token.id == handle.token.id)
            .map(|token| token.number);
        self.attach(handle, after, self.after.is_some() && after.is_none())
            .await?
            .ok_or_else(subscription_ended)
    }

    async fn attach(
        &self,
        handle: &SubscriptionHandle,
        after: Option<u64>,
        has_gap: bool,
    ) -> Result<Option<Response>> {
        let (sender, batches) = mpsc::channel(1);
        let reader = Reader {
            mode: self.mode,
            after,
            has_gap,
            deadline: Instant::now(),
            batches: sender,
        };
        let Some(cursor) = handle
            .request(|reply| Command::Attach(reader, reply))
            .await
            .transpose()?
        else {
            return Ok(None);
        };
        let feed = BatchReceiver {
            caller: self.call.caller.clone(),
            batches,
        };
        Ok(Some(if self.mode.is_event_stream {
            feed.into_events(cursor)
        } else {
            feed.into_batch().await?
        }))
    }
}

pub(crate) fn subscription_ended() -> Error {
    Error::unavailable("the subscription has just ended: try again")
}

/// Returns the subject or topic filter in the path, followed by those in the `also` query parameter.
pub(crate) fn filters(call: &Call, first: String) -> Result<Vec<String>> {
    let filters: Vec<_> = [first].into_iter().chain(call.query_values("also")).collect();
    if filters.len() > MAX_FILTERS {
        Err(Error::invalid(format!(
            "a read has at most {MAX_FILTERS} filters"
        )))
    } else {
        Ok(filters)
    }
}

/// Ends the subscription of a cursor, event ID or handle.
pub(crate) async fn close(call: &Call, cursor: &str) -> Result {
    let token = Token::parse("cursor", cursor)?;
    if call.is_peer(token.node) {
        return call.forward(token.node).await;
    }
    let handle = call
        .gateway
        .subscriptions
        .get_to_finish(call.principal(), token.id)
        .ok_or_else(|| Error::not_found("the subscription is unknown or has ended"))?;
    handle.request(Command::Close).await;
    Ok(StatusCode::NO_CONTENT.into_response())
}
