//! The rules and timings of the permission matrix, and the expected outcome of each cell.

use std::fmt;

use serde_json::{Value, json};

use super::AccessPath;
use crate::cross::brokers::user;

#[derive(Clone, Copy)]
pub enum RuleSide {
    Publish,
    Subscribe,
    Both,
}

/// Kind of resource that a rule protects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Subject,
    Queue,
    Exchange,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AccessPolicy {
    /// Requires permission for the resource.
    Checked,
    /// Like `Checked`, but under a deny rule a wildcard subscription keeps delivering other subjects.
    Filtered,
    /// Permission for `$JS.API` is enough, unless a deny rule covers the resource.
    UnlessDenied,
    /// Like `UnlessDenied`, and the path keeps working after the user who set it up is removed.
    OutlivesUser,
    /// Requires an unrestricted user, because the path can also reach other resources.
    FullAccess,
    /// Forbidden even for unrestricted users. The arrival of a permitted sentinel message shows that the test setup works.
    Closed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// Positive control: no rule covers the path.
    Control,
    AllowList,
    LiteralDeny,
    WildcardDeny,
    UserNameDeny,
    RemovedUser,
}

/// Whether the user sets up its path before or after the reload that applies the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    BeforeReload,
    AfterReload,
}

pub struct Case<'a> {
    pub path: &'a AccessPath,
    pub timing: Timing,
    rule: Rule,
    pub number: usize,
    /// The user's name. It also names the protected queue or exchange, and is the last token of the protected subject.
    pub user: String,
    /// First token of the cell's subjects, and the name of the queue, exchange or stream that the user may use.
    pub permitted_name: String,
}

impl<'a> Case<'a> {
    pub fn all(paths: &'a [AccessPath], first_number: usize) -> Vec<Self> {
        use Rule::{AllowList, Control, LiteralDeny, RemovedUser, UserNameDeny, WildcardDeny};
        let mut cases = Vec::new();
        for path in paths {
            let rules: &[Rule] = match path.policy {
                AccessPolicy::Closed => &[Control, LiteralDeny],
                _ => &[
                    Control,
                    AllowList,
                    LiteralDeny,
                    WildcardDeny,
                    UserNameDeny,
                    RemovedUser,
                ],
            };
            for &rule in rules {
                for timing in [Timing::BeforeReload, Timing::AfterReload] {
                    let number = first_number + cases.len();
                    let user = format!("user{number}");
                    let permitted_name = format!("own{number}");
                    cases.push(Self {
                        path,
                        timing,
                        rule,
                        number,
                        user,
                        permitted_name,
                    });
                }
            }
        }
        cases
    }

    pub fn is_permitted(&self) -> bool {
        match self.rule {
            Rule::Control => self.path.policy != AccessPolicy::Closed,
            Rule::AllowList => matches!(
                self.path.policy,
                AccessPolicy::UnlessDenied | AccessPolicy::OutlivesUser
            ),
            Rule::RemovedUser => {
                self.path.policy == AccessPolicy::OutlivesUser && self.timing == Timing::BeforeReload
            }
            _ => false,
        }
    }

    /// Whether the subscription must be accepted, and deliver everything but the protected subject.
    pub fn is_filtered(&self) -> bool {
        self.path.policy == AccessPolicy::Filtered
            && !matches!(self.rule, Rule::AllowList | Rule::RemovedUser)
    }

    pub fn initial_user(&self) -> Option<Value> {
        self.user_with(Rule::Control)
    }

    /// The user's configuration after the reload.
    pub fn restricted_user(&self) -> Option<Value> {
        self.user_with(self.rule)
    }

    fn user_with(&self, rule: Rule) -> Option<Value> {
        let name = &self.user;
        let permitted_name = &self.permitted_name[..];
        let resource = self.path.resource;
        let prefix = match resource {
            Resource::Subject => permitted_name,
            Resource::Queue => "$QUEUE",
            Resource::Exchange => "$EXCHANGE",
        };
        let mut user = user(name);
        let rules = match rule {
            Rule::Control if matches!(self.path.policy, AccessPolicy::FullAccess | AccessPolicy::Closed) => {
                return Some(user);
            }
            Rule::Control => json!({"deny": ["unrelated.subject"]}),
            Rule::AllowList => {
                let names = |kind| if kind == resource { permitted_name } else { "*" };
                let queues = format!("$QUEUE.{}", names(Resource::Queue));
                let exchanges = format!("$EXCHANGE.{}", names(Resource::Exchange));
                json!({"allow": ["_INBOX.>", "$JS.>", permitted_name, format!("{permitted_name}.open"), queues, exchanges]})
            }
            Rule::LiteralDeny => json!({"deny": [format!("{prefix}.{name}")]}),
            Rule::WildcardDeny => json!({"deny": [format!("*.{name}")]}),
            Rule::UserNameDeny => json!({"deny": [format!("{prefix}.%u")]}),
            Rule::RemovedUser => return None,
        };
        user["permissions"] = match self.path.side {
            RuleSide::Publish => json!({"publish": rules}),
            RuleSide::Subscribe => json!({"subscribe": rules}),
            RuleSide::Both => json!({"publish": rules, "subscribe": rules}),
        };
        Some(user)
    }
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} [{:?}, {:?}, {}]",
            self.path.name, self.rule, self.timing, self.user
        )
    }
}
