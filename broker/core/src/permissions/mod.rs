//! A user's permissions, compiled for fast checks.

mod conditions;
mod describe;
mod merge;
mod names;
mod pattern;
mod subject_set;

pub(crate) use self::conditions::meets_conditions;
pub use self::merge::merge;
use self::names::NameRules;
pub use self::pattern::{Pattern, PatternRule, Side};
use self::subject_set::SubjectSet;
use crate::config::{Permissions as Config, ResponsePermission};
use crate::subject;

/// Compiled permissions of one user; shared by its connections.
pub struct Permissions {
    publish_allow: Option<SubjectSet>,
    publish_deny: Option<SubjectSet>,
    subscribe_allow: Option<SubjectSet>,
    subscribe_deny: Option<SubjectSet>,
    configure_allow: Option<SubjectSet>,
    configure_deny: Option<SubjectSet>,
    groups: NameRules,
    transactional_ids: NameRules,
    deny_filters: Vec<String>,
    /// The publish deny rules except `>`, which is the usual way to allow nothing but responses.
    response_deny: Option<SubjectSet>,
    responses: Option<ResponsePermission>,
}

impl Permissions {
    pub fn compile(config: &Config) -> Self {
        Self::with_patterns(config, &[])
    }

    /// An allow pattern has no effect on a side without an allow list, which allows everything already.
    pub fn with_patterns(config: &Config, rules: &[PatternRule]) -> Self {
        let allow = |side, entries: Option<&[String]>| {
            entries.map(|entries| SubjectSet::new(entries, pattern::select(rules, side, false)))
        };
        let deny =
            |side, entries: &[String]| SubjectSet::unless_empty(entries, pattern::select(rules, side, true));
        let response_deny = config.allow_responses.and_then(|_| {
            let rules = config.publish.deny.iter().filter(|rule| *rule != ">");
            deny(Side::Publish, &rules.cloned().collect::<Vec<_>>())
        });
        Self {
            publish_allow: allow(Side::Publish, publish_allow_list(config)),
            publish_deny: deny(Side::Publish, &config.publish.deny),
            subscribe_allow: allow(Side::Subscribe, config.subscribe.allow.as_deref()),
            subscribe_deny: deny(Side::Subscribe, &config.subscribe.deny),
            configure_allow: allow(Side::Configure, config.configure.allow.as_deref()),
            configure_deny: deny(Side::Configure, &config.configure.deny),
            groups: NameRules::new(&config.groups, rules, Side::Group),
            transactional_ids: NameRules::new(&config.transactional_ids, rules, Side::TransactionalId),
            deny_filters: config
                .subscribe
                .deny
                .iter()
                .filter_map(|entry| Some(split_queue(entry)?.0.to_owned()))
                .collect(),
            response_deny,
            responses: config.allow_responses,
        }
    }

    /// Whether these permissions allow everything that `other` allows. False if that cannot be proved.
    pub fn includes(&self, other: &Self) -> bool {
        let mut sides = self.subject_sides().into_iter().zip(other.subject_sides());
        sides.all(|(own, other)| subject_set::includes(own, other))
            && self.groups.includes(&other.groups)
            && self.transactional_ids.includes(&other.transactional_ids)
            && (other.responses.is_none()
                || !self.restricts_publish()
                || (self.responses.is_some() && self.publish_deny.is_none()))
    }

    fn subject_sides(&self) -> [[Option<&SubjectSet>; 2]; 3] {
        [
            [self.publish_allow.as_ref(), self.publish_deny.as_ref()],
            [self.subscribe_allow.as_ref(), self.subscribe_deny.as_ref()],
            [self.configure_allow.as_ref(), self.configure_deny.as_ref()],
        ]
    }

    pub(crate) fn may_use_group(&self, name: &str) -> bool {
        self.groups.allows(name)
    }

    pub(crate) fn may_use_all_groups(&self) -> bool {
        !self.groups.is_restricted()
    }

    pub(crate) fn may_use_transactional_id(&self, name: &str) -> bool {
        self.transactional_ids.allows(name)
    }

    /// Whether some Kafka group or transactional ID may be denied.
    pub(crate) fn restricts_kafka_names(&self) -> bool {
        self.groups.is_restricted() || self.transactional_ids.is_restricted()
    }

    /// Whether any publish rule exists.
    pub(crate) fn restricts_publish(&self) -> bool {
        self.publish_allow.is_some() || self.publish_deny.is_some()
    }

    /// Whether the user may publish to `subject`, ignoring `allow_responses`.
    pub fn may_publish(&self, subject: &[u8]) -> bool {
        self.publish_allow
            .as_ref()
            .is_none_or(|allow| allow.matches(subject))
            && !self.denies_publish(subject)
    }

    /// Whether a publish deny rule matches.
    pub(crate) fn denies_publish(&self, subject: &[u8]) -> bool {
        self.publish_deny
            .as_ref()
            .is_some_and(|deny| deny.forbids(subject))
    }

    /// Whether `allow_responses` can apply to this reply subject, which a user can choose by sending itself a request.
    pub(crate) fn may_respond(&self, reply: &[u8]) -> bool {
        match reply.strip_prefix(crate::auth::API_PREFIX) {
            Some(rest) => rest.starts_with(b"ACK.") || rest.starts_with(b"FC."),
            None => {
                subject::is_inbox(reply)
                    || !self
                        .response_deny
                        .as_ref()
                        .is_some_and(|deny| deny.forbids(reply))
            }
        }
    }

    /// Whether the user may publish to every subject that `filter` matches.
    pub(crate) fn may_publish_all(&self, filter: &[u8], scope: WildcardScope) -> bool {
        self.publish_allow
            .as_ref()
            .is_none_or(|allow| allow.covering(filter).plain)
            && !self
                .publish_deny
                .as_ref()
                .is_some_and(|deny| deny.overlaps(filter, scope))
    }

    /// False if the user may publish to no subject that `filter` matches.
    pub(crate) fn may_publish_any(&self, filter: &[u8]) -> bool {
        permits_any(self.publish_allow.as_ref(), self.publish_deny.as_ref(), filter)
    }

    /// False if the user may receive no subject that `filter` matches.
    pub(crate) fn may_receive_any(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        self.may_subscribe(filter, queue)
            || (permits_any(
                self.subscribe_allow.as_ref(),
                self.subscribe_deny.as_ref(),
                filter,
            ) && !queue.is_some_and(|queue| self.denies_group(filter, queue)))
    }

    /// Whether a subscribe deny rule matches any subject that `filter` matches.
    pub(crate) fn denies_any(&self, filter: &[u8], scope: WildcardScope) -> bool {
        self.subscribe_deny
            .as_ref()
            .is_some_and(|deny| deny.overlaps(filter, scope))
    }

    /// Whether a subscribe deny rule that names the queue group matches any subject that `filter` matches.
    pub(crate) fn denies_group(&self, filter: &[u8], group: &[u8]) -> bool {
        let mut rules = self.subscribe_deny.iter().flat_map(|deny| &deny.filters);
        rules.any(|(rule, queue)| {
            queue
                .as_deref()
                .is_some_and(|queue| matches_queue(group, &[queue]))
                && subject::collide(rule.as_bytes(), filter)
        })
    }

    /// Whether the `configure` rules allow the subject, or every subject of a filter.
    pub(crate) fn may_configure(&self, filter: &[u8]) -> bool {
        self.configure_allow
            .as_ref()
            .is_none_or(|allow| allow.covering(filter).plain)
            && !self
                .configure_deny
                .as_ref()
                .is_some_and(|deny| deny.overlaps(filter, WildcardScope::All))
    }

    /// Whether the user may subscribe to `filter`, optionally in a queue group.
    pub(crate) fn may_subscribe(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        if let Some(allow) = &self.subscribe_allow {
            let found = allow.covering(filter);
            let allowed = match queue {
                Some(queue) if !found.queues.is_empty() => matches_queue(queue, &found.queues),
                _ => found.plain,
            };
            if !allowed {
                return false;
            }
        }
        !self.subscription_denied(filter, queue)
    }

    /// Whether a message on `subject` must be withheld from a subscription whose filter was allowed.
    pub(crate) fn denies_delivery(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        self.subscription_denied(subject, queue)
    }

    /// Whether each delivery to this subscription must be checked, because its filter can match a denied subject.
    pub(crate) fn needs_delivery_check(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        (queue.is_some() || !subject::is_literal(filter))
            && (self.denies_any(filter, WildcardScope::All)
                || self
                    .deny_filters
                    .iter()
                    .any(|deny| subject::collide(deny.as_bytes(), filter) || is_below_queue(filter, deny)))
    }

    /// Returns the limits of `allow_responses`, if the user has it.
    pub(crate) fn responses(&self) -> Option<ResponsePermission> {
        self.responses
    }

    fn subscription_denied(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        let Some(deny) = &self.subscribe_deny else {
            return false;
        };
        if subject::split_at_queue(subject).is_some_and(|(queue, _)| deny.matches(queue)) {
            return true;
        }
        let found = deny.lookup(subject);
        found.plain
            || queue.is_some_and(|queue| !found.queues.is_empty() && matches_queue(queue, &found.queues))
    }
}

/// The subjects that a filter's leading wildcard matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WildcardScope {
    /// All subjects, as in NATS.
    All,
    /// Subjects that do not start with `$`, as in MQTT, AMQP and STOMP.
    Topics,
}

fn permits_any(allow: Option<&SubjectSet>, deny: Option<&SubjectSet>, filter: &[u8]) -> bool {
    allow.is_none_or(|allow| allow.overlaps(filter, WildcardScope::All))
        && !deny.is_some_and(|deny| deny.covering(filter).plain)
}

/// As in nats-server, `allow_responses` without an allow list permits only responses.
fn publish_allow_list(config: &Config) -> Option<&[String]> {
    let only_responses = config.allow_responses.map(|_| &[][..]);
    config.publish.allow.as_deref().or(only_responses)
}

/// Whether `filter` can match a subject below a queue that `rule` names.
fn is_below_queue(filter: &[u8], rule: &str) -> bool {
    subject::collide(rule.as_bytes(), b"$QUEUE.*") && subject::collide(filter, b"$QUEUE.*.>")
}

/// Splits a permission entry into its subject and queue group. Returns `None` unless it has one or two words.
fn split_queue(entry: &str) -> Option<(&str, Option<&str>)> {
    let mut parts = entry.split_ascii_whitespace();
    let subject = parts.next()?;
    let queue = parts.next();
    parts.next().is_none().then_some((subject, queue))
}

fn matches_queue(queue: &[u8], patterns: &[&str]) -> bool {
    patterns
        .iter()
        .any(|pattern| queue == pattern.as_bytes() || subject::is_subset(queue, pattern.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SubjectPermission;

    fn compile(allow: Option<&[&str]>, deny: &[&str]) -> Permissions {
        let list = |entries: &[&str]| {
            entries
                .iter()
                .map(|entry| (*entry).to_owned())
                .collect::<Vec<_>>()
        };
        let side = SubjectPermission {
            allow: allow.map(list),
            deny: list(deny),
        };
        Permissions::compile(&Config {
            publish: side.clone(),
            subscribe: side,
            ..Config::default()
        })
    }

    #[test]
    fn publish() {
        let user = compile(Some(&["a.*", "b"]), &["a.secret"]);
        assert!(user.may_publish(b"a.x") && user.may_publish(b"b"));
        assert!(!user.may_publish(b"a.secret") && !user.may_publish(b"c"));
        assert!(!compile(Some(&[]), &[]).may_publish(b"a"));
        assert!(compile(None, &[]).may_publish(b"a"));
        assert!(!compile(Some(&[]), &[]).may_subscribe(b"a", None));
    }

    #[test]
    fn allow_responses_denies_other_publishes() {
        let user = Permissions::compile(&Config {
            publish: SubjectPermission {
                allow: None,
                deny: vec!["a".into()],
            },
            allow_responses: Some(ResponsePermission::default()),
            ..Config::default()
        });
        assert!(!user.may_publish(b"a") && !user.may_publish(b"b"));
    }

    #[test]
    fn allowing_a_single_token_wildcard_does_not_allow_a_full_wildcard() {
        let user = compile(Some(&["a.*"]), &[]);
        assert!(user.may_subscribe(b"a.*", None) && user.may_subscribe(b"a.b", None));
        assert!(!user.may_subscribe(b"a.>", None));
    }

    #[test]
    fn queue_group_rules_are_enforced() {
        let user = compile(Some(&["foo v1", "bar", "bar v2.*", "baz >"]), &["> prod"]);
        assert!(user.may_subscribe(b"foo", Some(b"v1")));
        assert!(!user.may_subscribe(b"foo", None));
        assert!(!user.may_subscribe(b"foo", Some(b"v2")));
        assert!(user.may_subscribe(b"bar", None));
        assert!(user.may_subscribe(b"bar", Some(b"v2.x")));
        assert!(!user.may_subscribe(b"bar", Some(b"other")));
        assert!(user.may_subscribe(b"baz", Some(b"any")));
        assert!(!user.may_subscribe(b"baz", Some(b"prod")));
    }

    #[test]
    fn wildcards_are_narrowed_by_deny() {
        let user = compile(None, &["a.secret", "q.x grp"]);
        assert!(user.may_subscribe(b"a.*", None));
        assert!(user.needs_delivery_check(b"a.*", None));
        assert!(!user.needs_delivery_check(b"a.b", None));
        assert!(user.denies_delivery(b"a.secret", None));
        assert!(!user.denies_delivery(b"a.b", None));
        assert!(user.needs_delivery_check(b"q.*", Some(b"grp")));
        assert!(user.denies_delivery(b"q.x", Some(b"grp")));
        assert!(!user.denies_delivery(b"q.x", Some(b"other")));
    }
}
