//! Accepts and reads the streams that peers open.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use mainstem_rpc::cluster::{Frames, Greeting, Hello};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

use crate::dial::HANDSHAKE_TIMEOUT;
use crate::error::StreamError;
use crate::identity::OtherCluster;
use crate::liveness::Origin;
use crate::login::{Presented, Proofs};
use crate::responses::Responses;
use crate::transport::Shared;
use crate::{Handler, NodeId, Service};

/// The gRPC service behind the cluster port.
pub struct Inbound {
    shared: Arc<Shared>,
    /// `None` after shutdown.
    readers: Mutex<Option<Readers>>,
}

/// The task that reads each incoming stream.
type Readers = BTreeMap<(NodeId, Service), JoinHandle<()>>;

impl Inbound {
    pub fn new(shared: Arc<Shared>) -> Arc<Inbound> {
        Arc::new(Inbound {
            shared,
            readers: Mutex::new(Some(Readers::new())),
        })
    }

    /// Closes all streams, including those still in their handshake.
    pub fn close(&self) {
        let readers = self.readers.lock().take();
        readers.iter().flatten().for_each(|(_, task)| task.abort());
    }

    /// Spawns the reader of a stream, or drops the stream after shutdown. An earlier stream of the same peer and service is
    /// stopped first, so that its frames cannot be handled after newer ones.
    fn spawn_reader(&self, reader: StreamReader, frames: Streaming<Frames>) {
        let mut readers = self.readers.lock();
        let Some(readers) = readers.as_mut() else { return };
        readers.retain(|_, task| !task.is_finished());
        let key = (reader.from, reader.service);
        let previous = readers.remove(&key);
        let task = tokio::spawn(async move {
            if let Some(previous) = previous {
                previous.abort();
                // The previous reader was aborted or had already finished.
                let _ = previous.await;
            }
            reader.run(frames).await;
        });
        readers.insert(key, task);
    }

    /// Checks the request's credentials, if the cluster requires any. Returns the proofs of a peer that has the secret.
    pub fn authenticate(&self, metadata: &MetadataMap, origin: &Origin) -> Result<Option<Proofs>, Status> {
        let reject = |status: Status| {
            let from = origin
                .address
                .map_or_else(String::new, |from| format!(" at {}", from.ip().to_canonical()));
            self.shared.warn_throttled(&format!(
                "node{from} rejected: authentication failed (wrong or missing credentials)"
            ));
            Err(status)
        };
        let options = &self.shared.options;
        if options
            .required_login
            .as_ref()
            .is_some_and(|login| !login.matches(metadata))
        {
            return reject(Status::unauthenticated("invalid username or password"));
        }
        let Some(secret) = &options.secret else {
            return Ok(None);
        };
        match secret.examine(metadata, origin.nonce) {
            Presented::Proven(proofs) => Ok(Some(*proofs)),
            Presented::Challenge(challenge) => Err(challenge),
            Presented::Nothing if !self.shared.requires_secret() => Ok(None),
            Presented::Nothing | Presented::Wrong => {
                reject(Status::permission_denied("`cluster.secret` is missing or wrong"))
            }
        }
    }

    async fn admit(
        &self,
        greeting: &Greeting,
        from: Option<SocketAddr>,
    ) -> Result<(Service, Arc<dyn Handler>), StreamError> {
        self.shared.check_greeting(greeting)?;
        self.shared.record_discovered(greeting, from);
        let own_id = self.shared.options.node_id;
        if greeting.to != 0 && greeting.to != own_id {
            return Err(StreamError::WrongNode { found: own_id });
        }
        let unknown = || StreamError::Service(greeting.service);
        let service = Service::from_number(greeting.service).ok_or_else(unknown)?;
        self.shared.check_service(greeting.node_id, service)?;
        let handler = self.shared.await_handler(service).await.ok_or_else(unknown)?;
        Ok((service, handler))
    }

    /// Performs the handshake on an incoming stream, and returns the stream of responses.
    pub async fn accept(
        &self,
        mut frames: Streaming<Frames>,
        origin: Origin,
        has_secret: bool,
    ) -> Result<BoxStream<'static, Result<Frames, Status>>, Status> {
        let first = timeout(HANDSHAKE_TIMEOUT, frames.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no handshake received"))??;
        let greeting = first
            .and_then(|first| first.greeting)
            .ok_or_else(|| Status::invalid_argument("no handshake received"))?;
        let from = greeting.node_id;
        let (service, handler) = self.admit(&greeting, origin.address).await.map_err(|error| {
            let refused = format!("rejected by node {}: {error}", self.shared.options.node_id);
            let line = format!("node {:?} ({from}) rejected: {error}", greeting.name);
            match error {
                // Expected on a client-only node, which has no Raft services.
                StreamError::Service(_) => {
                    tracing::debug!("{line}");
                    return Status::unimplemented(refused);
                }
                // Expected after a node's ID changes: nodes, including this one, dial the old ID until they learn of the new
                // one.
                StreamError::WrongNode { .. } | StreamError::SameNodeId(_) => tracing::debug!("{line}"),
                StreamError::OtherCluster(other) => return self.refuse(&other),
                _ => self.shared.warn_throttled(&line),
            }
            Status::failed_precondition(refused)
        })?;
        let max_bytes = self.shared.options.max_waiting_bytes;
        let responses = Responses::new(from, max_bytes, self.shared.greeting(service, from));
        let shared = self.shared.clone();
        let notified = responses.clone();
        origin.progress.subscribe(move || {
            if !shared.is_blocked(from) {
                notified.report_progress();
            }
        });
        let outgoing = responses.clone();
        let reader = StreamReader {
            shared: self.shared.clone(),
            from,
            greeting,
            has_secret,
            service,
            handler,
            responses,
        };
        self.spawn_reader(reader, frames);
        let outgoing = stream::poll_fn(move |cx| outgoing.poll_frames(cx).map(|some| some.map(Ok)));
        Ok(outgoing.boxed())
    }

    /// Returns this node's identity, unless the caller belongs to another cluster of the same name. The caller itself compares
    /// the names.
    pub fn hello(&self, caller: Option<&Greeting>) -> Result<Hello, Status> {
        if let Some(caller) = caller
            && caller.cluster == self.shared.options.cluster
        {
            self.shared
                .check_identity(caller.into())
                .map_err(|other| self.refuse(&other))?;
        }
        Ok(self.shared.hello())
    }

    fn refuse(&self, other: &OtherCluster) -> Status {
        // The other node may exit after this one attempt.
        let line = format!("node rejected: {other}");
        if self
            .shared
            .log_throttle
            .lock()
            .should_log_at_once(&line, Instant::now())
        {
            tracing::warn!("{line}");
        }
        Status::aborted(other.to_string())
    }
}

/// Reads one stream of a peer.
struct StreamReader {
    shared: Arc<Shared>,
    from: NodeId,
    greeting: Greeting,
    has_secret: bool,
    service: Service,
    handler: Arc<dyn Handler>,
    responses: Arc<Responses>,
}

impl StreamReader {
    async fn run(self, frames: Streaming<Frames>) {
        tokio::select! {
            biased;
            () = self.shared.until_disallowed(&self.greeting, self.has_secret) => {}
            () = self.read(frames) => {}
        }
    }

    async fn read(&self, mut frames: Streaming<Frames>) {
        while let Ok(Some(received)) = frames.message().await {
            for frame in received.frames {
                if self.shared.is_blocked(self.from) {
                    continue;
                }
                let body = frame.body.into_bytes();
                if frame.call == 0 {
                    self.handler.message(self.from, body);
                } else {
                    let responder = self.responses.register(frame.call, body.len()).await;
                    self.handler.request(self.from, body, responder);
                }
            }
        }
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        self.responses.close();
    }
}
