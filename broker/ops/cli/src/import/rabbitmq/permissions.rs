//! One user's `configure`, `write`, `read` and topic permissions in one virtual host.

use std::collections::BTreeSet;

use mainstem_core::address;
use mainstem_core::config::{Permissions, SubjectPermission};
use mainstem_queues::{subject_of, subject_of_exchange};

use super::file::{Definitions, InVhost, Permission, Resource, Right};
use super::pattern::Pattern;
use crate::import::{ALL_EXCHANGES, ALL_QUEUES, API_SUBJECTS, convert_text, is_word};

/// The default exchange, as RabbitMQ's permissions name it.
const DEFAULT_EXCHANGE: &str = "amq.default";
const TOPIC_EXCHANGE: &str = "amq.topic";
const PREDECLARED_EXCHANGES: [&str; 6] = [
    DEFAULT_EXCHANGE,
    TOPIC_EXCHANGE,
    "amq.direct",
    "amq.fanout",
    "amq.headers",
    "amq.match",
];
const ALL_TOPICS: &str = ">";
/// Subjects of direct reply-to. RabbitMQ sends those replies through the default exchange; here only deny rules restrict them.
const DIRECT_REPLIES: &str = "_INBOX.amqp.>";

/// The subjects granted by a `configure`, `write` or `read` permission.
#[derive(Default)]
struct Grant {
    queues: BTreeSet<String>,
    exchanges: BTreeSet<String>,
    topics: BTreeSet<String>,
    deny: Vec<String>,
}

pub(super) struct Translator<'a> {
    pub definitions: &'a Definitions,
    /// One entry of the definitions file's `permissions` array.
    pub entry: &'a InVhost<Permission>,
    pub warnings: &'a mut Vec<String>,
}

impl<'a> Translator<'a> {
    /// Returns `None`, which is full access, only for an administrator without restrictions.
    pub(super) fn translate(mut self, is_administrator: bool) -> Option<Permissions> {
        let entry = &self.entry.item;
        let [configure, write, read] = [Right::Configure, Right::Write, Right::Read]
            .map(|right| self.parse_pattern(&right.to_string(), entry.regex(right)));
        let has_everything = configure.matches_all() && write.matches_all() && read.matches_all();
        if is_administrator && has_everything && self.topic_permissions().is_empty() {
            return None;
        }
        let configure = self.resource_grant(Right::Configure, &configure);
        let subscribe = self.message_grant(Right::Read, &read);
        let mut publish = self.message_grant(Right::Write, &write);

        // RabbitMQ checks `amq.default` to publish to a queue, and the queue's name to bind it. Here the queue's subject
        // allows both, and its `.bind` subject only the latter.
        let can_bind = !subscribe.exchanges.is_empty() || !subscribe.topics.is_empty();
        if !write.matches(DEFAULT_EXCHANGE) {
            let bindable = publish.queues.iter().filter(|_| can_bind);
            publish.queues = bindable.map(|queue| format!("{queue}.bind")).collect();
            publish.deny.push(DIRECT_REPLIES.to_owned());
        } else if !can_bind {
            publish.queues = [ALL_QUEUES.to_owned()].into();
        } else if !write.matches_all() {
            self.warn("amq.default reaches only the queues that write matches: granting others would allow binding them");
        }
        Some(Permissions {
            publish: self.finish(Right::Write, publish),
            subscribe: self.finish(Right::Read, subscribe),
            configure: self.finish(Right::Configure, configure),
            ..Permissions::default()
        })
    }

    fn warn(&mut self, message: &str) {
        let user = &self.entry.item.user;
        let vhost = self.entry.vhost();
        self.warnings
            .push(format!("user {user:?} in {vhost:?}: {message}"));
    }

    fn parse_pattern(&mut self, right: &str, regex: &str) -> Pattern {
        Pattern::parse(regex).unwrap_or_else(|| {
            self.warn(&format!(
                "{right} {regex:?} uses unsupported syntax and grants nothing"
            ));
            Pattern::default()
        })
    }

    /// The items in the entry's virtual host.
    fn in_vhost<T>(&self, items: &'a [InVhost<T>]) -> Vec<&'a T> {
        let items = items.iter().filter(|item| item.vhost() == self.entry.vhost());
        items.map(|item| &item.item).collect()
    }

    fn topic_permissions(&self) -> Vec<&'a Permission> {
        let mut all = self.in_vhost(&self.definitions.topic_permissions);
        all.retain(|permission| permission.user == self.entry.item.user);
        all
    }

    /// Translates a pattern into queue and exchange subjects. A name is a single subject token, so a pattern that matches only
    /// some names is expanded into a list.
    fn resource_grant(&mut self, right: Right, pattern: &Pattern) -> Grant {
        let mut grant = Grant::default();
        if pattern.matches_all() {
            grant.queues.insert(ALL_QUEUES.to_owned());
            grant.exchanges.insert(ALL_EXCHANGES.to_owned());
            return grant;
        }
        if pattern.is_partial || !pattern.prefixes.is_empty() {
            let regex = self.entry.item.regex(right);
            self.warn(&format!(
                "{right} {regex:?} is narrowed to the matching queues and exchanges in the file"
            ));
        }
        let names = |resources: &'a [InVhost<Resource>]| -> BTreeSet<&str> {
            let resources = self.in_vhost(resources).into_iter();
            resources.map(|resource| resource.name.as_str()).collect()
        };
        let mut queues = names(&self.definitions.queues);
        let mut exchanges = names(&self.definitions.exchanges);
        exchanges.extend(PREDECLARED_EXCHANGES);
        for name in pattern.names.iter().map(String::as_str) {
            if !queues.contains(name) && !exchanges.contains(name) {
                queues.insert(name);
                exchanges.insert(name);
            }
        }
        exchanges.retain(|name| ![DEFAULT_EXCHANGE, TOPIC_EXCHANGE].contains(name));
        let matches = |name: &&str| !name.is_empty() && pattern.matches(name);
        grant.queues = queues.into_iter().filter(matches).map(subject_of).collect();
        grant.exchanges = exchanges
            .into_iter()
            .filter(matches)
            .map(subject_of_exchange)
            .collect();
        grant
    }

    /// Translates the `read` or `write` permission, restricted by the user's topic permissions.
    fn message_grant(&mut self, right: Right, pattern: &Pattern) -> Grant {
        let mut grant = self.resource_grant(right, pattern);
        if pattern.matches(TOPIC_EXCHANGE) {
            grant.topics.insert(ALL_TOPICS.to_owned());
        }
        for permission in self.topic_permissions() {
            let exchange = permission.exchange.as_str();
            let regex = permission.regex(right);
            let expanded = regex
                .replace("{username}", &regex::escape(&self.entry.item.user))
                .replace("{vhost}", &regex::escape(self.entry.vhost()))
                // NUL is a placeholder for the client ID until the routing keys are converted to subjects.
                .replace("{client_id}", r"\x00");
            let keys = self.parse_pattern(&format!("topic {right}"), &expanded);
            if exchange.is_empty() || !pattern.matches(exchange) || keys.matches_all() {
                continue;
            }
            if exchange == TOPIC_EXCHANGE {
                let (topics, is_exact) = topics_of(&keys);
                if !is_exact {
                    self.warn(&format!("topic {right} {regex:?} is narrowed to {topics:?}"));
                }
                grant.topics = topics;
            } else {
                self.warn(&format!(
                    "{right} on exchange {exchange:?} is denied: only amq.topic has topic permissions"
                ));
                grant.deny.push(subject_of_exchange(exchange));
            }
        }
        grant
    }

    /// Converts a grant to allow and deny lists. `>` also matches queue, exchange and API subjects, and a deny rule can exclude
    /// those only entirely.
    fn finish(&mut self, right: Right, mut grant: Grant) -> SubjectPermission {
        if grant.topics.contains(ALL_TOPICS) {
            let kinds = [(&grant.queues, ALL_QUEUES), (&grant.exchanges, ALL_EXCHANGES)];
            if kinds
                .iter()
                .all(|(granted, all)| granted.is_empty() || granted.contains(*all))
            {
                let absent = kinds
                    .iter()
                    .filter(|(granted, _)| granted.is_empty())
                    .map(|(_, all)| *all);
                grant.deny.extend(absent.chain(API_SUBJECTS).map(str::to_owned));
            } else {
                grant.topics = self.bound_topics();
                self.warn(&format!(
                    "{right} on amq.topic is narrowed to the topics bound in the file: {:?}",
                    grant.topics
                ));
            }
        }
        let all = grant
            .topics
            .into_iter()
            .chain(grant.queues)
            .chain(grant.exchanges);
        let (allow, invalid): (Vec<String>, Vec<String>) = all.partition(|subject| is_word(subject));
        for subject in invalid {
            self.warn(&format!(
                "{right} on {subject:?} is not granted: a permission cannot contain whitespace"
            ));
        }
        SubjectPermission {
            allow: Some(allow),
            deny: grant.deny,
        }
    }

    /// Returns subject filters for all topics whose first word also starts a binding key of `amq.topic`.
    fn bound_topics(&self) -> BTreeSet<String> {
        let bindings = self
            .in_vhost(&self.definitions.bindings)
            .into_iter()
            .filter(|binding| binding.source == TOPIC_EXCHANGE);
        bindings
            .filter_map(|binding| binding.routing_key.split('.').next())
            .filter(|word| !["*", "#"].contains(word))
            .filter_map(subject_of_key)
            .flat_map(|word| [format!("{word}.>"), word])
            .collect()
    }
}

/// Returns the subjects for the routing keys that a pattern matches, and whether the translation is exact.
fn topics_of(keys: &Pattern) -> (BTreeSet<String>, bool) {
    let mut is_exact = !keys.is_partial;
    let mut topics: Vec<Option<String>> = keys.names.iter().map(|key| subject_of_key(key)).collect();
    for prefix in &keys.prefixes {
        let words = prefix.strip_suffix('.');
        topics.push(subject_of_key(words.unwrap_or(prefix)).map(|subject| format!("{subject}.>")));
        if words.is_none() {
            is_exact = false;
            topics.push(subject_of_key(prefix).filter(|_| keys.matches(prefix)));
        }
    }
    is_exact &= topics.iter().all(Option::is_some);
    (topics.into_iter().flatten().collect(), is_exact)
}

/// Converts a routing key to a subject. Returns `None` if the key could reach `$` subjects, or contains a wildcard or
/// placeholder character (`*`, `#`, `%`).
fn subject_of_key(key: &str) -> Option<String> {
    let is_special = key.starts_with(['$', '\0']) || key.contains(['%', '*', '#']);
    (!is_special).then(|| convert_text(key, address::dotted_to_subject).replace('\0', "%c"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::super::file::or_default;
    use super::*;
    use crate::import::permits;

    fn translate([configure, write, read]: [&str; 3], topics: &[(&str, &str)]) -> (Permissions, usize) {
        let topics = topics
            .iter()
            .map(|(exchange, keys)| json!({"user": "u", "exchange": exchange, "write": keys, "read": keys}));
        let definitions = json!({
            "queues": [{"name": "app.jobs"}, {"name": "pay"}, {"name": "app.other", "vhost": "other"}],
            "exchanges": [{"name": "app.events"}],
            "bindings": [{"source": TOPIC_EXCHANGE, "routing_key": "news.#"}, {"source": TOPIC_EXCHANGE, "routing_key": "#"}],
            "topic_permissions": topics.collect::<Vec<_>>(),
        });
        let entry = json!({"user": "u", "configure": configure, "write": write, "read": read});
        let mut warnings = Vec::new();
        let translator = Translator {
            definitions: &or_default(&definitions),
            entry: &or_default(&entry),
            warnings: &mut warnings,
        };
        (translator.translate(false).unwrap(), warnings.len())
    }

    fn allowed(side: &SubjectPermission) -> String {
        side.allow.as_ref().unwrap().join(" ")
    }

    #[test]
    fn patterns_become_lists_of_names() {
        let (rights, warnings) = translate(["^(?!pay)", "^$", r"^app\."], &[]);
        assert_eq!(
            allowed(&rights.subscribe),
            "$QUEUE.app%2Ejobs $EXCHANGE.app%2Eevents"
        );
        assert_eq!(allowed(&rights.publish) + &allowed(&rights.configure), "");
        assert_eq!(warnings, 2);
    }

    #[test]
    fn publishing_to_a_queue_needs_the_default_exchange() {
        for (write, read, expected) in [
            ("^pay$", ".*", "$QUEUE.pay.bind"),
            (r"^amq\.default$", "^pay$", "$QUEUE.>"),
            (r"^(amq\.default|pay)$", ".*", "$QUEUE.pay"),
        ] {
            assert_eq!(allowed(&translate(["", write, read], &[]).0.publish), expected);
        }
    }

    #[test]
    fn all_topics_grant_nothing_else() {
        for (read, has_queue) in [
            (".*", true),
            (r"^amq\.topic$", false),
            (r"^(amq\.topic|app\.jobs)$", false),
        ] {
            let side = translate(["", "", read], &[]).0.subscribe;
            assert!(
                permits(&side, "news.a") && !permits(&side, "$JS.API.INFO"),
                "{read}"
            );
            assert_eq!(permits(&side, "$QUEUE.pay"), has_queue, "{read}");
        }
    }

    #[test]
    fn topic_permissions_restrict_their_exchange() {
        let topics = [
            (
                TOPIC_EXCHANGE,
                r"^({username}\.{client_id}\.|\$JS\.|{client_id}\.)",
            ),
            ("app.events", "^a"),
        ];
        let (rights, warnings) = translate([".*"; 3], &topics);
        assert_eq!(allowed(&rights.publish), "u.%c.> $QUEUE.> $EXCHANGE.>");
        assert_eq!(rights.publish.deny, ["$EXCHANGE.app%2Eevents"]);
        assert_eq!(warnings, 4);
    }
}
