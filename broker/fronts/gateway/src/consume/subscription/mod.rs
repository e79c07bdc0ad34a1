//! A subscription: a task that owns a source, and lives while it has a reader or leases, or is kept for the next read.

mod serve;

use std::sync::Arc;
use std::time::Duration;

use front_clients::mqtt;
use futures_util::future::BoxFuture;
use mainstem_auth::Access;
use mainstem_core::auth::Principal;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::ReadMode;
use super::response::Batch;
use super::settle::Settlement;
use super::source::Source;
use super::tracker::DeliveryTracker;
use crate::call::Call;
use crate::error::{Error, Result};
use crate::session::registry::Registration;
use crate::session::token::Token;

#[derive(Default)]
pub(crate) struct Options {
    /// How long the subscription stays alive without a reader.
    pub(crate) keep: Duration,
    /// The client ID of an MQTT session.
    pub(crate) name: Option<String>,
    /// The NATS queue group, needed to check subscribe permissions.
    pub(crate) group: Option<String>,
    /// Group members compete for live messages, so a message that has been received must not be discarded.
    pub(crate) is_shared: bool,
    /// Whether messages that this subscription leaves unsettled are redelivered to a later one.
    pub(crate) is_durable: bool,
    /// Whether the read replays a stream. Its cursors are then stream positions, which stay valid after the subscription ends.
    pub(crate) is_replay: bool,
    /// How long stored messages may take to arrive. A read waits at least this long for the first.
    pub(crate) latency: Duration,
}

type Reply<T> = oneshot::Sender<Result<T>>;
pub(crate) type MqttJob = Box<dyn for<'a> FnOnce(&'a mut mqtt::Client) -> BoxFuture<'a, Result<()>> + Send>;

pub(crate) enum Command {
    /// Replaces the reader. Returns the cursor before the first delivery.
    Attach(Reader, Reply<Option<String>>),
    Settle(Vec<Settlement>, Reply<Vec<Token>>),
    Mqtt(MqttJob, Reply<()>),
    Close(Reply<()>),
}

pub(crate) struct Reader {
    pub(super) mode: ReadMode,
    /// Number of the last delivery that the reader has seen.
    pub(super) after: Option<u64>,
    pub(super) has_gap: bool,
    /// Deadline for responding to a long poll.
    pub(super) deadline: Instant,
    pub(super) batches: mpsc::Sender<Box<Result<Batch>>>,
}

#[derive(Clone)]
pub(crate) struct SubscriptionHandle {
    pub(crate) token: Token,
    /// The URL path of the request that created the subscription.
    pub(crate) path: Arc<str>,
    /// Boxed, because a channel allocates slots for 32 items at once.
    commands: mpsc::Sender<Box<Command>>,
}

impl SubscriptionHandle {
    /// Sends a command and waits for its reply. Returns `None` if the subscription has ended.
    pub(crate) async fn request<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Option<Result<T>> {
        let (reply, response) = oneshot::channel();
        self.commands.send(Box::new(command(reply))).await.ok()?;
        response.await.ok()
    }
}

struct Subscription {
    token: Token,
    source: Source,
    options: Options,
    reader: Option<Reader>,
    tracker: DeliveryTracker,
    /// For a replay, the stream position of the last delivery.
    position: Option<u64>,
    is_unsubscribed: bool,
    kept_until: Instant,
    next_progress_ack: Option<Instant>,
    access: Arc<Access>,
    principal: Principal,
    /// The [`Access`] generation for which `principal` was last renewed.
    generation: u64,
    /// Number of unread messages that arrived under earlier permissions; `None` before the first reload.
    unchecked_messages: Option<usize>,
}

/// How long a new subscription waits for the request that created it.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn start(call: &Call, source: Source, options: Options) -> Result<SubscriptionHandle> {
    let gateway = &call.gateway;
    let access = &call.clients().access;
    let token = Token {
        node: gateway.node_id(),
        id: rand::random(),
        number: 0,
    };
    let (commands, received) = mpsc::channel(1);
    let handle = SubscriptionHandle {
        token,
        path: call.head.uri.path().into(),
        commands,
    };
    let generation = access.generation();
    let (principal, position) = match &source {
        Source::Mqtt(client, _) => (
            access.with_client_id(call.principal().clone(), &client.client_id)?,
            None,
        ),
        Source::Stream(pull) => (call.principal().clone(), pull.replay_position),
        _ => (call.principal().clone(), None),
    };
    let registration =
        gateway
            .subscriptions
            .insert(&principal, token.id, options.name.clone(), handle.clone())?;
    let kept_until = Instant::now()
        + if options.name.is_some() {
            options.keep
        } else {
            FIRST_READ_TIMEOUT
        };
    let subscription = Subscription {
        token,
        source,
        options,
        reader: None,
        tracker: DeliveryTracker::default(),
        position,
        is_unsubscribed: false,
        kept_until,
        next_progress_ack: None,
        access: Arc::clone(access),
        principal: principal.without_expiry(),
        generation,
        unchecked_messages: None,
    };
    tokio::spawn(Box::new(subscription).run(received, registration));
    Ok(handle)
}

// Futures that an idle subscription does not await are boxed, which keeps its task small.
impl Subscription {
    async fn run(
        mut self: Box<Self>,
        commands: mpsc::Receiver<Box<Command>>,
        registration: Registration<SubscriptionHandle>,
    ) {
        let outcome = self.event_loop(commands).await;
        drop(registration);
        let reader = self.reader.take();
        Box::pin(self.source.close(matches!(outcome, Ok(Some(_))))).await;
        drop(self);
        let error = match outcome {
            Ok(reply) => {
                if let Some(reply) = reply {
                    let _ = reply.send(Ok(()));
                }
                Error::not_found("the subscription was closed")
            }
            Err(error) => error,
        };
        if let Some(reader) = reader {
            let _ = reader.batches.send(Box::new(Err(error))).await;
        }
    }

    /// Runs until the subscription is closed or expires. Returns the reply channel of the `Close` command, or `None` on expiry.
    async fn event_loop(&mut self, mut commands: mpsc::Receiver<Box<Command>>) -> Result<Option<Reply<()>>> {
        loop {
            Box::pin(self.maintain_leases()).await?;
            let is_blocked = Box::pin(self.serve()).await?;
            self.next_progress_ack = self
                .source
                .progress_interval()
                .map(|interval| self.next_progress_ack.unwrap_or(Instant::now() + interval));
            let deadline = match &self.reader {
                Some(reader) => (!reader.mode.is_event_stream).then_some(reader.deadline),
                None if self.tracker.lease_count() > 0 => None,
                None if self.kept_until <= Instant::now() => return Ok(None),
                None => Some(self.kept_until),
            };
            let wake = [
                deadline,
                self.tracker.next_expiry,
                self.tracker.history_expiry,
                self.next_progress_ack,
            ]
            .into_iter()
            .flatten()
            .min();
            let has_capacity = self.may_receive();
            let command = tokio::select! {
                Some(command) = commands.recv() => command,
                received = self.source.receive(), if has_capacity => { received?; continue }
                () = reader_changed(self.reader.as_ref(), is_blocked) => continue,
                () = sleep_until(wake.unwrap_or(self.kept_until)), if wake.is_some() => continue,
            };
            if let Some(close_reply) = Box::pin(self.handle_command(*command)).await? {
                return Ok(Some(close_reply));
            }
            self.kept_until = Instant::now() + self.options.keep;
        }
    }

    async fn handle_command(&mut self, command: Command) -> Result<Option<Reply<()>>> {
        match command {
            Command::Close(reply) => return Ok(Some(reply)),
            Command::Attach(..) if self.is_unsubscribed => {}
            Command::Attach(reader, reply) => send_reply(reply, self.attach(reader).await)?,
            Command::Settle(settlements, reply) => {
                let (verdicts, unknown) = self.tracker.settle(settlements);
                send_reply(
                    reply,
                    self.source
                        .settle(&verdicts)
                        .await
                        .map(|()| unknown)
                        .map_err(Error::from),
                )?;
            }
            Command::Mqtt(job, reply) => {
                let Source::Mqtt(client, _) = &mut self.source else {
                    return Ok(None);
                };
                match job(client).await {
                    // A client error (4xx) leaves the MQTT session connected.
                    Err(error) if error.status < 500 => drop(reply.send(Err(error))),
                    outcome => send_reply(reply, outcome)?,
                }
            }
        }
        Ok(None)
    }

    async fn maintain_leases(&mut self) -> Result<()> {
        let now = Instant::now();
        self.source.settle(&self.tracker.expire(now)).await?;
        if let (Some(_), Source::Stream(pull)) =
            (self.next_progress_ack.take_if(|at| *at <= now), &self.source)
        {
            pull.extend_ack_wait().await?;
        }
        Ok(())
    }
}

/// Sends `outcome` as the reply and propagates its error, which ends the subscription.
fn send_reply<T>(reply: Reply<T>, outcome: Result<T>) -> Result<()> {
    let error = outcome.as_ref().err().cloned();
    let _ = reply.send(outcome);
    error.map_or(Ok(()), Err)
}

/// Completes when the reader disconnects or, if `is_blocked`, when it has consumed its pending batch.
async fn reader_changed(reader: Option<&Reader>, is_blocked: bool) {
    match reader {
        Some(reader) if is_blocked => drop(reader.batches.reserve().await),
        Some(reader) => reader.batches.closed().await,
        None => std::future::pending().await,
    }
}
