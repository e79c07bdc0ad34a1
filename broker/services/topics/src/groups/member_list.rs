//! Lists a group's members and their assigned partitions, for operators.

use serde::{Deserialize, Serialize};

use super::GroupEntry;
use super::group::Caller;
use super::members::Assignments;
use crate::service::Topics;

#[derive(Debug, Deserialize, Serialize)]
pub struct Member {
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub assignments: Vec<Assignment>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Assignment {
    pub topic: String,
    pub partitions: Vec<i32>,
}

/// A copy of a member, so that its partitions are resolved without the group's lock.
pub(super) struct Unresolved {
    pub(super) id: String,
    pub(super) instance: Option<String>,
    pub(super) client: Caller,
    pub(super) assignments: Assignments,
}

/// Returns the members whose client ID matches, each with its group's name. Empty unless this node is the group coordinator.
#[crate::boxed]
pub async fn find_members(
    store: &Topics,
    account: &str,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Vec<(String, Member)> {
    let mut found = Vec::new();
    if store.load_groups(account).await.is_ok() {
        for entry in store.active_groups(account) {
            let members = entry.members().member_list();
            let wanted = members
                .into_iter()
                .filter(|member| is_wanted(&member.client.client_id));
            found.extend(wanted.map(|member| (entry.name.clone(), member.resolve(store, &entry))));
        }
    }
    found
}

impl Unresolved {
    pub(super) fn resolve(self, store: &Topics, group: &GroupEntry) -> Member {
        let account = group.stream.account();
        let topics = self.assignments.resolve(&store.streams, account).into_iter();
        let assignments = topics.map(|(topic, partitions)| Assignment {
            partitions: partitions
                .into_iter()
                .filter(|partition| topic.partition(&store.streams, account, *partition).is_some())
                .collect(),
            topic: topic.name,
        });
        Member {
            id: self.id,
            instance_id: self.instance,
            client_id: self.client.client_id,
            host: self.client.host,
            assignments: assignments.filter(|item| !item.partitions.is_empty()).collect(),
        }
    }
}
