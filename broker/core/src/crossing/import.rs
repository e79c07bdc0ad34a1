//! Imports: which export grants one, and how it renames subjects.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{DropReason, may_handle};
use crate::account::Account;
use crate::config::{AccountConfig, ExportConfig, GLOBAL_ACCOUNT, ImportConfig, ResponseType, ShareKind};
use crate::subject::{is_literal, is_subset, is_valid_filter};
use crate::transform::SubjectTransform;

const DEFAULT_RESPONSE_THRESHOLD: Duration = Duration::from_secs(120);

/// The reason why an import is inactive, worded as in nats-server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error("{0:?} account not defined for {kind} import", kind = kind_name(*.1))]
    UnknownAccount(String, ShareKind),
    #[error("{kind} import not authorized: the account exports no such {kind}", kind = kind_name(*.0))]
    NoExport(ShareKind),
    #[error("{} import not authorized: the export is not granted to the importer", kind_name(*.0))]
    NotAuthorized(ShareKind),
    #[error("{0}")]
    Invalid(String),
}

pub(super) fn kind_name(kind: ShareKind) -> &'static str {
    match kind {
        ShareKind::Stream => "stream",
        ShareKind::Service => "service",
    }
}

/// How many responses a request may get, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Responses {
    pub(super) is_singleton: bool,
    pub(super) threshold: Duration,
}

/// A granted import, compiled.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Terms {
    /// The import's subjects in the importer.
    pub(super) local_filter: String,
    /// The subject of the export that grants it.
    export_filter: String,
    rename: Rename,
    pub(super) responses: Responses,
}

/// Converts a subject in the direction in which messages flow.
#[derive(Debug, PartialEq, Eq)]
enum Rename {
    Same,
    Fixed(String),
    Transform(SubjectTransform),
}

/// An active import. The tables of both accounts hold it, and so do later tables while it is unchanged.
pub(crate) struct Link {
    pub(super) importer: Arc<Account>,
    pub(super) exporter: Arc<Account>,
    pub(super) config: ImportConfig,
    pub(super) terms: Terms,
    pub(super) messages: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) dropped: AtomicU64,
}

impl Link {
    /// The filters that limit what the import takes, and what it produces.
    fn filters(&self) -> (&str, &str) {
        let Terms {
            local_filter,
            export_filter,
            ..
        } = &self.terms;
        match self.config.kind {
            ShareKind::Stream => (export_filter, local_filter),
            ShareKind::Service => (local_filter, export_filter),
        }
    }

    /// Whether a matching subject may leave its account.
    pub(super) fn takes(&self, subject: &[u8]) -> bool {
        may_handle(subject, self.filters().0)
    }

    /// Returns the subject in the receiving account, or `None` if it is invalid or may not enter.
    pub(super) fn rename<'a>(&'a self, subject: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let renamed = match &self.terms.rename {
            Rename::Same => subject,
            Rename::Fixed(subject) => subject.as_bytes(),
            Rename::Transform(transform) => {
                transform.write(subject, || 0, buffer)?;
                buffer
            }
        };
        may_handle(renamed, self.filters().1).then_some(renamed)
    }

    pub(super) fn count(&self, messages: usize, bytes: u64) {
        self.messages.fetch_add(messages as u64, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    #[cold]
    pub(super) fn report_drop(&self, reason: DropReason, subject: &[u8], messages: usize) {
        self.dropped.fetch_add(messages as u64, Ordering::Relaxed);
        self.importer.report_drop(reason, subject, messages);
    }
}

/// The configured accounts by name.
pub(super) type Directory<'a> = HashMap<&'a str, &'a AccountConfig>;

/// Compiles each of an account's imports.
pub(super) fn resolve(importer: &AccountConfig, accounts: &Directory<'_>) -> Vec<Result<Terms, ImportError>> {
    let mut seen = HashSet::new();
    let resolve = |import: &ImportConfig| {
        let terms = compile(&importer.name, import, accounts)?;
        let key = match import.kind {
            ShareKind::Stream => &import.subject,
            ShareKind::Service => &terms.local_filter,
        };
        if seen.insert((import.kind, import.account.clone(), key.clone())) {
            return Ok(terms);
        }
        Err(ImportError::Invalid(match import.kind {
            ShareKind::Stream => "stream import already exists".into(),
            ShareKind::Service => format!(
                "duplicate service import subject {key:?}, previously used in import for account {:?}",
                import.account
            ),
        }))
    };
    importer.imports.iter().map(resolve).collect()
}

fn compile(importer: &str, import: &ImportConfig, accounts: &Directory<'_>) -> Result<Terms, ImportError> {
    let exports = match accounts.get(&*import.account) {
        Some(exporter) => &exporter.exports[..],
        None if import.account == GLOBAL_ACCOUNT => &[],
        None => return Err(ImportError::UnknownAccount(import.account.clone(), import.kind)),
    };
    let (local_filter, rename) = compile_rename(import).map_err(ImportError::Invalid)?;
    let export = find_export(importer, import, exports)?;
    Ok(Terms {
        local_filter,
        export_filter: export.subject.clone(),
        rename,
        responses: Responses {
            is_singleton: export.response_type == ResponseType::Singleton,
            threshold: export
                .response_threshold
                .filter(|threshold| !threshold.is_zero())
                .unwrap_or(DEFAULT_RESPONSE_THRESHOLD),
        },
    })
}

/// An export of exactly the imported subject overrides wider ones.
fn find_export<'a>(
    importer: &str,
    import: &ImportConfig,
    exports: &'a [ExportConfig],
) -> Result<&'a ExportConfig, ImportError> {
    let mut covering = exports.iter().filter(|export| {
        export.kind == import.kind && is_subset(import.subject.as_bytes(), export.subject.as_bytes())
    });
    if covering.clone().next().is_none() {
        return Err(ImportError::NoExport(import.kind));
    }
    let is_exact = |export: &ExportConfig| export.subject == import.subject;
    let has_exact = covering.clone().any(is_exact);
    covering
        .find(|export| (!has_exact || is_exact(export)) && grants(export, importer, import))
        .ok_or(ImportError::NotAuthorized(import.kind))
}

fn grants(export: &ExportConfig, importer: &str, import: &ImportConfig) -> bool {
    match (export.account_token_position, &export.accounts) {
        (Some(position @ 1..), _) => import.subject.split('.').nth(position as usize - 1) == Some(importer),
        (_, Some(accounts)) => import.is_activated || accounts.iter().any(|name| name == importer),
        (_, None) => true,
    }
}

/// The import's subject in the importer, as it is written: it may refer to wildcards by number.
pub(super) fn local_subject(import: &ImportConfig) -> String {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let prefixed = |prefix: String| format!("{}.{}", prefix.trim_end_matches('.'), import.subject);
    given(&import.to)
        .or_else(|| given(&import.prefix).map(prefixed))
        .unwrap_or_else(|| import.subject.clone())
}

/// Returns the import's filter in the importer, and its renaming.
fn compile_rename(import: &ImportConfig) -> Result<(String, Rename), String> {
    if !import.prefix.iter().all(|prefix| is_literal(prefix.as_bytes())) {
        return Err("stream import prefix can not contain wildcard tokens".into());
    }
    let remote = &import.subject;
    let local = local_subject(import);
    // The number of the remote wildcard that each local one stands for.
    let mut numbers = Vec::new();
    let mut stars = 0;
    let mut filter = Vec::new();
    let mut template = Vec::new();
    for token in local.split('.') {
        stars += usize::from(token == "*");
        let number = (token == "*").then_some(stars).or_else(|| wildcard_number(token));
        numbers.extend(number);
        filter.push(number.map_or(token, |_| "*"));
        template.push(number.map_or_else(|| token.to_owned(), |number| format!("${number}")));
    }
    let filter = filter.join(".");
    let invalid = |reason: &str| {
        format!(
            "failed to create mapping transform for {} import subject from {remote:?} to {local:?}: {reason}",
            kind_name(import.kind)
        )
    };
    if filter.contains("{{") {
        return Err(invalid(
            "invalid mapping destination: the only mapping function allowed for import transforms is {{Wildcard()}}",
        ));
    }
    if !is_valid_filter(remote.as_bytes()) || !is_valid_filter(filter.as_bytes()) {
        return Err("invalid subject".into());
    }
    let wildcards = remote.split('.').filter(|token| *token == "*").count();
    if filter == *remote && numbers.iter().copied().eq(1..=wildcards) {
        return Ok((filter, Rename::Same));
    }
    if import.kind == ShareKind::Service && is_literal(remote.as_bytes()) {
        return Ok((filter, Rename::Fixed(remote.clone())));
    }
    let inward = SubjectTransform::new(&**remote, template.join("."));
    if let Some(error) = inward.error() {
        return Err(invalid(&error.to_string()));
    }
    let positions = (1..=wildcards).map(|number| numbers.iter().position(|used| *used == number));
    let positions: Vec<usize> = positions
        .collect::<Option<_>>()
        .ok_or_else(|| invalid("invalid mapping destination: not using all of the token wildcard(s)"))?;
    let transform = match import.kind {
        ShareKind::Stream => inward,
        ShareKind::Service => SubjectTransform::new(&*filter, fill_wildcards(remote, &positions)),
    };
    Ok((filter, Rename::Transform(transform)))
}

/// Replaces each `*` with a reference to the wildcard with the next of these indexes.
fn fill_wildcards(filter: &str, indexes: &[usize]) -> String {
    let mut indexes = indexes.iter();
    let fill = |token: &str| match (token == "*").then(|| indexes.next()).flatten() {
        Some(index) => format!("${}", index + 1),
        None => token.to_owned(),
    };
    filter.split('.').map(fill).collect::<Vec<_>>().join(".")
}

/// Parses `$1` and `{{wildcard(1)}}`.
fn wildcard_number(token: &str) -> Option<usize> {
    let call = token.replace(' ', "").to_ascii_lowercase();
    let argument = call
        .strip_prefix("{{wildcard(")
        .and_then(|rest| rest.strip_suffix(")}}"));
    argument.or_else(|| token.strip_prefix('$'))?.parse().ok()
}
