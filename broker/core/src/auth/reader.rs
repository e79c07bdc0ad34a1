//! The permission check for each stored message that a request or a consumer is about to return.

use std::fmt;
use std::sync::Arc;

use super::{Principal, WildcardScope};
use crate::account::Account;
use crate::config::Permissions;

/// A read permission that is checked against each message's stored subject, because a stream can hold subjects that its
/// configuration no longer names. The default may read everything.
#[derive(Clone, Default)]
pub struct Reader(Option<Arc<Principal>>);

impl Reader {
    /// Only a principal with subscribe deny rules is checked: otherwise the permission for the request is enough.
    pub fn new(principal: &Principal) -> Self {
        Self(
            principal
                .denies_any(b">", WildcardScope::All)
                .then(|| Arc::new(principal.clone())),
        )
    }

    /// A user whose rules this node does not know, and who therefore may read nothing.
    pub fn unknown(name: &str, account: &Arc<Account>) -> Self {
        let mut rules = Permissions::default();
        rules.subscribe.deny = vec![">".into()];
        Self::new(&Principal::service(name, Arc::clone(account), Some(&rules)))
    }

    /// Returns the [grant](Principal::owner) by which another node finds the same rules, or `None` for an unrestricted reader.
    pub fn restricted_name(&self) -> Option<&str> {
        let principal = self.0.as_deref()?;
        Some(principal.owner().unwrap_or(principal.name()))
    }

    pub fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    #[inline]
    pub fn may_read(&self, subject: &[u8]) -> bool {
        self.0
            .as_ref()
            .is_none_or(|principal| principal.may_read_stored(subject))
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Reader").field(&self.restricted_name()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Accounts;

    fn reader(rules: &Permissions) -> Reader {
        Reader::new(&Principal::service(
            "test",
            Accounts::default().global(),
            Some(rules),
        ))
    }

    #[test]
    fn only_deny_rules_restrict_a_reader() {
        let mut rules = Permissions::default();
        rules.subscribe.allow = Some(vec!["_INBOX.>".into()]);
        assert!(!reader(&rules).is_restricted());
        rules.subscribe.deny = vec!["hr.>".into()];
        assert!(reader(&rules).may_read(b"news"));
        assert!(!reader(&rules).may_read(b"hr.pay"));
    }

    #[test]
    fn a_deny_rule_covers_the_copy_in_a_durable_subscription() {
        let mut rules = Permissions::default();
        rules.subscribe.deny = vec!["hr.>".into()];
        assert!(reader(&rules).may_read(b"$QUEUE.audit.topic.news"));
        assert!(!reader(&rules).may_read(b"$QUEUE.audit.topic.hr.pay"));
    }

    #[test]
    fn an_unknown_user_reads_nothing() {
        let reader = Reader::unknown("removed", &Accounts::default().global());
        for subject in ["news", "$KV.a.b", "$QUEUE.jobs", "$MQTT.msgs.a"] {
            assert!(!reader.may_read(subject.as_bytes()), "{subject}");
        }
    }
}
