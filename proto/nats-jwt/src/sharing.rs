//! Exports, imports, and the activation tokens that grant private exports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Body, Claims, KeyKind, decode, ensure, is_default, quoted, subject};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ShareKind {
    Stream,
    Service,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum ResponseType {
    #[default]
    #[serde(alias = "")]
    Singleton,
    Stream,
    Chunked,
}

/// Maps a public key, or `*` for all keys, to a time. The key's JWTs issued at or before that time are revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Revocations(pub BTreeMap<String, i64>);

impl Revocations {
    pub fn covers(&self, key: &str, issued_at: i64) -> bool {
        let mut times = [key, "*"].into_iter().filter_map(|key| self.0.get(key));
        times.any(|until| issued_at <= *until)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Export {
    /// Whether a stream or a service is exported. `None` fails validation.
    #[serde(rename = "type")]
    pub kind: Option<ShareKind>,
    pub subject: String,
    /// An importer needs an activation token.
    #[serde(skip_serializing_if = "is_default")]
    pub token_req: bool,
    /// The revoked activation tokens, by importing account.
    #[serde(skip_serializing_if = "is_default")]
    pub revocations: Revocations,
    #[serde(skip_serializing_if = "is_default")]
    pub response_type: ResponseType,
    #[serde(rename = "response_threshold", skip_serializing_if = "is_default")]
    pub response_threshold_ns: u64,
    /// The 1-based position of the subject token that must be the importer's account key. If set, it replaces `token_req`.
    #[serde(skip_serializing_if = "is_default")]
    pub account_token_position: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Import {
    /// Whether a stream or a service is imported. `None` fails validation.
    #[serde(rename = "type")]
    pub kind: Option<ShareKind>,
    pub account: String,
    pub subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub local_subject: String,
    /// Legacy subject renaming. For a stream, the local prefix. For a service, the exporter's subject; `subject` is then local.
    #[serde(skip_serializing_if = "is_default")]
    pub to: String,
    /// An activation JWT.
    #[serde(skip_serializing_if = "is_default")]
    pub token: String,
    #[serde(skip_serializing_if = "is_default")]
    pub share: bool,
}

/// An exporter's permission for the account in the JWT's `sub` to import a subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Activation {
    pub subject: String,
    pub kind: Option<ShareKind>,
    /// The exporting account's public key, if one of its signing keys issued the token.
    #[serde(skip_serializing_if = "is_default")]
    pub issuer_account: String,
}

impl Body for Activation {
    const TYPE: &'static str = "activation";
    const ISSUERS: &'static [KeyKind] = &[KeyKind::Account, KeyKind::Operator];

    fn validate(claims: &Claims<Self>) -> Result<(), String> {
        ensure(claims.nats.kind.is_some(), || "invalid import type".to_owned())?;
        subject::check(&claims.nats.subject)
    }
}

impl Export {
    /// Whether this export is of the import's kind and includes all of the import's subjects.
    pub fn covers(&self, import: &Import) -> bool {
        self.kind == import.kind && subject::contains(&self.subject, import.exported_subject())
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        ensure(self.kind.is_some(), || "invalid export type".to_owned())?;
        subject::check(&self.subject)?;
        let Some(index) = self.account_token_position.checked_sub(1) else {
            return Ok(());
        };
        ensure(self.subject.split('.').nth(index as usize) == Some("*"), || {
            format!(
                "account token position must match a * in {}",
                quoted(&self.subject)
            )
        })
    }
}

impl Import {
    /// The subject in the exporter's account.
    pub fn exported_subject(&self) -> &str {
        if self.kind == Some(ShareKind::Service) && !self.to.is_empty() {
            &self.to
        } else {
            &self.subject
        }
    }

    /// Decodes the activation token, if there is one. Its expiry, its revocation and whether the exporter lists its issuer
    /// remain to be checked.
    ///
    /// # Errors
    /// The token is invalid, or is for another exporter, importer, kind or subject.
    pub fn activation(&self, importer: &str) -> Result<Option<Claims<Activation>>, String> {
        if self.token.is_empty() {
            return Ok(None);
        }
        let name = quoted(&self.subject);
        let token = decode::<Activation>(&self.token)
            .map_err(|_| format!("import {name} contains an invalid activation token"))?;
        let exporter = match token.nats.issuer_account.as_str() {
            "" => &token.issuer,
            account => account,
        };
        ensure(exporter == self.account, || {
            format!("activation token doesn't match account for import {name}")
        })?;
        ensure(token.subject == importer, || {
            format!("activation token doesn't match account it is being included in, {name}")
        })?;
        ensure(token.nats.kind == self.kind, || {
            format!("mismatch between token import type and type of import {name}")
        })?;
        ensure(
            subject::contains(&token.nats.subject, self.exported_subject()),
            || {
                let granted = quoted(&token.nats.subject);
                format!("activation token import subject {granted} doesn't match import {name}")
            },
        )?;
        Ok(Some(token))
    }

    pub(crate) fn validate(&self, importer: &str) -> Result<(), String> {
        ensure(self.kind.is_some(), || "invalid import type".to_owned())?;
        ensure(!self.account.is_empty(), || {
            "account to import from is not specified".to_owned()
        })?;
        subject::check(&self.subject)?;
        if !self.local_subject.is_empty() {
            subject::check(&self.local_subject)?;
            ensure(self.to.is_empty(), || "Local Subject replaces To".to_owned())?;
        }
        ensure(!self.share || self.kind == Some(ShareKind::Service), || {
            format!(
                "sharing information is only valid for services: {}",
                quoted(&self.subject)
            )
        })?;
        self.activation(importer).map(drop)
    }
}
