//! Publishes the outboxes of the streams that this node leads, and enforces their owners' permissions on republishing and transforms.

mod pump;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use foldhash::HashMap;
use mainstem_auth::Access;
use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::subject::is_valid_literal;
use mainstem_record::headers;
use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::config::{StreamConfig, is_republish_target};
use mainstem_streams::{OutboxMessage, StoredMessage, StreamRef, Streams};
use mainstem_text::time;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::pump::Pump;
use crate::supervisor::Supervisor;
use crate::{ForwardedMessage, Router, permissions};

type Configs = HashMap<StreamId, (StreamRef, Arc<StreamConfig>)>;

/// Republishes stored messages. Each start of the stream service creates a new one.
pub struct Republisher {
    router: Arc<Router>,
    access: Arc<Access>,
    /// The streams with `republish` or `subject_transform`.
    configs: Mutex<Configs>,
    changed: Notify,
    /// Whether [`reauthorize`](Self::reauthorize) has been called. Before that, the managed users may not be loaded.
    knows_users: AtomicBool,
}

impl Republisher {
    pub fn new(router: &Arc<Router>, access: &Arc<Access>) -> Arc<Self> {
        Arc::new(Self {
            router: Arc::clone(router),
            access: Arc::clone(access),
            configs: Mutex::default(),
            changed: Notify::new(),
            knows_users: AtomicBool::new(false),
        })
    }

    /// Starts or stops tracking a stream after it was created, changed or deleted (`config` is `None`), and authorizes its
    /// subject transform.
    pub fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        let mut configs = self.configs();
        if let Some(config) =
            config.filter(|config| config.republish.is_some() || config.subject_transform.is_some())
        {
            if self.knows_users.load(Ordering::Relaxed) {
                self.authorize_transform(stream, config, false);
            } else {
                stream.suspend_transform(true);
            }
            configs.insert(stream.id(), (stream.clone(), Arc::clone(config)));
        } else if configs.remove(&stream.id()).is_none() {
            return;
        }
        self.changed.notify_one();
    }

    /// Drops the stream references, breaking the reference cycle through their event handler.
    pub fn close(&self) {
        self.configs().clear();
        self.changed.notify_one();
    }

    /// The subject on which a stream republishes a stored message, or the reason for refusing to. `None` if `republish` does not
    /// select the message.
    pub fn destination(&self, stream: &StreamRef, subject: &[u8]) -> Option<Result<Vec<u8>, &'static str>> {
        let config = Arc::clone(&self.configs().get(&stream.id())?.1);
        let destination = config.active_republish()?.transform.apply(subject)?;
        let reason = refusal_reason(
            &config,
            self.owner(stream, &config).as_ref(),
            subject,
            &destination,
        );
        Some(reason.map_or(Ok(destination), Err))
    }

    /// Runs one pump per republishing stream that this node leads, until the future is dropped.
    pub async fn run(self: Arc<Self>, streams: Arc<Streams>) {
        let mut leader_changes = streams.cluster().leadership_changes();
        let mut reloads = self.access.reloads();
        let mut pumps = Supervisor::<StreamId>::default();
        loop {
            self.reauthorize();
            let mut led = self.republishing_streams();
            led.retain(|_, stream| streams.cluster().leadership_of(stream).is_some());
            pumps.retain(|id, ()| led.contains_key(id));
            for (id, stream) in led {
                if !pumps.contains(id) {
                    pumps.start(id, (), Pump::new(&self, &streams, stream).run());
                }
            }
            tokio::select! {
                () = self.changed.notified() => {}
                Ok(()) = leader_changes.changed() => {}
                Ok(()) = reloads.changed() => {}
            }
        }
    }

    /// Suspends and resumes subject transforms after the users have changed.
    pub fn reauthorize(&self) {
        let configs = self.configs();
        let is_first = !self.knows_users.swap(true, Ordering::Relaxed);
        for (stream, config) in configs.values() {
            self.authorize_transform(stream, config, is_first);
        }
    }

    fn republishing_streams(&self) -> HashMap<StreamId, StreamRef> {
        let mut republishing = HashMap::default();
        for (stream, config) in self.configs().values() {
            if config.republish.is_some() {
                republishing.insert(stream.id(), stream.clone());
            }
        }
        republishing
    }

    fn authorize_transform(&self, stream: &StreamRef, config: &StreamConfig, is_first: bool) {
        let is_denied = config.owner().is_some()
            && config.subject_transform.as_ref().is_some_and(|transform| {
                self.owner(stream, config)
                    .is_none_or(|owner| !permissions::may_transform(&owner, config, transform))
            });
        let was_denied = stream.suspend_transform(is_denied) && !is_first;
        if is_denied && !was_denied {
            tracing::warn!(
                ?stream,
                owner = config.owner().map(mainstem_auth::owner_name).as_deref(),
                "subject transform is suspended, and the stream refuses messages: its owner lacks permission"
            );
        }
    }

    /// Returns the principal of the stream's owner; `None` if the stream has no owner, or if that user's routes are suspended.
    fn owner(&self, stream: &StreamRef, config: &StreamConfig) -> Option<Principal> {
        self.access
            .route_principal(config.owner()?, self.router.routes(stream.account()).account())
    }

    fn configs(&self) -> MutexGuard<'_, Configs> {
        self.configs.lock()
    }
}

fn refusal_reason(
    config: &StreamConfig,
    owner: Option<&Principal>,
    subject: &[u8],
    destination: &[u8],
) -> Option<&'static str> {
    if config.owner().is_some() && owner.is_none() {
        return Some("the stream's owner has lost its access");
    }
    if !is_valid_literal(destination) || !is_republish_target(destination) {
        return Some("its destination is reserved");
    }
    if owner
        .is_some_and(|owner| !owner.may_publish(destination) || owner.denies_any(subject, WildcardScope::All))
    {
        return Some("the stream's owner lacks permission");
    }
    None
}

/// Adds nats-server's republish headers.
fn with_republish_headers(stream: &str, outgoing: OutboxMessage) -> ForwardedMessage {
    let StoredMessage {
        seq,
        timestamp_ns,
        subject,
        headers: block,
        mut payload,
        last_seq,
        ..
    } = outgoing.message;
    let mut block = headers::Builder::from(&block)
        .line("Nats-Stream", stream)
        .line("Nats-Subject", subject)
        .number("Nats-Sequence", seq)
        .line("Nats-Time-Stamp", time::format_nanos(timestamp_ns))
        .number("Nats-Last-Sequence", last_seq);
    if outgoing.headers_only {
        block = block.number("Nats-Msg-Size", payload.len() as u64);
        payload = Bytes::new();
    }
    ForwardedMessage {
        seq: SourceSeq {
            seq,
            stored_ns: timestamp_ns,
        },
        origin: outgoing.origin,
        subject: outgoing.destination,
        headers: block.finish().into(),
        payload,
    }
}
