//! Compiles an account's imports: finds the export that authorizes each import, and builds its subject transform.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{DropReason, may_handle};
use crate::account::Account;
use crate::config::{AccountConfig, ExportConfig, GLOBAL_ACCOUNT, ImportConfig, ResponseType, ShareKind};
use crate::subject::{is_literal, is_subset, is_valid_filter, matches};
use crate::transform::{InvalidTransform, SubjectTransform};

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
    #[error("stream import already exists")]
    DuplicateStream,
    #[error(
        "duplicate service import subject {subject:?}, previously used in import for account {account:?}"
    )]
    DuplicateService { subject: String, account: String },
    #[error("stream import prefix can not contain wildcard tokens")]
    WildcardPrefix,
    #[error("invalid subject")]
    InvalidSubject,
    #[error("failed to create mapping transform for {} import subject from {remote:?} to {local:?}: {reason}", kind_name(*.kind))]
    Rename {
        kind: ShareKind,
        remote: String,
        local: String,
        reason: InvalidRename,
    },
}

/// The reason why an import's subject in the exporter cannot be converted to its subject in the importer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRename {
    #[error(
        "invalid mapping destination: the only mapping function allowed for import transforms is {{{{Wildcard()}}}}"
    )]
    Function,
    #[error("invalid mapping destination: not using all of the token wildcard(s)")]
    UnusedWildcard,
    #[error(transparent)]
    Transform(InvalidTransform),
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

/// The compiled settings of an import that an export grants.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Terms {
    /// The filter of the imported subjects, as the importing account names them.
    pub(super) local_filter: String,
    /// The filter of the export that grants the import.
    export_filter: String,
    rename: Rename,
    /// For a stream import, the inverse of `rename`.
    inverse: Option<Rename>,
    pub(super) responses: Responses,
}

/// Converts an imported message's subject from the sending account's form to the receiving account's.
#[derive(Debug, PartialEq, Eq)]
enum Rename {
    Same,
    Fixed(String),
    Transform(SubjectTransform),
}

impl Rename {
    fn apply<'a>(&'a self, subject: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        match self {
            Self::Same => Some(subject),
            Self::Fixed(subject) => Some(subject.as_bytes()),
            Self::Transform(transform) => {
                transform.write(subject, || 0, buffer)?;
                Some(buffer)
            }
        }
    }
}

/// An active import, shared by the importer's and the exporter's tables. It survives reloads that do not change it.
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
    /// The import's filter in the account that messages leave.
    fn source_filter(&self) -> &str {
        match self.config.kind {
            ShareKind::Stream => &self.terms.export_filter,
            ShareKind::Service => &self.terms.local_filter,
        }
    }

    /// The import's filter in the account that messages enter.
    fn destination_filter(&self) -> &str {
        match self.config.kind {
            ShareKind::Stream => &self.terms.local_filter,
            ShareKind::Service => &self.terms.export_filter,
        }
    }

    /// Whether this import may carry a subject that matches its filter. Reserved subjects never leave their account.
    pub(super) fn takes(&self, subject: &[u8]) -> bool {
        may_handle(subject, self.source_filter())
    }

    /// Returns the subject in the receiving account, or `None` if it is invalid or may not enter.
    pub(super) fn rename<'a>(&'a self, subject: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let renamed = self.terms.rename.apply(subject, buffer)?;
        may_handle(renamed, self.destination_filter()).then_some(renamed)
    }

    /// For a stream import, returns the exporter's subject whose announcement to leaf links depends on the importer's interest
    /// in `filter`. With wildcards in the import, only a literal `filter` has one.
    pub(super) fn announced_subject<'a>(
        &'a self,
        filter: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Option<&'a [u8]> {
        let inverse = self.terms.inverse.as_ref()?;
        let local = self.terms.local_filter.as_bytes();
        if is_literal(local) {
            matches(local, filter).then_some(self.config.subject.as_bytes())
        } else if is_literal(filter) && matches(filter, local) {
            inverse.apply(filter, buffer)
        } else {
            None
        }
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
        Err(match import.kind {
            ShareKind::Stream => ImportError::DuplicateStream,
            ShareKind::Service => ImportError::DuplicateService {
                subject: key.clone(),
                account: import.account.clone(),
            },
        })
    };
    importer.imports.iter().map(resolve).collect()
}

fn compile(importer: &str, import: &ImportConfig, accounts: &Directory<'_>) -> Result<Terms, ImportError> {
    let exports = match accounts.get(&*import.account) {
        Some(exporter) => &exporter.exports[..],
        None if import.account == GLOBAL_ACCOUNT => &[],
        None => return Err(ImportError::UnknownAccount(import.account.clone(), import.kind)),
    };
    let (local_filter, rename) = compile_rename(import)?;
    let export = find_export(importer, import, exports)?;
    // A service import of the same subjects renames in the opposite direction.
    let as_service = ImportConfig {
        kind: ShareKind::Service,
        ..import.clone()
    };
    let inverse = match import.kind {
        ShareKind::Stream => Some(compile_rename(&as_service)?.1),
        ShareKind::Service => None,
    };
    Ok(Terms {
        local_filter,
        export_filter: export.subject.clone(),
        rename,
        inverse,
        responses: Responses {
            is_singleton: export.response_type == ResponseType::Singleton,
            threshold: export
                .response_threshold
                .filter(|threshold| !threshold.is_zero())
                .unwrap_or(DEFAULT_RESPONSE_THRESHOLD),
        },
    })
}

/// Finds the export that grants an import. An export of exactly the imported subject overrides wider exports.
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

/// The import's configured subject in the importing account, which may contain wildcard references such as `$1`.
pub(super) fn local_subject(import: &ImportConfig) -> String {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let prefixed = |prefix: String| format!("{}.{}", prefix.trim_end_matches('.'), import.subject);
    given(&import.to)
        .or_else(|| given(&import.prefix).map(prefixed))
        .unwrap_or_else(|| import.subject.clone())
}

/// Returns the import's filter in the importing account, and the conversion of subjects between the two accounts.
fn compile_rename(import: &ImportConfig) -> Result<(String, Rename), ImportError> {
    if !import.prefix.iter().all(|prefix| is_literal(prefix.as_bytes())) {
        return Err(ImportError::WildcardPrefix);
    }
    let remote = &import.subject;
    let local = local_subject(import);
    // Derive a filter and a transform template from the local subject. For each local wildcard, `numbers` has the number of the
    // remote wildcard that it refers to.
    let mut numbers = Vec::new();
    let mut stars = 0;
    let mut filter = Vec::new();
    let mut template = Vec::new();
    for token in local.split('.') {
        let number = if token == "*" {
            stars += 1;
            Some(stars)
        } else {
            wildcard_number(token)
        };
        if let Some(number) = number {
            numbers.push(number);
            filter.push("*");
            template.push(format!("${number}"));
        } else {
            filter.push(token);
            template.push(token.to_owned());
        }
    }
    let filter = filter.join(".");
    let invalid = |reason| ImportError::Rename {
        kind: import.kind,
        remote: remote.clone(),
        local: local.clone(),
        reason,
    };
    if filter.contains("{{") {
        return Err(invalid(InvalidRename::Function));
    }
    if !is_valid_filter(remote.as_bytes()) || !is_valid_filter(filter.as_bytes()) {
        return Err(ImportError::InvalidSubject);
    }
    // No transform is needed if both accounts use the same subject, or if all requests go to one literal subject.
    let wildcards = remote.split('.').filter(|token| *token == "*").count();
    if filter == *remote && numbers.iter().copied().eq(1..=wildcards) {
        return Ok((filter, Rename::Same));
    }
    if import.kind == ShareKind::Service && is_literal(remote.as_bytes()) {
        return Ok((filter, Rename::Fixed(remote.clone())));
    }
    // The transform must use every remote wildcard, so that it can be inverted. Stream messages flow from the remote subject to
    // the local one, and requests the other way.
    let inward = SubjectTransform::new(&**remote, template.join("."));
    if let Some(error) = inward.error() {
        return Err(invalid(InvalidRename::Transform(error.clone())));
    }
    let positions = (1..=wildcards).map(|number| numbers.iter().position(|used| *used == number));
    let positions: Vec<usize> = positions
        .collect::<Option<_>>()
        .ok_or_else(|| invalid(InvalidRename::UnusedWildcard))?;
    let transform = match import.kind {
        ShareKind::Stream => inward,
        ShareKind::Service => SubjectTransform::new(&*filter, fill_wildcards(remote, &positions)),
    };
    Ok((filter, Rename::Transform(transform)))
}

/// Replaces the n-th `*` in `filter` with a wildcard reference such as `$1`, for the zero-based position `indexes[n]`.
fn fill_wildcards(filter: &str, indexes: &[usize]) -> String {
    let mut indexes = indexes.iter();
    let mut tokens = Vec::new();
    for token in filter.split('.') {
        if token == "*"
            && let Some(index) = indexes.next()
        {
            tokens.push(format!("${}", index + 1));
        } else {
            tokens.push(token.to_owned());
        }
    }
    tokens.join(".")
}

/// Parses `$1` and `{{wildcard(1)}}`.
fn wildcard_number(token: &str) -> Option<usize> {
    let call = token.replace(' ', "").to_ascii_lowercase();
    let argument = call
        .strip_prefix("{{wildcard(")
        .and_then(|rest| rest.strip_suffix(")}}"));
    argument.or_else(|| token.strip_prefix('$'))?.parse().ok()
}
