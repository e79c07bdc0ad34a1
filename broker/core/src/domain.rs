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
/// Stands for the domain in the subjects of a node that has none.
pub const UNNAMED: &str = "_";
/// Minimum tokens of an acknowledgement subject, and of a flow control subject, that names a domain and an account.
const LONG_ACK_TOKENS: usize = 11;
const LONG_FLOW_CONTROL_TOKENS: usize = 7;

/// A node's domain. It is set at most once, at startup.
#[derive(Debug, Default)]
pub struct Domain(OnceLock<Named>);

#[derive(Debug)]
struct Named {
    name: Box<str>,
    /// `$JS.DOMAIN.API.`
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

    fn strip_api<'a>(&self, subject: &'a [u8]) -> Option<&'a [u8]> {
        subject.strip_prefix(&*self.0.get()?.api)
    }

    /// Whether the subject is a request to this domain's API, under the domain's name.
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

    /// Whether a message may leave on a link. A consumer's delivery is judged by its route, not by its stored subject.
    pub fn may_send(&self, subject: &[u8]) -> bool {
        // All sides without a domain share one token, so their replies must cross.
        let is_own_reply = self.name().is_some() && self.is_own_reply(subject);
        !is_local(subject) && !self.is_own_api(subject) && !is_own_reply
    }

    /// Whether a message that arrived on a link may reach this node's taps. The other side's clients acknowledge its consumers
    /// in the short form, which a wildcard subscription brings here.
    pub fn may_tap(&self, subject: &[u8]) -> bool {
        !is_reply(subject) || self.is_own_reply(subject)
    }

    /// The filter under which a tap's filter is announced on a link, if at all.
    pub fn announced(&self, filter: &[u8]) -> Option<Vec<u8>> {
        let token = self.token();
        match filter {
            b"$JS.ACK.>" => Some(format!("$JS.ACK.{token}.*.*.*.*.*.*.*.>").into_bytes()),
            b"$JS.FC.>" => Some(format!("$JS.FC.{token}.*.*.*.*").into_bytes()),
            b"$JS.*.API.>" => Some([&self.0.get()?.api, &b">"[..]].concat()),
            _ => (!is_local(filter)).then(|| filter.to_vec()),
        }
    }

    /// Whether a request, an acknowledgement or a flow control response is meant for the other side of a link. nats-server delivers
    /// with the short form, and announces each of its consumers.
    #[inline]
    pub fn is_foreign(&self, account: &Account, subject: &[u8]) -> bool {
        match reply_domain(subject) {
            Some(token) if token == self.token().as_bytes() => false,
            Some(token) if token != UNNAMED.as_bytes() => true,
            _ => is_linked(account, subject) && self.may_send(subject),
        }
    }

    fn is_own_reply(&self, subject: &[u8]) -> bool {
        reply_domain(subject) == Some(self.token().as_bytes())
    }
}

/// Whether the other side of a link asks for this subject by name. Its catch-all subscriptions do not count.
#[inline]
pub fn is_linked(account: &Account, subject: &[u8]) -> bool {
    account.has_named_leaf_interest(subject)
}

/// Whether a subject or filter never crosses a link, in either direction.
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

/// The domain token of an acknowledgement or a flow control response in the long form.
pub fn reply_domain(subject: &[u8]) -> Option<&[u8]> {
    let needed = if subject.starts_with(ACK) {
        LONG_ACK_TOKENS
    } else if subject.starts_with(FLOW_CONTROL) {
        LONG_FLOW_CONTROL_TOKENS
    } else {
        return None;
    };
    tokens(subject).nth(needed - 1)?;
    tokens(subject).nth(2)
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
        // The first is for a stream named like the domain.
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
