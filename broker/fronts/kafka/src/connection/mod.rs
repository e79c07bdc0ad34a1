//! One connection. Responses are sent in request order.
//!
//! Produce requests are pipelined. Any other request starts when all earlier ones have been answered.

pub(crate) mod colocation;
pub(crate) mod dedup;
mod dispatch;
mod librdkafka;
mod memory;
mod sasl;
mod socket;
mod throttle;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use front_common::connection_registry::Registration;
use futures_util::future::{BoxFuture, join};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use mainstem_auth::MAX_TOKEN_BYTES;
use mainstem_core::auth::Principal;
use mainstem_core::limits::Limit;
use mainstem_core::quota::{Pacer, Resource};
use mainstem_net::tls::TlsInfo;
use mainstem_net::{Accepted, disconnects, linger};
use mainstem_topics::count;
use mainstem_topics::records::ProducerSequences;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};
use wire_kafka::messages::ProduceRequest;
use wire_kafka::{Api, Reader, Request};

use self::colocation::Placement;
pub(crate) use self::dispatch::Context;
use self::dispatch::{Response, ResponseHeader};
use self::librdkafka::ExpectedOffsets;
use self::memory::ConnectionMemory;
use self::sasl::Login;
use self::socket::{FrameStart, Socket};
use crate::consume::activity::Activity;
use crate::consume::fetch_session::FetchSession;
use crate::error::CloseReason;
use crate::front::Front;
use crate::listener::Listener;
use crate::publish::produce;
use crate::share::session::ConnectionSessions;

/// Limits on the number and total size of Produce requests that await their commit.
const MAX_PENDING_PRODUCES: usize = 64;
const MAX_PENDING_PRODUCE_BYTES: usize = 64 << 20;
/// Replaces [`MAX_PENDING_PRODUCES`] for `acks=0`, whose producers do not limit their requests in flight.
const MAX_PENDING_ACKS_0_PRODUCES: usize = 16_384;
/// The protocol's name in events.
const PROTOCOL: &str = "kafka";
const MAX_UNAUTHENTICATED_BYTES: usize = 64 << 10;
const _: () = assert!(MAX_UNAUTHENTICATED_BYTES >= 2 * MAX_TOKEN_BYTES);

/// The connection state that is available to request handlers.
pub(crate) struct Client {
    pub(crate) front: Arc<Front>,
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
    pub(crate) listener: Listener,
    pub(crate) tls: Option<TlsInfo>,
    pub(crate) sequences: ProducerSequences,
    pub(crate) fetch_session: Mutex<Option<FetchSession>>,
    pub(crate) share_sessions: ConnectionSessions,
    /// Ends the wait of a ShareFetch, which cannot be restarted as a Fetch is.
    pub(crate) permissions_changed: Notify,
    pub(crate) activity: Mutex<Activity>,
    pub(crate) memory: ConnectionMemory,
    pub(crate) registration: Registration,
    /// Whether the client needs the workarounds in [`librdkafka`].
    pub(crate) is_librdkafka: bool,
    expected_offsets: Mutex<Option<ExpectedOffsets>>,
    failed_lookups: AtomicU32,
}

/// An encoded Produce response, and the bytes charged for its request.
type ProduceResult = Result<(Vec<Bytes>, usize), CloseReason>;

struct Connection {
    client: Client,
    login: Login,
    socket: Socket,
    pending_produces: FuturesOrdered<BoxFuture<'static, ProduceResult>>,
    max_pending_produces: usize,
    pending_produce_bytes: usize,
    is_identified: bool,
    pacer: Pacer,
    has_fetched: bool,
    has_produced: bool,
    placement: Placement,
}

/// Serves a connection until it closes.
pub(crate) async fn serve(front: Arc<Front>, listener: Listener, mut accepted: Accepted<()>) {
    let open = front.counts.open.fetch_add(1, Ordering::Relaxed);
    count(&front.counts.connections, 1);
    let max_connections = front.config.load().max_connections;
    let peer = accepted.peer;
    let client = Client {
        front: Arc::clone(&front),
        peer,
        local: accepted.local,
        listener,
        registration: front
            .connections
            .register(&front.node, peer, accepted.tls.is_some())
            .reported_as(PROTOCOL),
        tls: accepted.tls.take(),
        sequences: ProducerSequences::default(),
        fetch_session: Mutex::default(),
        share_sessions: ConnectionSessions::new(Arc::clone(&front.share_sessions)),
        permissions_changed: Notify::new(),
        activity: Mutex::default(),
        is_librdkafka: false,
        expected_offsets: Mutex::default(),
        failed_lookups: AtomicU32::new(0),
        memory: ConnectionMemory::new(&front.node),
    };
    match Socket::new(accepted, &front.node) {
        _ if max_connections > 0 && open >= max_connections => {
            Limit::KafkaConnections.report("refused a connection");
            log_close(peer, &CloseReason::ConnectionLimit);
        }
        Err(error) => log_close(peer, &error.into()),
        Ok(socket) => {
            let connection = Connection {
                login: Login::new(&client),
                client,
                socket,
                pending_produces: FuturesOrdered::new(),
                pending_produce_bytes: 0,
                is_identified: false,
                pacer: Pacer::default(),
                has_fetched: false,
                has_produced: false,
                placement: Placement::default(),
                max_pending_produces: MAX_PENDING_PRODUCES,
            };
            connection.run().await;
        }
    }
    front.counts.open.fetch_sub(1, Ordering::Relaxed);
}

fn log_close(peer: SocketAddr, reason: &CloseReason) {
    match reason.log_level() {
        Some(level) => disconnects::log_as(level, peer, format_args!("kafka: {reason}")),
        None => tracing::debug!("{peer} - kafka: {reason}"),
    }
}

impl Connection {
    /// Serves the connection until it ends, and closes it.
    async fn run(mut self) {
        let login_deadline =
            Instant::now() + Duration::from_millis(self.client.front.config.load().connect_timeout_ms);
        let reason = loop {
            let result = if let Some(runtime) = self.try_colocate() {
                // The task fails only if it panics or its runtime shuts down. Both drop the connection.
                let Ok((returned, result)) = runtime.spawn(self.run_colocated(login_deadline)).await else {
                    return;
                };
                self = returned;
                let registered = self.socket.register();
                result.and(registered.map_err(CloseReason::from))
            } else {
                self.step(login_deadline).await
            };
            if let Err(reason) = result {
                break reason;
            }
        };
        let socket = self.end(&reason);
        if !matches!(reason, CloseReason::Closed | CloseReason::Io(_))
            && let Some((stream, permit)) = socket.close()
        {
            linger(stream, permit).await;
        }
    }

    /// Reports why the connection ends, and releases all of it but the socket.
    fn end(self, reason: &CloseReason) -> Socket {
        // Requests other than Produce, and those before authentication, may have a lower bound that is fixed.
        if let CloseReason::TooLong { length, max_bytes } = reason
            && *max_bytes == self.client.front.config.load().max_request_bytes
        {
            Limit::KafkaRequest.report(format_args!("refused {length} bytes"));
        }
        if matches!(
            reason,
            CloseReason::Stopping
                | CloseReason::OutOfService
                | CloseReason::UserRevoked
                | CloseReason::NoStreams
                | CloseReason::NoCoordinator
                | CloseReason::NoMemory
        ) {
            self.client.share_sessions.interrupt();
        }
        self.client.registration.set_close_reason(&reason.in_event());
        log_close(self.client.peer, reason);
        self.socket
    }

    /// Waits for the next event, and handles it.
    async fn step(&mut self, login_deadline: Instant) -> Result<(), CloseReason> {
        self.client.memory.release();
        self.check_failed_lookups()?;
        let pause_end = self.pause_end();
        self.socket.charge(self.pending_produce_bytes);
        // A producer that kept sending would never return the overdraft.
        let must_repay = self.socket.is_overdrawn() && !self.pending_produces.is_empty();
        let config = &self.client.front.config;
        let idle = Duration::from_millis(config.load().idle_timeout_ms)
            .max(self.client.share_sessions.min_idle_timeout());
        let is_authenticated = self.login.principal().is_some();
        let max_bytes = if is_authenticated {
            config.load().max_request_bytes
        } else {
            MAX_UNAUTHENTICATED_BYTES
        };
        let has_capacity = pause_end.is_none()
            && !must_repay
            && self.pending_produces.len() < self.max_pending_produces
            && self.pending_produce_bytes < MAX_PENDING_PRODUCE_BYTES;
        let held = self.pending_produce_bytes;
        let next_frame = async {
            if self.placement.admits_next(&mut self.socket, held).await? {
                self.socket.read_frame(max_bytes, held).await.map(Some)
            } else {
                Ok(None)
            }
        };
        tokio::select! {
            biased;
            rechecked = self.login.wait_and_recheck(&self.client) => rechecked,
            () = self.client.registration.kicked() => Err(CloseReason::Kicked),
            Some(first) = self.pending_produces.next(), if !self.pending_produces.is_empty() => self.write_produce_responses(first).await,
            () = sleep_until(pause_end.unwrap_or(login_deadline)), if pause_end.is_some() || !is_authenticated => {
                pause_end.map(drop).ok_or(CloseReason::LoginTimeout)
            }
            frame = timeout(idle, next_frame), if has_capacity => {
                match frame.unwrap_or(Err(CloseReason::Idle))? {
                    Some(frame) => self.handle(&frame).await?,
                    None => self.placement.leave(),
                }
                Ok(())
            }
            () = self.client.offsets_due() => self.check_expected_offsets(),
        }
    }

    /// Writes `first` together with all other completed Produce responses, so that one fsync results in one write.
    async fn write_produce_responses(&mut self, first: ProduceResult) -> Result<(), CloseReason> {
        let (mut responses, mut bytes) = first?;
        while let Some(Some(next)) = self.pending_produces.next().now_or_never() {
            let (response, more) = match next {
                Ok(next) => next,
                Err(reason) => return self.write(responses).await.and(Err(reason)),
            };
            responses.extend(response);
            bytes += more;
        }
        self.pending_produce_bytes -= bytes;
        self.write(responses).await
    }

    async fn handle(&mut self, frame: &[u8]) -> Result<(), CloseReason> {
        count(&self.client.front.counts.requests, 1);
        if self.login.expects_token() {
            let response = self.login.handle_raw_token(&self.client, frame).await?;
            self.is_identified = false;
            return self.write(response).await;
        }
        let request = Request::read(frame)?;
        self.placement.count_request(FrameStart {
            length: frame.len(),
            key: request.key,
        });
        self.client
            .registration
            .count_traffic(|traffic| traffic.in_bytes += frame.len() as u64);
        if !self.is_identified {
            let precedes_login = [
                Api::API_VERSIONS.key,
                Api::SASL_HANDSHAKE.key,
                Api::SASL_AUTHENTICATE.key,
            ];
            if self.login.principal().is_none() && !precedes_login.contains(&request.key) {
                Box::pin(self.login.offer_certificate(&self.client)).await?;
            }
            self.identify(&request);
        }
        if request.key != Api::PRODUCE.key {
            self.pacer().charge_input(frame.len() as u64, false);
        }
        while request.key != Api::PRODUCE.key
            && let Some(first) = self.pending_produces.next().await
        {
            self.write_produce_responses(first).await?;
        }
        if request.key == Api::API_VERSIONS.key {
            self.client.is_librdkafka = librdkafka::is_sender_of(&request);
            return self.write(dispatch::api_versions(&request)).await;
        }
        let (reply, body) = ResponseHeader::for_request(&request)?;
        match *reply.api {
            Api::PRODUCE => self.produce(&request, reply, body, frame.len()).await,
            Api::SASL_HANDSHAKE | Api::SASL_AUTHENTICATE => {
                let response = self.login.respond(&self.client, reply, body).await?;
                self.identify(&request);
                self.write(response).await?;
                if self.login.has_failed() {
                    Err(CloseReason::Refused)
                } else {
                    Ok(())
                }
            }
            _ => {
                if matches!(*reply.api, Api::FETCH | Api::SHARE_FETCH)
                    && !std::mem::replace(&mut self.has_fetched, true)
                {
                    Box::pin(self.await_earlier_debt(&[Resource::FetchedBytes], true)).await?;
                }
                let response = self.respond(&request, reply, body).await?;
                self.pacer().wait_for(&response.next_turn);
                match response.remainder.zip(self.client.front.topics()) {
                    Some((remainder, topics)) => {
                        let read_ahead = remainder.read_ahead(topics.streams());
                        Box::pin(join(self.write(response.pieces), read_ahead)).await.0
                    }
                    None => self.write(response.pieces).await,
                }
            }
        }
    }

    /// Runs a request, unless a reload ends the connection meanwhile. A waiting fetch restarts under the new permissions.
    async fn respond(
        &mut self,
        request: &Request<'_>,
        reply: ResponseHeader,
        body: Reader<'_>,
    ) -> Result<Response, CloseReason> {
        let received = Instant::now();
        let topics = self.client.front.topics().ok_or(CloseReason::NoStreams)?;
        loop {
            let principal = self.principal(reply)?;
            let context = Context::new(&self.client, &topics, &principal, request);
            let mut response = pin!(context.respond(reply, body, received, self.login.renew_by()));
            loop {
                tokio::select! {
                    biased;
                    rechecked = self.login.wait_and_recheck(&self.client) => rechecked?,
                    () = self.client.registration.kicked() => return Err(CloseReason::Kicked),
                    response = &mut response => return response,
                    reason = self.client.memory.expired() => return Err(reason),
                    reason = self.socket.expired() => return Err(reason),
                }
                match *reply.api {
                    Api::FETCH => break,
                    Api::SHARE_FETCH => self.client.permissions_changed.notify_one(),
                    _ => {}
                }
            }
        }
    }

    async fn produce(
        &mut self,
        request: &Request<'_>,
        reply: ResponseHeader,
        mut body: Reader<'_>,
        frame_bytes: usize,
    ) -> Result<(), CloseReason> {
        let mut principal = self.principal(reply)?;
        let topics = self.client.front.topics().ok_or(CloseReason::NoStreams)?;
        let length = body.rest().len();
        let produce = ProduceRequest::read(&mut body)?;
        let bytes = length + self.client.memory.admit_request(reply.api, &body)?;
        let wants_response = produce.acks != 0;
        if !std::mem::replace(&mut self.has_produced, true) {
            Box::pin(self.await_earlier_debt(&[Resource::Messages, Resource::Bytes], wants_response)).await?;
            principal = self.principal(reply)?;
        }
        let started = Instant::now();
        let pending = produce::send(
            &Context::new(&self.client, &topics, &principal, request),
            &produce,
        )
        .await;
        self.placement.count_submit_time(started.elapsed());
        let pacer = self.pacer();
        let delay = pacer
            .charge(Resource::Messages, pending.records)
            .max(pacer.charge(Resource::Bytes, frame_bytes as u64));
        self.max_pending_produces = if wants_response {
            MAX_PENDING_PRODUCES
        } else {
            MAX_PENDING_ACKS_0_PRODUCES
        };
        let sequences = self.client.sequences.clone();
        self.pending_produce_bytes += bytes;
        self.socket.charge(self.pending_produce_bytes);
        self.pending_produces.push_back(Box::pin(async move {
            let response = pending.response(&sequences, throttle::throttle_ms(delay)).await;
            if wants_response {
                return Ok((reply.encode_response(&response), bytes));
            }
            // An `acks=0` producer gets no response, so closing the connection is the only way to make it refresh its metadata.
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            match partitions.find(|partition| !partition.error.is_none()) {
                Some(failed) => Err(CloseReason::ProduceFailed(failed.error.0)),
                None => Ok((Vec::new(), bytes)),
            }
        }));
        Ok(())
    }

    /// Records the authenticated user and client ID in the connection registry.
    fn identify(&mut self, request: &Request<'_>) {
        if let Some(principal) = self.login.principal() {
            self.client
                .registration
                .identify(principal, request.client_id.unwrap_or_default());
            self.is_identified = true;
        }
    }

    /// Returns the client's principal, after applying any pending reload.
    fn principal(&mut self, reply: ResponseHeader) -> Result<Principal, CloseReason> {
        self.login.refresh(&self.client)?;
        self.login
            .principal()
            .cloned()
            .ok_or(CloseReason::Unauthenticated(reply.api.name))
    }

    async fn write(&mut self, response: Vec<Bytes>) -> Result<(), CloseReason> {
        let deadline = Duration::from_millis(self.client.front.config.load().write_deadline_ms);
        let bytes: usize = response.iter().map(Bytes::len).sum();
        self.client
            .registration
            .count_traffic(|traffic| traffic.out_bytes += bytes as u64);
        let mut written = pin!(self.socket.write(response, deadline));
        loop {
            tokio::select! {
                biased;
                written = &mut written => return written,
                rechecked = self.login.wait_and_recheck(&self.client) => rechecked?,
                () = self.client.registration.kicked() => return Err(CloseReason::Kicked),
            }
        }
    }
}
