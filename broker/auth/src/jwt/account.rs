//! A verified account JWT, and the account configuration that it stands for.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::config::{
    AccountConfig, ExportConfig, ImportConfig, MappingConfig, MappingDestination, ResponseType, ShareKind,
};
use nats_jwt::{Account, Activation, Claims, Export, Import};

use super::limit;

/// An account JWT that a trusted operator signed. It may have expired.
#[derive(Clone)]
pub struct AccountJwt(Arc<Verified>);

struct Verified {
    text: String,
    claims: Claims<Account>,
    /// The activation token of each of the account's imports, if it has one.
    activations: Vec<Option<Claims<Activation>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountJwtError {
    #[error(transparent)]
    Invalid(#[from] nats_jwt::Error),
    #[error("account JWT is not signed by a trusted operator")]
    Untrusted,
    #[error("account JWT is older than the current one")]
    Older,
}

impl Deref for AccountJwt {
    type Target = Claims<Account>;

    fn deref(&self) -> &Self::Target {
        &self.0.claims
    }
}

impl AccountJwt {
    pub(super) fn verify(jwt: &str, is_trusted: impl FnOnce(&str) -> bool) -> Result<Self, AccountJwtError> {
        let claims = nats_jwt::decode::<Account>(jwt)?;
        if !is_trusted(&claims.issuer) {
            return Err(AccountJwtError::Untrusted);
        }
        let imports = claims.nats.imports.iter();
        let activations = imports.map(|import| import.activation(&claims.subject).ok().flatten());
        Ok(Self(Arc::new(Verified {
            text: jwt.to_owned(),
            activations: activations.collect(),
            claims,
        })))
    }

    pub fn text(&self) -> &str {
        &self.0.text
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The times at which an activation token becomes valid or expires.
    pub(super) fn activation_times(&self) -> impl Iterator<Item = i64> {
        let tokens = self.0.activations.iter().flatten();
        tokens.flat_map(|token| [token.not_before, token.expires])
    }

    /// Converts the JWT to an account configuration. Activation tokens are checked against the exporters' JWTs in `all`.
    pub(super) fn config(&self, all: &HashMap<String, Self>, now: i64) -> AccountConfig {
        let account = &self.nats;
        let mappings = account
            .mappings
            .iter()
            .map(|(source, destinations)| MappingConfig {
                source: source.clone(),
                destinations: destinations.iter().map(destination_config).collect(),
            });
        let imports = account
            .imports
            .iter()
            .zip(&self.0.activations)
            .map(|(import, token)| {
                let both = all.get(&import.account).zip(token.as_ref());
                let is_activated = both.is_some_and(|(exporter, token)| exporter.honors(token, import, now));
                import_config(import, is_activated)
            });
        AccountConfig {
            name: self.subject.clone(),
            max_connections: limit(account.limits.connections),
            max_subscriptions_per_connection: limit(account.limits.subscriptions),
            max_payload_bytes: limit(account.limits.payload),
            mappings: mappings.collect(),
            exports: account.exports.iter().map(export_config).collect(),
            imports: imports.collect(),
            ..AccountConfig::default()
        }
    }

    fn honors(&self, token: &Claims<Activation>, import: &Import, now: i64) -> bool {
        let is_revoked = |export: &Export| {
            export.revocations.covers(&token.subject, token.issued_at) && export.covers(import)
        };
        token.check_time(now).is_ok()
            && self.is_signer(&token.issuer)
            && !self.nats.exports.iter().any(is_revoked)
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn share_kind(kind: Option<nats_jwt::ShareKind>) -> ShareKind {
    match kind {
        Some(nats_jwt::ShareKind::Service) => ShareKind::Service,
        _ => ShareKind::Stream,
    }
}

fn destination_config(destination: &nats_jwt::Destination) -> MappingDestination {
    MappingDestination {
        subject: destination.subject.clone(),
        weight: destination.percent(),
        cluster: non_empty(&destination.cluster),
    }
}

fn export_config(export: &Export) -> ExportConfig {
    let position = Some(export.account_token_position).filter(|position| *position > 0);
    ExportConfig {
        kind: share_kind(export.kind),
        subject: export.subject.clone(),
        accounts: (export.token_req && position.is_none()).then(Vec::new),
        account_token_position: position,
        response_type: match export.response_type {
            nats_jwt::ResponseType::Singleton => ResponseType::Singleton,
            nats_jwt::ResponseType::Stream => ResponseType::Stream,
            nats_jwt::ResponseType::Chunked => ResponseType::Chunked,
        },
        response_threshold: Some(Duration::from_nanos(export.response_threshold_ns))
            .filter(|time| !time.is_zero()),
    }
}

fn import_config(import: &Import, is_activated: bool) -> ImportConfig {
    let kind = share_kind(import.kind);
    let (to, prefix) = match kind {
        ShareKind::Service if !import.to.is_empty() => (&import.subject, ""),
        _ => (&import.local_subject, import.to.as_str()),
    };
    ImportConfig {
        kind,
        account: import.account.clone(),
        subject: import.exported_subject().to_owned(),
        to: non_empty(to),
        prefix: non_empty(prefix),
        share: import.share,
        is_activated,
    }
}
