//! The rules and timings of the permission matrix, and the expected outcome of each cell.

use std::fmt;

use serde_json::{Value, json};

use super::disruption::Disruption;
use super::users::Source;
use super::{AccessPath, Plan};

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
    /// The user is removed or deleted and its routes are suspended, or its tokens are revoked.
    RemovedUser,
}

/// Whether the user sets up its path before or after the reload that applies the rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    BeforeReload,
    AfterReload,
}

/// What a user may do.
#[derive(PartialEq)]
pub enum Grant {
    FullAccess,
    /// In the form of the configuration.
    Permissions(Value),
    Removed,
}

pub struct Case<'a> {
    pub path: &'a AccessPath,
    pub source: Source,
    pub disruption: Option<Disruption>,
    pub timing: Timing,
    rule: Rule,
    pub number: usize,
    /// The user's name. It also names the protected queue or exchange, and is the last token of the protected subject.
    pub user: String,
    /// First token of the cell's subjects, and the name of the queue, exchange or stream that the user may use.
    pub permitted_name: String,
}

/// Returns the rules and timings with which the users of `source` try a path.
///
/// Configured users try all. The others are checked by the same code, so they try a sample that rotates with the path, unless
/// `CROSS_ALL` is set. A token's grant travels in its own form, so a token is always permitted, denied and revoked once.
fn combinations(plan: &Plan, path: &AccessPath, source: Source) -> Vec<(Rule, Timing)> {
    use Rule::{AllowList, Control, LiteralDeny, RemovedUser, UserNameDeny, WildcardDeny};
    const SAMPLE_INTERVAL: usize = 6;
    let (restrictions, removal): (&[Rule], _) = match (path.policy, source) {
        (AccessPolicy::Closed, _) => (&[LiteralDeny], None),
        // For a token `%u` is `ISSUER:NAME`, which cannot name a Kafka topic.
        (_, Source::Token) => (&[AllowList, LiteralDeny, WildcardDeny], Some(RemovedUser)),
        _ => (
            &[AllowList, LiteralDeny, WildcardDeny, UserNameDeny],
            Some(RemovedUser),
        ),
    };
    let timings = [Timing::BeforeReload, Timing::AfterReload];
    let timings = &timings[..if plan.disruption.is_some() { 1 } else { 2 }];
    let rules = [Control].iter().chain(restrictions).chain(&removal);
    let all = rules.flat_map(|rule| timings.iter().map(|timing| (*rule, *timing)));
    if std::env::var_os("CROSS_ALL").is_some() || (source == Source::File && plan.disruption.is_none()) {
        return all.collect();
    }
    let turn = path.index + plan.nodes + source as usize;
    let is_sampled = |(index, (rule, timing)): &(usize, (Rule, Timing))| match (source, rule) {
        (Source::Token, Control | RemovedUser) => *timing == Timing::BeforeReload,
        (Source::Token, _) => *rule == restrictions[turn % restrictions.len()],
        _ => index % SAMPLE_INTERVAL == turn % SAMPLE_INTERVAL,
    };
    all.enumerate()
        .filter(is_sampled)
        .map(|(_, combination)| combination)
        .collect()
}

impl<'a> Case<'a> {
    pub fn all(plan: &Plan, paths: &'a [AccessPath], first_number: usize) -> Vec<Self> {
        let mut cases = Vec::new();
        for path in paths {
            for &source in plan.sources {
                for (rule, timing) in combinations(plan, path, source) {
                    let number = first_number + cases.len();
                    cases.push(Self {
                        path,
                        source,
                        disruption: plan.disruption,
                        timing,
                        rule,
                        number,
                        user: format!("user{number}"),
                        permitted_name: format!("own{number}"),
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

    pub fn initial_grant(&self) -> Grant {
        self.grant_with(Rule::Control)
    }

    /// The user's grant after the reload.
    pub fn restricted_grant(&self) -> Grant {
        self.grant_with(self.rule)
    }

    fn grant_with(&self, rule: Rule) -> Grant {
        let name = &self.user;
        let permitted_name = &self.permitted_name[..];
        let resource = self.path.resource;
        let prefix = match resource {
            Resource::Subject => permitted_name,
            Resource::Queue => "$QUEUE",
            Resource::Exchange => "$EXCHANGE",
        };
        let rules = match rule {
            Rule::Control if matches!(self.path.policy, AccessPolicy::FullAccess | AccessPolicy::Closed) => {
                return Grant::FullAccess;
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
            Rule::RemovedUser => return Grant::Removed,
        };
        Grant::Permissions(match self.path.side {
            RuleSide::Publish => json!({"publish": rules}),
            RuleSide::Subscribe => json!({"subscribe": rules}),
            RuleSide::Both => json!({"publish": rules, "subscribe": rules}),
        })
    }
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} [{:?}, {:?}, {:?}, {}]",
            self.path.name, self.source, self.rule, self.timing, self.user
        )
    }
}
