//! Applies [proposal tags](ProposalTag). Receipts belong to the group, so they stay valid when a stream moves or is deleted.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use mainstem_record::{EntryReader, Writer};
use mainstem_storage::StorageError;

use super::rows::Rows;
use super::view::View;
use crate::command::{Outcome, ProposalId, ProposalTag, TagKind};
use crate::error::Error;
use crate::keys::sender::{self, Sender};

/// Incarnations kept per node. There are several, so that a late request from before a restart does not evict the current one.
const MAX_INCARNATIONS: usize = 4;

const NO_EFFECT: Outcome = Outcome::Done { removed: 0 };
const NOT_APPLIED: Outcome = Outcome::Refused(Error::NotAvailable);

#[derive(Default)]
pub(super) struct Receipts {
    /// The rows changed since the last checkpoint, by node. The most recently used incarnation comes first.
    changed: BTreeMap<u64, Vec<Sender>>,
    open: Option<OpenReceipt>,
}

/// A proposal in the current entry whose receipt is not stored yet.
struct OpenReceipt {
    id: ProposalId,
    ordinals: Range<usize>,
    refusals: Box<[u8]>,
}

impl Receipts {
    fn sender(&mut self, rows: &Rows, id: ProposalId) -> Result<&mut Sender, StorageError> {
        let senders = match self.changed.entry(id.node) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                unknown.insert(match rows.get(&sender::key(rows.group(), id.node))? {
                    Some(value) => sender::decode(&value).map_err(|error| rows.damaged("receipts", error))?,
                    None => Vec::new(),
                })
            }
        };
        let sender = match senders
            .iter()
            .position(|sender| sender.incarnation == id.incarnation)
        {
            Some(at) => senders.remove(at),
            None => Sender {
                incarnation: id.incarnation,
                ..Sender::default()
            },
        };
        senders.insert(0, sender);
        senders.truncate(MAX_INCARNATIONS);
        Ok(&mut senders[0])
    }

    pub(super) fn save(&mut self, rows: &mut Rows) {
        for (node, senders) in std::mem::take(&mut self.changed) {
            rows.put(sender::key(rows.group(), node), sender::encode(&senders));
        }
    }
}

impl View {
    /// Appends the outcome of a tag to those of the commands before it, and placeholders for the commands that it skips.
    pub(super) fn apply_tag(
        &mut self,
        entry: &EntryReader<'_>,
        tag: ProposalTag,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), StorageError> {
        self.close_receipt(entry, outcomes)?;
        let ProposalTag { id, completed, kind } = tag;
        let sender = self.receipts.sender(&self.cx.rows, id)?;
        sender.receipts.retain(|number, _| *number > completed);
        let is_new = id.number > sender.last_number;
        sender.last_number = sender.last_number.max(id.number);
        match kind {
            TagKind::Header {
                count,
                predecessor,
                refusals,
            } => {
                let first = outcomes.len() + 1;
                let ordinals = first..entry.count().min(first + count as usize);
                if is_new && (predecessor == 0 || sender.receipts.contains_key(&predecessor)) {
                    self.receipts.open = Some(OpenReceipt {
                        id,
                        ordinals,
                        refusals,
                    });
                    outcomes.push(NO_EFFECT);
                } else {
                    outcomes.push(NOT_APPLIED);
                    // The placeholder is no refusal, because the leader retries refused counter increments.
                    outcomes.resize(ordinals.end, NO_EFFECT);
                }
            }
            TagKind::Trailer => {
                self.receipts.open = Some(OpenReceipt {
                    id,
                    ordinals: 0..outcomes.len(),
                    refusals: Box::default(),
                });
                outcomes.push(NO_EFFECT);
            }
            TagKind::Fence => outcomes.push(match sender.receipts.get(&id.number) {
                Some(receipt) => Outcome::Receipt(receipt[..].into()),
                None => NOT_APPLIED,
            }),
        }
        Ok(())
    }

    /// Stores the receipt of the entry's latest proposal, whose commands have all been applied.
    pub(super) fn close_receipt(
        &mut self,
        entry: &EntryReader<'_>,
        outcomes: &[Outcome],
    ) -> Result<(), StorageError> {
        let Some(OpenReceipt {
            id,
            ordinals,
            refusals,
        }) = self.receipts.open.take()
        else {
            return Ok(());
        };
        let mut outcomes = Cow::Borrowed(outcomes.get(ordinals.clone()).unwrap_or_default());
        if self.may_have_counters() {
            for (ordinal, outcome) in ordinals.zip(outcomes.to_mut()) {
                self.amend_counter_outcome(entry, ordinal, outcome);
            }
        }
        let mut receipt = Vec::new();
        receipt.put_bytes(&refusals);
        crate::outcomes::encode(&outcomes, &mut receipt);
        self.receipts
            .sender(&self.cx.rows, id)?
            .receipts
            .insert(id.number, receipt);
        Ok(())
    }
}
