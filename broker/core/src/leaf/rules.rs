//! Decides which subjects a leaf link may carry. The same rules apply to announced interest and to each message's routing
//! subject.

use std::sync::Arc;

use super::deliver::ACK_PREFIX;
use super::loops::{LOOP_PREFIX, is_probe};
use super::permitted::Permitted;
use super::{LinkOptions, Rules};
use crate::auth::Principal;
use crate::config;
use crate::domain;
use crate::imports::REPLY_PREFIX;
use crate::node::Node;
use crate::permissions::Permissions;
use crate::subject;

/// The prefix of the system requests about a server's own clients.
const USER_PREFIX: &[u8] = b"$SYS.REQ.USER.";

/// The size limit for the permissions that are shared with a queue group's interest. Larger permissions are checked only after
/// the link has been chosen for a message.
const MAX_CONDITION_BYTES: usize = 2048;

/// The number of leading tokens that [`crosses`] depends on.
pub(crate) const RULE_TOKENS: usize = 3;

/// Whether any leaf link may carry this subject, or a subject of this filter.
#[inline]
pub(crate) fn crosses(subject: &[u8]) -> bool {
    !matches!(subject.first(), Some(b'$' | b'_'))
        || !(subject::is_reserved(subject)
            || subject::is_between_servers(subject)
            || domain::is_local(subject)
            || subject.starts_with(USER_PREFIX)
            || subject.starts_with(LOOP_PREFIX))
}

/// Whether the subject is the reply subject of an imported request. It cannot be guessed, so it needs no entry in an allow
/// list.
fn is_response(subject: &[u8]) -> bool {
    subject.starts_with(REPLY_PREFIX.as_bytes())
}

/// Whether `filter` stands for a domain's acknowledgements. A hub announces its own to a leaf regardless of
/// permissions, so that a denied acknowledgement reaches the link and is logged there.
fn is_ack_filter(filter: &[u8]) -> bool {
    filter.starts_with(ACK_PREFIX) && domain::reply_domain(filter).is_some()
}

/// The permissions that decide which subjects one leaf link may send and receive.
pub(super) struct Policy {
    user: Option<Principal>,
    /// The link's own allow and deny lists. Incoming messages are checked as publishes, and outgoing messages as deliveries.
    lists: Option<Permissions>,
    node: Arc<Node>,
    /// The prefix of the subjects that this link never carries: `$SYS.`, or in the system account nats-server's `$JSC.`.
    local_prefix: &'static [u8],
    /// The remote side's JetStream domain, while [another leaf holds it](super::domains).
    withheld_domain: Option<String>,
    accepted: Permitted,
    sent: Permitted,
}

impl Policy {
    pub(super) fn new(node: &Arc<Node>, options: &LinkOptions, user: Option<Principal>) -> Self {
        let mut policy = Self {
            user: None,
            lists: None,
            withheld_domain: None,
            node: Arc::clone(node),
            accepted: Permitted::default(),
            sent: Permitted::default(),
            local_prefix: if options.is_system_account {
                b"$JSC."
            } else {
                b"$SYS."
            },
        };
        policy.set(&options.rules, user);
        policy
    }

    pub(super) fn set(&mut self, rules: &Rules, user: Option<Principal>) {
        self.user = user;
        (self.accepted, self.sent) = Default::default();
        self.lists = (*rules != Rules::default()).then(|| {
            Permissions::compile(&config::Permissions {
                publish: rules.incoming.clone(),
                subscribe: rules.outgoing.clone(),
                ..config::Permissions::default()
            })
        });
    }

    /// Sets the domain whose subjects the link must not carry in either direction. Returns whether that is a change.
    pub(super) fn withhold(&mut self, domain: Option<&str>) -> bool {
        if self.withheld_domain.as_deref() == domain {
            return false;
        }
        self.withheld_domain = domain.map(str::to_owned);
        (self.accepted, self.sent) = Default::default();
        true
    }

    #[inline]
    pub(super) fn is_withheld(&self, subject: &[u8]) -> bool {
        self.withheld_domain
            .as_ref()
            .is_some_and(|name| domain::may_address(name, subject))
    }

    fn user_permissions(&self) -> Option<&Permissions> {
        self.user.as_ref()?.permissions.as_deref()
    }

    fn all_permissions(&self) -> impl Iterator<Item = &Permissions> {
        self.user_permissions().into_iter().chain(&self.lists)
    }

    pub(super) fn is_shared(&self, subject: &[u8]) -> bool {
        crosses(subject) && !subject.starts_with(self.local_prefix) && !self.is_withheld(subject)
    }

    pub(super) fn may_leave(&self, subject: &[u8]) -> bool {
        self.is_shared(subject) && (subject.first() != Some(&b'$') || self.node.domain.may_send(subject))
    }

    /// Whether the link's user has permissions that limit it.
    pub(super) fn is_restricted(&self) -> bool {
        self.user_permissions().is_some()
    }

    /// Whether `filter` is a [loop filter](super::loops) that this link must neither learn from another link nor repeat.
    pub(super) fn withholds_loop_filter(&self, filter: &[u8]) -> bool {
        self.is_restricted() && filter.starts_with(LOOP_PREFIX) && !is_probe(filter)
    }

    /// Whether no rule applies to the subject.
    #[inline]
    fn is_free(&self, subject: &[u8]) -> bool {
        self.user.is_none() && self.lists.is_none() && !matches!(subject.first(), Some(b'$' | b'_'))
    }

    /// Whether the link accepts an incoming message on `subject`.
    #[inline]
    pub(super) fn accepts(&self, subject: &[u8]) -> bool {
        self.is_free(subject) || self.accepted.check(subject, || self.check_arrival(subject))
    }

    /// Whether a deny rule refuses a consumer's incoming delivery of a message with the subject `stored`.
    pub(super) fn denies_stored(&self, stored: &[u8]) -> bool {
        subject::is_internal(stored) || self.all_permissions().any(|rules| rules.denies_publish(stored))
    }

    /// Whether the link's user may publish to `subject`. A link that this server has dialed has no user.
    pub(super) fn user_may_publish(&self, subject: &[u8]) -> bool {
        self.user_permissions()
            .is_none_or(|rules| rules.may_publish(subject))
    }

    pub(super) fn user_may_receive_any(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        self.user_permissions()
            .is_none_or(|rules| rules.may_receive_any(filter, queue))
    }

    fn check_arrival(&self, subject: &[u8]) -> bool {
        let permits = |rules: &Permissions| {
            rules.may_publish(subject) || (is_response(subject) && !rules.denies_publish(subject))
        };
        self.is_shared(subject) && self.all_permissions().all(permits)
    }

    /// Whether the user's `allow_responses` permission could admit incoming messages on this subject or filter.
    pub(super) fn accepts_responses(&self, subject: &[u8]) -> bool {
        subject::is_inbox(subject)
            && self
                .user_permissions()
                .is_some_and(|rules| rules.responses().is_some())
    }

    /// Whether the link accepts incoming messages on at least one subject of `filter`.
    pub(super) fn accepts_any(&self, filter: &[u8]) -> bool {
        if self.accepts_responses(filter) {
            return true;
        }
        if subject::is_literal(filter) {
            return filter.starts_with(LOOP_PREFIX) || self.check_arrival(filter);
        }
        let permits = |rules: &Permissions| is_response(filter) || rules.may_publish_any(filter);
        let is_own_acks =
            self.user.is_some() && is_ack_filter(filter) && self.node.domain.is_own_reply(filter);
        self.is_shared(filter) && (is_own_acks || self.all_permissions().all(permits))
    }

    /// Whether the link may send a message on `subject` to the remote side's plain subscribers.
    #[inline]
    pub(super) fn sends_plain(&self, subject: &[u8]) -> bool {
        self.is_free(subject) || self.sent.check(subject, || self.sends(subject, None))
    }

    /// Serializes the link's permissions for `filter` and `queue`, so that other workers and nodes can tell which
    /// subjects it may send.
    pub(super) fn write_conditions(&self, out: &mut Vec<u8>, filter: &[u8], queue: &[u8]) {
        let start = out.len();
        if let Some(rules) = self.user_permissions() {
            rules.write_condition(out, filter, queue, None);
        }
        if let Some(lists) = &self.lists {
            lists.write_condition(out, filter, queue, Some(&format!("{REPLY_PREFIX}>")));
        }
        if out.len() - start > MAX_CONDITION_BYTES {
            out.truncate(start);
        }
    }

    /// Whether the link may send a message on `subject` to a remote queue group or, without `queue`, to plain subscribers.
    pub(super) fn sends(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        let is_listed = |lists: &Permissions| {
            lists.may_subscribe(subject, queue)
                || (is_response(subject) && !lists.denies_delivery(subject, queue))
        };
        // Responses are exempt from the link's allow list but not from the user's, or the user could read other users'
        // responses.
        self.may_leave(subject)
            && self
                .user_permissions()
                .is_none_or(|rules| rules.may_subscribe(subject, queue))
            && self.lists.as_ref().is_none_or(is_listed)
    }

    /// Whether the link may send messages on at least one subject of `filter`.
    pub(super) fn sends_any(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        if subject::is_literal(filter) {
            return filter.starts_with(LOOP_PREFIX) || self.sends(filter, queue);
        }
        let permits = |rules: &Permissions| is_response(filter) || rules.may_receive_any(filter, queue);
        self.may_leave(filter)
            && ((self.user.is_none() && is_ack_filter(filter)) || self.all_permissions().all(permits))
    }

    /// Whether a consumer may deliver a message that is stored under this subject.
    pub(super) fn sends_stored(&self, subject: &[u8]) -> bool {
        !subject::is_internal(subject)
            && self
                .user
                .as_ref()
                .is_none_or(|user| user.may_read_stored(subject))
    }
}
