//! Checks a configuration's mappings, exports and imports, with nats-server's errors.

use std::collections::{HashMap, HashSet};

use super::ImportError;
use super::import::{Directory, kind_name, resolve};
use super::mapping::{Mapping, MappingError};
use super::service::MAX_CHAIN;
use crate::config::{AccountConfig, ExportConfig, GLOBAL_ACCOUNT, ImportConfig, ShareKind};
use crate::subject::{collide, is_valid_filter};

/// An invalid mapping, export or import.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    pub account: String,
    pub item: ConfigItem,
    pub message: String,
}

/// An index into one of an [`AccountConfig`]'s lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigItem {
    Mapping(usize),
    Export(usize),
    Import(usize),
}

/// Validates the mappings, exports and imports of all accounts. `accounts` must list every account, but may omit the global
/// one.
///
/// # Errors
/// Returns the first invalid entry.
pub fn validate(accounts: &[AccountConfig]) -> Result<(), ConfigError> {
    let directory: Directory<'_> = accounts.iter().map(|account| (&*account.name, account)).collect();
    let error = |account: &AccountConfig, item, message| ConfigError {
        account: account.name.clone(),
        item,
        message,
    };
    let mut search = CycleSearch::default();
    let mut edges = Vec::new();
    // Check each entry by itself, and collect the imports that could be part of a cycle.
    for account in accounts {
        let mut sources = HashSet::new();
        for (index, mapping) in account.mappings.iter().enumerate() {
            let source = &mapping.source;
            let is_duplicate = !sources.insert(source);
            let duplicate = is_duplicate.then(|| MappingError::Duplicate(source.clone()));
            if let Some(reason) = Mapping::compile(mapping, "").err().or(duplicate) {
                let to = match &mapping.destinations[..] {
                    [only] if only.weight == 100 => format!(" to {:?}", only.subject),
                    _ => String::new(),
                };
                let message = format!("Error adding mapping for {source:?}{to} : {reason}");
                return Err(error(account, ConfigItem::Mapping(index), message));
            }
        }
        for (index, export) in account.exports.iter().enumerate() {
            check_export(export, &directory)
                .map_err(|reason| error(account, ConfigItem::Export(index), reason.to_string()))?;
        }
        for (index, (import, terms)) in account
            .imports
            .iter()
            .zip(resolve(account, &directory))
            .enumerate()
        {
            let terms = terms.map_err(|reason| {
                let message = match reason {
                    ImportError::UnknownAccount(..) => reason.to_string(),
                    _ => import_message(import, &reason.to_string()),
                };
                error(account, ConfigItem::Import(index), message)
            })?;
            // As in nats-server, an import cycle that renames subjects is accepted. A message goes around it at most once.
            if terms.local_filter == import.subject && import.account != account.name {
                search.imports.entry(&account.name).or_default().push(import);
                edges.push((account, index, import));
            }
        }
    }
    // Search for cycles once the imports of all accounts are known.
    for (account, index, import) in edges {
        let start = Position {
            account: &import.account,
            kind: import.kind,
            filter: import.subject.clone(),
        };
        if search.finds_cycle(start) {
            let message = import_message(import, "import forms a cycle");
            return Err(error(account, ConfigItem::Import(index), message));
        }
    }
    Ok(())
}

fn import_message(import: &ImportConfig, reason: &str) -> String {
    let kind = kind_name(import.kind);
    format!("Error adding {kind} import {:?}: {reason}", import.subject)
}

/// The reason why an export is invalid, worded as in nats-server.
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error("{name:?} account not defined for {kind} export")]
    UnknownAccount { kind: &'static str, name: String },
    #[error("Error adding {kind} export {subject:?}: invalid subject")]
    InvalidSubject { kind: &'static str, subject: String },
}

fn check_export(export: &ExportConfig, accounts: &Directory<'_>) -> Result<(), ExportError> {
    let kind = kind_name(export.kind);
    let subject = &export.subject;
    let mut names = export.accounts.iter().flatten();
    if let Some(name) = names.find(|name| *name != GLOBAL_ACCOUNT && !accounts.contains_key(name.as_str())) {
        return Err(ExportError::UnknownAccount {
            kind,
            name: name.clone(),
        });
    }
    let index = export
        .account_token_position
        .and_then(|position| position.checked_sub(1));
    let has_token = index.is_none_or(|index| subject.split('.').nth(index as usize) == Some("*"));
    if has_token && is_valid_filter(subject.as_bytes()) {
        Ok(())
    } else {
        Err(ExportError::InvalidSubject {
            kind,
            subject: subject.clone(),
        })
    }
}

/// A step of the search for import cycles: an account, and the filter of the subjects that reach it through imports.
#[derive(PartialEq, Eq, Hash)]
struct Position<'a> {
    account: &'a str,
    kind: ShareKind,
    filter: String,
}

/// A depth-first search for cycles among the imports that do not rename their subjects.
#[derive(Default)]
struct CycleSearch<'a> {
    imports: HashMap<&'a str, Vec<&'a ImportConfig>>,
    path: Vec<Position<'a>>,
    finished: HashSet<Position<'a>>,
}

impl<'a> CycleSearch<'a> {
    fn finds_cycle(&mut self, position: Position<'a>) -> bool {
        if self.path.contains(&position) {
            return true;
        }
        // Stop at a depth that no message reaches, and at positions that have been searched before.
        if self.path.len() > 2 * MAX_CHAIN || self.finished.contains(&position) {
            return false;
        }
        let Position {
            account,
            kind,
            filter,
        } = &position;
        let next: Vec<Position<'a>> = (self.imports.get(account).into_iter().flatten().copied())
            .filter(|import| import.kind == *kind && collide(import.subject.as_bytes(), filter.as_bytes()))
            .map(|import| Position {
                account: &import.account,
                kind: *kind,
                filter: intersection(filter, &import.subject),
            })
            .collect();
        self.path.push(position);
        let is_found = next.into_iter().any(|position| self.finds_cycle(position));
        self.finished.extend(self.path.pop());
        is_found
    }
}

/// Returns the intersection of two overlapping subject filters.
fn intersection(one: &str, other: &str) -> String {
    let mut ones = one.split('.');
    let mut others = other.split('.');
    let mut tokens = Vec::new();
    while let (Some(one), Some(other)) = (ones.next(), others.next()) {
        match (one, other) {
            (">", token) => tokens.extend([token].into_iter().chain(others.by_ref())),
            (token, ">") => tokens.extend([token].into_iter().chain(ones.by_ref())),
            ("*", token) | (token, _) => tokens.push(token),
        }
    }
    tokens.join(".")
}
