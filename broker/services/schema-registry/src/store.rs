//! Reading an account's stream into its [`State`], and writing to it conditionally.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use mainstem_core::reserved;
use mainstem_record::{Origin, Truncated};
use mainstem_rpc::registry::{ReadRequest, ReadResponse};
use mainstem_rpc::{Call, Message};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::table::{Page, Query, RemoteReadCodec, Schema, WriteCondition};
use mainstem_streams::{CAPTURES_KEY, Error as StreamError, StoredMessage, Streams};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::time::{Instant, sleep, timeout};

use crate::row::Row;
use crate::state::State;
use crate::{Code, Error, compute};

pub const STREAM: &str = reserved::SCHEMAS;
/// Timeout for catching up with the stream; longer than an election.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(25);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long another node's deletion may go unnoticed by [`Store::recent`].
const MAX_STALENESS: Duration = Duration::from_secs(1);

const TABLE: Schema = Schema {
    stream: STREAM,
    origin: Origin::KAFKA,
    remote: Some(RemoteReadCodec {
        request: |account, _, query| {
            let request = ReadRequest {
                account: account.to_owned(),
                first_sequence: query.from,
            };
            [ReadRequest::NUMBER]
                .into_iter()
                .chain(request.encode_to_vec())
                .collect()
        },
        response: |bytes| {
            let response = ReadResponse::decode(bytes.clone()).map_err(|_| Truncated)?;
            let rows = response.rows.into_iter().map(|payload| StoredMessage {
                payload,
                ..StoredMessage::default()
            });
            Ok(Page {
                messages: rows.collect(),
                next: response.next_sequence,
                has_more: response.has_more,
                ..Page::default()
            })
        },
    }),
};

fn fresh_query(from: u64) -> Query {
    Query {
        from,
        is_fresh: true,
        ..Query::default()
    }
}

pub async fn serve_read_request(streams: Arc<Streams>, request: ReadRequest) -> Option<ReadResponse> {
    let page = TABLE
        .table(&streams, &request.account)
        .read_local(&fresh_query(request.first_sequence))
        .await
        .ok()?;
    Some(ReadResponse {
        rows: page.messages.into_iter().map(|row| row.payload).collect(),
        next_sequence: page.next,
        has_more: page.has_more,
    })
}

/// A planned change: the rows to write, and the result to return afterwards. Only the last row may have a visible effect.
pub type Plan<T> = Result<(Vec<Row>, T), Error>;

#[derive(SendSync)]
pub struct Store {
    streams: Arc<OnceLock<Weak<Streams>>>,
    pub account: Box<str>,
    pub state: ArcSwap<State>,
    /// Number of live [`Follower`](crate::Follower)s. `is_loaded` says whether the state was read since the first of them was
    /// created.
    pub followers: AtomicUsize,
    pub is_loaded: AtomicBool,
    reader: tokio::sync::Mutex<Reader>,
    /// Keeps this node's writers from conflicting with each other.
    writer: tokio::sync::Mutex<()>,
    recent_until: Mutex<Instant>,
    /// The stream and sequence that the schema validators ([`Follower`](crate::Follower)s) on all nodes are known to have
    /// reached.
    enforced: Mutex<Option<(StreamId, u64)>>,
}

#[derive(Default)]
struct Reader {
    /// Start time of the last complete read.
    started: Option<Instant>,
    /// Progress of a cancelled read, kept so that a large registry loads even if every caller times out.
    partial: Arc<State>,
}

impl Store {
    pub fn new(streams: &Arc<OnceLock<Weak<Streams>>>, account: &str) -> Self {
        Self {
            streams: Arc::clone(streams),
            account: account.into(),
            state: ArcSwap::default(),
            followers: AtomicUsize::new(0),
            is_loaded: AtomicBool::new(false),
            reader: Default::default(),
            writer: Default::default(),
            recent_until: Mutex::new(Instant::now()),
            enforced: Mutex::default(),
        }
    }

    pub fn streams(&self) -> Result<Arc<Streams>, StreamError> {
        let streams = self
            .streams
            .get()
            .and_then(Weak::upgrade)
            .ok_or(StreamError::NotAvailable)?;
        if streams.is_enabled(&self.account) {
            Ok(streams)
        } else {
            Err(StreamError::AccountDisabled)
        }
    }

    /// Returns the state including every write acknowledged before this call.
    #[crate::boxed]
    pub async fn current(&self) -> Result<Arc<State>, Error> {
        let called = Instant::now();
        let read = Box::pin(async {
            let mut reader = self.reader.lock().await;
            while reader.started.is_none_or(|started| started <= called) {
                let started = Instant::now();
                match self.read(&mut reader.partial).await {
                    Ok(()) => reader.started = Some(started),
                    Err(error) if matches!(error.code, Code::NoLeader | Code::Timeout) => {
                        sleep(RETRY_DELAY).await
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(self.state.load_full())
        });
        timeout(READ_TIMEOUT, read)
            .await
            .map_err(|_| StreamError::NotAvailable)?
    }

    /// Returns a possibly stale state, usually without a round trip and even without a quorum. Confirm a miss with
    /// [`current`](Self::current).
    pub async fn recent(&self) -> Result<Arc<State>, Error> {
        self.streams()?;
        if *self.recent_until.lock() <= Instant::now() {
            let is_available = timeout(MAX_STALENESS, self.current()).await.is_ok();
            *self.recent_until.lock() =
                Instant::now() + if is_available { MAX_STALENESS } else { READ_TIMEOUT };
        }
        Ok(self.state.load_full())
    }

    async fn read(&self, state: &mut Arc<State>) -> Result<(), Error> {
        let streams = self.streams()?;
        let stream = match streams.look_up(&self.account, STREAM).await {
            Err(StreamError::StreamNotFound) => None,
            found => Some(found?.id()),
        };
        if state.stream != stream {
            *state = Arc::default();
            Arc::make_mut(state).stream = stream;
        }
        let mut has_more = stream.is_some();
        while has_more {
            let page = TABLE
                .table(&streams, &self.account)
                .read(&fresh_query(state.last_seq + 1))
                .await?;
            for row in page.messages {
                Arc::make_mut(state).apply(Row::decode(&row.payload)?);
                tokio::task::coop::consume_budget().await;
            }
            if page.next > state.last_seq + 1 {
                Arc::make_mut(state).last_seq = page.next - 1;
            }
            has_more = page.has_more;
        }
        self.state.store(Arc::clone(state));
        Ok(())
    }

    /// Plans a change on the compute threads and commits it, planning again after a conflict.
    pub async fn update<T: Send + 'static>(
        self: &Arc<Self>,
        plan: impl Fn(&State) -> Plan<T> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let plan = Arc::new(plan);
        let mut writer_guard = None;
        let attempts = async move {
            loop {
                let state = self.current().await?;
                let plan = Arc::clone(&plan);
                let planned = Arc::clone(&state);
                let (rows, result) = compute(move || plan(&planned)).await??;
                if rows.is_empty() {
                    return Ok(result);
                }
                if writer_guard.is_none() {
                    writer_guard = Some(self.writer.lock().await);
                }
                // Commit in a separate task, so that a client disconnect cannot leave this node's state behind its own write.
                match tokio::spawn(Arc::clone(self).commit(state, rows))
                    .await
                    .map_err(|_| StreamError::OutcomeUnknown)?
                {
                    Ok(true) => return Ok(result),
                    Ok(false) => {}
                    Err(error) if error.code == Code::NoLeader => sleep(RETRY_DELAY).await,
                    Err(error) => return Err(error),
                }
            }
        };
        let result = timeout(WRITE_TIMEOUT, attempts)
            .await
            .map_err(|_| StreamError::OutcomeUnknown)??;
        self.notify_followers().await?;
        Ok(result)
    }

    /// Writes the rows conditionally. Returns `false` if `state` is out of date; nothing visible was written then.
    async fn commit(self: Arc<Self>, state: Arc<State>, rows: Vec<Row>) -> Result<bool, Error> {
        let streams = self.streams()?;
        let config = StreamConfig {
            name: STREAM.into(),
            max_msgs_per_subject: 1,
            metadata: [(CAPTURES_KEY.into(), "nothing".into())].into(),
            ..StreamConfig::default()
        };
        let stream = streams.get_or_create(&self.account, &config).await?;
        let mut last_seq = state.last_seq;
        if state.stream != Some(stream.id()) || self.state.load().last_seq != last_seq {
            return Ok(false);
        }
        let format_8 = streams.cluster().require_format_8().await?;
        for mut row in rows {
            if let Row::Subject(name, subject) = &mut row {
                if subject.live_versions().next().is_none() {
                    subject.incarnation = None;
                } else if format_8.is_some() && state.existing_subject(name, false).is_err() {
                    subject.incarnation = Some(state.last_seq + 1);
                }
            }
            match streams
                .publishing()
                .store(
                    &stream,
                    &TABLE.row(&row.key(), &row.encode()?, WriteCondition::Table(last_seq)),
                )
                .await
            {
                Err(StreamError::WrongLastSequence { .. }) => return Ok(false),
                stored => last_seq = stored?.seq,
            }
        }
        // The write is committed even if this read fails.
        let _ = self.current().await;
        Ok(true)
    }

    /// Waits until the [`Follower`](crate::Follower) validators on all nodes have seen the latest write. They cannot read the
    /// stream on a miss, so this must precede the response to the client.
    async fn notify_followers(&self) -> Result<(), Error> {
        let (stream, seq) = {
            let state = self.state.load();
            (state.stream, state.last_seq)
        };
        if let Some(stream) = stream
            && self.followers.load(Ordering::SeqCst) > 0
            && *self.enforced.lock() != Some((stream, seq))
        {
            self.streams()?.cluster().enforce(stream, Instant::now()).await;
            *self.enforced.lock() = Some((stream, seq));
        }
        Ok(())
    }
}
