//! The limit of what waits for a client that is away: the oldest messages go.

use std::sync::atomic::Ordering;

use mainstem_streams::error::Error;
use mainstem_streams::matching::Filters;

use crate::admin::clients::waiting;
use crate::record::Record;
use crate::store::{MESSAGES, Shelf, Store};

impl Store {
    /// Has a session go on where no more messages wait for it than may. `end`: the last sequence. Returns whether it loses any.
    pub(crate) async fn shorten(&self, account: &str, record: &mut Record, end: u64) -> Result<bool, Error> {
        let lost = self.pass_messages(account, record, end).await? + self.pass_bytes(account, record).await?;
        if lost > 0 {
            let before = self.overflowed.fetch_add(lost, Ordering::Relaxed);
            // Ever more seldom: many sessions may be full for long.
            if before.checked_ilog2() < (before + lost).checked_ilog2() {
                tracing::warn!(
                    account,
                    lost,
                    in_all = before + lost,
                    "an MQTT session is full; dropping its oldest messages: see mqtt.max_session_messages and mqtt.max_session_bytes"
                );
            }
        }
        Ok(lost > 0)
    }

    /// Passes over what takes too many bytes. Returns how many messages that were.
    async fn pass_bytes(&self, account: &str, record: &mut Record) -> Result<u64, Error> {
        let most = self.max_waiting_bytes.load(Ordering::Relaxed);
        if most == 0 || record.stored_filters().next().is_none() {
            return Ok(0);
        }
        let filters = Filters::new(
            record
                .stored_filters()
                .map(|filter| [MESSAGES.prefix.as_bytes(), &filter].concat()),
        );
        let (cursor, lost) = self
            .streams
            .surplus(account, MESSAGES.name, &filters, record.cursor, most)
            .await?;
        record.cursor = cursor;
        Ok(lost)
    }

    /// The same for too many messages.
    async fn pass_messages(&self, account: &str, record: &mut Record, end: u64) -> Result<u64, Error> {
        let most = self.max_waiting.load(Ordering::Relaxed);
        if most == 0 || (end + 1).saturating_sub(record.cursor) <= most {
            return Ok(0);
        }
        let filters: Vec<Vec<u8>> = record.stored_filters().collect();
        let all = waiting(self, account, &filters, record.cursor).await?;
        if all <= most {
            return Ok(0);
        }
        // From the first on there are too many, from the second on there are not.
        let (mut many, mut few) = (record.cursor, end + 1);
        while few - many > 1 {
            let middle = many + (few - many) / 2;
            match waiting(self, account, &filters, middle).await? > most {
                true => many = middle,
                false => few = middle,
            }
        }
        record.cursor = few;
        Ok(all - most)
    }

    /// The same for a client that comes back. Where messages can not be counted, all come.
    pub(crate) async fn shorten_now(&self, account: &str, record: &mut Record) {
        if self.max_waiting.load(Ordering::Relaxed) == 0
            && self.max_waiting_bytes.load(Ordering::Relaxed) == 0
        {
            return;
        }
        if let Ok(end) = self.end_of(account, &MESSAGES).await {
            // More come where this fails.
            let _ = self.shorten(account, record, end).await;
        }
    }

    /// The same for the offline session whose row has the sequence `seq`.
    pub(crate) async fn shorten_kept(&self, shelf: &Shelf, seq: u64, end: u64) -> Result<(), Error> {
        let account = &*shelf.account.name;
        if let Some((stored, mut record)) = self.session_at(account, seq).await?
            && self.shorten(account, &mut record, end).await?
        {
            match self.rewrite(shelf, (&stored.subject, seq), &record).await {
                // A client that has come back meanwhile goes on as it is.
                Ok(_) | Err(Error::WrongLastSequence { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
