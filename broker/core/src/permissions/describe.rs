//! Turns compiled permissions back into lists, to show them to their user.

use super::Permissions;
use super::subject_set::SubjectSet;
use crate::auth::Principal;
use crate::config::{self, SubjectPermission};

impl Principal {
    /// The rules for publishing, subscribing and responding, with roles merged and placeholders expanded. Patterns are left out.
    pub fn subject_permissions(&self) -> Option<config::Permissions> {
        self.describe_permissions(|set| entries(&set.filters[..set.configured_count]))
    }

    fn describe_permissions(&self, entries: fn(&SubjectSet) -> Vec<String>) -> Option<config::Permissions> {
        let rules: &Permissions = self.permissions.as_deref()?;
        let side = |allow: &Option<SubjectSet>, deny: &Option<SubjectSet>| SubjectPermission {
            allow: allow.as_ref().map(entries),
            deny: deny.as_ref().map(entries).unwrap_or_default(),
        };
        Some(config::Permissions {
            publish: side(&rules.publish_allow, &rules.publish_deny),
            subscribe: side(&rules.subscribe_allow, &rules.subscribe_deny),
            allow_responses: rules.responses,
            ..config::Permissions::default()
        })
    }

    /// The allow and deny lists to send to a leaf link's remote side. It cannot evaluate pattern rules or `allow_responses`, so
    /// the lists are widened to allow at least what this side does.
    pub fn permissions_for_link(&self) -> config::Permissions {
        let mut lists = self
            .describe_permissions(|set| entries(&set.filters))
            .unwrap_or_default();
        if let Some(rules) = &self.permissions {
            for (list, allow) in [
                (&mut lists.publish, &rules.publish_allow),
                (&mut lists.subscribe, &rules.subscribe_allow),
            ] {
                if allow.as_ref().is_some_and(|allow| !allow.patterns.is_empty()) {
                    list.allow = None;
                }
            }
        }
        if lists.allow_responses.is_some() {
            lists.publish = SubjectPermission::default();
        }
        lists
    }
}

fn entries(filters: &[(String, Option<String>)]) -> Vec<String> {
    let entry = |(subject, queue): &(String, Option<String>)| match queue {
        Some(queue) => format!("{subject} {queue}"),
        None => subject.clone(),
    };
    filters.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::account::Accounts;
    use crate::permissions::{Pattern, PatternRule, Side};

    #[derive(Debug)]
    struct Sensors;

    impl Pattern for Sensors {
        fn covers(&self, filter: &[u8]) -> bool {
            filter.starts_with(b"sensor")
        }
    }

    #[test]
    fn a_link_gets_no_allow_list_that_a_pattern_extends() {
        let list = SubjectPermission {
            allow: Some(vec!["a".into()]),
            deny: vec!["b".into()],
        };
        let config = config::Permissions {
            publish: list.clone(),
            subscribe: list.clone(),
            ..config::Permissions::default()
        };
        let rule = PatternRule {
            side: Side::Publish,
            is_deny: false,
            pattern: Arc::new(Sensors),
        };
        let mut user = Principal::service("link", Accounts::default().global(), None);
        user.permissions = Some(Arc::new(Permissions::with_patterns(&config, &[rule])));
        let lists = user.permissions_for_link();
        assert_eq!((lists.publish.allow, &lists.publish.deny), (None, &list.deny));
        assert_eq!(lists.subscribe, list);
    }
}
