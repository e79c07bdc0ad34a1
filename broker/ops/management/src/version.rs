//! The versions of resources, which detect concurrent edits.
//!
//! A version is a digest of stored settings. It is equal on all nodes, and neither traffic nor the broker's bookkeeping changes it.
//! Compute it from the same read as the settings, and pass it to [`Actor::expecting`]. An operation of that actor fails with
//! [`Kind::Modified`] if its resource has another version by then.

pub use mainstem_auth::version::ABSENT;
use mainstem_auth::version::digest;
use mainstem_auth::{Actor, QuotaKey};
use mainstem_exchanges::Exchange;
use mainstem_identity::Rows;
use mainstem_queues::Policy;
use mainstem_schema_registry::Compatibility;
use mainstem_streams::StreamDefinition;
pub use mainstem_streams::version::consumer;
use serde::Serialize;

use crate::{Error, Kind, Result, Store};

/// The version of a stream or bucket, or of the topic whose partition 0 this is.
pub fn stream(stream: &StreamDefinition) -> u64 {
    mainstem_streams::version::stream(stream.id, &stream.config)
}

/// The version of a queue. Its declaration cannot change, so only its incarnation counts, and its policy does not.
pub fn queue(stream: &StreamDefinition) -> u64 {
    digest(&[&stream.id.0.to_be_bytes()])
}

/// The version of an exchange, without its bindings.
pub fn exchange(exchange: &Exchange) -> u64 {
    let flags = [exchange.durable, exchange.auto_delete, exchange.internal].map(u8::from);
    digest(&[exchange.kind.as_bytes(), &flags, &exchange.arguments])
}

/// The version of a policy, whoever set it.
pub fn policy(policy: &Policy) -> u64 {
    policy.version()
}

/// The version of a managed user with its password, and its access and quota in every account; or [`ABSENT`].
pub fn user(rows: &Rows, name: &str) -> u64 {
    let Some(mut user) = rows.users.get(name).cloned() else {
        return ABSENT;
    };
    let password = password(&std::mem::take(&mut user.hashes));
    user.keeps_logins_since = None;
    let quotas = Vec::from_iter(user.accounts().map(|account| {
        rows.quotas.get(&QuotaKey::User {
            account: account.to_owned(),
            user: name.to_owned(),
        })
    }));
    of_json(&(&user, password, quotas))
}

/// The version of password hashes. It has fewer bits than the shortest salt, so that it cannot confirm a guessed password.
pub(crate) fn password(hashes: &[String]) -> u64 {
    of_json(&hashes) >> 40
}

/// The version of a managed role, or [`ABSENT`].
pub fn role(rows: &Rows, account: &str, name: &str) -> u64 {
    rows.roles
        .get(&(account.to_owned(), name.to_owned()))
        .map_or(ABSENT, of_json)
}

/// The version of a managed account with its quota, or [`ABSENT`].
pub fn account(rows: &Rows, name: &str) -> u64 {
    let quota = rows.quotas.get(&crate::identity::account_quota_key(name));
    rows.accounts
        .get(name)
        .map_or(ABSENT, |account| of_json(&(account, quota)))
}

/// The version of a managed quota, or [`ABSENT`].
pub fn quota(rows: &Rows, key: &QuotaKey) -> u64 {
    rows.quotas.get(key).map_or(ABSENT, of_json)
}

/// The version of a schema subject's own compatibility level; [`ABSENT`] if the subject inherits its level.
pub fn compatibility(own: Option<Compatibility>) -> u64 {
    own.as_ref().map_or(ABSENT, of_json)
}

pub(crate) fn of_json(settings: &impl Serialize) -> u64 {
    // Settings that are stored as JSON always serialize.
    digest(&[&serde_json::to_vec(settings).unwrap_or_default()])
}

/// A resource does not have the version that the actor expects.
#[derive(Debug, thiserror::Error)]
#[error("{noun} {name:?} was {event} since it was read")]
pub struct Modified {
    noun: &'static str,
    name: String,
    event: &'static str,
}

impl From<Modified> for Error {
    fn from(modified: Modified) -> Self {
        Kind::Modified.with(modified)
    }
}

impl From<Modified> for mainstem_identity::Error {
    fn from(modified: Modified) -> Self {
        Self::Modified(modified.to_string())
    }
}

/// Fails if the actor expects a version other than `current`.
pub fn check(actor: &Actor, noun: &'static str, name: &str, current: u64) -> Result<(), Modified> {
    let event = match actor.expected_version() {
        None => return Ok(()),
        Some(expected) if expected == current => return Ok(()),
        Some(ABSENT) => "created",
        Some(_) if current == ABSENT => "deleted",
        Some(_) => "changed",
    };
    Err(Modified {
        noun,
        name: name.to_owned(),
        event,
    })
}

/// Names the resource in a lower layer's refusal of a version, and reports a missing resource as one if a version was expected.
pub(crate) fn explain(actor: &Actor, noun: &'static str, name: &str, error: Error) -> Error {
    let current = match (error.kind, actor.expected_version()) {
        (Kind::NotFound, _) => ABSENT,
        (Kind::Modified, Some(expected)) => {
            let event = if expected == ABSENT { "created" } else { "changed" };
            return Modified {
                noun,
                name: name.to_owned(),
                event,
            }
            .into();
        }
        _ => return error,
    };
    check(actor, noun, name, current).map_or_else(Error::from, |()| error)
}

impl Store {
    /// Checks the actor's expected version against the resource that `stream` holds.
    pub(crate) async fn check_version(
        &self,
        actor: &Actor,
        noun: &'static str,
        name: &str,
        stream: &str,
    ) -> Result<()> {
        if actor.expected_version().is_none() {
            return Ok(());
        }
        self.streams.cluster().refresh().await?;
        let current = match self.streams.definition(&actor.account().name, stream) {
            None => ABSENT,
            Some(found) if mainstem_queues::queue_of(stream).is_some() => queue(&found),
            Some(found) => self::stream(&found),
        };
        Ok(check(actor, noun, name, current)?)
    }
}
