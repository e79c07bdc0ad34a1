//! Access to the directory of managed users for Kafka's ACL, SCRAM credential and quota requests.

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_identity::{Change, Directory, Error, Rows};
use mainstem_topics::error::Refused;
use wire_kafka::ErrorCode;

use crate::connection::Context;

/// Maximum length of error messages and audit targets. They quote names, which can be as long as a whole Kafka string.
const MAX_TEXT_CHARS: usize = 1_000;

/// The result of a change to the user directory. Success carries a warning if some nodes missed the change.
pub(super) type Outcome = Result<Option<String>, Refused>;

/// A client that has an admin role, in the account whose users it manages.
pub(super) struct Admin<'a> {
    directory: &'a Directory,
    pub(super) actor: Actor,
}

impl Context<'_> {
    /// Returns the client as an administrator. The system account has no Kafka applications, so its users
    /// manage the global account.
    pub(super) fn admin(&self) -> Result<Admin<'_>, Refused> {
        let front = &self.client.front;
        let directory = front.directory.get();
        let directory =
            directory.ok_or_else(|| refused(Error::Unavailable("the broker is starting".to_owned())))?;
        let accounts = &front.node.accounts;
        let actor = Actor::new(
            &front.access,
            self.principal().clone(),
            "kafka",
            Some(self.client.peer.ip()),
        );
        let actor = actor.and_then(|actor| {
            if actor.sees_all_accounts() {
                actor.in_account(accounts, &accounts.global().name)
            } else {
                Ok(actor)
            }
        });
        Ok(Admin {
            directory,
            actor: actor.map_err(|denied| refused(denied.into()))?,
        })
    }
}

impl Admin<'_> {
    pub(super) fn account(&self) -> &str {
        &self.actor.account().name
    }

    /// Runs `query`, which must use only the rows of the [`account`](Self::account).
    pub(super) fn read<R>(&self, query: impl FnOnce(&Rows) -> R) -> Result<R, Refused> {
        self.actor
            .require(Role::Administrator)
            .map_err(|denied| refused(denied.into()))?;
        Ok(self.directory.read(query))
    }

    /// Applies the changes that `plan` returns to the user directory; see [`Directory::change`].
    pub(super) async fn change(
        &self,
        action: &str,
        target: &str,
        plan: impl Fn(&Rows) -> Result<Vec<Change>, Error> + Send + Sync,
    ) -> Outcome {
        let target = format!("{target:.MAX_TEXT_CHARS$}");
        let applied = self.directory.change(&self.actor, action, &target, plan).await;
        let missing = applied.map_err(refused)?.missing;
        if missing.is_empty() {
            return Ok(None);
        }
        let warning = format!(
            "these nodes apply the change when they return: {}",
            missing.join(", ")
        );
        tracing::warn!("kafka: {action} {target:?}: {warning}");
        Ok(Some(warning))
    }
}

pub(super) fn refused(error: Error) -> Refused {
    let code = match error {
        Error::Denied(_) => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        Error::Invalid(_) | Error::Conflict(_) | Error::Modified(_) => ErrorCode::INVALID_REQUEST,
        Error::NotFound(_) => ErrorCode::RESOURCE_NOT_FOUND,
        Error::Unavailable(_) | Error::OutcomeUnknown => ErrorCode::REQUEST_TIMED_OUT,
    };
    (code, error.to_string())
}

/// The error code and error message of a response.
pub(super) fn error_fields(outcome: Outcome) -> (ErrorCode, Option<String>) {
    let (code, message) = match outcome {
        Ok(warning) => (ErrorCode::NONE, warning),
        Err((code, reason)) => (code, Some(reason)),
    };
    (code, message.map(|message| format!("{message:.MAX_TEXT_CHARS$}")))
}
