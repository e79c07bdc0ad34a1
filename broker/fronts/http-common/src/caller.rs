//! The authenticated client of a request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, request};
use bytes::Bytes;
use http_body::Body as _;
use mainstem_core::OutputBudget;
use mainstem_core::auth::Principal;
use mainstem_core::budget::Charge;
use mainstem_core::quota::Pacer;

use crate::app::Rejection;
use crate::body::{next_chunk_until, reserve_output};
use crate::config::HttpConfig;
use crate::front::{Front, Lifecycle};
use crate::login::sleep_until_expiry;

/// The longest that a request waits for its turn under a quota, while its body holds memory.
const MAX_QUOTA_WAIT: Duration = Duration::from_secs(2);
/// A paused request checks this often whether its quota has changed.
const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct Caller {
    pub principal: Principal,
    /// [`Access::generation`](mainstem_auth::Access::generation) before the principal was obtained.
    pub(crate) generation: u64,
    pub(crate) front: Arc<Front>,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) is_tls: bool,
    pub(crate) is_forwarded: bool,
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut request::Parts, _: &S) -> Result<Self, StatusCode> {
        parts.extensions.get().cloned().ok_or(StatusCode::UNAUTHORIZED)
    }
}

impl Caller {
    /// Renews the principal if there was a reload. A long response calls this before each delivery.
    ///
    /// # Errors
    /// The user was deleted, or its credentials have changed or expired.
    pub fn refresh(&mut self) -> Result<(), Rejection> {
        let generation = self.front.access.generation();
        if generation != self.generation
            || self
                .principal
                .expires()
                .is_some_and(|expires| expires <= Instant::now())
        {
            self.principal = self.front.access.renew(&self.principal)?;
            self.generation = generation;
        }
        Ok(())
    }

    /// Waits for a reload or a change to the user, and renews the principal. Cancel safe.
    ///
    /// # Errors
    /// [`refresh`](Self::refresh) fails, or the node is draining. The response must then end.
    pub async fn wait_for_reload(&mut self) -> Result<(), Rejection> {
        tokio::select! {
            reloaded = self.lifecycle.reloaded() => reloaded?,
            () = self.front.access.changed_for(&self.principal, self.generation) => {}
            () = sleep_until_expiry(self.principal.expires()) => {}
        }
        self.refresh()
    }

    /// Charges messages to the quotas of the user and its account, and waits for their turn to be published.
    ///
    /// # Errors
    /// Status 429 if the turn does not come in time, or as [`refresh`](Self::refresh). The messages are then not charged, and must
    /// not be published.
    pub async fn admit_messages(&self, count: usize, bytes: usize) -> Result<(), Rejection> {
        let throttle = self.principal.throttle();
        if throttle.is_unlimited() {
            return Ok(());
        }
        let debt = throttle.debt();
        if debt > MAX_QUOTA_WAIT {
            return Err(self.refuse_for_quota(debt));
        }
        let deadline = Instant::now() + MAX_QUOTA_WAIT;
        Box::pin(self.clone().pace_messages(count, bytes, Some(deadline))).await
    }

    /// Like [`admit_messages`](Self::admit_messages), with any deadline. The later parts of a streamed body have none.
    ///
    /// # Errors
    /// As [`admit_messages`](Self::admit_messages).
    pub async fn pace_messages(
        &mut self,
        count: usize,
        bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<(), Rejection> {
        let mut pacer = Pacer::new(self.principal.throttle().clone());
        while !pacer.reserve(count as u64, bytes as u64)
            && let Some(until) = pacer.paused_until()
        {
            let now = Instant::now();
            if deadline.is_some_and(|deadline| until > deadline) {
                return Err(self.refuse_for_quota(until - now));
            }
            tokio::time::sleep_until(until.min(now + THROTTLE_POLL_INTERVAL).into()).await;
            self.refresh()?;
            pacer.follow(self.principal.throttle());
        }
        pacer.admit_request();
        Ok(())
    }

    fn refuse_for_quota(&self, debt: Duration) -> Rejection {
        self.principal.throttle().count_refusal();
        let message = format!("quota exceeded: retry in {} ms", debt.as_millis() + 1);
        Rejection::new(StatusCode::TOO_MANY_REQUESTS, message)
    }

    pub fn config(&self) -> Arc<HttpConfig> {
        self.front.config.load_full()
    }

    /// Creates an empty charge against the node's request memory budget.
    pub fn charge(&self) -> Charge {
        self.front.node.budget.charge()
    }

    pub fn output_budget(&self) -> &Arc<OutputBudget> {
        self.front.node.output_budget()
    }

    /// Counts a part of a response against the output budget until it has been sent.
    pub fn reserve_output(&self, bytes: Bytes) -> Bytes {
        reserve_output(bytes, self.output_budget())
    }

    /// Reads the next chunk of a [streamed](crate::App::streams_body) body. `charge` covers the bytes that the handler has
    /// buffered.
    ///
    /// # Errors
    /// The body is malformed or idle, memory is exhausted, or [`changed`](Self::changed) fails. A drain lets a body of known
    /// length finish.
    pub async fn next_chunk(
        &mut self,
        body: &mut Body,
        charge: &mut Charge,
    ) -> Result<Option<Bytes>, Rejection> {
        let idle = Duration::from_millis(self.config().idle_timeout_ms);
        let is_open_ended = body.size_hint().exact().is_none();
        loop {
            tokio::select! {
                biased;
                changed = self.wait_for_reload(), if is_open_ended => changed?,
                chunk = next_chunk_until(body, charge, (Instant::now() + idle).into()) => {
                    self.refresh()?;
                    return chunk.ok_or_else(|| Rejection::new(StatusCode::REQUEST_TIMEOUT, "the request body is idle"))?;
                }
            }
        }
    }

    /// Whether another node received the request from the client and forwarded it here.
    pub fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// The scheme and authority that the client used, which may be a load balancer's.
    pub fn base_url(&self, headers: &HeaderMap) -> String {
        let first = |name: &str| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
        let is_tls = first("x-forwarded-proto").map_or(self.is_tls, |scheme| scheme == "https");
        let host = first("x-forwarded-host").or_else(|| first(HOST.as_str()));
        let host = host.filter(|host| host.len() <= 260 && host.parse::<Authority>().is_ok());
        format!(
            "{}://{}",
            if is_tls { "https" } else { "http" },
            host.unwrap_or("localhost")
        )
    }
}
