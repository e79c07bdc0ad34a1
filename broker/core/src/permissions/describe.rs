//! Turns compiled permissions back into lists, to show them to their user.

use super::Permissions;
use super::subject_set::SubjectSet;
use crate::auth::Principal;
use crate::config::{self, SubjectPermission};

impl Principal {
    /// The rules for publishing, subscribing and responding, with roles merged and placeholders expanded. Patterns are left out.
    pub fn subject_permissions(&self) -> Option<config::Permissions> {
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
}

fn entries(set: &SubjectSet) -> Vec<String> {
    let entry = |(subject, queue): &(String, Option<String>)| match queue {
        Some(queue) => format!("{subject} {queue}"),
        None => subject.clone(),
    };
    set.filters.iter().map(entry).collect()
}
