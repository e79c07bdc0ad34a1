//! The user directory's rows. They are opaque here: `mainstem-identity` stores managed users, roles, accounts and quotas in them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_rpc::directory::{Page, ReadRequest, Row};

use crate::error::Error;

/// Maximum changed keys kept for incremental reads. A reader that is further behind gets a full listing.
const MAX_RECENT_KEYS: usize = 4_096;
/// A page ends once it has this many bytes.
const PAGE_BYTES: usize = 4 << 20;

#[derive(Default)]
pub struct DirectoryRows {
    rows: BTreeMap<Arc<str>, Bytes>,
    /// The directory's revision, which each change raises by one.
    revision: u64,
    /// The total size of keys and values.
    bytes: usize,
    /// All keys that changed after revision `recent_from`, each with the revision of the change.
    recent: VecDeque<(u64, Arc<str>)>,
    recent_from: u64,
}

impl DirectoryRows {
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, key: &str) -> Option<&Bytes> {
        self.rows.get(key)
    }

    /// All rows, in the order of their keys.
    pub fn all(&self) -> impl Iterator<Item = Row> {
        self.rows.keys().map(|key| self.row(key))
    }

    /// Returns the changes since the reader's revision if they are known and fit in a page, and otherwise a page of all rows.
    pub fn read(&self, request: &ReadRequest) -> Page {
        if request.after.is_none() && (self.recent_from..=self.revision).contains(&request.revision) {
            let changed = self
                .recent
                .iter()
                .rev()
                .take_while(|(at, _)| *at > request.revision);
            let page = self.page(changed.map(|(_, key)| key).collect::<BTreeSet<_>>());
            if !page.has_more {
                return page;
            }
        }
        let start = request.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        Page {
            is_listing: true,
            ..self.page(
                self.rows
                    .range::<str, _>((start, Bound::Unbounded))
                    .map(|(key, _)| key),
            )
        }
    }

    pub(super) fn load_revision(&mut self, revision: u64) {
        self.revision = revision;
        self.recent_from = revision;
    }

    pub(super) fn load(&mut self, key: Arc<str>, value: Bytes) {
        self.bytes += key.len() + value.len();
        self.rows.insert(key, value);
    }

    /// # Errors
    /// [`Error::WrongLastSequence`]: the revision is not `expected`.
    pub(super) fn change(&mut self, expected: u64, rows: &[Row]) -> Result<(), Error> {
        if expected != self.revision {
            return Err(Error::WrongLastSequence { last: self.revision });
        }
        self.revision += 1;
        for row in rows {
            let key: Arc<str> = row.key.as_str().into();
            if let Some(before) = self.rows.remove(&key) {
                self.bytes -= key.len() + before.len();
            }
            if let Some(value) = &row.value {
                self.load(Arc::clone(&key), value.clone());
            }
            self.recent.push_back((self.revision, key));
            if self.recent.len() > MAX_RECENT_KEYS
                && let Some((forgotten, _)) = self.recent.pop_front()
            {
                self.recent_from = forgotten;
            }
        }
        Ok(())
    }

    fn row(&self, key: &str) -> Row {
        Row {
            key: key.to_owned(),
            value: self.rows.get(key).cloned(),
        }
    }

    fn page<'a>(&self, keys: impl IntoIterator<Item = &'a Arc<str>>) -> Page {
        let mut page = Page {
            revision: self.revision,
            ..Page::default()
        };
        let mut bytes = 0;
        for key in keys {
            if bytes >= PAGE_BYTES {
                page.has_more = true;
                break;
            }
            let row = self.row(key);
            bytes += key.len() + row.value.as_ref().map_or(0, Bytes::len);
            page.rows.push(row);
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &str, value: Option<&[u8]>) -> Row {
        Row {
            key: key.to_owned(),
            value: value.map(Bytes::copy_from_slice),
        }
    }

    fn since(revision: u64) -> ReadRequest {
        ReadRequest {
            revision,
            after: None,
        }
    }

    #[test]
    fn a_change_needs_the_current_revision_and_is_read_incrementally() {
        let mut rows = DirectoryRows::default();
        rows.change(0, &[row("a", Some(b"1")), row("b", Some(b"2"))])
            .unwrap();
        assert_eq!(
            rows.change(0, &[row("a", None)]),
            Err(Error::WrongLastSequence { last: 1 })
        );
        rows.change(1, &[row("a", None)]).unwrap();
        let page = rows.read(&since(1));
        assert_eq!(
            (page.revision, page.is_listing, page.rows),
            (2, false, vec![row("a", None)])
        );
        assert_eq!(rows.bytes(), 2);
        assert!(rows.read(&since(2)).rows.is_empty());
        assert!(rows.read(&since(3)).is_listing);
    }

    #[test]
    fn a_reader_that_is_far_behind_gets_all_rows_in_pages() {
        let mut rows = DirectoryRows::default();
        let all: Vec<_> = (0..=MAX_RECENT_KEYS)
            .map(|key| row(&format!("{key:05}"), Some(&[0; 2_048])))
            .collect();
        rows.change(0, &all).unwrap();
        let mut listed: Vec<Row> = Vec::new();
        let mut pages = 0;
        loop {
            let after = listed.last().map(|row| row.key.clone());
            let page = rows.read(&ReadRequest { revision: 0, after });
            assert!(page.is_listing);
            listed.extend(page.rows);
            pages += 1;
            if !page.has_more {
                break;
            }
        }
        assert_eq!((pages, listed), (3, all));
    }
}
