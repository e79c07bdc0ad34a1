//! Configuration keys of subject mappings, exports and imports.

use mainstem_core::config::{
    AccountConfig, AuthConfig, ExportConfig, GLOBAL_ACCOUNT, ImportConfig, MappingConfig, MappingDestination,
    ResponseType, ShareKind,
};

use super::HOUR_MS;
use super::fields::{FieldValue, at};
use super::rules::{SUBJECT, TEXT, WORD};
use crate::kind::{Kind, Value};
use crate::schema::{Key, KeyError, Records};
use crate::sharing::{FULL_WEIGHT, global_account, whole_destination};

pub static GLOBAL_MAPPINGS: Records<AuthConfig, MappingDraft> = Records {
    keys: MAPPING,
    get: |auth| {
        let global = auth.accounts.iter().find(|one| one.name == GLOBAL_ACCOUNT);
        global.map(MAPPINGS.get).unwrap_or_default()
    },
    push: |auth, draft| draft.finish(global_account(&mut auth.accounts)),
    fresh: Default::default,
};

pub static MAPPINGS: Records<AccountConfig, MappingDraft> = Records {
    keys: MAPPING,
    get: |account| account.mappings.iter().map(MappingDraft::from).collect(),
    push: |account, draft| draft.finish(account),
    fresh: Default::default,
};

pub static EXPORTS: Records<AccountConfig, Shared<ExportConfig>> = Records {
    keys: EXPORT,
    get: |account| {
        let draft = |export: &ExportConfig| Shared::new(export.kind, &export.subject, export.clone());
        account.exports.iter().map(draft).collect()
    },
    push: push_export,
    fresh: Default::default,
};

pub static IMPORTS: Records<AccountConfig, Shared<ImportConfig>> = Records {
    keys: IMPORT,
    get: |account| {
        let draft = |import: &ImportConfig| Shared::new(import.kind, &import.subject, import.clone());
        account.imports.iter().map(draft).collect()
    },
    push: push_import,
    fresh: Default::default,
};

/// The settings of a subject mapping that have been parsed so far.
#[derive(Default)]
pub struct MappingDraft {
    source: String,
    destination: Option<String>,
    destinations: Vec<MappingDestination>,
}

/// The settings of an export or import that have been parsed so far.
#[derive(Default)]
pub struct Shared<T> {
    stream: Option<String>,
    service: Option<String>,
    config: T,
}

static MAPPING: &[Key<MappingDraft>] = &[
    Key::value(
        "source",
        Kind::Text(SUBJECT),
        at!(MappingDraft, source),
        "Subjects that clients publish to. Required.",
    ),
    Key::optional(
        "destination",
        Kind::Text(TEXT),
        at!(MappingDraft, destination),
        "see destinations",
        "New subject of all messages. It may use $1 and functions such as {{partition(3,1)}}.",
    ),
    Key::tree(
        "destinations",
        &Records {
            keys: DESTINATION,
            get: |draft: &MappingDraft| draft.destinations.clone(),
            push: |draft: &mut MappingDraft, destination: MappingDestination| {
                if destination.subject.is_empty() {
                    return Err(("subject", "missing; every destination needs a subject".to_owned()));
                }
                draft.destinations.push(destination);
                Ok(())
            },
            fresh: || whole_destination(""),
        },
        "New subjects, each for a share of the messages. Cannot be combined with destination.",
    ),
];

static DESTINATION: &[Key<MappingDestination>] = &[
    Key::value(
        "subject",
        Kind::Text(TEXT),
        at!(MappingDestination, subject),
        "New subject, written like destination. Required.",
    ),
    Key::value(
        "weight",
        Kind::Percentage,
        at!(MappingDestination, weight),
        "Share of the messages. What the weights leave to 100 keeps its subject.",
    ),
    Key::optional(
        "cluster",
        Kind::Text(WORD),
        at!(MappingDestination, cluster),
        "clusters without destinations of their own",
        "Name of the only cluster in which the destination applies.",
    ),
];

static EXPORT: &[Key<Shared<ExportConfig>>] = &[
    Key::optional(
        "stream",
        Kind::Text(SUBJECT),
        at!(Shared<ExportConfig>, stream),
        "a service",
        "Subjects whose messages the importers receive.",
    ),
    Key::optional(
        "service",
        Kind::Text(SUBJECT),
        at!(Shared<ExportConfig>, service),
        "a stream",
        "Subjects that the importers send requests to.",
    ),
    Key::optional(
        "accounts",
        Kind::Texts(WORD),
        at!(Shared<ExportConfig>, config.accounts),
        "every account",
        "Accounts that may import it.",
    )
    .restricts_access(),
    Key::optional(
        "account_token_position",
        Kind::Count { min: 1, max: 255 },
        at!(Shared<ExportConfig>, config.account_token_position),
        "none",
        "Position, from 1, of a * token that each importer must replace with its own name.",
    )
    .restricts_access(),
    Key::value(
        "response_type",
        Kind::Choice(&["singleton", "stream", "chunked"]),
        at!(Shared<ExportConfig>, config.response_type),
        "Whether a service sends one response to a request, or several.",
    ),
    Key::optional(
        "response_threshold",
        Kind::Duration {
            min: 1,
            max: 24 * HOUR_MS,
        },
        at!(Shared<ExportConfig>, config.response_threshold),
        "2m",
        "How long a service may take to respond.",
    ),
];

static IMPORT: &[Key<Shared<ImportConfig>>] = &[
    Key::optional(
        "stream",
        Kind::Text(SUBJECT),
        at!(Shared<ImportConfig>, stream),
        "a service",
        "The exporter's subjects to receive messages from.",
    ),
    Key::optional(
        "service",
        Kind::Text(SUBJECT),
        at!(Shared<ImportConfig>, service),
        "a stream",
        "The exporter's subjects to send requests to.",
    ),
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(Shared<ImportConfig>, config.account),
        "The exporter. Required.",
    ),
    Key::optional(
        "to",
        Kind::Text(TEXT),
        at!(Shared<ImportConfig>, config.to),
        "the exporter's subject",
        "The subject in this account. It may use $1 for the first wildcard.",
    ),
    Key::optional(
        "prefix",
        Kind::Text(SUBJECT),
        at!(Shared<ImportConfig>, config.prefix),
        "no prefix",
        "Tokens to put before a stream's subjects. Cannot be combined with to.",
    ),
    Key::value(
        "share",
        Kind::Switch,
        at!(Shared<ImportConfig>, config.share),
        "Tell a service the user and address of each requester.",
    ),
];

impl FieldValue for ResponseType {
    fn load(&self) -> Value {
        let word = match self {
            Self::Singleton => "singleton",
            Self::Stream => "stream",
            Self::Chunked => "chunked",
        };
        Value::Text(word.to_owned())
    }

    fn store(&mut self, value: Value) {
        *self = match value.as_text() {
            "stream" => Self::Stream,
            "chunked" => Self::Chunked,
            _ => Self::Singleton,
        };
    }
}

impl From<&MappingConfig> for MappingDraft {
    fn from(mapping: &MappingConfig) -> Self {
        let (destination, destinations) = match mapping.destinations.as_slice() {
            [only] if only.weight == FULL_WEIGHT && only.cluster.is_none() => {
                (Some(only.subject.clone()), Vec::new())
            }
            several => (None, several.to_vec()),
        };
        Self {
            source: mapping.source.clone(),
            destination,
            destinations,
        }
    }
}

impl MappingDraft {
    fn finish(self, account: &mut AccountConfig) -> Result<(), KeyError> {
        let source = self.source;
        if source.is_empty() {
            return Err(("source", "missing; every mapping needs a source".to_owned()));
        }
        if account.mappings.iter().any(|other| other.source == source) {
            return Err(("source", format!("{source:?} is already mapped")));
        }
        let destinations = match (self.destination, self.destinations.is_empty()) {
            (Some(subject), true) => vec![whole_destination(&subject)],
            (None, false) => self.destinations,
            (Some(_), false) => {
                return Err(("destination", "cannot be combined with destinations".to_owned()));
            }
            (None, true) => {
                let text = "missing; every mapping needs destination or destinations";
                return Err(("destination", text.to_owned()));
            }
        };
        account.mappings.push(MappingConfig { source, destinations });
        Ok(())
    }
}

impl<T> Shared<T> {
    fn new(kind: ShareKind, subject: &str, config: T) -> Self {
        let subject_if = |wanted| (kind == wanted).then(|| subject.to_owned());
        Self {
            stream: subject_if(ShareKind::Stream),
            service: subject_if(ShareKind::Service),
            config,
        }
    }

    fn into_parts(self) -> Result<(ShareKind, String, T), KeyError> {
        match (self.stream, self.service) {
            (Some(subject), None) => Ok((ShareKind::Stream, subject, self.config)),
            (None, Some(subject)) => Ok((ShareKind::Service, subject, self.config)),
            (Some(_), Some(_)) => Err(("service", "cannot be combined with stream".to_owned())),
            (None, None) => Err(("stream", "missing; set stream or service".to_owned())),
        }
    }
}

fn push_export(account: &mut AccountConfig, draft: Shared<ExportConfig>) -> Result<(), KeyError> {
    let (kind, subject, export) = draft.into_parts()?;
    let service_keys = [
        ("response_type", export.response_type != ResponseType::Singleton),
        ("response_threshold", export.response_threshold.is_some()),
    ];
    for (key, is_set) in service_keys {
        if is_set && kind == ShareKind::Stream {
            return Err((key, "applies only to a service".to_owned()));
        }
    }
    account.exports.push(ExportConfig {
        kind,
        subject,
        ..export
    });
    Ok(())
}

fn push_import(account: &mut AccountConfig, draft: Shared<ImportConfig>) -> Result<(), KeyError> {
    let (kind, subject, import) = draft.into_parts()?;
    let is_stream = kind == ShareKind::Stream;
    let has_prefix = import.prefix.is_some();
    let problems = [
        (
            import.account.is_empty(),
            "account",
            "missing; every import needs the exporter's account",
        ),
        (has_prefix && !is_stream, "prefix", "applies only to a stream"),
        (
            has_prefix && import.to.is_some(),
            "prefix",
            "cannot be combined with to",
        ),
        (import.share && is_stream, "share", "applies only to a service"),
    ];
    if let Some((_, key, text)) = problems.into_iter().find(|(is_present, ..)| *is_present) {
        return Err((key, text.to_owned()));
    }
    account.imports.push(ImportConfig {
        kind,
        subject,
        ..import
    });
    Ok(())
}
