//! An account's mappings, exports and imports in `/accountz`.

use std::collections::BTreeMap;

use mainstem_core::config::{AccountConfig, ExportConfig, MappingConfig, ResponseType, ShareKind};
use mainstem_core::imports::ImportStatus;
use serde::Serialize;

use super::format::is_default;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Sharing {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    mappings: BTreeMap<String, Vec<Destination>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exports: Vec<Export>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    imports: Vec<Import>,
}

#[derive(Clone, Debug, Serialize)]
struct Destination {
    subject: String,
    weight: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct Export {
    subject: String,
    r#type: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    token_req: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_type: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    approved_accounts: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
struct Import {
    subject: String,
    account: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    local_subject: String,
    r#type: &'static str,
    invalid: bool,
    share: bool,
    tracking: bool,
}

impl Sharing {
    pub fn new(config: &AccountConfig, imports: Vec<ImportStatus>) -> Self {
        Self {
            mappings: config.mappings.iter().map(mapping).collect(),
            exports: config.exports.iter().map(export).collect(),
            imports: imports.into_iter().map(import).collect(),
        }
    }

    /// Whether every import is active.
    pub(super) fn is_complete(&self) -> bool {
        self.imports.iter().all(|import| !import.invalid)
    }
}

fn type_name(kind: ShareKind) -> &'static str {
    match kind {
        ShareKind::Stream => "stream",
        ShareKind::Service => "service",
    }
}

fn mapping(mapping: &MappingConfig) -> (String, Vec<Destination>) {
    let destinations = mapping.destinations.iter().map(|destination| Destination {
        subject: destination.subject.clone(),
        weight: destination.weight,
        cluster: destination.cluster.clone(),
    });
    (mapping.source.clone(), destinations.collect())
}

fn export(export: &ExportConfig) -> Export {
    Export {
        subject: export.subject.clone(),
        r#type: type_name(export.kind),
        token_req: export.accounts.as_ref().is_some_and(Vec::is_empty),
        response_type: (export.kind == ShareKind::Service).then_some(match export.response_type {
            ResponseType::Singleton => "Singleton",
            ResponseType::Stream => "Streamed",
            ResponseType::Chunked => "Chunked",
        }),
        approved_accounts: export.accounts.clone().unwrap_or_default(),
    }
}

fn import(status: ImportStatus) -> Import {
    let import = status.config;
    Import {
        subject: import.subject,
        account: import.account,
        to: (import.kind == ShareKind::Service).then(|| status.local_subject.clone()),
        local_subject: status.local_subject,
        r#type: type_name(import.kind),
        invalid: status.error.is_some(),
        share: import.share,
        tracking: false,
    }
}
