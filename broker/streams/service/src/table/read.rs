//! Reading a table in bounded pages, from the local replica or from the leader.

use std::num::NonZero;
use std::time::Duration;

use bytes::Bytes;

use super::Table;
use crate::{Batch, Error, GetBatch, StoredMessage};

/// Approximate size limit of a page of [`Mode::Last`].
const MAX_PAGE_BYTES: usize = 8 << 20;
/// Maximum wait in [`Mode::Wait`]. A call between nodes times out after ten seconds.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The kind of read. The discriminants are sent between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The next messages, in order.
    #[default]
    Next = 0,
    /// The last message of each subject.
    Last = 1,
    /// Only the last sequence.
    End = 2,
    /// The next messages of all subjects; waits if there are none yet.
    Wait = 3,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    pub mode: Mode,
    /// Subject filters; empty matches all subjects.
    pub subjects: Vec<Box<str>>,
    /// First sequence.
    pub from: u64,
    /// For [`Mode::Last`]: the state as of this sequence; 0: now.
    pub up_to: u64,
    /// Maximum number of messages; 0: a full page.
    pub limit: usize,
    /// The page is filled until it reaches this size; 0: the default of the mode.
    pub max_bytes: usize,
    /// Include every write acknowledged before the read.
    pub is_fresh: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub messages: Vec<StoredMessage>,
    /// The sequence at which to continue.
    pub next: u64,
    /// The stream's last sequence at the start of the read.
    pub last_seq: u64,
    /// The page is incomplete: more rows follow, or rows were replaced during the read.
    pub has_more: bool,
    /// The keys of the damaged rows that were [skipped](super::OnDamage::Skip). These rows are not deleted.
    pub unreadable_keys: Vec<Bytes>,
}

/// Iterates over rows with one page in memory. A row replaced meanwhile may appear twice, the newer one last, but is never missed.
pub struct Scan<'a> {
    table: Table<'a>,
    query: Option<Query>,
    page: std::vec::IntoIter<StoredMessage>,
}

impl<'a> Table<'a> {
    /// Scans the matching rows, or all without a filter, including every write acknowledged before the first read.
    pub fn scan(self, filter: Option<&str>) -> Scan<'a> {
        let query = Query {
            subjects: filter.into_iter().map(Box::from).collect(),
            is_fresh: true,
            ..Query::default()
        };
        Scan {
            table: self,
            query: Some(query),
            page: Vec::new().into_iter(),
        }
    }

    #[crate::boxed]
    pub async fn read(&self, query: &Query) -> Result<Page, Error> {
        if let Some(remote) = self.schema.remote
            && !self.is_local()
        {
            let stream = self.streams.look_up(self.account, self.schema.stream).await?;
            let request = (remote.request)(self.account, self.schema.stream, query);
            if let Some(response) = self.streams.cluster().call_leader(&stream, request).await? {
                return (remote.response)(&response).map_err(|_| Error::NotAvailable);
            }
        }
        self.read_local(query).await
    }

    #[crate::boxed]
    pub async fn read_local(&self, query: &Query) -> Result<Page, Error> {
        let Self {
            streams,
            account,
            schema,
            ..
        } = *self;
        if query.is_fresh {
            streams.reads().catch_up(account, schema.stream).await?;
        }
        let mut tail = streams.reads().tail(account, schema.stream, query.from)?;
        let mut page = Page {
            next: query.from,
            last_seq: tail.last_seq(),
            ..Page::default()
        };
        match query.mode {
            Mode::End => {}
            Mode::Wait => {
                if let Ok(found) =
                    tokio::time::timeout(MAX_WAIT, tail.next_or_past(query.limit, query.from)).await
                {
                    page.messages = found?;
                }
                page.next = tail.position();
            }
            Mode::Next | Mode::Last => self.fill(&mut page, query).await?,
        }
        Ok(page)
    }

    async fn fill(self, page: &mut Page, query: &Query) -> Result<(), Error> {
        let get = GetBatch {
            subjects: query.subjects.clone(),
            multi_last: query.mode == Mode::Last,
            seq: query.from,
            up_to_seq: query.up_to,
            batch: query.limit,
            max_bytes: query.max_bytes,
            ..GetBatch::default()
        };
        let mut batch = self
            .streams
            .reads()
            .get_batch(self.account, self.schema.stream, &get)
            .await?
            .on_damage(self.on_damage);
        self.read_batch(page, &mut batch, query).await?;
        if !batch.unreadable_seqs.is_empty() {
            page.unreadable_keys = self.keys_of(&batch.unreadable_seqs, &query.subjects).await?;
        }
        Ok(())
    }

    /// Looks up the keys of rows in the subject index, without reading the rows. `seqs` is sorted.
    async fn keys_of(self, seqs: &[u64], filters: &[Box<str>]) -> Result<Vec<Bytes>, Error> {
        let mut keys = Vec::new();
        for filter in filters
            .iter()
            .map(|filter| &**filter)
            .chain(filters.is_empty().then_some(">"))
        {
            let mut cursor = None;
            loop {
                let reads = self.streams.reads();
                let (subjects, next) = reads
                    .subject_page(self.account, self.schema.stream, filter, cursor)
                    .await?;
                let found = subjects
                    .into_iter()
                    .filter(|(_, range)| seqs.binary_search(range.end()).is_ok());
                keys.extend(found.map(|(subject, _)| Bytes::from(subject)));
                cursor = next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    async fn read_batch(self, page: &mut Page, batch: &mut Batch, query: &Query) -> Result<(), Error> {
        let size = |row: &StoredMessage| row.subject.len() + row.headers.len() + row.payload.len();
        let mut bytes = 0;
        let multi_last = query.mode == Mode::Last;
        let max_bytes = NonZero::new(query.max_bytes).map_or(MAX_PAGE_BYTES, NonZero::get);
        let limit = NonZero::new(query.limit).map_or(usize::MAX, NonZero::get);
        while bytes < max_bytes && page.messages.len() < limit {
            let found = batch.read().await?;
            // Another replica may have the row, so the caller must not take it for deleted.
            if batch.has_gap && self.streams.is_clustered() {
                return Err(Error::NotAvailable);
            }
            page.has_more = !multi_last && batch.has_pending();
            let Some(last) = found.last() else {
                page.next = page.next.max(page.last_seq + 1);
                return Ok(());
            };
            page.next = last.seq + 1;
            bytes += found.iter().map(size).sum::<usize>();
            page.messages.extend(found);
            if !multi_last && query.max_bytes == 0 {
                return Ok(());
            }
        }
        page.has_more = batch.has_pending();
        Ok(())
    }
}

impl Scan<'_> {
    #[crate::boxed]
    pub async fn next(&mut self) -> Result<Option<StoredMessage>, Error> {
        while self.page.len() == 0
            && let Some(query) = self.query.take()
        {
            if !query.is_fresh {
                tokio::task::yield_now().await;
            }
            let page = self.table.read(&query).await?;
            self.query = page.has_more.then_some(Query {
                from: page.next,
                is_fresh: false,
                ..query
            });
            self.page = page.messages.into_iter();
        }
        Ok(self.page.next())
    }

    /// Loads all rows into memory. Use it only with filters that match few rows.
    pub async fn collect(mut self) -> Result<Vec<StoredMessage>, Error> {
        let mut rows = Vec::new();
        while let Some(row) = self.next().await? {
            rows.push(row);
        }
        Ok(rows)
    }
}
