//! An authenticated party and the decisions about what it may do.

use std::ops::Deref;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use send_sync::SendSync;

use super::{AuthError, JwtUser, Proof, Role};
use crate::account::Account;
use crate::config;
use crate::limits::Limit;
use crate::permissions::{Permissions, WildcardScope};
use crate::quota::Throttle;
use crate::subject;

/// An authenticated party in one account. It is a snapshot: `mainstem_auth::Access` renews it after a reload.
///
/// The fields are public for `mainstem-auth`, which computes them. Other crates use the methods.
#[derive(Clone, SendSync)]
pub struct Principal {
    pub proof: Proof,
    pub account: Arc<Account>,
    pub permissions: Option<Arc<Permissions>>,
    /// The MQTT client ID, which replaces the `%c` placeholder in permissions.
    pub client_id: Option<Arc<str>>,
    pub admin_role: Option<Role>,
    /// Whether the user is a viewer or operator that was given no permissions in this account. Only its role then restricts it
    /// in the administration APIs, and it has [none](config::Permissions::of_admin_role) on the messaging protocols.
    pub has_only_admin_role: bool,
    pub throttle: Throttle,
    pub expires: Option<Instant>,
    /// The version of the roles and quotas that the principal was evaluated under; 0 if it must be evaluated again.
    pub policy_version: u64,
}

/// Where a user is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserSource {
    /// The configuration or its users file.
    File,
    Managed,
    Oidc,
    /// A NATS user JWT.
    Jwt,
    Callout,
}

impl UserSource {
    /// Whether the user is in no table, so that only its [grant](Principal::owner) restores it.
    pub fn needs_grant(self) -> bool {
        !matches!(self, Self::File | Self::Managed)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Managed => "managed",
            Self::Oidc => "oidc",
            Self::Jwt => "jwt",
            Self::Callout => "callout",
        }
    }
}

/// A payload exceeds the account's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("message size {bytes} exceeds the account's max_payload of {limit} bytes")]
pub struct TooLarge {
    pub bytes: usize,
    pub limit: usize,
}

impl Principal {
    pub fn new(proof: Proof, account: Arc<Account>, permissions: Option<Arc<Permissions>>) -> Self {
        Self {
            proof,
            account,
            permissions,
            client_id: None,
            admin_role: None,
            has_only_admin_role: false,
            throttle: Throttle::default(),
            expires: None,
            policy_version: 0,
        }
    }

    /// A part of the broker that acts as a client, such as a bridge.
    pub fn service(name: &str, account: Arc<Account>, permissions: Option<&config::Permissions>) -> Self {
        let permissions = permissions.map(Permissions::compile).map(Arc::new);
        Self::new(Proof::Service(name.into()), account, permissions)
    }

    /// Returns the principal of a connection before authentication, which may do nothing.
    pub fn unauthenticated(account: Arc<Account>) -> Self {
        Self::without_permissions(Proof::Anonymous, account)
    }

    pub fn without_permissions(proof: Proof, account: Arc<Account>) -> Self {
        static NONE: LazyLock<Arc<Permissions>> =
            LazyLock::new(|| Arc::new(Permissions::compile(&crate::permissions::merge([]))));
        Self::new(proof, account, Some(Arc::clone(&NONE)))
    }

    /// The user's name or public key; `ISSUER:NAME`, `jwt:KEY` or `callout:NAME` for a token's user. It identifies the user, but does not restore its
    /// permissions: see [`owner`](Self::owner).
    pub fn user(&self) -> Option<&str> {
        self.proof.user()
    }

    /// The user's grant, from which `Access::owner_principal` restores its current permissions
    /// on any node. Record it with whatever outlives the connection or leaves the node. It holds no secret; show it to people
    /// through `mainstem_auth::owner_name`.
    pub fn owner(&self) -> Option<&str> {
        self.proof.owner()
    }

    pub fn source(&self) -> Option<UserSource> {
        match &self.proof {
            Proof::Jwt(user) => Some(user.source),
            Proof::User(_) => Some(UserSource::File),
            Proof::Managed(_) => Some(UserSource::Managed),
            Proof::Oidc(_) => Some(UserSource::Oidc),
            Proof::Anonymous | Proof::Token(_) | Proof::Service(_) | Proof::AdminRole(_) => None,
        }
    }

    /// The user's role in the administration APIs.
    pub fn admin_role(&self) -> Option<Role> {
        self.admin_role
    }

    /// The principal whose permissions apply in the administration APIs.
    #[must_use]
    pub fn in_admin_api(self) -> Self {
        if !self.has_only_admin_role {
            return self;
        }
        Self {
            proof: Proof::AdminRole(self.name().into()),
            permissions: None,
            ..self
        }
    }

    /// The time at which the token expires, and the connection must be closed.
    pub fn expires(&self) -> Option<Instant> {
        self.expires
    }

    /// The error with which the connection is closed when it [expires](Self::expires).
    pub fn expiry_error(&self) -> AuthError {
        self.proof.expiry_error()
    }

    /// The details of a user that a NATS JWT or a callout admitted.
    pub fn jwt_user(&self) -> Option<&JwtUser> {
        self.proof.jwt_user().map(Arc::as_ref)
    }

    /// The same principal for an in-process client, whose HTTP requests are authenticated and charged one by one.
    #[must_use]
    pub fn without_expiry(mut self) -> Self {
        self.expires = None;
        self
    }

    /// The quotas of the user and its account.
    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Returns the name to use in logs.
    pub fn name(&self) -> &str {
        match &self.proof {
            Proof::Anonymous => "(anonymous)",
            Proof::Token(_) => "(token)",
            Proof::Service(name) => name,
            user => user.user().unwrap_or_default(),
        }
    }

    /// The name of a [service](Self::service).
    pub fn service_name(&self) -> Option<&str> {
        match &self.proof {
            Proof::Service(name) => Some(name),
            _ => None,
        }
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// Counts a connection against the account's limit until the result is dropped.
    ///
    /// # Errors
    /// The account is at its limit.
    pub fn connect(self) -> Result<Connected, AuthError> {
        if self.account.try_connect() {
            Ok(Connected {
                principal: self,
                is_counted: true,
                is_exempt: false,
            })
        } else {
            Err(AuthError::ConnectionLimit)
        }
    }

    /// A connection within this process, to which the account's limit does not apply.
    pub fn connect_exempt(self) -> Connected {
        Connected {
            principal: self,
            is_counted: false,
            is_exempt: true,
        }
    }

    /// The payload limit in bytes: the lower of the account's and that of the user's JWT.
    pub fn max_payload(&self) -> usize {
        let own = self.jwt_user().and_then(|user| user.limits.max_payload_bytes);
        own.into_iter()
            .chain(self.account.max_payload_bytes())
            .min()
            .map_or(usize::MAX, |limit| limit as usize)
    }

    /// # Errors
    /// The account does not accept a payload of this size.
    pub fn check_payload(&self, bytes: usize) -> Result<(), TooLarge> {
        match self.max_payload() {
            limit if bytes > limit => {
                Limit::AccountPayload.report_in(&self.account.name, format_args!("refused {bytes} bytes"));
                Err(TooLarge { bytes, limit })
            }
            _ => Ok(()),
        }
    }

    /// Whether any permissions apply.
    pub fn is_restricted(&self) -> bool {
        self.permissions.is_some()
    }

    fn permits(&self, check: impl FnOnce(&Permissions) -> bool) -> bool {
        self.permissions.as_deref().is_none_or(check)
    }

    /// Whether the principal may publish to `subject`. [`Conn::may_publish`](crate::Conn::may_publish) adds `allow_responses`.
    pub fn may_publish(&self, subject: &[u8]) -> bool {
        !subject::is_reserved(subject) && self.permits(|rules| rules.may_publish(subject))
    }

    /// Whether the principal may publish to every subject of `filter`, as when it sets up forwarding.
    pub fn may_publish_all(&self, filter: &[u8], reach: WildcardScope) -> bool {
        !subject::is_reserved(filter) && self.permits(|rules| rules.may_publish_all(filter, reach))
    }

    /// Whether the principal may have the broker send responses or deliveries to `subject`. Allow lists rarely include the
    /// user's own inboxes, so only deny rules apply.
    pub fn may_reply_to(&self, subject: &[u8]) -> bool {
        !subject::is_reserved(subject)
            && (subject::is_inbox(subject) || self.permits(|rules| !rules.denies_publish(subject)))
    }

    /// Whether the principal may subscribe to `filter`. Each delivery must still pass [`may_receive`](Self::may_receive).
    pub fn may_subscribe(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        !subject::is_internal(filter) && self.permits(|rules| rules.may_subscribe(filter, queue))
    }

    /// Whether a message on `subject` may be delivered to the principal.
    pub fn may_receive(&self, subject: &[u8]) -> bool {
        self.may_subscribe(subject, None)
    }

    /// Whether the principal may read a stored message through the JetStream API. For a user's stream, only deny rules apply.
    pub fn may_read_stored(&self, subject: &[u8]) -> bool {
        let resource = subject::split_at_queue(subject).map_or(subject, |(queue, _)| queue);
        if subject::is_reserved(resource) {
            // These internal subjects wrap clients' messages, and full access does not cover wrapped subjects that start with
            // `$`.
            let wrappers: [&[u8]; 3] = [b"$MAINSTEM.undeliverable.", b"$MQTT.msgs.$", b"$MQTT.rmsgs.$"];
            let is_wrapped = wrappers.iter().any(|prefix| subject.starts_with(prefix));
            self.has_full_access() && (!is_wrapped || self.may_receive_all(b">", WildcardScope::All))
        } else if resource.starts_with(b"$QUEUE.") && !self.may_receive(resource) {
            false
        } else {
            self.permits(|rules| !rules.denies_delivery(subject, None))
                && !self.denies_subscription_copy(subject)
        }
    }

    /// Whether a queue's message with this stored subject is a durable subscription's copy of a denied subject.
    #[inline]
    pub fn denies_subscription_copy(&self, subject: &[u8]) -> bool {
        !self.permits(|rules| {
            subject::collected_topic(subject).is_none_or(|topic| !rules.denies_delivery(topic, None))
        })
    }

    /// Whether the principal may receive every subject of `filter`. Required where deliveries cannot be filtered per reader:
    /// shared subscriptions, bindings and captures.
    pub fn may_receive_all(&self, filter: &[u8], reach: WildcardScope) -> bool {
        self.may_subscribe(filter, None) && !self.denies_any(filter, reach)
    }

    /// Whether a subscribe deny rule overlaps `filter`.
    pub fn denies_any(&self, filter: &[u8], reach: WildcardScope) -> bool {
        !self.permits(|rules| !rules.denies_any(filter, reach))
    }

    /// As [`denies_any`](Self::denies_any), including the rules for one queue group.
    pub fn denies_any_in_group(&self, filter: &[u8], group: &[u8], reach: WildcardScope) -> bool {
        self.denies_any(filter, reach) || !self.permits(|rules| !rules.denies_group(filter, group))
    }

    /// Whether a publish deny rule matches `subject`.
    pub fn denies_publish(&self, subject: &[u8]) -> bool {
        !self.permits(|rules| !rules.denies_publish(subject))
    }

    /// Whether the `configure` rules alone allow `subject`.
    pub fn may_configure(&self, subject: &[u8]) -> bool {
        self.permits(|rules| rules.may_configure(subject))
    }

    /// Whether the principal may declare the queue or exchange with this subject.
    pub fn may_declare(&self, subject: &[u8]) -> bool {
        (self.may_publish(subject) || self.may_receive(subject)) && self.may_configure(subject)
    }

    /// Whether the principal may change or delete the queue or exchange with this subject, or all those that match a filter.
    pub fn may_manage(&self, filter: &[u8]) -> bool {
        self.may_publish_all(filter, WildcardScope::All)
            && self.may_receive_all(filter, WildcardScope::All)
            && self.permits(|rules| rules.may_configure(filter))
    }

    /// Whether the principal may join, read or commit the offsets of a Kafka consumer group.
    pub fn may_use_group(&self, group: &str) -> bool {
        self.permits(|rules| rules.may_use_group(group))
    }

    pub fn may_use_all_groups(&self) -> bool {
        self.permits(Permissions::may_use_all_groups)
    }

    pub fn may_use_transactional_id(&self, id: &str) -> bool {
        self.permits(|rules| rules.may_use_transactional_id(id))
    }

    /// Whether the principal has full access to the account's topics, queues and exchanges, so that internal state reveals or
    /// grants nothing more.
    pub fn has_full_access(&self) -> bool {
        self.may_publish_all(b">", WildcardScope::Topics)
            && self.may_receive_all(b">", WildcardScope::Topics)
            && self.may_manage(b"$QUEUE.*")
            && self.may_manage(b"$EXCHANGE.*")
            && self.permits(|rules| !rules.restricts_kafka_names())
    }
}

/// A principal that occupies one of its account's connections.
pub struct Connected {
    principal: Principal,
    is_counted: bool,
    is_exempt: bool,
}

impl Connected {
    /// Replaces the principal with another one of the same account, which takes over the connection's slot.
    pub fn replace_principal(&mut self, principal: Principal) {
        self.principal = principal;
    }

    /// Applies the outcome of renewing the principal after a reload.
    ///
    /// # Errors
    /// The connection must be closed: the renewal failed, or the connection exceeds a lowered limit.
    pub fn apply_renewal(&mut self, renewed: Result<Principal, AuthError>) -> Result<(), AuthError> {
        let outcome = renewed.and_then(|principal| {
            let is_evicted = || principal.service_name().is_none() && principal.account.try_evict();
            if !self.is_exempt && (!self.is_counted || is_evicted()) {
                self.is_counted = false;
                return Err(AuthError::ConnectionLimit);
            }
            self.principal = principal;
            Ok(())
        });
        // Release the connection's slot now. Closing takes a moment, during which another connection could be evicted
        // needlessly.
        if outcome.is_err() && std::mem::take(&mut self.is_counted) {
            self.account.disconnect();
        }
        outcome
    }
}

impl Deref for Connected {
    type Target = Principal;

    fn deref(&self) -> &Principal {
        &self.principal
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        if self.is_counted {
            self.principal.account.disconnect();
        }
    }
}
