//! The account records of this node: decides which record wins, saves it, and applies it to the accounts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_core::config::ResolverConfig;
use mainstem_core::limits::Limit;

use super::error::RequestError;
use super::record::{Record, unix_ms};
use super::{ResolverCounts, files};

/// Maximum failed writes in one attempt to save records. The disk is then probably failing, so the remaining records wait for
/// the next attempt.
const MAX_SAVE_FAILURES: usize = 8;

pub(super) struct Store {
    pub(super) node: Arc<Node>,
    pub(super) access: Arc<Access>,
    pub(super) config: ResolverConfig,
    pub(super) counts: Arc<ResolverCounts>,
    /// The newest record of each account, by the account's public key.
    pub(super) records: BTreeMap<String, Record>,
    /// The preloaded JWTs of the last loaded configuration, or `None` before the first load.
    preload: Option<Vec<String>>,
    /// The accounts whose JWT or tombstone has not been written to disk yet.
    unsaved: BTreeSet<String>,
    /// Accounts whose record has changed since the last [`apply`](Self::apply).
    unapplied: BTreeSet<String>,
    /// Whether a record has changed without a push, so that this node's leaves have yet to hear of it.
    pub(super) has_adopted: bool,
}

impl Store {
    pub(super) fn new(node: &Arc<Node>, access: &Arc<Access>, config: &ResolverConfig) -> Self {
        Self {
            node: Arc::clone(node),
            access: Arc::clone(access),
            config: config.clone(),
            counts: Arc::default(),
            records: BTreeMap::new(),
            preload: None,
            unsaved: BTreeSet::new(),
            unapplied: BTreeSet::new(),
            has_adopted: false,
        }
    }

    /// Merges the account JWTs on disk and the preloaded JWTs into the in-memory records, without writing anything.
    pub(super) fn load(&mut self, preload: Vec<String>) -> io::Result<()> {
        let users = self.access.users();
        // Forget the JWTs whose signer is no longer a trusted operator key.
        self.records.retain(|_, record| {
            record
                .jwt
                .as_ref()
                .is_none_or(|jwt| users.is_operator_key(&jwt.issuer))
        });
        let mut saved = Vec::new();
        for files::Loaded { path, key, record } in files::load(&self.config.dir, &users)? {
            match record {
                Ok(record) => {
                    self.adopt(&key, record.clone());
                    saved.push((key, record));
                }
                Err(error) => {
                    let reason = error.to_string();
                    self.counts.file_errors.fetch_add(1, Ordering::Relaxed);
                    tracing::error!("account resolver: ignored {path:?}: {}", reason.escape_debug());
                }
            }
        }
        for text in &preload {
            // Among records with the same `iat`, a preloaded JWT wins if this reload added it, and loses otherwise.
            let is_added = self.preload.as_ref().is_some_and(|before| !before.contains(text));
            let received_ms = if is_added { unix_ms(SystemTime::now()) } else { 0 };
            if let Ok(jwt) = users.verify_account(text) {
                self.adopt(&jwt.subject.clone(), Record::of(jwt, received_ms));
            }
        }
        self.preload = Some(preload);
        // Mark all records to be applied, and to be saved unless their file is already current.
        self.unapplied = self.records.keys().cloned().collect();
        self.unsaved = self.unapplied.clone();
        for (key, record) in saved {
            if self.records.get(&key).is_some_and(|kept| kept.is_same(&record)) {
                self.unsaved.remove(&key);
            }
        }
        Ok(())
    }

    /// Accepts a record from a file, the configuration, a peer or a hub, if it is newer than the stored record. It takes effect
    /// even if it cannot be saved, because it may revoke users.
    pub(super) fn adopt(&mut self, key: &str, record: Record) {
        let is_beaten = |own: &Record| own.rank() >= record.rank() || own.is_same(&record);
        let deletes_system = record.jwt.is_none() && key == self.access.users().system_account();
        if !deletes_system && !self.records.get(key).is_some_and(is_beaten) {
            self.has_adopted = true;
            self.unsaved.insert(key.to_owned());
            self.unapplied.insert(key.to_owned());
            self.records.insert(key.to_owned(), record);
        }
    }

    /// Stores a pushed JWT or a deletion, which also replaces a record with the same `iat`. After an error, nothing has
    /// changed.
    pub(super) fn push(&mut self, key: &str, mut record: Record) -> Result<(), RequestError> {
        let own = self.records.get(key);
        if let Some(own) = own {
            if own.issued_at > record.issued_at {
                return Err(match own.jwt {
                    Some(_) => RequestError::Outdated(key.to_owned()),
                    None => RequestError::DeletedLater(key.to_owned()),
                });
            }
            if own.is_same(&record) && !self.unsaved.contains(key) {
                // The record may have been loaded from a file whose rename was never synced.
                return files::sync_names(&self.config.dir).or_else(|_| self.save(key, own));
            }
            record.received_ms = record.received_ms.max(own.received_ms.saturating_add(1));
        }
        if record.jwt.is_some() {
            self.check_capacity(key)?;
        }
        self.save(key, &record)?;
        self.unsaved.remove(key);
        self.unapplied.insert(key.to_owned());
        self.records.insert(key.to_owned(), record);
        Ok(())
    }

    /// Fails if a JWT for `key` would exceed the limit on accounts.
    pub(super) fn check_capacity(&self, key: &str) -> Result<(), RequestError> {
        let is_added = self.records.get(key).is_none_or(|own| own.jwt.is_none());
        if is_added
            && self
                .config
                .limit
                .is_some_and(|limit| self.jwts().count() >= limit as usize)
        {
            Limit::ResolverAccounts.report(format_args!("refused account {key}"));
            return Err(RequestError::StoreFull);
        }
        Ok(())
    }

    /// The key and JWT of each account.
    pub(super) fn jwts(&self) -> impl Iterator<Item = (&str, &str)> {
        let live = self.records.iter().filter(|(_, record)| record.jwt.is_some());
        live.map(|(key, record)| (key.as_str(), record.text()))
    }

    /// Applies the changed records to the accounts and their clients. Returns whether there were any.
    pub(super) fn apply(&mut self) -> bool {
        if self.unapplied.is_empty() {
            return false;
        }
        let mut jwts = Vec::new();
        let mut deleted = Vec::new();
        for key in std::mem::take(&mut self.unapplied) {
            match self.records.get(&key).and_then(|record| record.jwt.clone()) {
                Some(jwt) => jwts.push(jwt),
                None => deleted.push(key),
            }
        }
        self.access.delete_accounts(&self.node.accounts, &deleted);
        let installed = self.access.install_accounts(&self.node.accounts, jwts);
        for error in installed.into_iter().filter_map(Result::err) {
            tracing::warn!("account resolver: a stored JWT is not in effect: {error}");
        }
        self.counts
            .accounts
            .store(self.jwts().count() as u64, Ordering::Relaxed);
        true
    }

    /// Writes all unsaved records to disk. Returns false if some could not be written.
    pub(super) fn save_adopted(&mut self) -> bool {
        for key in std::mem::take(&mut self.unsaved) {
            let is_saved = self.unsaved.len() < MAX_SAVE_FAILURES
                && (self.records.get(&key)).is_none_or(|record| self.save(&key, record).is_ok());
            if !is_saved {
                self.unsaved.insert(key);
            }
        }
        self.counts
            .unsaved
            .store(self.unsaved.len() as u64, Ordering::Relaxed);
        self.unsaved.is_empty()
    }

    fn save(&self, key: &str, record: &Record) -> Result<(), RequestError> {
        files::save(&self.config.dir, key, record).map_err(|error| {
            self.counts.file_errors.fetch_add(1, Ordering::Relaxed);
            tracing::error!(
                "account resolver: cannot save {key} in {:?}: {error}",
                self.config.dir
            );
            RequestError::Save {
                key: key.to_owned(),
                error,
            }
        })
    }
}
