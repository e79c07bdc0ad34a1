//! Lists a stream's subjects and removed sequences from the local replica.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::api::survey::SCAN_BATCH;
use crate::error::Error;
use crate::machine::View;
use crate::matching::Filters;
use crate::{Reads, from_storage};

/// Subjects with their first and last sequences, and the cursor of the next page.
type SubjectPage = (Vec<(Box<[u8]>, RangeInclusive<u64>)>, Option<Vec<u8>>);

impl<'a> Reads<'a> {
    /// Visits the matching subjects of the local replica, in pages between which writes continue. A subject may be visited
    /// twice.
    pub async fn visit_subjects(
        self,
        account: &str,
        stream: &str,
        filter: &str,
        mut visit: impl FnMut(&[u8]) + Send,
    ) -> Result<(), Error> {
        let mut from = None;
        loop {
            let (subjects, next) = self.subject_page(account, stream, filter, from).await?;
            subjects.iter().for_each(|(subject, _)| visit(subject));
            from = next;
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Reads one page for [`visit_subjects`](Self::visit_subjects). `from` is `None` for the first page, and the last page
    /// returns no cursor.
    #[crate::boxed]
    pub async fn subject_page(
        self,
        account: &'a str,
        stream: &str,
        filter: &str,
        from: Option<Vec<u8>>,
    ) -> Result<SubjectPage, Error> {
        let (record, replica) = self.streams.locate(account, stream)?;
        let id = record.id;
        let machine = Arc::clone(&replica.machine);
        let filters = Filters::new([filter]);
        let step = move || {
            let mut subjects = Vec::new();
            let next = machine
                .with(|view| view.subjects_page(id, &filters, (from.as_deref(), SCAN_BATCH), &mut subjects));
            (subjects, next)
        };
        let (subjects, next) = self.streams.readers.run(step).await?;
        Ok((subjects, next.map_err(from_storage)?))
    }

    /// Returns which of `seqs` the local replica has removed, and how many messages it has below `end` at the same moment.
    #[crate::boxed]
    pub async fn removed_among(
        self,
        account: &'a str,
        stream: &str,
        seqs: &[u64],
        end: u64,
    ) -> Result<(Vec<u64>, u64), Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let query = |view: &mut View| {
            let state = view.stream(record.id).filter(|state| state.last_seq + 1 >= end);
            let total = state.ok_or(Error::NotAvailable)?.total_msgs();
            let later = view
                .count_from(record.id, &Filters::all(), end)
                .map_err(from_storage)?;
            Ok((
                view.missing_seqs(record.id, seqs.iter().copied())
                    .map_err(from_storage)?,
                total.saturating_sub(later),
            ))
        };
        replica.lookup(query).await
    }
}
