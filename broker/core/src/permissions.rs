//! A user's permissions, compiled for fast checks.

use crate::config::{Permissions as Config, ResponsePermission};
use crate::interest::{Trie, Value};
use crate::subject;

/// Compiled permissions of one user; shared by its connections.
pub struct Permissions {
    publish_allow: Option<SubjectSet>,
    publish_deny: Option<SubjectSet>,
    subscribe_allow: Option<SubjectSet>,
    subscribe_deny: Option<SubjectSet>,
    configure_allow: Option<SubjectSet>,
    configure_deny: Option<SubjectSet>,
    deny_filters: Vec<String>,
    /// The publish deny rules except `>`, which is the usual way to allow nothing but responses.
    response_deny: Option<SubjectSet>,
    responses: Option<ResponsePermission>,
}

impl Permissions {
    pub fn compile(config: &Config) -> Self {
        let publish = &config.publish;
        // As in nats-server, `allow_responses` without an allow list permits only responses.
        let only_responses = config.allow_responses.is_some() && publish.allow.is_none();
        let allow = if only_responses {
            Some(&[][..])
        } else {
            publish.allow.as_deref()
        };
        let response_deny = config.allow_responses.and_then(|_| {
            let rules = publish.deny.iter().filter(|rule| *rule != ">");
            SubjectSet::unless_empty(rules.cloned().collect::<Vec<_>>())
        });
        Self {
            publish_allow: allow.map(SubjectSet::new),
            publish_deny: SubjectSet::unless_empty(&config.publish.deny),
            subscribe_allow: config.subscribe.allow.as_deref().map(SubjectSet::new),
            subscribe_deny: SubjectSet::unless_empty(&config.subscribe.deny),
            configure_allow: config.configure.allow.as_deref().map(SubjectSet::new),
            configure_deny: SubjectSet::unless_empty(&config.configure.deny),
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

    /// Whether any publish rule exists.
    pub fn restricts_publish(&self) -> bool {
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
    pub fn denies_publish(&self, subject: &[u8]) -> bool {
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
    pub fn may_publish_all(&self, filter: &[u8], scope: WildcardScope) -> bool {
        self.publish_allow
            .as_ref()
            .is_none_or(|allow| allow.covering(filter).plain)
            && !self
                .publish_deny
                .as_ref()
                .is_some_and(|deny| deny.overlaps(filter, scope))
    }

    /// Whether a subscribe deny rule matches any subject that `filter` matches.
    pub fn denies_any(&self, filter: &[u8], scope: WildcardScope) -> bool {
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
    pub fn may_configure(&self, filter: &[u8]) -> bool {
        self.configure_allow
            .as_ref()
            .is_none_or(|allow| allow.covering(filter).plain)
            && !self
                .configure_deny
                .as_ref()
                .is_some_and(|deny| deny.overlaps(filter, WildcardScope::All))
    }

    /// Whether the user may subscribe to `filter`, optionally in a queue group.
    pub fn may_subscribe(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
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
    pub fn denies_delivery(&self, subject: &[u8], queue: Option<&[u8]>) -> bool {
        self.subscription_denied(subject, queue)
    }

    /// Whether each delivery to this subscription must be checked, because its filter can match a denied subject.
    pub fn needs_delivery_check(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        (queue.is_some() || !subject::is_literal(filter))
            && self
                .deny_filters
                .iter()
                .any(|deny| subject::collide(deny.as_bytes(), filter) || is_below_queue(filter, deny))
    }

    /// Returns the limits of `allow_responses`, if the user has it.
    pub fn responses(&self) -> Option<ResponsePermission> {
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

/// Whether the subject has an empty token, in which case no rule matches it.
fn has_empty_token(subject: &[u8]) -> bool {
    subject::tokens(subject).any(<[u8]>::is_empty)
}

/// A set of filters, some of them for queue groups only.
struct SubjectSet {
    trie: Trie<Entries>,
    filters: Vec<(String, Option<String>)>,
}

#[derive(Clone, Default)]
struct Entries {
    plain: bool,
    queues: Vec<String>,
}

impl Value for Entries {
    fn is_empty(&self) -> bool {
        !self.plain && self.queues.is_empty()
    }
}

/// The entries of a set that match a subject: a plain one, and those for queue groups.
#[derive(Default)]
struct Lookup<'a> {
    plain: bool,
    queues: Vec<&'a str>,
}

impl SubjectSet {
    fn new(entries: &[String]) -> Self {
        let mut trie = Trie::default();
        let mut filters = Vec::new();
        for (subject, queue) in entries.iter().filter_map(|entry| split_queue(entry)) {
            if !subject::is_insertable(subject.as_bytes()) {
                continue;
            }
            trie.update(subject.as_bytes(), |rules: &mut Entries| match queue {
                Some(queue) => rules.queues.push(queue.to_owned()),
                None => rules.plain = true,
            });
            filters.push((subject.to_owned(), queue.map(str::to_owned)));
        }
        Self { trie, filters }
    }

    fn unless_empty(entries: impl AsRef<[String]>) -> Option<Self> {
        let entries = entries.as_ref();
        (!entries.is_empty()).then(|| Self::new(entries))
    }

    fn overlaps(&self, filter: &[u8], scope: WildcardScope) -> bool {
        let skips_system = scope == WildcardScope::Topics && !filter.starts_with(b"$");
        self.filters.iter().any(|(rule, queue)| {
            queue.is_none()
                && !(skips_system && rule.starts_with('$'))
                && subject::collide(rule.as_bytes(), filter)
        })
    }

    /// Whether these deny rules match a publish subject. A subject with a NUL byte always matches, because a client written in C
    /// would truncate it to a different subject.
    fn forbids(&self, subject: &[u8]) -> bool {
        self.matches(subject)
            || subject.contains(&0)
            || subject::split_at_queue(subject).is_some_and(|(queue, _)| self.matches(queue))
    }

    fn matches(&self, subject: &[u8]) -> bool {
        if has_empty_token(subject) {
            return false;
        }
        let mut found = false;
        self.trie.visit(subject, &mut |entries| found |= entries.plain);
        found
    }

    fn lookup(&self, subject: &[u8]) -> Lookup<'_> {
        let mut found = Lookup::default();
        if has_empty_token(subject) {
            return found;
        }
        self.trie.visit(subject, &mut |entries: &Entries| {
            found.plain |= entries.plain;
            found.queues.extend(entries.queues.iter().map(String::as_str));
        });
        found
    }

    /// Like `lookup`, for a filter: an entry counts only if it covers everything that the filter matches. The trie would treat
    /// `>` as a token, so that `a.*` would allow `a.>`.
    fn covering(&self, filter: &[u8]) -> Lookup<'_> {
        if !filter.ends_with(b">") {
            return self.lookup(filter);
        }
        let mut found = Lookup::default();
        for (entry, queue) in &self.filters {
            if subject::is_subset(filter, entry.as_bytes()) {
                match queue {
                    Some(queue) => found.queues.push(queue),
                    None => found.plain = true,
                }
            }
        }
        found
    }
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
