//! Rules that match names instead of subject tokens, such as RabbitMQ's regular expressions and Kafka's prefixed ACLs.

use std::fmt::Debug;
use std::sync::Arc;

use super::WildcardScope;

/// A set of subjects, or of Kafka names for [`Side::Group`] and [`Side::TransactionalId`].
pub trait Pattern: Debug + Send + Sync {
    /// Whether the pattern matches every subject of `filter`, which may be a literal subject. Returns false if unsure.
    fn covers(&self, filter: &[u8]) -> bool;

    /// Whether the pattern matches any subject of `filter`. Returns true if unsure. Called only for deny rules.
    fn overlaps(&self, _filter: &[u8], _scope: WildcardScope) -> bool {
        true
    }
}

/// The kind of access that a rule controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Publish,
    Subscribe,
    Configure,
    Group,
    TransactionalId,
}

/// An entry of an allow or deny list.
#[derive(Clone, Debug)]
pub struct PatternRule {
    pub side: Side,
    pub is_deny: bool,
    pub pattern: Arc<dyn Pattern>,
}

pub(super) fn select(rules: &[PatternRule], side: Side, is_deny: bool) -> Vec<Arc<dyn Pattern>> {
    let matching = rules
        .iter()
        .filter(|rule| rule.side == side && rule.is_deny == is_deny);
    matching.map(|rule| Arc::clone(&rule.pattern)).collect()
}
