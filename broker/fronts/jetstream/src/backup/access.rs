//! Authorizes transfers and the contents of their archives. A reload also applies to running transfers.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_auth::{Actor, AuditEntry, Outcome};
use mainstem_core::auth::{Guard as _, Principal, Reader, Role};
use mainstem_core::config::GLOBAL_ACCOUNT;
use mainstem_core::subject::{is_inbox, is_reserved};
use mainstem_streams::backup::{BackupError, RestorePermissions};
use mainstem_streams::config::ConsumerConfig;
use mainstem_streams::timed;

use super::Transfer;
use crate::FrontContext;
use crate::api::Request;
use crate::error::ApiError;
use crate::guard::ApiGuard;
use crate::headers;
use crate::subject::PREFIX;

/// Who may back up and restore the directory, which has the password hashes of all accounts.
pub(super) const ADMINISTRATOR: &str = "an unrestricted system account user with the administrator role";

pub(super) struct TransferRequester {
    front: Arc<FrontContext>,
    principal: Principal,
    is_cluster: bool,
    /// The archive may have the directory's rows, so no other connection may see it.
    is_private: bool,
    /// The request's subject, under the plain API prefix and under the domain's.
    subjects: Vec<String>,
    body: Bytes,
}

impl TransferRequester {
    pub(super) fn authorize(
        front: &Arc<FrontContext>,
        request: &Request,
        transfer: Transfer<'_>,
    ) -> Result<Self, ApiError> {
        // Refuse requests that did not come from a client connection: their user name would come from a header.
        let principal = front
            .access
            .owner_principal(
                request.owner.as_deref().unwrap_or_default(),
                &request.account,
                None,
            )
            .filter(|_| request.source.conn != 0);
        let domain = front
            .jetstream()
            .and_then(|jetstream| Some(format!("$JS.{}.API.", jetstream.config.domain.as_ref()?)));
        let mut requester = Self {
            front: Arc::clone(front),
            principal: principal.ok_or_else(ApiError::denied)?,
            is_cluster: transfer.stream.is_none(),
            is_private: false,
            subjects: [PREFIX.to_owned()]
                .into_iter()
                .chain(domain)
                .map(|prefix| prefix + &request.subject)
                .collect(),
            body: request.body.clone(),
        };
        requester.check().map(|()| requester)
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.principal.user()
    }

    /// The grant to store with the restored streams and push consumers.
    pub(super) fn route_grant(&self) -> Option<String> {
        self.front.access.route_grant(&self.principal)
    }

    pub(super) fn is_private(&self) -> bool {
        self.is_private
    }

    /// Lets the transfer include the directory, if the user is an [administrator](ADMINISTRATOR). Returns whether it may.
    pub(super) fn include_directory(&mut self) -> bool {
        self.is_private = self.is_cluster && self.is_administrator();
        self.is_private
    }

    pub(super) fn audit_directory_backup(&self) {
        self.front.access.audit.record(AuditEntry {
            user: self.principal.name().to_owned(),
            via: "nats",
            account: self.principal.account().name.clone(),
            action: "user.backup".to_owned(),
            outcome: Outcome::Ok,
            ..AuditEntry::default()
        });
    }

    /// Checks that the transfer is still permitted under the user's current permissions.
    pub(super) fn check(&mut self) -> Result<(), ApiError> {
        self.principal = self
            .front
            .access
            .owner_principal(
                self.principal.owner().unwrap_or_default(),
                self.principal.account(),
                None,
            )
            .ok_or_else(ApiError::denied)?;
        let principal = &self.principal;
        let guard = ApiGuard(Arc::downgrade(&self.front));
        let permits = |subject: &String| {
            principal.may_publish(subject.as_bytes())
                && guard.permits(principal, subject.as_bytes(), &self.body)
        };
        if principal.is_restricted() && !self.subjects.iter().any(permits) {
            return Err(ApiError::denied());
        }
        if self.is_private && !self.is_administrator() {
            return Err(ApiError::denied());
        }
        if self.is_cluster && !self.is_operator() && !self.is_sole_tenant() {
            return Err(ApiError::new(
                403,
                10003,
                "this command requires a system account user",
            ));
        }
        Ok(())
    }

    /// The permission check for the messages of a backup. A cluster backup is unrestricted: an operator runs it, and it covers
    /// accounts to which the operator's rules do not apply.
    pub(super) fn reader(&self) -> Reader {
        if self.is_cluster {
            Reader::default()
        } else {
            Reader::new(&self.principal)
        }
    }

    pub(super) fn may_deliver_to(&self, subject: &str) -> bool {
        self.principal.may_reply_to(subject.as_bytes())
    }

    fn is_operator(&self) -> bool {
        self.principal.account().name == self.front.system_account || self.is_broker_open()
    }

    fn is_administrator(&self) -> bool {
        let has_role = self.principal.admin_role() == Some(Role::Administrator);
        self.is_broker_open() || (self.is_operator() && has_role && !self.principal.is_restricted())
    }

    /// Whether the broker requires no authentication.
    fn is_broker_open(&self) -> bool {
        self.front
            .access
            .anonymous(Arc::clone(self.principal.account()))
            .is_some()
    }

    /// Whether the user is unrestricted and the broker has no further accounts, so that the user can already read and change all
    /// data.
    fn is_sole_tenant(&self) -> bool {
        !self.principal.is_restricted()
            && self
                .front
                .node
                .accounts
                .all()
                .iter()
                .all(|account| account.name == GLOBAL_ACCOUNT || account.name == self.front.system_account)
    }
}

impl RestorePermissions for TransferRequester {
    fn allows_account(&self, account: &str) -> bool {
        account == GLOBAL_ACCOUNT || self.is_operator()
    }

    fn directory_actor(&self) -> Result<Actor, BackupError> {
        let actor = Actor::new(&self.front.access, self.principal.clone(), "nats", None).ok();
        let reason = "the archive has managed users, which only `mainstem restore` can send";
        actor
            .filter(|_| self.is_private)
            .ok_or_else(|| BackupError::failed(reason))
    }

    fn allows_message(&self, subject: &[u8], block: &[u8]) -> bool {
        let allows = |subject: &[u8]| {
            if is_reserved(subject) {
                self.principal.may_read_stored(subject) && self.principal.has_full_access()
            } else {
                !self.principal.denies_publish(subject)
            }
        };
        !self.principal.is_restricted()
            || (allows(subject)
                && (headers::value(block, timed::SCHEDULE_HEADER).is_none()
                    || timed::permits(&self.principal, block)))
    }

    fn admit_consumer(&self, config: ConsumerConfig) -> Option<ConsumerConfig> {
        let needs_owner = config.is_push() && !is_inbox(config.deliver_subject.as_bytes());
        (!config.is_push() || self.may_deliver_to(&config.deliver_subject))
            .then(|| config.with_owner(self.route_grant().as_deref().filter(|_| needs_owner)))
    }
}
