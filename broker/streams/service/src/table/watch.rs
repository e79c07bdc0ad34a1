//! Following a table's writes.

use std::sync::{Arc, Weak};

use super::{Mode, Query, Schema};
use crate::{Error, StoredMessage, Streams, Tail};

/// Yields rows as they are written. Removals are not reported.
pub struct Watch {
    source: Source,
    position: u64,
}

enum Source {
    Local(Tail),
    Leader(Weak<Streams>, Box<str>, Schema),
}

impl Schema {
    /// Follows an account's table from the sequence `from`. From 0, the first read returns at once even if the table is empty.
    pub fn watch(self, streams: &Arc<Streams>, account: &str, from: u64) -> Result<Watch, Error> {
        let source = match streams.reads().tail(account, self.stream, from) {
            Err(Error::NotAvailable) if !self.table(streams, account).is_local() => {
                Source::Leader(Arc::downgrade(streams), account.into(), self)
            }
            tail => Source::Local(tail?),
        };
        Ok(Watch {
            source,
            position: from,
        })
    }
}

impl Watch {
    /// Waits for up to `limit` rows. Returns none if only the position advanced, or a remote read timed out. Cancel safe.
    ///
    /// # Errors
    /// As [`Tail::next`]. After [`Error::NotAvailable`], watch again from [`position`](Watch::position).
    pub async fn next(&mut self, limit: usize) -> Result<Vec<StoredMessage>, Error> {
        let (rows, position) = match &mut self.source {
            Source::Local(tail) => (tail.next_or_past(limit, self.position).await?, tail.position()),
            Source::Leader(streams, account, schema) => {
                let streams = streams.upgrade().ok_or(Error::NotAvailable)?;
                let table = schema.table(&streams, account);
                if table.is_local() {
                    return Err(Error::NotAvailable);
                }
                let query = Query {
                    mode: Mode::Wait,
                    from: self.position,
                    limit,
                    ..Query::default()
                };
                let page = table.read(&query).await?;
                (page.messages, page.next)
            }
        };
        self.position = position;
        Ok(rows)
    }

    /// Every row below this sequence has been returned or removed.
    pub fn position(&self) -> u64 {
        self.position
    }
}
