//! Decides which subjects one user's permissions cover. `mainstem_queues::permissions` defines the subjects.

use std::sync::Arc;

use mainstem_core::auth::{Pattern, PatternRule, Side, WildcardScope};
use mainstem_core::{address, subject};
use mainstem_queues::permissions::CONFIGURE_PREFIX;
use mainstem_queues::topics;
use mainstem_text::url::percent_decode_stored;

use super::expression::Expression;

const DEFAULT_EXCHANGE: &str = "amq.default";
/// The subject prefix of AMQP direct replies. RabbitMQ requires write access to the default exchange for them; Mainstem allows
/// them unless a deny rule matches.
const DIRECT_REPLY_PREFIX: &[u8] = b"_INBOX.amqp.";

/// A user's RabbitMQ `write` or `read` permission, with the corresponding topic permission.
#[derive(Debug)]
pub(super) struct Right {
    names: Expression,
    /// The pattern of the permitted routing keys on `amq.topic`, or `None` if the user has no access to that exchange.
    keys: Option<Expression>,
}

impl Right {
    pub(super) fn new(names: Expression, keys: Expression) -> Self {
        let keys = names.matches(topics::EXCHANGE).then_some(keys);
        Self { names, keys }
    }

    fn is_unrestricted(&self) -> bool {
        self.names.matches_all() && self.keys.as_ref().is_some_and(Expression::matches_all)
    }

    /// Whether this permission covers `filter` as a key of `amq.topic`. Unless all keys are allowed, `matches` tests the key.
    fn covers_topic(&self, filter: &[u8], matches: impl FnOnce(&Expression, &str) -> bool) -> bool {
        let Some(keys) = &self.keys else {
            return false;
        };
        if topics::is_reserved(filter) {
            return false;
        }
        keys.matches_all() || key_of(filter).is_some_and(|key| matches(keys, &key))
    }
}

#[derive(Debug)]
pub(super) struct Rights {
    configure: Expression,
    write: Right,
    read: Right,
    /// Write access to the default exchange, which reaches every queue.
    writes_to_queues: bool,
    denies_direct_replies: bool,
}

/// The AMQP resource that a subject or filter refers to. Its name is a subject token, which may be a wildcard.
enum Resource<'a> {
    /// A queue's name, and any subject tokens that follow it.
    Queue(&'a [u8], Option<&'a [u8]>),
    Exchange(&'a [u8]),
    /// The right to configure a queue or exchange without access to its messages.
    Configuration(&'a [u8]),
    Other,
}

impl<'a> Resource<'a> {
    fn of(filter: &'a [u8]) -> Self {
        let configured = filter.strip_prefix(CONFIGURE_PREFIX);
        let mut tokens = configured
            .unwrap_or(filter)
            .splitn(3, |byte| *byte == subject::SEPARATOR);
        match (tokens.next(), tokens.next(), tokens.next()) {
            (Some(b"$QUEUE" | b"$EXCHANGE"), Some(name), None) if configured.is_some() => {
                Self::Configuration(name)
            }
            _ if configured.is_some() => Self::Other,
            (Some(b"$QUEUE"), Some(name), rest) => Self::Queue(name, rest),
            (Some(b"$EXCHANGE"), Some(name), None) => Self::Exchange(name),
            _ => Self::Other,
        }
    }
}

fn covers_name(names: &Expression, token: &[u8]) -> bool {
    names.matches_all()
        || (subject::is_literal(token)
            && str::from_utf8(token).is_ok_and(|token| names.matches(&percent_decode_stored(token))))
}

/// The routing or binding key for a subject or filter.
fn key_of(filter: &[u8]) -> Option<String> {
    let mut key = Vec::with_capacity(filter.len());
    if !address::subject_to_dotted(filter, &mut key) {
        return None;
    }
    if subject::tokens(filter).last() == Some(b">") {
        *key.last_mut()? = b'#';
    }
    String::from_utf8(key).ok()
}

impl Rights {
    /// Combines a user's three RabbitMQ permissions. `is_only_grant` is false if the user has other permissions, which allow
    /// direct replies by themselves.
    pub(super) fn new(configure: Expression, write: Right, read: Right, is_only_grant: bool) -> Self {
        let writes_to_queues = write.names.matches(DEFAULT_EXCHANGE);
        Self {
            configure,
            write,
            read,
            writes_to_queues,
            denies_direct_replies: is_only_grant && !writes_to_queues,
        }
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.configure.matches_all() && self.write.is_unrestricted() && self.read.is_unrestricted()
    }

    pub(super) fn into_rules(self) -> impl Iterator<Item = PatternRule> {
        let reads_topics = self.read.keys.is_some();
        let rights = Arc::new(self);
        let rule = |side, is_deny, covers: Covers| PatternRule {
            side,
            is_deny,
            pattern: Arc::new(Rule {
                rights: Arc::clone(&rights),
                covers,
            }),
        };
        let always = [
            rule(Side::Configure, false, Self::may_configure),
            rule(Side::Publish, false, Self::may_publish),
            rule(Side::Subscribe, false, Self::may_subscribe),
            rule(Side::Publish, true, Self::denies_publish),
        ];
        always
            .into_iter()
            .chain(reads_topics.then(|| rule(Side::Subscribe, true, Self::denies_delivery)))
    }

    fn may_configure(&self, filter: &[u8]) -> bool {
        match Resource::of(filter) {
            Resource::Queue(name, None) | Resource::Exchange(name) | Resource::Configuration(name) => {
                covers_name(&self.configure, name)
            }
            _ => false,
        }
    }

    fn may_publish(&self, filter: &[u8]) -> bool {
        match Resource::of(filter) {
            Resource::Queue(name, None) => self.writes_to_queues && name != b">",
            Resource::Queue(name, Some(b"bind")) | Resource::Exchange(name) => {
                covers_name(&self.write.names, name)
            }
            Resource::Configuration(name) => covers_name(&self.configure, name),
            _ => self.write.covers_topic(filter, |keys, key| {
                subject::is_literal(filter) && keys.matches(key)
            }),
        }
    }

    /// Whether the user may subscribe to `filter`. As in RabbitMQ, a topic permission is matched against the text of a binding
    /// key. `a.#` also receives `a`.
    fn may_subscribe(&self, filter: &[u8]) -> bool {
        match Resource::of(filter) {
            Resource::Queue(name, _) | Resource::Exchange(name) => covers_name(&self.read.names, name),
            Resource::Configuration(name) => covers_name(&self.configure, name),
            Resource::Other => self.read.covers_topic(filter, |keys, key| {
                keys.matches(key) || (!filter.ends_with(b">") && keys.matches(&format!("{key}.#")))
            }),
        }
    }

    /// Denies what the publish rules would otherwise imply: binding a queue without write permission on it, and direct replies
    /// without write permission on the default exchange.
    fn denies_publish(&self, subject: &[u8]) -> bool {
        match Resource::of(subject) {
            Resource::Queue(name, Some(b"bind")) => {
                self.writes_to_queues && !covers_name(&self.write.names, name)
            }
            _ => self.denies_direct_replies && subject.starts_with(DIRECT_REPLY_PREFIX),
        }
    }

    /// Denies delivery from queue and API subjects that the user may not read, which a leading NATS wildcard would otherwise
    /// match.
    fn denies_delivery(&self, subject: &[u8]) -> bool {
        subject.starts_with(b"$") && !subject::is_internal(subject) && !self.may_subscribe(subject)
    }
}

type Covers = fn(&Rights, &[u8]) -> bool;

#[derive(Debug)]
struct Rule {
    rights: Arc<Rights>,
    covers: Covers,
}

impl Pattern for Rule {
    fn covers(&self, filter: &[u8]) -> bool {
        (self.covers)(&self.rights, filter)
    }

    /// Whether `filter` can match a denied subject. Only a filter with a leading wildcard can: the allow rules fully check all
    /// others.
    fn overlaps(&self, filter: &[u8], scope: WildcardScope) -> bool {
        scope == WildcardScope::All && matches!(subject::tokens(filter).next(), Some(b"*" | b">"))
    }
}
