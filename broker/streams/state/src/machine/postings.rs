//! Operations on a subject's posting list. Its newest runs are in the subject's row, and older ones in blocks.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::rows::Rows;
use crate::command::StreamId;
use crate::keys;
use crate::keys::posting::{self, Posting};
use crate::keys::subject::SubjectRow;

pub(super) fn decode_block(rows: &Rows, value: &[u8]) -> Result<Vec<Posting>, StorageError> {
    posting::decode(value).map_err(|error| rows.damaged("postings", error))
}

pub(super) fn block_key(prefix: &[u8], seq: u64) -> Vec<u8> {
    let mut key = prefix.to_vec();
    key.extend_from_slice(&seq.to_be_bytes());
    key
}

pub(super) fn next_in(postings: &[Posting], from: u64) -> Option<u64> {
    let at = postings.partition_point(|posting| posting.end() <= from);
    postings.get(at).map(|posting| posting.first.max(from))
}

fn count_in(postings: &[Posting], from: u64) -> u64 {
    let at = postings.partition_point(|posting| posting.end() <= from);
    let rest = postings[at..].iter();
    rest.map(|posting| posting.end() - posting.first.max(from)).sum()
}

fn is_before_tail(row: &SubjectRow, seq: u64) -> bool {
    row.blocks > 0 && row.tail.first().is_none_or(|tail| seq < tail.first)
}

/// The subject's first sequence at or after `from`. `prefix` is the key prefix of its blocks.
pub(super) fn next_posting(
    rows: &Rows,
    prefix: &[u8],
    row: &SubjectRow,
    from: u64,
) -> Result<Option<u64>, StorageError> {
    let from = from.max(row.first);
    if from > row.last.seq {
        return Ok(None);
    }
    if is_before_tail(row, from) {
        if let Some((_, value)) = rows.last_at_or_before(&block_key(prefix, from), prefix)?
            && let Some(seq) = next_in(&decode_block(rows, &value)?, from)
        {
            return Ok(Some(seq));
        }
        if let Some((_, value)) = rows.first_at_or_after(&block_key(prefix, from), prefix)?
            && let Some(seq) = next_in(&decode_block(rows, &value)?, from)
        {
            return Ok(Some(seq));
        }
    }
    Ok(next_in(&row.tail, from))
}

/// Visits the subject's sequences from `from` on, until `visit` breaks.
pub(crate) fn scan_postings(
    rows: &Rows,
    prefix: &[u8],
    row: &SubjectRow,
    from: u64,
    mut visit: impl FnMut(u64) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    let from = from.max(row.first);
    let mut visit_all = |postings: &[Posting]| {
        for posting in postings.iter().filter(|posting| posting.end() > from) {
            for seq in posting.first.max(from)..posting.end() {
                if visit(seq).is_break() {
                    return ControlFlow::Break(());
                }
            }
        }
        ControlFlow::Continue(())
    };
    if is_before_tail(row, from) {
        let first = rows.last_at_or_before(&block_key(prefix, from), prefix)?;
        let key = first.map_or_else(|| block_key(prefix, from), |(key, _)| key);
        let mut ended = false;
        rows.scan_prefix_from(&key, prefix, |_, value| {
            let flow = visit_all(&decode_block(rows, value)?);
            ended = flow.is_break();
            Ok(flow)
        })?;
        if ended {
            return Ok(());
        }
    }
    let _ = visit_all(&row.tail);
    Ok(())
}

/// The exact number of the subject's messages at or after `from`.
pub(crate) fn count_postings(
    rows: &Rows,
    prefix: &[u8],
    row: &SubjectRow,
    from: u64,
) -> Result<u64, StorageError> {
    if from <= row.first {
        return Ok(row.count);
    }
    if from > row.last.seq {
        return Ok(0);
    }
    let mut count = count_in(&row.tail, from);
    if is_before_tail(row, from) {
        let first = rows.last_at_or_before(&block_key(prefix, from), prefix)?;
        let key = first.map_or_else(|| block_key(prefix, from), |(key, _)| key);
        rows.scan_prefix_from(&key, prefix, |_, value| {
            count += count_in(&decode_block(rows, value)?, from);
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(count)
}

/// The last sequence at or before `to`.
pub(crate) fn last_posting_to(
    rows: &Rows,
    prefix: &[u8],
    row: &SubjectRow,
    to: u64,
) -> Result<Option<u64>, StorageError> {
    let last = |postings: &[Posting]| {
        let at = postings
            .partition_point(|posting| posting.first <= to)
            .checked_sub(1)?;
        Some((postings[at].end() - 1).min(to)).filter(|seq| *seq >= row.first)
    };
    if let Some(seq) = last(&row.tail) {
        return Ok(Some(seq));
    }
    let mut key = block_key(prefix, to);
    // A block whose first messages were removed starts above its key, so the result may be in the previous block.
    for _ in 0..2 {
        let Some((found, value)) = rows.last_at_or_before(&key, prefix)? else {
            break;
        };
        if let Some(seq) = last(&decode_block(rows, &value)?) {
            return Ok(Some(seq));
        }
        key = block_key(prefix, posting::first_of(&found).saturating_sub(1));
    }
    Ok(None)
}

pub(super) fn last_posting(
    rows: &Rows,
    prefix: &[u8],
    row: &SubjectRow,
) -> Result<Option<u64>, StorageError> {
    if let Some(newest) = row.tail.last() {
        return Ok(Some(newest.end() - 1));
    }
    let newest = rows.last_at_or_before(&block_key(prefix, u64::MAX), prefix)?;
    let Some((_, value)) = newest else { return Ok(None) };
    Ok(decode_block(rows, &value)?
        .last()
        .map(|posting| posting.end() - 1))
}

/// Removes a sequence from a posting list, splitting its run if needed.
fn remove_seq(postings: &mut Vec<Posting>, seq: u64) {
    let at = postings.partition_point(|posting| posting.end() <= seq);
    let Some(posting) = postings.get_mut(at).filter(|posting| posting.first <= seq) else {
        return;
    };
    let before = seq - posting.first;
    let after = posting.end() - seq - 1;
    match (before, after) {
        (0, 0) => drop(postings.remove(at)),
        (0, _) => {
            *posting = Posting {
                first: seq + 1,
                len: after,
            }
        }
        (_, 0) => posting.len = before,
        _ => {
            posting.len = before;
            postings.insert(
                at + 1,
                Posting {
                    first: seq + 1,
                    len: after,
                },
            );
        }
    }
}

pub(super) fn remove_posting(
    rows: &mut Rows,
    prefix: &[u8],
    row: &mut SubjectRow,
    seq: u64,
) -> Result<(), StorageError> {
    if !is_before_tail(row, seq) {
        remove_seq(&mut row.tail, seq);
        return Ok(());
    }
    let Some((key, value)) = rows.last_at_or_before(&block_key(prefix, seq), prefix)? else {
        return Ok(());
    };
    let mut postings = decode_block(rows, &value)?;
    remove_seq(&mut postings, seq);
    if postings.is_empty() {
        row.blocks -= 1;
        rows.delete(key);
    } else {
        // A block's key may be below its first sequence, never above it.
        rows.put(key, posting::encode(&postings));
    }
    Ok(())
}

/// Key prefix of a subject's blocks.
pub(crate) fn block_prefix(rows: &Rows, stream: StreamId, subject: &[u8]) -> Vec<u8> {
    keys::posting::subject_prefix(rows.group(), stream, subject)
}
