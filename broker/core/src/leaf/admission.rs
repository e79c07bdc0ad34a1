//! Checks the stored subject and the acknowledgement subject of a message that arrives over a leaf link. The remote side chooses
//! both, so they must not let it do what its user may not.

use super::LeafLink;
use super::deliver::ACK_PREFIX;
use super::interest::LinkList;
use crate::domain;
use crate::interest::Interest;
use crate::subject;

/// The filters with which clients watch JetStream's traffic. No server announces its consumers that way.
const OBSERVER_FILTERS: [&[u8]; 2] = [b"$JS.>", b"$JS.ACK.>"];

/// The reply subject of the notice that tells a mirror or source about a denied delivery. It is internal, so it cannot be forged.
pub const DENIAL_NOTICE: &[u8] = b"$MAINSTEM.DENIED";

/// Whether a subject has the form of a mirror's or source's public inbox: `PREFIX.M.ID` or `PREFIX.S.ID`.
pub(crate) fn is_copy_inbox(inbox: &[u8]) -> bool {
    let kind = inbox.rsplit(|byte| *byte == subject::SEPARATOR).nth(1);
    matches!(kind, Some(b"M" | b"S")) && !subject::is_internal(inbox)
}

/// The internal subject on which a mirror or source gets those deliveries to `inbox` that no client may see.
pub fn private_inbox(inbox: &[u8]) -> Vec<u8> {
    [b"$MAINSTEM.COPY.", inbox].concat()
}

/// The start of the acknowledgement subjects of deliveries that only a mirror or source may get. No server has this domain.
const COPY_ONLY_PREFIX: &[u8] = b"$JS.ACK.$NONE._.";

pub(crate) fn is_copy_only(reply: &[u8]) -> bool {
    reply.starts_with(COPY_ONLY_PREFIX)
}

/// Marks an acknowledgement subject with [`COPY_ONLY_PREFIX`]. A mirror or source can still read its position from it.
pub(super) fn mark_copy_only(reply: &[u8]) -> Vec<u8> {
    let replaced_tokens = if domain::reply_domain(reply).is_some() {
        4
    } else {
        2
    };
    let rest = reply.splitn(replaced_tokens + 1, |byte| *byte == b'.').last();
    [COPY_ONLY_PREFIX, rest.unwrap_or_default()].concat()
}

/// Who gets a consumer's delivery that has arrived over a link.
pub(super) enum Audience {
    Subscribers,
    /// Only the mirror or source with this [`private_inbox`]. It copies a whole stream, so the allow list does not limit it.
    Copy(Vec<u8>),
    /// Only the links that want exactly this inbox: the mirror or source is behind another link.
    RemoteCopy,
    Nobody,
}

impl LeafLink {
    /// Decides who gets a delivery to `inbox` of a message that is stored under the subject `stored`.
    pub(super) fn audience(&self, inbox: &[u8], stored: &[u8], reply: &[u8]) -> Audience {
        let policy = self.policy.borrow();
        if stored == inbox || !policy.denies_stored(stored) {
            let is_allowed = !is_copy_only(reply) && (stored == inbox || policy.user_may_publish(stored));
            if is_allowed && self.accepts_reply(reply) {
                return Audience::Subscribers;
            }
            if let Some(private) = self.find_copy(inbox) {
                return Audience::Copy(private);
            }
            if self.has_remote_copy(inbox) {
                return Audience::RemoteCopy;
            }
            if is_allowed {
                self.log_denial("the reply subject", reply);
                return Audience::Nobody;
            }
        }
        self.log_denial("receiving a stored message on", stored);
        Audience::Nobody
    }

    /// Returns the [`private_inbox`] for `inbox`, if a mirror or source of this cluster reads it.
    pub(super) fn find_copy(&self, inbox: &[u8]) -> Option<Vec<u8>> {
        let private = private_inbox(inbox);
        self.account
            .interest
            .has_exact_subscribers(&private)
            .then_some(private)
    }

    fn has_remote_copy(&self, inbox: &[u8]) -> bool {
        let is_remote = |found: &Interest| self.has_other(&found.links);
        is_copy_inbox(inbox) && self.account.interest.with_filter(inbox, is_remote) == Some(true)
    }

    /// Whether any of `links` leads to another cluster than this link does.
    pub(super) fn has_other(&self, links: &LinkList) -> bool {
        links.iter().any(|link| link.key.origin != self.key.origin)
    }

    /// Whether the remote side may use this reply subject. Answering an acknowledgement subject settles a message, so the user
    /// must be allowed to do that, unless the consumer is the remote side's own.
    pub(super) fn accepts_reply(&self, reply: &[u8]) -> bool {
        let policy = self.policy.borrow();
        if !reply.starts_with(ACK_PREFIX) || policy.user_may_publish(reply) {
            return true;
        }
        let interest = &self.account.interest;
        let mut is_local = false;
        interest.visit(reply, |found| {
            is_local |= found.taps.iter().any(|found| found.tap.settles(reply))
        });
        if is_local || self.account.imports_service(reply) {
            return false;
        }
        // The consumers behind other links are unknown, so any link that would get the answer may own this one.
        let has_other = |links: &LinkList| self.has_other(links);
        if !interest.has_named_links(reply, has_other) {
            return true;
        }
        !interest.has_named_links_except(reply, &OBSERVER_FILTERS, has_other)
            && policy.sends(reply, None)
            && self.subscribes_by_name(reply)
    }

    /// Whether the remote cluster subscribes to `subject` with a filter that does not start with a wildcard.
    pub(super) fn subscribes_by_name(&self, subject: &[u8]) -> bool {
        let has_own = |links: &LinkList| links.iter().any(|link| link.key.origin == self.key.origin);
        self.account.interest.has_named_links(subject, has_own)
    }
}
