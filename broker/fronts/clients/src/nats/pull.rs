//! Reads a stream through a JetStream pull consumer: a durable one, or a temporary one for a replay.
//!
//! A pull request either fetches the available messages or waits for a single message. So a reader that has enough leaves no
//! request pending, whose deliveries would be stuck until their ack wait expires. While the output budget is full, a fetch waits for
//! [credit](mainstem_core::credit), like that of any NATS client.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::conn::{PULL_PREFIX, status};
use super::{Client, Publish, check_filter};
use crate::{Error, Inbox, Kind, Message, Result, Verdict, buffer_limit, with_timeout};

const PULL_EXPIRY: Duration = Duration::from_secs(10);
/// How long a replay's fetch waits for credit. The consumer then ends it, which tells that wait from a lost leader.
const REPLAY_FETCH_EXPIRY: Duration = Duration::from_secs(2);
/// A pull request counts as lost this long after its expiry.
const EXPIRY_GRACE: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);
const ACK_TIMEOUT: Duration = Duration::from_secs(2);
const INACTIVE_THRESHOLD_NS: u64 = 60_000_000_000;

/// Start position of a new consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    All,
    New,
    Last,
    LastPerSubject,
    Sequence(u64),
    /// An RFC 3339 timestamp.
    Time(String),
}

pub struct Pull {
    client: Client,
    pub inbox: Inbox,
    /// For a replay, the stream sequence before its first message.
    pub replay_position: Option<u64>,
    /// Whether this is a replay that started with messages to read.
    pub has_backlog: bool,
    /// The consumer as `STREAM.CONSUMER`, for use in API subjects.
    consumer: String,
    limits: Limits,
    /// Inbox subject for deliveries; `None` while paused.
    reply: Option<String>,
    request: Option<Request>,
    /// No more messages are known to be available.
    is_drained: bool,
    delivered: u64,
    /// Acknowledgement subjects, by stream sequence.
    unsettled: HashMap<u64, String>,
}

struct Limits {
    batch: u64,
    bytes: u64,
    expires: Duration,
    ack_wait: Option<Duration>,
}

struct Request {
    remaining: u64,
    waits: bool,
    deadline: Instant,
}

impl Request {
    /// A pause before the next request.
    fn delay(duration: Duration) -> Self {
        Self {
            remaining: 0,
            waits: true,
            deadline: Instant::now() + duration,
        }
    }
}

impl Client {
    /// Deletes a durable consumer of the stream that captures `filter`, or of the named one.
    pub async fn delete_durable(&mut self, filter: &str, stream: Option<&str>, durable: &str) -> Result<()> {
        let durable = check_name(durable)?;
        let stream = self.resolve_stream(filter, stream).await?;
        self.api(&format!("CONSUMER.DELETE.{stream}.{durable}"), &Value::Null)
            .await
            .map(drop)
    }

    async fn resolve_stream(&mut self, filter: &str, named: Option<&str>) -> Result<String> {
        self.authorize_filter(filter, None)?;
        if let Some(stream) = named {
            return check_name(stream).map(str::to_owned);
        }
        let found = self.api("STREAM.NAMES", &json!({ "subject": filter })).await?;
        let names = found["streams"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        match names
            .filter(|name| filter.starts_with('$') || !name.starts_with('$'))
            .collect::<Vec<_>>()[..]
        {
            [] => Err(Kind::NotFound.with_message(format!("no stream captures {filter:?}"))),
            [stream] => Ok(stream.to_owned()),
            _ => Err(Kind::Conflict.with_message(format!("several streams capture {filter:?}: name one"))),
        }
    }
}

impl Pull {
    /// Uses the durable consumer if it exists, and otherwise creates a consumer.
    #[crate::boxed]
    pub async fn open(
        mut client: Client,
        filter: &str,
        stream: Option<&str>,
        durable: Option<&str>,
        start: &Start,
    ) -> Result<Self> {
        let name = durable
            .map(check_name)
            .transpose()?
            .map_or_else(|| format!("replay-{:016x}", rand::random::<u64>()), str::to_owned);
        let stream = client.resolve_stream(filter, stream).await?;
        let consumer = format!("{stream}.{name}");
        let existing = match durable {
            Some(_) => match client
                .api(&format!("CONSUMER.INFO.{consumer}"), &Value::Null)
                .await
            {
                Err(error) if error.kind == Kind::NotFound => None,
                info => Some(info?),
            },
            None => None,
        };
        let info = match existing {
            Some(info) => info,
            None => {
                let request = json!({ "stream_name": stream, "config": consumer_config(&name, filter, durable.is_some(), start) });
                client
                    .api(&format!("CONSUMER.CREATE.{consumer}.{filter}"), &request)
                    .await?
            }
        };
        let config = &info["config"];
        check_usable(&client, &stream, config, filter)?;
        let limit = |name: &str| {
            config[name]
                .as_u64()
                .filter(|limit| *limit > 0)
                .unwrap_or(u64::MAX)
        };
        let limits = Limits {
            batch: limit("max_batch"),
            bytes: limit("max_bytes"),
            expires: PULL_EXPIRY.min(Duration::from_nanos(limit("max_expires"))),
            ack_wait: (config["ack_policy"] != "none").then(|| Duration::from_nanos(limit("ack_wait"))),
        };
        let inbox = Inbox::new(client.inbox().budget());
        let replay_position = info["delivered"]["stream_seq"]
            .as_u64()
            .filter(|_| durable.is_none());
        if matches!(start, Start::Sequence(first) if replay_position >= Some(*first)) {
            inbox.note_gap();
        }
        let has_backlog = replay_position.is_some() && info["num_pending"] != 0;
        Ok(Self {
            client,
            inbox,
            replay_position,
            has_backlog,
            consumer,
            limits,
            reply: None,
            request: None,
            is_drained: replay_position.is_some() && !has_backlog,
            delivered: 0,
            unsettled: HashMap::new(),
        })
    }

    /// Requests up to `count` messages, unless a request is in flight. Without `may_wait`, requests only messages that are
    /// already available.
    pub async fn request_messages(&mut self, count: usize, may_wait: bool) -> Result<()> {
        if self.request.is_some() || count == 0 || (self.is_drained && !may_wait) {
            return Ok(());
        }
        if self.reply.is_none() {
            let inbox = self.client.new_inbox();
            self.client.subscribe_inbox(PULL_PREFIX, inbox.clone()).await?;
            self.reply = Some(inbox);
        }
        let waits = self.is_drained;
        let limits = &self.limits;
        let remaining = if waits { 1 } else { limits.batch.min(count as u64) };
        let mut body = json!({ "batch": remaining });
        let expires = if waits {
            limits.expires
        } else if self.replay_position.is_some() {
            REPLAY_FETCH_EXPIRY
        } else {
            Duration::ZERO
        };
        body["expires"] = json!(expires.as_nanos() as u64);
        if !waits {
            body["no_wait"] = true.into();
            body["max_bytes"] = limits.bytes.min(buffer_limit(self.inbox.budget()) as u64).into();
        }
        self.request = Some(Request {
            remaining,
            waits,
            deadline: Instant::now() + expires + EXPIRY_GRACE,
        });
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}", self.consumer);
        self.client
            .send(&Publish {
                subject: &subject,
                reply: self.reply.as_deref().unwrap_or_default(),
                payload: body.to_string().as_bytes(),
                ..Publish::default()
            })
            .await
    }

    /// Completes or cancels the request in flight.
    pub async fn pause(&mut self) -> Result<()> {
        while self.request.as_ref().is_some_and(|request| !request.waits) {
            self.receive().await?;
        }
        self.client.unsubscribe_all().await?;
        while let Some(message) = self.client.inbox().pop() {
            self.handle(message)?;
        }
        (self.reply, self.request, self.is_drained) = (None, None, false);
        Ok(())
    }

    /// Handles one delivery or status. Cancel safe.
    pub async fn receive(&mut self) -> Result<()> {
        if let Some(message) = self.client.inbox().pop() {
            return self.handle(message);
        }
        let Some(request) = &self.request else {
            return self.client.receive().await;
        };
        let is_delay = request.remaining == 0;
        match timeout_at(request.deadline, self.client.receive()).await {
            Ok(received) => return received,
            Err(_) if self.replay_position.is_some() && !is_delay => return Err(interrupted_error()),
            Err(_) => self.request = None,
        }
        Ok(())
    }

    fn handle(&mut self, mut message: Message) -> Result<()> {
        let Some((ack, [deliveries, sequence, delivered, timestamp_ns, pending])) = message
            .reply
            .take()
            .and_then(|ack| parse_ack_subject(&ack).map(|numbers| (ack, numbers)))
        else {
            return status(&message).map_or(Ok(()), |status| self.end_request(status));
        };
        // A replay has no acknowledgements, so a lost delivery would never be redelivered.
        if self.replay_position.is_some() && delivered != self.delivered + 1 {
            return Err(interrupted_error());
        }
        self.delivered = delivered;
        // A replay's fetch has an expiry, so one without messages to fetch would wait.
        self.is_drained = self.replay_position.is_some() && pending == 0;
        self.request.take_if(|request| {
            request.remaining = request.remaining.saturating_sub(1);
            request.remaining == 0
        });
        if self.limits.ack_wait.is_some() {
            // A new leader may redeliver a message that the reader still holds.
            if self.unsettled.insert(sequence, ack).is_some() {
                return Ok(());
            }
            message.tag = Some(sequence);
        }
        message.set_property("stream", self.consumer.split('.').next());
        message.set_property("sequence", Some(sequence));
        message.set_property("timestamp_ms", Some(timestamp_ns / 1_000_000));
        self.inbox.push(Message {
            sequence: Some(sequence),
            redelivered: deliveries > 1,
            ..message
        });
        Ok(())
    }

    fn end_request(&mut self, status: &str) -> Result<()> {
        self.is_drained = true;
        self.request = match status.split_once(' ').unwrap_or((status, "")) {
            ("404" | "408", _) | ("409", "Batch Completed" | "Message Size Exceeds MaxBytes") => None,
            ("409", "Leadership Change" | "Server Shutdown") if self.replay_position.is_some() => {
                return Err(interrupted_error());
            }
            ("409", "Leadership Change" | "Server Shutdown" | "Exceeded MaxWaiting") => {
                Some(Request::delay(RETRY_DELAY))
            }
            ("409", "Consumer Deleted") => {
                return Err(Kind::NotFound.with_message("the consumer was deleted"));
            }
            ("403", reason) => return Err(Kind::Forbidden.with_message(reason)),
            ("503", _) => return Err(interrupted_error()),
            (_, reason) => return Err(Kind::Conflict.with_message(reason)),
        };
        Ok(())
    }

    /// Acknowledges, requeues or terminates deliveries, and returns once the consumer has committed that.
    pub async fn settle(&mut self, verdicts: &[(u64, Verdict)]) -> Result<()> {
        let acks: Vec<_> = verdicts
            .iter()
            .filter_map(|(tag, verdict)| Some((self.unsettled.remove(tag)?, *verdict)))
            .collect();
        let confirmations: Vec<_> = acks
            .iter()
            .map(|(subject, verdict)| self.acknowledge(subject, *verdict))
            .collect();
        with_timeout(try_join_all(confirmations)).await.map(drop)
    }

    async fn acknowledge(&self, subject: &str, verdict: Verdict) -> Result<()> {
        let ack = Publish {
            subject,
            payload: ack_payload(verdict),
            ..Publish::default()
        };
        loop {
            // An acknowledgement is lost if the leader fails, so retry after a timeout.
            if let Ok(response) = self
                .client
                .begin_request(&ack, None)
                .await?
                .wait(ACK_TIMEOUT)
                .await
            {
                return status(&response).map_or(Ok(()), |_| Err(interrupted_error()));
            }
        }
    }

    /// Interval for calling [`extend_ack_wait`](Self::extend_ack_wait); `None` if no message awaits an acknowledgement.
    pub fn progress_interval(&self) -> Option<Duration> {
        self.limits
            .ack_wait
            .filter(|_| !self.unsettled.is_empty())
            .map(|wait| (wait / 3).clamp(RETRY_DELAY, PULL_EXPIRY))
    }

    /// Restarts the ack wait of all unsettled messages.
    pub async fn extend_ack_wait(&self) -> Result<()> {
        for subject in self.unsettled.values() {
            self.client
                .send(&Publish {
                    subject,
                    payload: b"+WPI",
                    ..Publish::default()
                })
                .await?;
        }
        Ok(())
    }

    /// Gives unsettled messages back with `verdict`, and deletes a temporary consumer. On failure, the ack wait and the inactivity
    /// threshold do the same later.
    #[crate::boxed]
    pub async fn close(&mut self, verdict: Verdict) {
        let _ = self.pause().await;
        for subject in std::mem::take(&mut self.unsettled).values() {
            let _ = self
                .client
                .send(&Publish {
                    subject,
                    payload: ack_payload(verdict),
                    ..Publish::default()
                })
                .await;
        }
        if self.replay_position.is_some() {
            let _ = self
                .client
                .api(&format!("CONSUMER.DELETE.{}", self.consumer), &Value::Null)
                .await;
        }
    }
}

fn ack_payload(verdict: Verdict) -> &'static [u8] {
    match verdict {
        Verdict::Ack => b"+ACK",
        Verdict::Requeue => b"-NAK",
        Verdict::Release => b"-NAK release",
        Verdict::Reject => b"+TERM",
    }
}

fn interrupted_error() -> Error {
    Kind::Unavailable.with_message("the consumer is unavailable or its leader changed: read again")
}

fn check_name(name: &str) -> Result<&str> {
    if check_filter(name).is_err() || name.contains(['.', '*', '>']) {
        Err(Kind::Invalid.with_message(format!("invalid stream or consumer name {name:?}")))
    } else {
        Ok(name)
    }
}

/// Checks that an existing consumer delivers nothing outside `filter`, and does not acknowledge cumulatively.
fn check_usable(client: &Client, stream: &str, config: &Value, filter: &str) -> Result<()> {
    let listed = config["filter_subjects"]
        .as_array()
        .into_iter()
        .flatten()
        .chain([&config["filter_subject"]]);
    let mut filters: Vec<Box<str>> = listed
        .filter_map(Value::as_str)
        .filter(|filter| !filter.is_empty())
        .map(Box::from)
        .collect();
    if filters.is_empty() {
        let stream = client
            .clients
            .streams
            .load()
            .as_ref()
            .and_then(|streams| streams.config(&client.principal.account().name, stream));
        filters = stream
            .map(|stream| stream.subjects.clone())
            .filter(|subjects| !subjects.is_empty())
            .unwrap_or_else(|| vec![">".into()]);
    }
    if !filters
        .iter()
        .all(|other| mainstem_core::subject::is_subset(other.as_bytes(), filter.as_bytes()))
    {
        return Err(Kind::Conflict.with_message(format!(
            "the consumer reads {filters:?}, which {filter:?} does not cover"
        )));
    }
    if config["ack_policy"] == "all" {
        Err(Kind::Conflict.with_message("the consumer's ack policy must be explicit or none"))
    } else {
        Ok(())
    }
}

fn consumer_config(name: &str, filter: &str, is_durable: bool, start: &Start) -> Value {
    let mut config = if is_durable {
        json!({ "durable_name": name, "filter_subject": filter, "ack_policy": "explicit" })
    } else {
        json!({ "name": name, "filter_subject": filter, "ack_policy": "none", "inactive_threshold": INACTIVE_THRESHOLD_NS })
    };
    let policy = match start {
        Start::All => "all",
        Start::New => "new",
        Start::Last => "last",
        Start::LastPerSubject => "last_per_subject",
        Start::Sequence(sequence) => {
            config["opt_start_seq"] = json!(sequence);
            "by_start_sequence"
        }
        Start::Time(time) => {
            config["opt_start_time"] = json!(time);
            "by_start_time"
        }
    };
    config["deliver_policy"] = policy.into();
    config
}

/// The delivery count, stream sequence, consumer sequence, timestamp and pending count in an acknowledgement subject.
fn parse_ack_subject(ack: &str) -> Option<[u64; 5]> {
    let tokens: Vec<_> = ack.strip_prefix("$JS.ACK.")?.split('.').collect();
    // The long form starts with a domain and an account.
    let mut numbers = tokens
        .iter()
        .skip(if tokens.len() > 7 { 4 } else { 2 })
        .map(|token| token.parse().ok());
    Some([
        numbers.next()??,
        numbers.next()??,
        numbers.next()??,
        numbers.next()??,
        numbers.next()??,
    ])
}
