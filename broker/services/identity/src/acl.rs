//! Kafka's ACLs: stored as given, and translated to patterns when they are loaded.
//!
//! Read and Write on a topic are the permissions to subscribe and to publish to its subject. Deleting and altering are
//! permissions on subjects that only the topic service checks, so they do not open the JetStream API.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use mainstem_core::auth::{AccountAccess, Pattern, PatternRule, Side, WildcardScope};
use mainstem_core::{address, subject};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The literal resource name that matches all resources of a type.
pub const WILDCARD: &str = "*";
const CLUSTER_NAME: &str = "kafka-cluster";

/// One ACL of a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = KafkaAcl)]
pub struct Acl {
    pub resource: Resource,
    pub name: String,
    #[serde(default, rename = "prefixed")]
    pub is_prefix: bool,
    pub operation: Operation,
    #[serde(default, rename = "deny")]
    pub is_deny: bool,
}

/// A resource type, with its code in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = KafkaResource)]
pub enum Resource {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
}

impl Resource {
    pub const VALUES: [Self; 4] = [Self::Topic, Self::Group, Self::Cluster, Self::TransactionalId];
}

/// An operation, with its code in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = KafkaOperation)]
pub enum Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

impl Operation {
    pub const VALUES: [Self; 10] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
    ];
}

/// Why an ACL cannot be enforced.
#[derive(Debug, thiserror::Error)]
pub enum AclError {
    #[error("cannot {acl}: {reason}")]
    Unsupported { acl: Acl, reason: &'static str },
    #[error("cannot {acl} alone: also allow {needed} on it")]
    Incomplete { acl: Acl, needed: &'static str },
}

/// One permission that an ACL allows or denies.
#[derive(Clone, Copy)]
enum Permission {
    Subjects(Side),
    Names(Side),
    /// Permission to alter or delete a resource. Holds the subject prefix that the topic service's `Scope::may_administer`
    /// checks, followed by the resource's name.
    Administration(&'static str),
}

const READ: Permission = Permission::Subjects(Side::Subscribe);
const WRITE: Permission = Permission::Subjects(Side::Publish);
const ALTER: Permission = Permission::Administration("$JS.API.STREAM.UPDATE.topic/");
const DELETE: Permission = Permission::Administration("$JS.API.STREAM.DELETE.topic/");
const DELETE_RECORDS: Permission = Permission::Administration("$JS.API.STREAM.PURGE.topic/");
const USE_GROUP: Permission = Permission::Names(Side::Group);
const ALTER_GROUP: Permission = Permission::Administration("$JS.API.STREAM.UPDATE.group/");
const DELETE_GROUP: Permission = Permission::Administration("$JS.API.STREAM.PURGE.group/");
const USE_TRANSACTIONAL_ID: Permission = Permission::Names(Side::TransactionalId);

impl Acl {
    /// Checks that a new ACL takes effect alongside the user's other `acls`: most operations also need Read or Write on the
    /// resource. Stored ACLs are not rechecked, so that any ACL can be removed.
    ///
    /// # Errors
    /// The ACL cannot be enforced, or has no effect without another ACL.
    pub fn check_among(&self, acls: &BTreeSet<Self>) -> Result<(), AclError> {
        use Operation::{All, Create, Read, Write};
        self.permissions()?;
        let (needed, names): (&[Operation], _) = match (self.resource, self.operation) {
            _ if self.is_deny => return Ok(()),
            (Resource::Cluster, _) | (_, All | Read | Write) => return Ok(()),
            (Resource::TransactionalId, _) | (Resource::Topic, Create) => (&[All, Write], "Write"),
            (Resource::Group, _) => (&[All, Read], "Read"),
            (Resource::Topic, _) => (&[All, Read, Write], "Read or Write"),
        };
        let provides = |other: &Self| {
            other.resource == self.resource
                && !other.is_deny
                && needed.contains(&other.operation)
                && other.names().includes(&self.names())
        };
        if acls.iter().any(provides) {
            return Ok(());
        }
        Err(AclError::Incomplete {
            acl: self.clone(),
            needed: names,
        })
    }

    /// Whether the ACL's name or prefix matches a resource name.
    pub fn applies_to(&self, name: &str) -> bool {
        self.names().covers(name.as_bytes())
    }

    fn names(&self) -> Names {
        match (self.is_prefix, &*self.name) {
            (false, WILDCARD) => Names::Prefix(Vec::new()),
            (false, name) => Names::Literal(name.into()),
            (true, name) => Names::Prefix(name.into()),
        }
    }

    /// The permissions that this ACL allows or denies. Empty if its operation is implied by Read or Write, or open to all
    /// users.
    fn permissions(&self) -> Result<&'static [Permission], AclError> {
        use Operation::{
            All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
        };
        let refuse = |reason| {
            Err(AclError::Unsupported {
                acl: self.clone(),
                reason,
            })
        };
        if let Some(reason) = self.name_problem() {
            return refuse(reason);
        }
        let permissions: &[Permission] = match (self.resource, self.operation) {
            (Resource::Topic, All) => &[READ, WRITE, ALTER, DELETE, DELETE_RECORDS],
            (Resource::Topic, Read) => &[READ],
            (Resource::Topic, Write) => &[WRITE],
            (Resource::Topic, Alter | AlterConfigs) => &[ALTER],
            (Resource::Topic, Delete) => &[DELETE, DELETE_RECORDS],
            (Resource::Group, All) => &[USE_GROUP, ALTER_GROUP, DELETE_GROUP],
            (Resource::Group, Read) => &[USE_GROUP],
            (Resource::Group, AlterConfigs) => &[ALTER_GROUP],
            (Resource::Group, Delete) => &[DELETE_GROUP],
            (Resource::TransactionalId, All | Write) => &[USE_TRANSACTIONAL_ID],
            (Resource::Topic, Create | Describe | DescribeConfigs)
            | (Resource::Group, Describe | DescribeConfigs)
            | (Resource::TransactionalId, Describe) => &[],
            (Resource::Cluster, Describe | DescribeConfigs | IdempotentWrite) if self.is_deny => {
                return refuse("every user has this permission");
            }
            (Resource::Cluster, Describe | DescribeConfigs | IdempotentWrite) => &[],
            (Resource::Cluster, _) => return refuse("use ACLs on topics, or give the user an admin_role"),
            _ => return refuse("this resource type has no such permission"),
        };
        if self.is_deny && permissions.is_empty() {
            return refuse("it comes with Read or Write, so deny these");
        }
        Ok(permissions)
    }

    fn name_problem(&self) -> Option<&'static str> {
        let is_topic_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        match self.resource {
            Resource::Cluster if self.is_prefix || ![CLUSTER_NAME, WILDCARD].contains(&&*self.name) => {
                Some("the cluster's name is kafka-cluster")
            }
            _ if self.name.is_empty() => Some("the name is empty"),
            Resource::Topic if !self.is_prefix && self.name == WILDCARD => None,
            Resource::Topic if !self.name.bytes().all(is_topic_byte) => {
                Some("topic names have only ASCII letters, digits, '.', '_' and '-'")
            }
            Resource::Topic if !is_topic_subject(self.name.as_bytes()) => {
                Some("the name is reserved for replies")
            }
            _ => None,
        }
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.is_deny { "deny" } else { "allow" };
        let prefix = if self.is_prefix { " prefix" } else { "" };
        write!(
            f,
            "{verb} {:?} on {:?}{prefix} {:?}",
            self.operation, self.resource, self.name
        )
    }
}

/// Adds what `acls` allow and deny to `access`.
///
/// # Errors
/// An ACL cannot be enforced.
pub(crate) fn translate(acls: &[Acl], access: &mut AccountAccess) -> Result<(), AclError> {
    for acl in acls {
        for permission in acl.permissions()? {
            let names = acl.names();
            let (side, pattern): (Side, Arc<dyn Pattern>) = match *permission {
                Permission::Subjects(side) => (side, Arc::new(TopicSubjects(names))),
                Permission::Names(side) => (side, Arc::new(names)),
                Permission::Administration(start) => {
                    (Side::Publish, Arc::new(Administration { start, names }))
                }
            };
            access.patterns.push(PatternRule {
                side,
                is_deny: acl.is_deny,
                pattern,
            });
        }
    }
    Ok(())
}

#[derive(Debug)]
enum Names {
    Literal(Vec<u8>),
    Prefix(Vec<u8>),
}

impl Names {
    fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Literal(_), Self::Prefix(_)) => false,
            (_, Self::Literal(name) | Self::Prefix(name)) => self.covers(name),
        }
    }
}

impl Pattern for Names {
    fn covers(&self, name: &[u8]) -> bool {
        match self {
            Self::Literal(literal) => name == literal,
            Self::Prefix(prefix) => name.starts_with(prefix),
        }
    }
}

/// Whether subjects with this prefix can belong to topics. ACLs never apply to API, queue or reply subjects.
fn is_topic_subject(start: &[u8]) -> bool {
    let reserved: [&[u8]; 4] = [b"$", b"_R_.", b"_GR_.", subject::CORRELATED_PREFIX];
    !subject::is_inbox(start) && !reserved.iter().any(|prefix| start.starts_with(prefix))
}

/// A pattern that matches the subjects of the topics that an ACL names.
#[derive(Debug)]
struct TopicSubjects(Names);

/// The common prefix of the topic names that a subject filter matches.
struct TopicPrefix<'a> {
    start: Cow<'a, [u8]>,
    /// Whether the filter has no wildcard, so that `start` is a complete topic name.
    is_whole: bool,
}

impl TopicSubjects {
    /// The common prefix of all topic names that `filter` matches, or `None` if it matches no topic.
    fn start_of(filter: &[u8]) -> Option<TopicPrefix<'_>> {
        let literal = subject::tokens(filter).take_while(|token| !matches!(*token, b"*" | b">"));
        let length: usize = literal.map(|token| token.len() + 1).sum();
        let is_whole = length > filter.len();
        let start = &filter[..length.min(filter.len())];
        if !is_topic_subject(start) {
            return None;
        }
        if !start.contains(&b'%') {
            return Some(TopicPrefix {
                start: start.into(),
                is_whole,
            });
        }
        // Decode the escapes to get the topic name. If the result is not valid UTF-8, its prefix is still matched.
        let mut name = Vec::new();
        address::subject_to_dotted(start, &mut name);
        Some(TopicPrefix {
            start: name.into(),
            is_whole,
        })
    }
}

impl Pattern for TopicSubjects {
    fn covers(&self, filter: &[u8]) -> bool {
        Self::start_of(filter).is_some_and(|TopicPrefix { start, is_whole }| {
            // A leading wildcard also matches subjects that are not topics.
            (is_whole || (!start.is_empty() && matches!(self.0, Names::Prefix(_)))) && self.0.covers(&start)
        })
    }

    fn overlaps(&self, filter: &[u8], _: WildcardScope) -> bool {
        Self::start_of(filter).is_some_and(|TopicPrefix { start, is_whole }| match &self.0 {
            names if is_whole => names.covers(&start),
            Names::Prefix(prefix) => start.starts_with(prefix) || prefix.starts_with(&start),
            Names::Literal(name) => {
                let mut own = Vec::new();
                address::dotted_to_subject(name, &mut own);
                subject::collide(&own, filter)
            }
        })
    }
}

/// A pattern that matches administration subjects: the prefix `start`, then a resource name encoded as one token.
#[derive(Debug)]
struct Administration {
    start: &'static str,
    names: Names,
}

impl Pattern for Administration {
    fn covers(&self, filter: &[u8]) -> bool {
        let mut name = Vec::new();
        filter.strip_prefix(self.start.as_bytes()).is_some_and(|token| {
            !token.contains(&b'.') && address::token_to_name(token, &mut name) && self.names.covers(&name)
        })
    }

    /// Nothing is published to administration subjects, so denying them need not restrict any filter.
    fn overlaps(&self, filter: &[u8], _: WildcardScope) -> bool {
        self.covers(filter)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Operation::*;
    use super::Resource::*;
    use super::*;

    /// Builds an ACL. A trailing `+` in `name` makes it a prefix ACL, and a leading `!` a deny ACL.
    fn acl(resource: Resource, operation: Operation, name: &str) -> Acl {
        Acl {
            resource,
            name: name.trim_matches(['!', '+']).to_owned(),
            is_prefix: name.ends_with('+'),
            operation,
            is_deny: name.starts_with('!'),
        }
    }

    fn covers(acl: Acl, side: Side, filter: &str) -> bool {
        let mut access = AccountAccess::default();
        translate(std::slice::from_ref(&acl), &mut access).unwrap();
        assert!(access.patterns.iter().all(|rule| rule.is_deny == acl.is_deny));
        let mut rules = access.patterns.iter();
        rules.any(|rule| rule.side == side && rule.pattern.covers(filter.as_bytes()))
    }

    #[test]
    fn topic_acls_cover_the_subjects_of_their_topics() {
        for (name, covered, others) in [
            ("a.b", "a.b", "a a.bc a.b.c a.* a.>"),
            ("a..b", "a.%00.b", "a.b a.%2500.b"),
            ("!app-+", "app- app-x app-x.y app-x.>", "app ap-x * *.a"),
            ("a.+", "a.b a.%00 a.> a.*.c", "a ab.c"),
            ("_+", "_schemas", "_INBOX.a _INBOX_ann.> _R_.a _CORRELATED.1.a"),
            (
                "*",
                "a a.> _schemas",
                "> * *.a $QUEUE.a $JS.API.STREAM.DELETE.a $KV.a.b _INBOX.a",
            ),
        ] {
            for (filters, expected) in [(covered, true), (others, false)] {
                for filter in filters.split(' ') {
                    for side in [Side::Publish, Side::Subscribe] {
                        assert_eq!(
                            covers(acl(Topic, All, name), side, filter),
                            expected,
                            "{name} {filter}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn each_operation_gives_only_its_permission() {
        let checks = [
            (Side::Subscribe, "a.b"),
            (Side::Publish, "a.b"),
            (Side::Publish, "$JS.API.STREAM.UPDATE.topic/a%2Eb"),
            (Side::Publish, "$JS.API.STREAM.DELETE.topic/a%2Eb"),
            (Side::Group, "a.b"),
            (Side::Publish, "$JS.API.STREAM.PURGE.group/a%2Eb"),
            (Side::TransactionalId, "a.b"),
        ];
        for (resource, operation, expected) in [
            (Topic, Read, "x......"),
            (Topic, Write, ".x....."),
            (Topic, AlterConfigs, "..x...."),
            (Topic, Delete, "...x..."),
            (Topic, Create, "......."),
            (Topic, All, "xxxx..."),
            (Group, Read, "....x.."),
            (Group, All, "....xx."),
            (TransactionalId, Write, "......x"),
        ] {
            for name in ["a.b", "a.+", "*"] {
                let found = checks.map(|(side, filter)| covers(acl(resource, operation, name), side, filter));
                let found = found.map(|is_covered| if is_covered { 'x' } else { '.' });
                assert_eq!(
                    String::from_iter(found),
                    expected,
                    "{resource:?} {operation:?} {name}"
                );
            }
        }
    }

    #[test]
    fn acls_that_cannot_be_enforced_are_refused() {
        let held = BTreeSet::from([
            acl(Topic, Read, "a+"),
            acl(Topic, Write, "b"),
            acl(Group, Read, "!g"),
        ]);
        for (acl, is_accepted) in [
            (acl(Topic, Describe, "ab+"), true),
            (acl(Topic, Create, "b"), true),
            (acl(Topic, Delete, "!c"), true),
            (acl(Cluster, IdempotentWrite, CLUSTER_NAME), true),
            (acl(Topic, Describe, "b+"), false),
            (acl(Topic, Create, "a"), false),
            (acl(Group, Describe, "g"), false),
            (acl(Topic, Describe, "!a"), false),
            (acl(Cluster, IdempotentWrite, "!kafka-cluster"), false),
            (acl(Cluster, All, CLUSTER_NAME), false),
            (acl(Group, Write, "g"), false),
            (acl(Group, Read, "+"), false),
            (acl(Topic, Read, "$QUEUE.+"), false),
            (acl(Topic, Read, "a.>"), false),
            (acl(Topic, Read, "_INBOX+"), false),
        ] {
            assert_eq!(acl.check_among(&held).is_ok(), is_accepted, "{acl}");
        }
    }

    #[test]
    fn the_stored_form_is_stable() {
        let json =
            r#"{"resource":"transactional_id","name":"a","prefixed":true,"operation":"write","deny":false}"#;
        assert_eq!(
            serde_json::to_string(&acl(TransactionalId, Write, "a+")).unwrap(),
            json
        );
    }

    proptest! {
        #[test]
        fn filters_agree_with_their_topics(
            name in "[ab.]{1,3}\\+?",
            topic in "[ab.]{1,5}",
            filter in "((a|b|ab|%00|\\*)\\.){0,2}(a|b|%00|\\*|>)",
        ) {
            let acl = acl(Topic, Read, &name);
            let pattern = TopicSubjects(acl.names());
            let mut own = Vec::new();
            address::dotted_to_subject(topic.as_bytes(), &mut own);
            let applies = acl.applies_to(&topic);
            prop_assert_eq!(pattern.covers(&own), applies);
            if subject::is_subset(&own, filter.as_bytes()) {
                prop_assert!(applies || !pattern.covers(filter.as_bytes()));
                prop_assert!(!applies || pattern.overlaps(filter.as_bytes(), WildcardScope::All));
            }
        }
    }
}
