//! Direct gets, which return stored messages as they are, without a JSON envelope.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::{Injected, Injection};
use mainstem_streams::error::Error;
use mainstem_streams::{BatchEnd, GetBatch, StoredMessage, Streams};
use tokio::task::JoinSet;

use super::JetStream;
use super::api::Request;
use super::asker::Asker;
use super::headers::Builder;
use super::json::time::Time;
use super::json::{self, request::MessageGet};
use super::subject::Op;

/// Maximum number of subjects in a `multi_last` request, as in nats-server.
const MAX_SUBJECTS: usize = 1024;

/// Maximum number of messages in one batch.
const MAX_BATCH: usize = 1 << 20;

/// Maximum and default size of one batch. Equals nats-server's limit on a client's pending bytes.
const MAX_BATCH_BYTES: usize = 64 << 20;

/// Buffered responses are flushed at this size.
const TOGETHER_BYTES: usize = 1 << 20;

/// Interval and number of checks while waiting for a full worker inbox to drain.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSES: usize = 100;

/// Answers several requests, sending consecutive responses for one account together.
pub(crate) async fn answer(jetstream: &Arc<JetStream>, requests: &[Request]) {
    let mut outgoing = Outgoing {
        jetstream,
        waiting: None,
    };
    let behind = catch_up(jetstream, requests).await;
    for request in requests.iter().filter(|request| !request.reply.is_empty()) {
        let mut answer = Answer {
            outgoing: &mut outgoing,
            request,
        };
        let given = match behind.contains(&key(request)) {
            true => Err(Refusal::Status(503, "Stream Offline")),
            false => give(jetstream, request, &mut answer).await,
        };
        if let Err(refusal) = given {
            answer.refuse(&refusal);
        }
        outgoing.make_room().await;
    }
    outgoing.send();
}

/// The account and stream that a request addresses.
fn key(request: &Request) -> (&str, &str) {
    let stream = Op::parse(&request.subject).and_then(|op| op.stream());
    (&request.account.name, stream.unwrap_or_default())
}

/// Makes all previously acknowledged writes readable on this node, with one read barrier per stream. Returns the streams whose
/// barrier failed because they have no reachable leader.
async fn catch_up<'a>(jetstream: &JetStream, requests: &'a [Request]) -> HashSet<(&'a str, &'a str)> {
    let mut behind = HashSet::new();
    let Some(streams) = jetstream.streams().filter(|streams| streams.is_clustered()) else {
        return behind;
    };
    let all: HashSet<_> = requests.iter().map(key).collect();
    let all: Vec<_> = all.into_iter().collect();
    // Run the barriers concurrently, so that leaderless streams delay the batch by at most one election.
    let mut asked = JoinSet::new();
    for (place, (account, stream)) in all.iter().enumerate() {
        let (streams, account, stream) = (Arc::clone(&streams), (*account).to_owned(), (*stream).to_owned());
        asked.spawn(async move { (place, streams.catch_up(&account, &stream).await) });
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok((place, Err(Error::NotAvailable))) = answer {
            behind.insert(all[place]);
        }
    }
    behind
}

/// Responses buffered for one account, to be injected together.
struct Outgoing<'a> {
    jetstream: &'a JetStream,
    waiting: Option<(Arc<Account>, Injection)>,
}

impl Outgoing<'_> {
    fn to(&mut self, account: &Arc<Account>) -> &mut Injection {
        if !self
            .waiting
            .as_ref()
            .is_some_and(|(of, _)| Arc::ptr_eq(of, account))
        {
            self.send();
        }
        let begin = || (Arc::clone(account), Injection::new(account));
        &mut self.waiting.get_or_insert_with(begin).1
    }

    fn send(&mut self) -> Injected {
        match self.waiting.take() {
            Some((_, injection)) => self.jetstream.front.node.inject(injection),
            None => Injected::default(),
        }
    }

    /// Flushes the buffer if it has reached `FLUSH_BYTES`, then waits briefly if a worker's inbox is full.
    async fn make_room(&mut self) {
        let size_bytes = self
            .waiting
            .as_ref()
            .map_or(0, |(_, waiting)| waiting.size_bytes());
        if size_bytes < TOGETHER_BYTES || !self.send().full {
            return;
        }
        for _ in 0..PAUSES {
            if !self.jetstream.front.node.is_full() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The reason that a direct get returns no message.
enum Refusal {
    Status(u16, &'static str),
    /// The requester may not read the message.
    Denied,
    /// The stream does not exist or does not allow direct gets.
    Nobody,
}

const NOT_FOUND: Refusal = Refusal::Status(404, "Message Not Found");

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::StreamNotFound => Self::Nobody,
            Error::TooManySubjects => Self::Status(413, "Too Many Results"),
            Error::NoMessageFound | Error::SequenceNotFound { .. } => NOT_FOUND,
            Error::TooManyRequests => Self::Status(429, "Too Many Requests"),
            _ => Self::Status(500, "Storage Failure"),
        }
    }
}

/// Writes the responses to one request.
struct Answer<'a, 'b> {
    outgoing: &'a mut Outgoing<'b>,
    request: &'a Request,
}

impl Answer<'_, '_> {
    fn push(&mut self, block: &[u8], payload: &[u8]) {
        let reply = &self.request.reply;
        let injection = self.outgoing.to(&self.request.account);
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
            Refusal::Nobody => {
                // Flush first, to keep a connection's responses in order.
                self.outgoing.send();
                let request = self.request;
                let subject = format!("{}{}", super::subject::PREFIX, request.subject);
                let asker = Asker {
                    source: request.source,
                    subject: subject.as_bytes(),
                    user: "",
                };
                let jetstream = self.outgoing.jetstream;
                jetstream.tell_nobody(&request.account, asker, &request.reply);
            }
        }
    }
}

async fn give(jetstream: &JetStream, request: &Request, answer: &mut Answer<'_, '_>) -> Result<(), Refusal> {
    let Some(streams) = jetstream.streams() else {
        return Err(Refusal::Nobody);
    };
    if request.too_new {
        return Err(Refusal::Status(412, "Required Api Level"));
    }
    match Op::parse(&request.subject) {
        Some(Op::DirectGet { stream }) => by_request(&streams, stream, answer).await,
        Some(Op::DirectGetLast { stream, subject }) => last(&streams, stream, subject, answer).await,
        _ => Err(Refusal::Nobody),
    }
}

fn read(request: &Request) -> Result<MessageGet, Refusal> {
    let get = serde_json::from_slice(&request.body);
    // The slower fallback parser treats `null` as an absent field.
    get.or_else(|_| json::read(&request.body, false))
        .map_err(|_| Refusal::Status(408, "Malformed Request"))
}

/// Gets the last message of the subject in the API subject. The body may only set options, not select a message.
async fn last(
    streams: &Streams,
    stream: &str,
    subject: &str,
    answer: &mut Answer<'_, '_>,
) -> Result<(), Refusal> {
    let get = match answer.request.body.is_empty() {
        true => MessageGet::default(),
        false => read(answer.request)?,
    };
    if get.is_set() || get.batch != 0 || get.up_to_seq != 0 || get.up_to_time.is_some() {
        return Err(Refusal::Status(408, "Bad Request"));
    }
    let get = MessageGet {
        last_by_subj: subject.to_owned(),
        ..get
    };
    one(streams, stream, &get, answer).await
}

async fn by_request(streams: &Streams, stream: &str, answer: &mut Answer<'_, '_>) -> Result<(), Refusal> {
    if answer.request.body.is_empty() {
        return Err(Refusal::Status(408, "Empty Request"));
    }
    let get = read(answer.request)?;
    if !get.is_set() {
        return Err(Refusal::Status(408, "Empty Request"));
    }
    let (last, multi) = (!get.last_by_subj.is_empty(), !get.multi_last.is_empty());
    let both_ends = get.up_to_seq > 0 && get.up_to_time.is_some();
    let next = !get.next_by_subj.is_empty();
    if get.is_contradictory() || (last && (get.batch > 0 || multi)) || (next && multi) || both_ends {
        return Err(Refusal::Status(408, "Bad Request"));
    }
    match multi || get.batch > 0 {
        true => several(streams, stream, &get, answer).await,
        false => one(streams, stream, &get, answer).await,
    }
}

async fn one(
    streams: &Streams,
    stream: &str,
    get: &MessageGet,
    answer: &mut Answer<'_, '_>,
) -> Result<(), Refusal> {
    let account = &answer.request.account.name;
    let message = streams.get_message_here(account, stream, &get.one()).await?;
    answer.authorize(&message)?;
    let block = match get.no_hdr {
        true => Vec::new(),
        false => headers(stream, &message).finish(),
    };
    answer.push(&block, &message.payload);
    Ok(())
}

async fn several(
    streams: &Streams,
    stream: &str,
    get: &MessageGet,
    answer: &mut Answer<'_, '_>,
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
    let wanted = GetBatch {
        subjects,
        multi_last: multi,
        seq: get.seq,
        start_ns: get.start_time.map(|time| time.0),
        up_to_seq: get.up_to_seq,
        up_to_ns: get.up_to_time.map(|time| time.0),
        max_subjects: MAX_SUBJECTS,
        batch: limit(get.batch, MAX_BATCH),
        max_bytes: limit(get.max_bytes, MAX_BATCH_BYTES),
    };
    let account = &answer.request.account.name;
    let mut batch = streams.get_batch(account, stream, &wanted).await?;
    let mut messages = batch.read().await?;
    if messages.is_empty() {
        return Err(match multi {
            true => Refusal::Status(404, "No Results"),
            false => NOT_FOUND,
        });
    }
    while !messages.is_empty() {
        for message in &messages {
            answer.authorize(message)?;
            push_of_batch(stream, get, message, answer);
        }
        answer.outgoing.make_room().await;
        messages = batch.read().await?;
    }
    push_end(multi, &batch.end().await?, answer);
    Ok(())
}

/// Caps a requested limit at `max`. Zero or less means `max`.
fn limit(wanted: i64, most: usize) -> usize {
    match usize::try_from(wanted) {
        Ok(0) | Err(_) => most,
        Ok(wanted) => wanted.min(most),
    }
}

/// Appends one message of a batch, with the pending count and last sequence in its headers.
fn push_of_batch(stream: &str, get: &MessageGet, message: &StoredMessage, answer: &mut Answer<'_, '_>) {
    let block = match get.no_hdr && get.multi_last.is_empty() {
        true => Vec::new(),
        false => headers(stream, message)
            .number("Nats-Num-Pending", message.pending)
            .number("Nats-Last-Sequence", message.last_seq)
            .finish(),
    };
    answer.push(&block, &message.payload);
}

fn push_end(multi: bool, end: &BatchEnd, answer: &mut Answer<'_, '_>) {
    let block = Builder::status(204, "EOB")
        .number("Nats-Num-Pending", end.pending)
        .number("Nats-Last-Sequence", end.last_seq);
    let block = match multi {
        true => block.number("Nats-UpTo-Sequence", end.up_to_seq),
        false => block,
    };
    answer.push(&block.finish(), b"");
}

/// The message's own headers, plus its stream, subject, sequence and timestamp.
fn headers(stream: &str, message: &StoredMessage) -> Builder {
    Builder::from(&message.headers)
        .line("Nats-Stream", stream)
        .line("Nats-Subject", &message.subject)
        .number("Nats-Sequence", message.seq)
        .line("Nats-Time-Stamp", Time(message.timestamp_ns).text())
}
