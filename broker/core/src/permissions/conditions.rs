//! Serializes the subscribe permissions that affect one queue subscription, as text that any node can evaluate.
//!
//! Each line is a list of filters that start with `+` or `-`. A subject passes a line if its first match starts with `+`.

use super::{Permissions, matches_queue};
use crate::subject;

impl Permissions {
    /// Appends the subscribe rules for `filter` and `queue` as one line, unless they allow all of `filter`. The filter `exempt`
    /// needs no entry in the allow list. Pattern rules are omitted, so a subject that passes the line can still be denied.
    pub(crate) fn write_condition(
        &self,
        out: &mut Vec<u8>,
        filter: &[u8],
        queue: &[u8],
        exempt: Option<&str>,
    ) {
        let is_named = |group: &Option<String>| group.as_deref().map(|group| matches_queue(queue, &[group]));
        let denied = self.subscribe_deny.iter().flat_map(|deny| &deny.filters);
        let denied = denied.filter(|(_, group)| is_named(group) != Some(false));
        let mut rules: Vec<_> = denied.map(|(rule, _)| (b'-', rule.as_str())).collect();
        rules.extend(exempt.map(|rule| (b'+', rule)));
        match self
            .subscribe_allow
            .as_ref()
            .filter(|allow| allow.patterns.is_empty())
        {
            None => rules.push((b'+', ">")),
            // Entries that name queue groups take precedence over plain ones.
            Some(allow) => {
                for (kind, sign) in [(Some(true), b'+'), (Some(false), b'-'), (None, b'+')] {
                    let entries = allow.filters.iter().filter(|(_, group)| is_named(group) == kind);
                    rules.extend(entries.map(|(rule, _)| (sign, rule.as_str())));
                }
            }
        }
        rules.retain(|(_, rule)| subject::collide(rule.as_bytes(), filter));
        let mut leading = rules.iter().take_while(|(sign, _)| *sign == b'+');
        if leading.any(|(_, rule)| subject::is_subset(filter, rule.as_bytes())) {
            return;
        }
        out.push(b'\n');
        for (sign, rule) in rules {
            out.extend([b' ', sign]);
            out.extend_from_slice(rule.as_bytes());
        }
    }
}

/// Whether a subject passes all lines that [`Permissions::write_condition`] has written.
pub(crate) fn meets_conditions(lines: &[u8], subject: &[u8]) -> bool {
    lines.split(|byte| *byte == b'\n').skip(1).all(|line| {
        let mut rules = line.split(|byte| *byte == b' ').filter_map(<[u8]>::split_first);
        let found = rules.find(|(_, rule)| subject::matches(subject, rule));
        found.is_some_and(|(sign, _)| *sign == b'+')
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::{self, SubjectPermission};

    const RULE: &str = "[ab*]\\.[ab*>]( [qr*])?";

    proptest! {
        #[test]
        fn conditions_agree_with_the_permissions(
            allow in prop::option::of(prop::collection::vec(RULE, 0..4)),
            deny in prop::collection::vec(RULE, 0..3),
            filter in "[ab*]\\.[ab*>]",
        ) {
            let permissions = Permissions::compile(&config::Permissions {
                subscribe: SubjectPermission { allow, deny },
                ..config::Permissions::default()
            });
            let mut lines = Vec::new();
            permissions.write_condition(&mut lines, filter.as_bytes(), b"q", None);
            for subject in ["a.a", "a.b", "b.a", "c.c", "a.a.a"].map(str::as_bytes) {
                if subject::matches(subject, filter.as_bytes()) {
                    prop_assert_eq!(meets_conditions(&lines, subject), permissions.may_subscribe(subject, Some(b"q")));
                }
            }
        }
    }
}
