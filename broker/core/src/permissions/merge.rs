//! Combines the permissions of several roles.

use super::publish_allow_list;
use crate::config::{Permissions, SubjectPermission};

type Side = fn(&Permissions) -> &SubjectPermission;

/// Merges permission sets: the result allows what any part allows, unless a part denies it. Without parts, nothing is allowed.
///
/// `configure`, `groups` and `transactional_ids` only restrict. A part that does not list them leaves the other parts' lists in
/// force, unless it allows everything.
pub fn merge<'a>(parts: impl IntoIterator<Item = &'a Permissions>) -> Permissions {
    let parts: Vec<_> = parts.into_iter().collect();
    let has_full_access = parts.iter().any(|part| **part == Permissions::default());
    let deny = |side: Side| parts.iter().flat_map(|part| side(part).deny.clone()).collect();
    let granting = |side: Side, allow: fn(&Permissions) -> Option<&[String]>| {
        let lists: Option<Vec<_>> = parts.iter().map(|part| allow(part)).collect();
        SubjectPermission {
            allow: lists.map(|lists| lists.concat()),
            deny: deny(side),
        }
    };
    let restricting = |side: Side| {
        let lists: Vec<_> = parts
            .iter()
            .filter_map(|part| side(part).allow.as_deref())
            .collect();
        let is_open = has_full_access || (lists.is_empty() && !parts.is_empty());
        SubjectPermission {
            allow: (!is_open).then(|| lists.concat()),
            deny: deny(side),
        }
    };
    let publish = granting(|part| &part.publish, publish_allow_list);
    Permissions {
        // Without an allow list, `allow_responses` would permit only responses.
        allow_responses: parts
            .iter()
            .find_map(|part| part.allow_responses)
            .filter(|_| publish.allow.is_some()),
        publish,
        subscribe: granting(|part| &part.subscribe, |part| part.subscribe.allow.as_deref()),
        configure: restricting(|part| &part.configure),
        groups: restricting(|part| &part.groups),
        transactional_ids: restricting(|part| &part.transactional_ids),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_full_access_lifts_another_parts_restriction() {
        let mut restricted = Permissions::default();
        restricted.groups.allow = Some(vec!["billing".into()]);
        let mut silent = Permissions::default();
        silent.subscribe.allow = Some(vec!["news".into()]);
        assert_eq!(merge([&restricted, &silent]).groups, restricted.groups);
        assert_eq!(merge([&silent]).groups.allow, None);
        assert_eq!(
            merge([&restricted, &Permissions::default()]),
            Permissions::default()
        );
        assert_eq!(merge([]).groups.allow, Some(Vec::new()));
    }
}
