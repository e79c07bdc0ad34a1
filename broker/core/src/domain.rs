//! The node's JetStream domain, and the rules that keep each side of a leaf link to its own streams.
//!
//! Both sides serve the same subjects. Only those that name a domain are unambiguous: `$JS.DOMAIN.API.>`, and the long forms of
//! acknowledgements and flow control responses.

use std::sync::OnceLock;

use crate::account::Account;
use crate::subject::tokens;

const API: &[u8] = b"$JS.API.";
const ACK: &[u8] = b"$JS.ACK.";
const FLOW_CONTROL: &[u8] = b"$JS.FC.";
const STORES: [&[u8]; 2] = [b"$KV.", b"$OBJ."];
/// The placeholder token that a node without a JetStream domain uses for the domain in subjects.
pub const UNNAMED: &str = "_";
/// Minimum tokens of an acknowledgement subject, and of a flow control subject, that names a domain and an account.
const LONG_ACK_TOKENS: usize = 11;
const LONG_FLOW_CONTROL_TOKENS: usize = 7;

/// A node's JetStream domain. It is set at most once, at startup.
#[derive(Debug, Default)]
pub struct Domain(OnceLock<Named>);

#[derive(Debug)]
struct Named {
    name: Box<str>,
    /// The domain's API prefix, `$JS.DOMAIN.API.`.
    api: Box<[u8]>,
}

impl Domain {
    pub fn set(&self, name: &str) {
        self.0.get_or_init(|| Named {
            name: name.into(),
            api: format!("$JS.{name}.API.").into_bytes().into(),
        });
    }

    pub fn name(&self) -> Option<&str> {
        self.0.get().map(|named| &*named.name)
    }

    /// The domain's token in acknowledgement and flow control subjects.
    pub fn token(&self) -> &str {
        self.name().unwrap_or(UNNAMED)
    }

    /// Strips `$JS.DOMAIN.API.` for this node's JetStream domain from a subject.
    pub fn strip_api<'a>(&self, subject: &'a [u8]) -> Option<&'a [u8]> {
        subject.strip_prefix(&*self.0.get()?.api)
    }

    /// Whether the subject starts with `$JS.DOMAIN.API.` for this node's JetStream domain.
    pub fn is_own_api(&self, subject: &[u8]) -> bool {
        self.strip_api(subject).is_some()
    }

    /// The subject under which a publish is routed: `$JS.DOMAIN.API.$KV.…` and `$JS.DOMAIN.API.$OBJ.…` lose their prefix.
    #[inline]
    pub fn resolve<'a>(&self, subject: &'a [u8]) -> &'a [u8] {
        self.strip_api(subject)
            .filter(|rest| is_store(rest))
            .unwrap_or(subject)
    }

    /// Whether a message may be sent over a leaf link. For a consumer's delivery, pass the inbox rather than the stored subject.
    pub fn may_send(&self, subject: &[u8]) -> bool {
        // Servers without a JetStream domain all use the same placeholder, so their acknowledgements must still be forwarded.
        let is_own_reply = self.name().is_some() && self.is_own_reply(subject);
        !is_local(subject) && !self.is_own_api(subject) && !is_own_reply
    }

    /// Whether a message from a leaf link may reach this node's taps (internal subscribers). Acknowledgements must name this
    /// node's domain, because a wildcard subscription also brings in short-form acknowledgements for the remote side's consumers.
    pub fn may_tap(&self, subject: &[u8]) -> bool {
        !is_reply(subject) || self.is_own_reply(subject)
    }

    /// Returns the filter to announce on a leaf link for an internal subscriber's `filter`, or `None` if it must stay local.
    pub fn announced(&self, filter: &[u8]) -> Option<Vec<u8>> {
        let token = self.token();
        match filter {
            b"$JS.ACK.>" => Some(format!("$JS.ACK.{token}.*.*.*.*.*.*.*.>").into_bytes()),
            b"$JS.FC.>" => Some(format!("$JS.FC.{token}.*.*.*.*").into_bytes()),
            b"$JS.*.API.>" => Some([&self.0.get()?.api, &b">"[..]].concat()),
            _ => (!is_local(filter)).then(|| filter.to_vec()),
        }
    }

    /// Whether a JetStream request, acknowledgement or flow control response is meant for the remote side of a leaf link.
    /// nats-server omits the domain from acknowledgement subjects, so its consumers are recognized by their announced interest.
    #[inline]
    pub fn is_foreign(&self, account: &Account, subject: &[u8]) -> bool {
        match reply_domain(subject) {
            Some(token) if token == self.token().as_bytes() => false,
            Some(token) if token != UNNAMED.as_bytes() => true,
            _ => is_linked(account, subject) && self.may_send(subject),
        }
    }

    /// Whether an acknowledgement or flow control subject names a domain other than this node's.
    pub fn names_another(&self, subject: &[u8]) -> bool {
        reply_domain(subject)
            .is_some_and(|token| token != self.token().as_bytes() && token != UNNAMED.as_bytes())
    }

    pub(crate) fn is_own_reply(&self, subject: &[u8]) -> bool {
        reply_domain(subject) == Some(self.token().as_bytes())
    }
}

/// Whether the remote side of a leaf link subscribes to this subject. Filters that start with a wildcard do not count.
#[inline]
pub fn is_linked(account: &Account, subject: &[u8]) -> bool {
    account.has_named_leaf_interest(subject)
}

/// Whether a subject or filter never crosses a leaf link, in either direction.
pub fn is_local(subject: &[u8]) -> bool {
    subject.starts_with(API) || is_store(subject)
}

fn is_store(subject: &[u8]) -> bool {
    STORES.iter().any(|prefix| subject.starts_with(prefix))
}

/// Whether the subject is an acknowledgement or a flow control response.
pub fn is_reply(subject: &[u8]) -> bool {
    subject.starts_with(ACK) || subject.starts_with(FLOW_CONTROL)
}

/// Returns the JetStream domain in an acknowledgement or flow control subject, or `None` for the short form without a domain.
pub fn reply_domain(subject: &[u8]) -> Option<&[u8]> {
    tokens(subject).nth(long_tokens(subject)? - 1)?;
    tokens(subject).nth(2)
}

/// Whether a subject or filter may be for the API or the consumers of the domain `name`. A short acknowledgement or flow control
/// subject may be for any domain.
pub(crate) fn may_address(name: &str, subject: &[u8]) -> bool {
    if is_reply(subject) {
        return reply_domain(subject).is_none_or(|token| token == name.as_bytes());
    }
    tokens(subject).take(3).eq([b"$JS", name.as_bytes(), b"API"])
}

/// Converts a permission rule for a stream's or consumer's short acknowledgement or flow control subjects to the long form.
/// The result matches no short subject, in which its names would stand at the place of numbers that the sender can choose.
pub(crate) fn long_form_of_rule(rule: &str) -> Option<String> {
    let count = long_tokens(rule.as_bytes())?;
    let mut parts: Vec<_> = rule.split('.').collect();
    let is_open = parts.last() == Some(&">");
    let has_short_length = parts.len() == count - 2 || (is_open && (4..count - 2).contains(&parts.len()));
    if !has_short_length || parts.iter().skip(4).any(|part| !matches!(*part, "*" | ">")) {
        return None;
    }
    parts.pop();
    parts.splice(2..2, ["*", "*"]);
    parts.resize(count - 1, "*");
    Some(parts.join(".") + ".>")
}

/// The minimum number of tokens in the long form of an acknowledgement or flow control subject.
fn long_tokens(subject: &[u8]) -> Option<usize> {
    if subject.starts_with(ACK) {
        Some(LONG_ACK_TOKENS)
    } else {
        subject
            .starts_with(FLOW_CONTROL)
            .then_some(LONG_FLOW_CONTROL_TOKENS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subject::is_subset;

    const OWN_ACK: &[u8] = b"$JS.ACK.hub.HASH.S.c.1.2.3.4.5";
    const OWN_FLOW_CONTROL: &[u8] = b"$JS.FC.hub.HASH.S.c.1";

    fn hub() -> Domain {
        let domain = Domain::default();
        domain.set("hub");
        domain
    }

    #[test]
    fn only_the_stores_of_the_own_domain_lose_their_prefix() {
        assert_eq!(hub().resolve(b"$JS.hub.API.$KV.b.k"), b"$KV.b.k");
        assert_eq!(hub().resolve(b"$JS.hub.API.$OBJ.b.M.k"), b"$OBJ.b.M.k");
        for kept in [&b"$JS.edge.API.$KV.b.k"[..], b"$JS.hub.API.$MQTT.x", b"a"] {
            assert_eq!(hub().resolve(kept), kept);
        }
    }

    #[test]
    fn replies_reach_only_the_domain_that_they_name() {
        let acks = hub().announced(b"$JS.ACK.>").unwrap();
        assert!(is_subset(OWN_ACK, &acks));
        assert!(is_subset(
            OWN_FLOW_CONTROL,
            &hub().announced(b"$JS.FC.>").unwrap()
        ));
        for own in [OWN_ACK, OWN_FLOW_CONTROL] {
            assert!(hub().may_tap(own) && !hub().may_send(own));
        }
        // The first subject is a short-form acknowledgement for a stream that has the same name as the domain.
        for other in [
            &b"$JS.ACK.hub.c.1.2.3.4.5"[..],
            b"$JS.ACK.edge.HASH.S.c.1.2.3.4.5",
        ] {
            assert!(!is_subset(other, &acks) && !hub().may_tap(other) && hub().may_send(other));
        }
    }

    #[test]
    fn subjects_without_a_domain_stay_on_their_side() {
        for local in [&b"$JS.API.>"[..], b"$KV.b.>", b"$OBJ.b.C.>"] {
            assert!(!hub().may_send(local) && hub().announced(local).is_none());
        }
        assert!(!hub().may_send(b"$JS.hub.API.INFO") && hub().may_send(b"$JS.edge.API.INFO"));
        assert_eq!(hub().announced(b"$JS.*.API.>").unwrap(), b"$JS.hub.API.>");
        assert_eq!(Domain::default().announced(b"$JS.*.API.>"), None);
    }
}
