//! The rules of an `acl_file`, and the permissions that they give a user.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_core::config::{Permissions, SubjectPermission};
use mainstem_core::subject;

use crate::import::{ALL_EXCHANGES, ALL_QUEUES, API_SUBJECTS, is_word, subjects_of_filter};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
    ReadWrite,
    Deny,
}

#[derive(Clone)]
struct Rule {
    access: Access,
    filter: String,
}

#[derive(Default)]
pub(super) struct Acl {
    /// `topic` rules by user; `None` is the anonymous section.
    topics: BTreeMap<Option<String>, Vec<Rule>>,
    patterns: Vec<Rule>,
    /// A `$name.>` subject filter for each `$name` first level that occurs in a rule.
    namespaces: BTreeSet<String>,
    current_user: Option<String>,
}

impl Rule {
    fn parse(text: &str) -> Result<Self, String> {
        let (access, filter) = match first_word(text) {
            (filter, "") | ("readwrite", filter) => (Access::ReadWrite, filter),
            ("read", filter) => (Access::Read, filter),
            ("write", filter) => (Access::Write, filter),
            ("deny", filter) => (Access::Deny, filter),
            (other, _) => {
                return Err(format!(
                    "unknown access {other:?}; allowed: read, write, readwrite, deny"
                ));
            }
        };
        match subjects_of_filter(filter) {
            Some(subjects) if subjects.iter().all(|subject| is_word(subject)) => Ok(Self {
                access,
                filter: filter.to_owned(),
            }),
            _ => Err(format!("invalid topic filter {filter:?}")),
        }
    }

    fn subjects(&self) -> Vec<String> {
        subjects_of_filter(&self.filter).unwrap_or_default()
    }

    /// Specializes a `pattern` rule for a user. Returns `None` if it does not apply to that user.
    fn for_user(&self, user: Option<&str>) -> Option<Self> {
        match user {
            None if self.filter.contains("%u") => None,
            Some(name) if name.contains(['+', '#']) => None,
            // mosquitto expands such a name to several levels, whereas `%u` is always one token here.
            Some(name) if name.contains('/') => (!has_placeholder(name)).then(|| Self {
                access: self.access,
                filter: self.filter.replace("%u", name),
            }),
            _ => Some(self.clone()),
        }
    }

    fn overlaps(&self, other: &Self) -> bool {
        let theirs = other.subjects();
        self.subjects().iter().any(|ours| {
            theirs
                .iter()
                .any(|theirs| subject::collide(ours.as_bytes(), theirs.as_bytes()))
        })
    }
}

impl Acl {
    pub(super) fn add_line(&mut self, line: &str) -> Result<(), String> {
        let (rules, text) = match first_word(line) {
            (keyword @ ("user" | "topic" | "pattern"), "") => return Err(format!("{keyword} needs a value")),
            ("user", name) => {
                self.current_user = Some(name.to_owned());
                return Ok(());
            }
            ("topic", text) if has_placeholder(text) => {
                return Err(
                    "mosquitto does not expand %u and %c in a topic rule: remove it, or use pattern"
                        .to_owned(),
                );
            }
            ("topic", text) => (self.topics.entry(self.current_user.clone()).or_default(), text),
            ("pattern", text) => (&mut self.patterns, text),
            _ => return Err("unknown keyword; allowed: user, topic, pattern".to_owned()),
        };
        let rule = Rule::parse(text)?;
        if rule.filter.starts_with('$') {
            self.namespaces
                .extend(rule.subjects().iter().map(|subject| namespace(subject)));
        }
        rules.push(rule);
        Ok(())
    }

    pub(super) fn sections(&self) -> impl Iterator<Item = Option<&str>> {
        self.topics.keys().map(Option::as_deref)
    }

    pub(super) fn permissions(&self, user: Option<&str>, warnings: &mut BTreeSet<String>) -> Permissions {
        let mut rules = self
            .topics
            .get(&user.map(str::to_owned))
            .cloned()
            .unwrap_or_default();
        let patterns: Vec<Rule> = self
            .patterns
            .iter()
            .filter_map(|rule| rule.for_user(user))
            .collect();
        for deny in patterns.iter().filter(|rule| rule.access == Access::Deny) {
            if rules
                .iter()
                .any(|rule| rule.access != Access::Deny && rule.overlaps(deny))
            {
                warnings.insert(format!(
                    "pattern deny {:?} now takes precedence over topic rules, which mosquitto checks first",
                    deny.filter
                ));
            }
        }
        rules.extend(patterns);
        Permissions {
            publish: self.permission_for(&rules, Access::Write, warnings),
            subscribe: self.permission_for(&rules, Access::Read, warnings),
            ..Permissions::default()
        }
    }

    fn permission_for(
        &self,
        rules: &[Rule],
        access: Access,
        warnings: &mut BTreeSet<String>,
    ) -> SubjectPermission {
        let subjects = |wanted: &[Access]| -> BTreeSet<String> {
            rules
                .iter()
                .filter(|rule| wanted.contains(&rule.access))
                .flat_map(Rule::subjects)
                .collect()
        };
        let mut allow = subjects(&[access, Access::ReadWrite]);
        let mut deny = subjects(&[Access::Deny]);
        let verb = if access == Access::Read {
            "reading"
        } else {
            "writing"
        };
        let reserved = || API_SUBJECTS.into_iter().chain([ALL_QUEUES, ALL_EXCHANGES]);

        allow.retain(|subject| {
            let is_topic = match namespace(subject).as_str() {
                "$SYS.>" => access == Access::Read || subject.starts_with("$SYS.broker.connection."),
                namespace => !reserved().any(|reserved| reserved == namespace),
            };
            if !is_topic {
                warnings.insert(format!(
                    "{verb} {:?} is not granted: the broker reserves it",
                    namespace(subject)
                ));
            }
            is_topic
        });

        // Unlike in MQTT, a leading wildcard matches `$` subjects, and so can a leading placeholder (with a client ID such as
        // `$JS`). Deny those namespaces explicitly.
        let is_wide = |first: String| first == "*.>" || first == ">.>" || has_placeholder(&first);
        if allow.iter().any(|subject| is_wide(namespace(subject))) {
            for hidden in reserved()
                .map(str::to_owned)
                .chain(self.namespaces.iter().cloned())
            {
                if allow.contains(&hidden) || (hidden == "$SYS.>" && allow.contains("$SYS.broker.>")) {
                    continue;
                }
                for lost in allow.iter().filter(|subject| namespace(subject) == hidden) {
                    warnings.insert(format!(
                        "{verb} {lost:?} is not granted to users with a rule that starts with a wildcard or placeholder: \
                         they can have all of {hidden:?} or none"
                    ));
                }
                deny.insert(hidden);
            }
        }
        SubjectPermission {
            allow: Some(allow.into_iter().collect()),
            deny: deny.into_iter().collect(),
        }
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim_ascii_start())
}

fn has_placeholder(text: &str) -> bool {
    text.contains("%u") || text.contains("%c")
}

/// The filter for everything below the subject's first token.
fn namespace(subject: &str) -> String {
    format!("{}.>", subject.split('.').next().unwrap_or_default())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use mainstem_core::address;
    use proptest::prelude::*;

    use super::*;
    use crate::import::{convert_text, permits};

    fn translate(text: &str, user: Option<&str>) -> (Permissions, usize) {
        let mut acl = Acl::default();
        let mut warnings = BTreeSet::new();
        text.lines().for_each(|line| acl.add_line(line).unwrap());
        (acl.permissions(user, &mut warnings), warnings.len())
    }

    #[test]
    fn topics_apply_to_their_section_and_patterns_to_everyone() {
        let acl = "topic open\nuser a\ntopic write v1.0/my room\npattern u/%u\npattern c/%c\nuser b\ntopic b\nuser a\ntopic x/#";
        let allowed = |user| translate(acl, user).0.publish.allow.unwrap();
        assert_eq!(allowed(None), ["c.%c", "open"]);
        assert_eq!(
            allowed(Some("a")),
            ["c.%c", "u.%u", "v1%2E0.my%20room", "x", "x.>"]
        );
        assert_eq!(allowed(Some("p/q")), ["c.%c", "u.p.q"]);
        assert!(allowed(Some("+")).is_empty());
    }

    #[test]
    fn no_rule_reaches_the_brokers_subjects() {
        for acl in [
            "topic #",
            "topic +/#",
            "topic $JS/#\ntopic $QUEUE/+\ntopic write $SYS/#",
        ] {
            let (rights, _) = translate(&format!("{acl}\nuser other\ntopic $aws/#"), None);
            for subject in [
                "$JS.API.INFO",
                "$QUEUE.q",
                "$EXCHANGE.e",
                "$KV.b.k",
                "$SYS.x",
                "$aws.x",
            ] {
                assert!(
                    !permits(&rights.publish, subject) && !permits(&rights.subscribe, subject),
                    "{acl}: {subject}"
                );
            }
        }
        assert!(
            translate("pattern %c/#", None)
                .0
                .publish
                .deny
                .contains(&"$JS.>".to_owned())
        );
        assert!(permits(
            &translate("topic #\ntopic read $SYS/#", None).0.subscribe,
            "$SYS.broker.uptime"
        ));
    }

    #[test]
    fn narrowed_rules_are_reported() {
        assert_eq!(translate("topic #\ntopic read $SYS/broker/uptime", None).1, 1);
        assert_eq!(translate("topic a/#\npattern deny a/b", None).1, 1);
        assert_eq!(translate("topic #\ntopic deny a/b", None).1, 0);
    }

    fn mqtt_matches(filter: &str, topic: &str) -> bool {
        let mut levels = topic.split('/');
        for wanted in filter.split('/') {
            if wanted == "#" {
                return true;
            }
            if !levels
                .next()
                .is_some_and(|level| wanted == "+" || wanted == level)
            {
                return false;
            }
        }
        levels.next().is_none()
    }

    const FILTER: &str = r"((a|a\.a|\*|\+|)/){0,2}(a|>|\+|#)";

    proptest! {
        #[test]
        fn permissions_match_the_same_topics(allow in FILTER, deny in FILTER, topic in r"((a|a\.a|\*|)/){0,2}(a|>)") {
            let (rights, _) = translate(&format!("topic read {allow}\ntopic deny {deny}"), None);
            let subject = convert_text(&topic, address::to_subject);
            prop_assert_eq!(permits(&rights.subscribe, &subject), mqtt_matches(&allow, &topic) && !mqtt_matches(&deny, &topic));
            prop_assert!(!permits(&rights.publish, &subject));
        }
    }
}
