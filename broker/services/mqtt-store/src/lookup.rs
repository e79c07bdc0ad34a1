//! Reads from the frontend's streams: sessions, retained messages and backlogs.

use std::sync::LazyLock;
use std::time::Duration;

use mainstem_core::retry::LogThrottle;
use mainstem_streams::StoredMessage;
use mainstem_streams::error::Error;
use mainstem_streams::table::{Mode, Page, Query, Scan};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::journal;
use crate::message::{Message, RETAINED_FLAG, SHARED_FLAG, set_topic};
use crate::record::Record;
use crate::remote::{MqttPeerRequest, internal_stream_index};
use crate::store::{
    AccountStreams, InternalStream, MESSAGES, RETAINED, SESSIONS, Store, StoredSession, session_subject,
};

/// Time limit and poll interval for waiting on the final writes of a client's previous connection.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Minimum interval between warnings about unreadable retained messages.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The size at which a read ends. It returns at least one message, if there is any.
#[derive(Clone, Copy, Default)]
pub struct PageSize {
    /// 0 means unlimited.
    pub messages: usize,
    /// 0 means the table's default.
    pub bytes: usize,
}

impl Store {
    fn is_departing(&self, account_streams: &AccountStreams, client_id: &str) -> bool {
        let key = (account_streams.sessions.id(), session_subject(client_id));
        self.departing().contains_key(&key)
    }

    /// Loads a client's stored session.
    pub(crate) async fn load_session(
        &self,
        account_streams: &AccountStreams,
        client_id: &str,
    ) -> Result<Option<StoredSession>, Error> {
        let account = &*account_streams.account.name;
        let subject = session_subject(client_id);
        let deadline = Instant::now() + DEPARTURE_TIMEOUT;
        while self.is_departing(account_streams, client_id) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Wait for this node's pending writes of the session.
        self.streams
            .publishing()
            .await_prior_publishes(account, SESSIONS.name)
            .await;
        let filter = String::from_utf8_lossy(&subject);
        let Some(stored) = journal::get(self.table(account, &SESSIONS), &filter).await? else {
            return Ok(None);
        };
        let Some(record) = Record::decode(&stored.payload) else {
            // A newer version wrote the record, so the client gets a clean session.
            self.delete_session_row(account, stored.seq).await;
            return Ok(None);
        };
        Ok(Some(StoredSession {
            record,
            seq: stored.seq,
        }))
    }

    pub async fn read_message(&self, account: &str, seq: u64) -> Result<Option<Message>, Error> {
        let is_retained = seq & RETAINED_FLAG != 0;
        let stream = if is_retained { &RETAINED } else { &MESSAGES };
        // A missing message may not have reached this replica yet, since the session's record is in another group. Retry with a
        // fresh read.
        for is_fresh in [false, true] {
            let query = Query {
                from: seq & !(RETAINED_FLAG | SHARED_FLAG),
                limit: 1,
                is_fresh,
                ..Query::default()
            };
            let found = self.table(account, stream).read(&query).await?;
            let stored = found.messages.first().filter(|stored| stored.seq == query.from);
            if let Some(stored) = stored {
                let mut message = Message::new(stored, stream.prefix, is_retained);
                message.seq = seq;
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Reads a page of the matching retained messages, including all that were acknowledged before this call. Continues after
    /// `previous_page` if given. Damaged ones are [skipped](Self::unreadable_topics).
    #[crate::boxed]
    pub async fn read_retained(
        &self,
        account_streams: &AccountStreams,
        filters: &[Vec<u8>],
        previous_page: Option<&Page>,
        size: PageSize,
    ) -> Result<(Vec<Message>, Page), Error> {
        let account = &*account_streams.account.name;
        if previous_page.is_none() {
            // Include the QoS 0 retained messages that this node has already submitted.
            self.streams
                .publishing()
                .await_prior_publishes(account, RETAINED.name)
                .await;
        }
        let query = Query {
            // The stream has only each subject's last message, so later pages need not look up all subjects again.
            mode: if previous_page.is_some() {
                Mode::Next
            } else {
                Mode::Last
            },
            subjects: prefixed_subjects(&RETAINED, filters),
            from: previous_page.map_or(0, |page| page.next),
            up_to: previous_page.map_or(0, |page| page.last_seq),
            limit: size.messages,
            max_bytes: size.bytes,
            is_fresh: true,
        };
        let mut page = self.table(account, &RETAINED).read(&query).await?;
        if query.up_to > 0 {
            page.last_seq = query.up_to;
            page.has_more &= page.next <= query.up_to;
            page.messages.retain(|stored| stored.seq <= query.up_to);
        }
        static WARNINGS: LazyLock<Mutex<LogThrottle>> = LazyLock::new(Mutex::default);
        if let Some(topic) = Self::unreadable_topics(&page).next()
            && WARNINGS.lock().should_log(WARNING_INTERVAL)
        {
            tracing::warn!(
                account,
                topic,
                "skipped an unreadable retained message: publish it again"
            );
        }
        let messages = std::mem::take(&mut page.messages);
        let messages = messages.iter().filter(|stored| !stored.payload.is_empty());
        let messages = messages.map(|stored| Message::new(stored, RETAINED.prefix, true));
        let mut found: Vec<Message> = messages
            .filter(|message| !message.is_expired(self.streams.clock()))
            .collect();
        found.sort_by(|one, other| one.topic.cmp(&other.topic));
        Ok((found, page))
    }

    /// The topics whose retained messages a page lacks because they are damaged.
    pub fn unreadable_topics(page: &Page) -> impl Iterator<Item = String> {
        page.unreadable_keys.iter().filter_map(|key| {
            let mut topic = Vec::new();
            set_topic(key.strip_prefix(RETAINED.prefix.as_bytes())?, &mut topic);
            String::from_utf8(topic).ok()
        })
    }

    /// Reads a page of the matching messages from sequence `from` on. Also returns the sequence to continue at.
    #[crate::boxed]
    pub async fn read_messages(
        &self,
        account_streams: &AccountStreams,
        filters: &[Vec<u8>],
        from: u64,
        size: PageSize,
    ) -> Result<(Vec<Message>, u64), Error> {
        let query = Query {
            subjects: prefixed_subjects(&MESSAGES, filters),
            from,
            limit: size.messages,
            max_bytes: size.bytes,
            ..Query::default()
        };
        let page = self
            .table(&account_streams.account.name, &MESSAGES)
            .read(&query)
            .await?;
        let found = page.messages.iter();
        let found = found.map(|stored| Message::new(stored, MESSAGES.prefix, false));
        Ok((found.collect(), page.next))
    }

    /// Scans the whole session stream: records, and empty rows such as heartbeats.
    pub(crate) fn scan_sessions<'a>(&'a self, account: &'a str) -> Scan<'a> {
        self.table(account, &SESSIONS).scan(None)
    }

    pub(crate) async fn has_sessions(&self, account: &str) -> Result<bool, Error> {
        let mut rows = self.scan_sessions(account);
        loop {
            match rows.next().await {
                Ok(None) => return Ok(false),
                Ok(Some(row)) if row.payload.is_empty() => {}
                // A damaged row may be a session. It must not keep the account's other clients from connecting.
                Ok(Some(_)) | Err(Error::StoreBroken(_)) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the session stream's rows that match `filter`. If a subject appears twice, the later row is the current one.
    pub(crate) async fn session_rows(
        &self,
        account: &str,
        filter: &str,
    ) -> Result<Vec<StoredMessage>, Error> {
        self.table(account, &SESSIONS).scan(Some(filter)).collect().await
    }

    /// Deletes a row of the session stream by sequence, so that a newer record is unaffected.
    pub(crate) async fn delete_session_row(&self, account: &str, seq: u64) {
        self.remove(account, &SESSIONS, seq).await;
    }

    /// Deletes a message from one of the frontend's streams. A failure is only logged.
    pub async fn remove(&self, account: &str, stream: &InternalStream, seq: u64) {
        if let Err(error) = self.try_remove(account, stream, seq).await {
            tracing::debug!(
                account,
                seq,
                "failed to delete a message from {}: {error}",
                stream.name
            );
        }
    }

    pub async fn try_remove(&self, account: &str, stream: &InternalStream, seq: u64) -> Result<(), Error> {
        let request = MqttPeerRequest::Remove {
            account: account.into(),
            stream_index: internal_stream_index(stream.name),
            seq,
        };
        if self.streams.cluster().has_replica(account, stream.name) {
            self.table(account, stream).remove(seq).await.map(drop)
        } else {
            self.request_leader(account, stream, &request).await.map(drop)
        }
    }
}

fn prefixed_subjects(stream: &InternalStream, filters: &[Vec<u8>]) -> Vec<Box<str>> {
    let subject = |filter: &Vec<u8>| format!("{}{}", stream.prefix, String::from_utf8_lossy(filter)).into();
    filters.iter().map(subject).collect()
}
