//! Read-only queries about an account's imports and exports.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::import::{ImportError, Link, local_subject};
use super::table::{Import, Table};
use crate::account::Account;
use crate::auth::Principal;
use crate::config::{ImportConfig, ShareKind};

/// An import, and its traffic on this node since it became active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportStatus {
    pub importer: String,
    pub config: ImportConfig,
    /// The filter of the imported subjects, as the importing account names them.
    pub local_subject: String,
    /// The reason why the import is inactive.
    pub error: Option<ImportError>,
    /// The number of imported messages that had a recipient or, for a service import, the number of requests.
    pub messages: u64,
    pub bytes: u64,
    pub dropped: u64,
}

/// An account that a message reaches through a stream import.
pub struct StreamHop {
    /// The importing account.
    pub account: Arc<Account>,
    /// The message's subject in the importing account.
    pub subject: Vec<u8>,
}

impl Link {
    fn status(&self) -> ImportStatus {
        ImportStatus {
            importer: self.importer.name.clone(),
            config: self.config.clone(),
            local_subject: self.terms.local_filter.clone(),
            error: None,
            messages: self.messages.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
        }
    }
}

impl Account {
    /// The account's own imports, in the order of its configuration.
    pub fn imports(&self) -> Vec<ImportStatus> {
        let status = |(config, import): (&ImportConfig, &Import)| match import {
            Ok(link) => link.status(),
            Err(error) => ImportStatus {
                importer: self.name.clone(),
                config: config.clone(),
                local_subject: local_subject(config),
                error: Some(error.clone()),
                messages: 0,
                bytes: 0,
                dropped: 0,
            },
        };
        let list = |table: &Table| {
            table
                .config
                .imports
                .iter()
                .zip(&table.imports)
                .map(status)
                .collect()
        };
        self.imports.with_table(list).unwrap_or_default()
    }

    /// Other accounts' active imports from this account.
    pub fn importers(&self) -> Vec<ImportStatus> {
        let list = |table: &Table| table.importers.iter().map(|link| link.status()).collect();
        self.imports.with_table(list).unwrap_or_default()
    }

    /// The principal that authorizes `importer`'s requests in this account, if `importer` imports any of its services.
    pub fn importer_principal(&self, importer: &str) -> Option<Arc<Principal>> {
        self.imports.with_table(|table| {
            let link = table
                .importers
                .iter()
                .find(|link| link.importer.name == importer)?;
            table.principals.get(&link.importer.id).cloned()
        })?
    }

    /// Whether the account has, or has ever had, mappings, exports or imports.
    #[inline]
    pub fn has_table(&self) -> bool {
        self.imports.is_used()
    }

    /// Whether a message on this subject is a request to an imported service.
    pub fn imports_service(&self, subject: &[u8]) -> bool {
        let mut is_found = false;
        self.imports.with_table(|table| {
            table.visit(ShareKind::Service, subject, |link| {
                is_found |= link.takes(subject)
            })
        });
        is_found
    }

    /// Whether the subject belongs to an exported service, which trusts `Nats-Request-Info`.
    pub fn exports_service(&self, subject: &[u8]) -> bool {
        self.imports.with_table(|table| table.exports_service(subject)) == Some(true)
    }

    /// The accounts that import a subject as a stream, and its name in each.
    pub fn stream_hops(&self, subject: &[u8]) -> Vec<StreamHop> {
        let mut hops = Vec::new();
        self.visit_stream_hops(subject, |importer, subject| {
            hops.push(StreamHop {
                account: Arc::clone(importer),
                subject: subject.to_vec(),
            })
        });
        hops
    }

    pub(crate) fn visit_stream_hops(&self, subject: &[u8], mut visit: impl FnMut(&Arc<Account>, &[u8])) {
        let mut buffer = Vec::new();
        self.imports.with_table(|table| {
            table.visit(ShareKind::Stream, subject, |link| {
                if link.takes(subject)
                    && let Some(renamed) = link.rename(subject, &mut buffer)
                {
                    visit(&link.importer, renamed);
                }
            })
        });
    }

    /// Visits each account and subject that a message reaches through a stream import, or as a response.
    pub(crate) fn visit_importers(&self, subject: &[u8], mut visit: impl FnMut(&Account, &[u8])) {
        if !self.imports.is_used() {
            return;
        }
        if let Some((requester, inbox)) = self.awaited_reply(subject) {
            visit(&requester, &inbox);
        }
        self.visit_stream_hops(subject, |importer, subject| visit(importer, subject));
    }

    /// Whether `test` holds for any of the [importers](Self::visit_importers) of a message.
    pub(crate) fn any_importer(&self, subject: &[u8], test: impl Fn(&Account, &[u8]) -> bool) -> bool {
        let mut holds = false;
        self.visit_importers(subject, |importer, subject| {
            holds = holds || test(importer, subject)
        });
        holds
    }
}
