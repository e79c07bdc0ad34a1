//! Keeps and exchanges the operator's signed deletion requests. A leaf trusts no tombstone of its hub without one, so every node
//! of the hub needs them.
//!
//! A request travels as a line `KEY,KEY|REQUEST`, with those of its accounts that are still deleted.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use nats_jwt::Generic;

use super::error::RequestError;
use super::files;
use super::record::Record;
use super::store::Store;

/// Precedes the line of a deletion request in a response to a leaf.
pub(super) const DELETION_PREFIX: &str = "deleted|";

/// A verified deletion request.
struct Deletion<'a> {
    keys: Vec<&'a str>,
    issued_at: i64,
    request: &'a str,
}

impl Store {
    /// Encodes the requests of the deleted accounts that `is_wanted` selects.
    pub(super) fn deletion_lines(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let mut keys_by_request = BTreeMap::<String, Vec<&str>>::new();
        for (key, record) in &self.records {
            if record.jwt.is_some() || !is_wanted(key) {
                continue;
            }
            match files::read_deletion(&self.config.dir, key) {
                Ok(request) => keys_by_request.entry(request).or_default().push(key),
                // Earlier releases kept no requests.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    self.counts.file_errors.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(
                        "account resolver: cannot read the deletion of {key} for leaves: {error}"
                    );
                }
            }
        }
        let requests = keys_by_request.into_iter();
        requests
            .map(|(request, keys)| format!("{}|{request}", keys.join(",")))
            .collect()
    }

    /// Deletes the accounts in a hub's line, unless their JWTs are newer than the request.
    pub(super) fn adopt_deletion(&mut self, line: &str, received_ms: u64) -> Result<(), RequestError> {
        let deletion = self.verify_deletion(line)?;
        let tombstone = Record {
            issued_at: deletion.issued_at,
            received_ms,
            jwt: None,
        };
        let is_beaten = |own: &Record| own.is_same(&tombstone) || own.rank() > tombstone.rank();
        for key in deletion.keys {
            if !self.records.get(key).is_some_and(is_beaten) {
                self.adopt(key, tombstone.clone());
                self.keep_deletion(key, deletion.request);
            }
        }
        Ok(())
    }

    /// Saves the request in a peer's line. The peer sends its tombstones next.
    pub(super) fn keep_peer_deletion(&self, line: &str) -> Result<(), RequestError> {
        let deletion = self.verify_deletion(line)?;
        for key in deletion.keys {
            if self
                .records
                .get(key)
                .is_none_or(|own| own.issued_at <= deletion.issued_at)
            {
                self.keep_deletion(key, deletion.request);
            }
        }
        Ok(())
    }

    pub(super) fn keep_deletion(&self, key: &str, request: &str) {
        if let Err(error) = files::save_deletion(&self.config.dir, key, request) {
            self.counts.file_errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!("account resolver: cannot keep the deletion of {key} for leaves: {error}");
        }
    }

    fn verify_deletion<'a>(&self, line: &'a str) -> Result<Deletion<'a>, RequestError> {
        let (keys, request) = line.split_once('|').ok_or(RequestError::Malformed)?;
        let claims = nats_jwt::decode::<Generic>(request)?;
        let signed = self.keys_to_delete(&claims)?;
        let keys: Vec<_> = keys.split(',').collect();
        if !keys.iter().all(|key| signed.iter().any(|listed| listed == key)) {
            return Err(RequestError::WrongSubject);
        }
        Ok(Deletion {
            keys,
            issued_at: claims.issued_at,
            request,
        })
    }
}
