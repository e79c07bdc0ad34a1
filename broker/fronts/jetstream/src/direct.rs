//! Direct gets, which return stored messages as they are, without a JSON envelope.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::credit::CreditLine;
use mainstem_core::limits::Limit;
use mainstem_core::{Injection, InjectionResult, Source};
use mainstem_streams::error::Error;
use mainstem_streams::{Batch, BatchEnd, GetBatch, StoredMessage, Streams};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::JetStream;
use super::api::Request;
use super::headers::Builder;
use super::json::time::Time;
use super::json::{self, request::MessageGet};
use super::requester::Requester;
use super::subject::Op;

/// Maximum number of subjects in a `multi_last` request, as in nats-server.
const MAX_SUBJECTS: usize = 1024;

/// Maximum number of messages in one batch.
const MAX_BATCH: usize = 1 << 20;

/// Maximum and default size of one batch. Equals nats-server's limit on a client's pending bytes.
const MAX_BATCH_BYTES: usize = 64 << 20;

/// Maximum number of unfinished batches per connection.
const MAX_OPEN_BATCHES: usize = 1024;

/// Buffered responses are flushed at this size.
const FLUSH_BYTES: usize = 1 << 20;

/// Interval and number of checks while waiting for a full worker inbox to drain.
const BACKPRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_BACKPRESSURE_POLLS: usize = 100;

/// Answers several requests, sending consecutive responses for one account together.
pub(crate) async fn handle_all(jetstream: &Arc<JetStream>, requests: &[Request]) {
    let mut outgoing = ResponseBuffer {
        jetstream,
        pending: None,
    };
    let unavailable = run_read_barriers(jetstream, requests).await;
    for request in requests.iter().filter(|request| !request.reply.is_empty()) {
        let mut responder = Responder {
            outgoing: &mut outgoing,
            request,
        };
        let result = if unavailable.contains(&stream_key(request)) {
            Err(Refusal::Status(503, "Stream Offline"))
        } else {
            handle_one(jetstream, request, &mut responder).await
        };
        if let Err(refusal) = result {
            responder.refuse(&refusal);
        }
        outgoing.flush_if_full().await;
    }
    outgoing.send();
}

/// The account and stream that a request addresses.
fn stream_key(request: &Request) -> (&str, &str) {
    let stream = Op::parse(&request.subject).and_then(|op| op.stream());
    (&request.account.name, stream.unwrap_or_default())
}

/// Makes all previously acknowledged writes readable on this node, with one read barrier per stream. Returns the streams whose
/// barrier failed because they have no reachable leader.
async fn run_read_barriers<'a>(
    jetstream: &JetStream,
    requests: &'a [Request],
) -> HashSet<(&'a str, &'a str)> {
    let mut unavailable = HashSet::new();
    let Some(streams) = jetstream.streams().filter(|streams| streams.is_clustered()) else {
        return unavailable;
    };
    let all: HashSet<_> = requests.iter().map(stream_key).collect();
    let all: Vec<_> = all.into_iter().collect();
    // Run the barriers concurrently, so that leaderless streams delay the batch by at most one election.
    let mut barriers = JoinSet::new();
    for (index, (account, stream)) in all.iter().enumerate() {
        let streams = Arc::clone(&streams);
        let account = (*account).to_owned();
        let stream = (*stream).to_owned();
        barriers.spawn(async move { (index, streams.reads().catch_up(&account, &stream).await) });
    }
    while let Some(joined) = barriers.join_next().await {
        if let Ok((index, Err(Error::NotAvailable))) = joined {
            unavailable.insert(all[index]);
        }
    }
    unavailable
}

/// Responses buffered for one account, to be injected together.
struct ResponseBuffer<'a> {
    jetstream: &'a Arc<JetStream>,
    pending: Option<(Arc<Account>, Injection)>,
}

impl ResponseBuffer<'_> {
    fn injection_for(&mut self, account: &Arc<Account>) -> &mut Injection {
        if !self
            .pending
            .as_ref()
            .is_some_and(|(buffered_account, _)| Arc::ptr_eq(buffered_account, account))
        {
            self.send();
        }
        let new_injection = || (Arc::clone(account), Injection::new(account));
        &mut self.pending.get_or_insert_with(new_injection).1
    }

    fn send(&mut self) -> InjectionResult {
        match self.pending.take() {
            Some((_, injection)) => self.jetstream.front.node.inject(injection),
            None => InjectionResult::default(),
        }
    }

    fn size_bytes(&self) -> usize {
        self.pending
            .as_ref()
            .map_or(0, |(_, pending)| pending.size_bytes())
    }

    /// Flushes the buffer if it has reached `FLUSH_BYTES`, then waits briefly if a worker's inbox is full.
    async fn flush_if_full(&mut self) {
        if self.size_bytes() < FLUSH_BYTES || !self.send().is_queue_full {
            return;
        }
        for _ in 0..MAX_BACKPRESSURE_POLLS {
            if !self.jetstream.front.node.is_full() {
                return;
            }
            tokio::time::sleep(BACKPRESSURE_POLL_INTERVAL).await;
        }
    }
}

/// The reason that a direct get returns no message.
enum Refusal {
    Status(u16, &'static str),
    /// The requester may not read the message.
    Denied,
    /// The stream does not exist or does not allow direct gets.
    NoResponders,
}

const NOT_FOUND: Refusal = Refusal::Status(404, "Message Not Found");

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::StreamNotFound => Self::NoResponders,
            Error::TooManySubjects => Self::Status(413, "Too Many Results"),
            Error::NoMessageFound | Error::SequenceNotFound { .. } => NOT_FOUND,
            Error::TooManyRequests => Self::Status(429, "Too Many Requests"),
            _ => Self::Status(500, "Storage Failure"),
        }
    }
}

/// Writes the responses to one request.
struct Responder<'a, 'b> {
    outgoing: &'a mut ResponseBuffer<'b>,
    request: &'a Request,
}

impl Responder<'_, '_> {
    fn push(&mut self, block: &[u8], payload: &[u8]) {
        let reply = &self.request.reply;
        let injection = self.outgoing.injection_for(&self.request.account);
        injection.push(reply, reply, b"", block, payload);
    }

    fn authorize(&self, message: &StoredMessage) -> Result<(), Refusal> {
        let is_permitted = self.request.reader.may_read(&message.subject);
        is_permitted.then_some(()).ok_or(Refusal::Denied)
    }

    fn refuse(&mut self, refusal: &Refusal) {
        match refusal {
            Refusal::Status(code, text) => self.push(&Builder::status(*code, text).finish(), b""),
            Refusal::Denied => self.push(&super::status::denied(), b""),
            Refusal::NoResponders => {
                // Flush first, to keep a connection's responses in order.
                self.outgoing.send();
                let request = self.request;
                let subject = format!("{}{}", super::subject::PREFIX, request.subject);
                let requester = Requester {
                    source: request.source,
                    subject: subject.as_bytes(),
                    user: "",
                };
                let jetstream = self.outgoing.jetstream;
                jetstream.send_no_responders(&request.account, requester, &request.reply);
            }
        }
    }
}

async fn handle_one(
    jetstream: &JetStream,
    request: &Request,
    responder: &mut Responder<'_, '_>,
) -> Result<(), Refusal> {
    let Some(streams) = jetstream.streams() else {
        return Err(Refusal::NoResponders);
    };
    if request.requires_newer_api {
        return Err(Refusal::Status(412, "Required Api Level"));
    }
    match Op::parse(&request.subject) {
        Some(Op::DirectGet { stream }) => get_by_request(&streams, stream, responder).await,
        Some(Op::DirectGetLast { stream, subject }) => get_last(&streams, stream, subject, responder).await,
        _ => Err(Refusal::NoResponders),
    }
}

fn parse_request(request: &Request) -> Result<MessageGet, Refusal> {
    let get = serde_json::from_slice(&request.body);
    // The slower fallback parser treats `null` as an absent field.
    get.or_else(|_| json::parse_body(&request.body, false))
        .map_err(|_| Refusal::Status(408, "Malformed Request"))
}

/// Serves `DIRECT.GET.<stream>.<subject>`: returns the last message on `subject`. The body may only set options, not select a
/// message.
async fn get_last(
    streams: &Streams,
    stream: &str,
    subject: &str,
    responder: &mut Responder<'_, '_>,
) -> Result<(), Refusal> {
    let get = if responder.request.body.is_empty() {
        MessageGet::default()
    } else {
        parse_request(responder.request)?
    };
    if get.has_selector() || get.batch != 0 || get.up_to_seq != 0 || get.up_to_time.is_some() {
        return Err(Refusal::Status(408, "Bad Request"));
    }
    let get = MessageGet {
        last_by_subj: subject.to_owned(),
        ..get
    };
    get_one(streams, stream, &get, responder).await
}

async fn get_by_request(
    streams: &Streams,
    stream: &str,
    responder: &mut Responder<'_, '_>,
) -> Result<(), Refusal> {
    if responder.request.body.is_empty() {
        return Err(Refusal::Status(408, "Empty Request"));
    }
    let get = parse_request(responder.request)?;
    if !get.has_selector() {
        return Err(Refusal::Status(408, "Empty Request"));
    }
    let last = !get.last_by_subj.is_empty();
    let multi = !get.multi_last.is_empty();
    let has_both_bounds = get.up_to_seq > 0 && get.up_to_time.is_some();
    let next = !get.next_by_subj.is_empty();
    if get.is_contradictory() || (last && (get.batch > 0 || multi)) || (next && multi) || has_both_bounds {
        return Err(Refusal::Status(408, "Bad Request"));
    }
    if multi || get.batch > 0 {
        get_many(streams, stream, &get, responder).await
    } else {
        get_one(streams, stream, &get, responder).await
    }
}

async fn get_one(
    streams: &Streams,
    stream: &str,
    get: &MessageGet,
    responder: &mut Responder<'_, '_>,
) -> Result<(), Refusal> {
    let account = &responder.request.account.name;
    let message = streams
        .reads()
        .get_message_local(account, stream, &get.to_single_query())
        .await?;
    responder.authorize(&message)?;
    let block = if get.no_hdr {
        Vec::new()
    } else {
        response_headers(stream, &message).finish()
    };
    responder.push(&block, &message.payload);
    Ok(())
}

async fn get_many(
    streams: &Streams,
    stream: &str,
    get: &MessageGet,
    responder: &mut Responder<'_, '_>,
) -> Result<(), Refusal> {
    let multi = !get.multi_last.is_empty();
    let subjects = match (multi, get.next_by_subj.is_empty()) {
        (true, _) => get
            .multi_last
            .iter()
            .map(|subject| subject.as_str().into())
            .collect(),
        (false, false) => vec![get.next_by_subj.as_str().into()],
        (false, true) => Vec::new(),
    };
    let query = GetBatch {
        subjects,
        multi_last: multi,
        seq: get.seq,
        start_ns: get.start_time.map(|time| time.0),
        up_to_seq: get.up_to_seq,
        up_to_ns: get.up_to_time.map(|time| time.0),
        max_subjects: MAX_SUBJECTS,
        batch: clamp_limit(get.batch, MAX_BATCH),
        max_bytes: clamp_limit(get.max_bytes, MAX_BATCH_BYTES),
    };
    let account = &responder.request.account.name;
    let batch = streams.reads().get_batch(account, stream, &query).await?;
    let mut response = BatchResponse::open(responder, get, batch)?;
    while response.credit.try_acquire() {
        if !response.send_piece(responder.outgoing).await {
            return Ok(());
        }
    }
    // Waiting for credit here would delay the other connections that this task serves.
    responder.outgoing.send();
    tokio::spawn(response.finish());
    Ok(())
}

/// The number of unfinished batches of each connection that has any.
pub(crate) type OpenBatchGets = Mutex<HashMap<ConnectionKey, usize>>;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionKey {
    node: u64,
    conn: u64,
}

impl From<Source> for ConnectionKey {
    fn from(Source { node, conn, .. }: Source) -> Self {
        Self { node, conn }
    }
}

/// The response to a batch request, which is read piece by piece as its client grants credit.
struct BatchResponse {
    jetstream: Arc<JetStream>,
    request: Request,
    batch: Batch,
    credit: CreditLine,
    is_multi_last: bool,
    omits_headers: bool,
    has_messages: bool,
}

impl BatchResponse {
    fn open(responder: &Responder<'_, '_>, get: &MessageGet, batch: Batch) -> Result<Self, Refusal> {
        let jetstream = responder.outgoing.jetstream;
        let request = responder.request;
        let mut open = jetstream.open_batch_gets.lock();
        let count = open.entry(request.source.into()).or_default();
        if *count >= MAX_OPEN_BATCHES {
            let detail = "refused a direct get from a connection with too many unread batches";
            Limit::ApiRequests.report_in(&request.account.name, detail);
            return Err(Error::TooManyRequests.into());
        }
        *count += 1;
        Ok(Self {
            jetstream: Arc::clone(jetstream),
            request: request.clone(),
            batch,
            credit: CreditLine::new(&jetstream.front.node, &request.account, &request.reply),
            is_multi_last: !get.multi_last.is_empty(),
            omits_headers: get.no_hdr && get.multi_last.is_empty(),
            has_messages: false,
        })
    }

    /// Sends the remaining pieces, unless the client leaves.
    async fn finish(mut self) {
        let jetstream = Arc::clone(&self.jetstream);
        let mut outgoing = ResponseBuffer {
            jetstream: &jetstream,
            pending: None,
        };
        loop {
            self.credit.acquire().await;
            if !self.request.account.has_interest(&self.request.reply)
                || !self.send_piece(&mut outgoing).await
            {
                return;
            }
        }
    }

    /// Sends the next piece, or the status that ends the batch, and releases the credit. Returns whether more follows.
    async fn send_piece(&mut self, outgoing: &mut ResponseBuffer<'_>) -> bool {
        let pushed = self.push_piece(outgoing).await;
        if let Err(refusal) = &pushed {
            let request = &self.request;
            Responder { outgoing, request }.refuse(refusal);
        }
        let sent_bytes = outgoing.size_bytes();
        outgoing.send();
        self.credit.release(sent_bytes);
        matches!(pushed, Ok(true))
    }

    async fn push_piece(&mut self, outgoing: &mut ResponseBuffer<'_>) -> Result<bool, Refusal> {
        let request = &self.request;
        let mut responder = Responder { outgoing, request };
        let messages = self.batch.read().await?;
        self.has_messages |= !messages.is_empty();
        if !self.has_messages {
            return Err(if self.is_multi_last {
                Refusal::Status(404, "No Results")
            } else {
                NOT_FOUND
            });
        }
        let stream = request.stream();
        for message in &messages {
            responder.authorize(message)?;
            push_batch_message(stream, self.omits_headers, message, &mut responder);
        }
        if messages.is_empty() {
            push_end_of_batch(self.is_multi_last, &self.batch.end().await?, &mut responder);
        }
        Ok(!messages.is_empty())
    }
}

impl Drop for BatchResponse {
    fn drop(&mut self) {
        let connection = self.request.source.into();
        let mut open = self.jetstream.open_batch_gets.lock();
        if let Some(count) = open.remove(&connection).filter(|count| *count > 1) {
            open.insert(connection, count - 1);
        }
    }
}

/// Caps a requested limit at `max`. Zero or less means `max`.
fn clamp_limit(requested: i64, max: usize) -> usize {
    match usize::try_from(requested) {
        Ok(0) | Err(_) => max,
        Ok(requested) => requested.min(max),
    }
}

/// Appends one message of a batch, with the pending count and last sequence in its headers.
fn push_batch_message(
    stream: &str,
    omits_headers: bool,
    message: &StoredMessage,
    responder: &mut Responder<'_, '_>,
) {
    let block = if omits_headers {
        Vec::new()
    } else {
        response_headers(stream, message)
            .number("Nats-Num-Pending", message.pending)
            .number("Nats-Last-Sequence", message.last_seq)
            .finish()
    };
    responder.push(&block, &message.payload);
}

fn push_end_of_batch(multi: bool, end: &BatchEnd, responder: &mut Responder<'_, '_>) {
    let block = Builder::status(204, "EOB")
        .number("Nats-Num-Pending", end.pending)
        .number("Nats-Last-Sequence", end.last_seq);
    let block = if multi {
        block.number("Nats-UpTo-Sequence", end.up_to_seq)
    } else {
        block
    };
    responder.push(&block.finish(), b"");
}

/// The message's own headers, plus its stream, subject, sequence and timestamp.
fn response_headers(stream: &str, message: &StoredMessage) -> Builder {
    Builder::from(&message.headers)
        .line("Nats-Stream", stream)
        .line("Nats-Subject", &message.subject)
        .number("Nats-Sequence", message.seq)
        .line("Nats-Time-Stamp", Time(message.timestamp_ns).to_rfc_3339())
}
