//! Reads from the frontend's streams: sessions, retained messages and backlogs.

use std::sync::Arc;
use std::time::Duration;

use mainstem_streams::StoredMessage;
use mainstem_streams::error::Error;
use mainstem_streams::table::{Mode, Page, Query, Scan};
use tokio::time::Instant;
use wire_mqtt::QoS;

use crate::journal;
use crate::message::{Message, OF_RETAINED, OF_SHARED};
use crate::record::{Open, Record};
use crate::remote::{Question, index_of};
use crate::store::{Kept, Known, MESSAGES, RETAINED, SESSIONS, Shelf, Store, session_subject};

/// Time limit and poll interval for waiting on the final writes of a client's previous connection.
const PATIENCE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(2);

impl Store {
    fn is_parting(&self, shelf: &Shelf, client_id: &str) -> bool {
        let key = (shelf.sessions.id(), session_subject(client_id));
        self.parting().contains_key(&key)
    }

    /// Loads a client's stored session and its unacknowledged messages.
    pub(crate) async fn known(&self, shelf: &Shelf, client_id: &str) -> Result<Option<Known>, Error> {
        let account = &*shelf.account.name;
        let subject = session_subject(client_id);
        let until = Instant::now() + PATIENCE;
        while self.is_parting(shelf, client_id) && Instant::now() < until {
            tokio::time::sleep(PAUSE).await;
        }
        // Wait for this node's pending writes of the session.
        self.streams.settle(account, SESSIONS.name).await;
        let filter = String::from_utf8_lossy(&subject);
        let Some(stored) = journal::get(self.table(account, &SESSIONS), &filter).await? else {
            return Ok(None);
        };
        let Some(record) = Record::decode(&stored.payload) else {
            // A newer version wrote the record, so the client gets a clean session.
            self.forget(account, stored.seq).await;
            return Ok(None);
        };
        let mut open = Vec::new();
        for delivery in &record.open {
            // After PUBREC, only the packet ID is needed.
            let message = match delivery.is_released {
                true => None,
                false => self.message(account, delivery.seq).await?,
            };
            let copy = || {
                let (seq, bytes) = record
                    .extension
                    .copies
                    .iter()
                    .find(|(seq, _)| *seq == delivery.seq && !delivery.is_released)?;
                Message::from_copy(*seq, bytes).ok()
            };
            let message = message.or_else(copy).filter(|message| !message.is_expired());
            // Without a PUBREL, the client would take the next message with this packet ID for a duplicate.
            if message.is_some() || delivery.qos == QoS::ExactlyOnce {
                open.push((
                    Open {
                        is_released: message.is_none(),
                        ..*delivery
                    },
                    message.map(Arc::new),
                ));
            }
        }
        Ok(Some(Known {
            record,
            seq: stored.seq,
            open,
        }))
    }

    pub async fn message(&self, account: &str, seq: u64) -> Result<Option<Message>, Error> {
        let is_retained = seq & OF_RETAINED != 0;
        let kept = if is_retained { &RETAINED } else { &MESSAGES };
        // A missing message may not have reached this replica yet, since the session's record is in another group. Retry with a
        // fresh read.
        for is_fresh in [false, true] {
            let look = Query {
                from: seq & !(OF_RETAINED | OF_SHARED),
                most: 1,
                is_fresh,
                ..Query::default()
            };
            let found = self.table(account, kept).read(&look).await?;
            let stored = found.messages.first().filter(|stored| stored.seq == look.from);
            if let Some(stored) = stored {
                let mut message = Message::new(stored, kept.prefix, is_retained);
                message.seq = seq;
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Reads a page of the matching retained messages, including all that were acknowledged before this call. Continues after
    /// `previous_page` if given.
    pub async fn retained(
        &self,
        shelf: &Shelf,
        filters: &[Vec<u8>],
        so_far: Option<&Page>,
    ) -> Result<(Vec<Message>, Page), Error> {
        let account = &*shelf.account.name;
        if so_far.is_none() {
            // Include the QoS 0 retained messages that this node has already submitted.
            self.streams.settle(account, RETAINED.name).await;
        }
        let look = Query {
            mode: Mode::Last,
            subjects: subjects(&RETAINED, filters),
            from: so_far.map_or(0, |piece| piece.next),
            up_to: so_far.map_or(0, |piece| piece.last_seq),
            is_fresh: true,
            ..Query::default()
        };
        let mut piece = self.table(account, &RETAINED).read(&look).await?;
        if look.up_to > 0 {
            piece.last_seq = look.up_to;
        }
        let messages = std::mem::take(&mut piece.messages);
        let messages = messages.iter().filter(|stored| !stored.payload.is_empty());
        let messages = messages.map(|stored| Message::new(stored, RETAINED.prefix, true));
        let mut found: Vec<Message> = messages.filter(|message| !message.is_expired()).collect();
        found.sort_by(|one, other| one.topic.cmp(&other.topic));
        Ok((found, piece))
    }

    /// Reads up to `max` matching messages from sequence `from` on. Also returns the sequence to continue at.
    pub async fn messages(
        &self,
        shelf: &Shelf,
        filters: &[Vec<u8>],
        from: u64,
        most: usize,
    ) -> Result<(Vec<Message>, u64), Error> {
        let look = Query {
            subjects: subjects(&MESSAGES, filters),
            from,
            most,
            ..Query::default()
        };
        let piece = self.table(&shelf.account.name, &MESSAGES).read(&look).await?;
        let found = piece.messages.iter();
        let found = found.map(|stored| Message::new(stored, MESSAGES.prefix, false));
        Ok((found.collect(), piece.next))
    }

    /// Scans the whole session stream: records, and empty rows such as heartbeats.
    pub(crate) fn sessions<'a>(&'a self, account: &'a str) -> Scan<'a> {
        self.table(account, &SESSIONS).scan(None)
    }

    pub(crate) async fn has_sessions(&self, account: &str) -> Result<bool, Error> {
        let mut rows = self.sessions(account);
        while let Some(row) = rows.next().await? {
            if !row.payload.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads the session stream's rows that match `filter`. If a subject appears twice, the later row is the current one.
    pub(crate) async fn last_of_each(
        &self,
        account: &str,
        filter: &str,
    ) -> Result<Vec<StoredMessage>, Error> {
        self.table(account, &SESSIONS).scan(Some(filter)).collect().await
    }

    /// Deletes a row of the session stream by sequence, so that a newer record is unaffected.
    pub(crate) async fn forget(&self, account: &str, seq: u64) {
        self.remove(account, &SESSIONS, seq).await;
    }

    /// Deletes a message from one of the frontend's streams. A failure is only logged.
    pub async fn remove(&self, account: &str, kept: &Kept, seq: u64) {
        if let Err(error) = self.try_remove(account, kept, seq).await {
            tracing::debug!(
                account,
                seq,
                "failed to delete a message from {}: {error}",
                kept.name
            );
        }
    }

    pub async fn try_remove(&self, account: &str, kept: &Kept, seq: u64) -> Result<(), Error> {
        let question = Question::Remove {
            account: account.into(),
            kept: index_of(kept.name),
            seq,
        };
        match self.streams.has_replica(account, kept.name) {
            true => self.table(account, kept).remove(seq).await.map(drop),
            false => self.ask(account, kept, &question).await.map(drop),
        }
    }
}

fn subjects(kept: &Kept, filters: &[Vec<u8>]) -> Vec<Box<str>> {
    let subject = |filter: &Vec<u8>| format!("{}{}", kept.prefix, String::from_utf8_lossy(filter)).into();
    filters.iter().map(subject).collect()
}
