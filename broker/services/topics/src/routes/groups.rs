//! Describes the dead-lettering of share groups as routes.

use mainstem_auth::{OwnedRoute, RouteKind};

use crate::error::Refused;
use crate::scope::Scope;
use crate::topic::Topic;

impl Scope<'_> {
    /// The dead-letter settings of the account's groups, if they have owners. It asks the groups' coordinator.
    #[crate::boxed]
    pub async fn group_routes(&self) -> Result<Vec<OwnedRoute>, Refused> {
        let mut routes = Vec::new();
        for group in self.configured_groups().await? {
            let settings = self.group_settings(&group).await?;
            let (Some(name), Some(grant)) = (settings.dead_letter_topic(), &settings.owner) else {
                continue;
            };
            let topic = Topic::find(&self.store.streams, self.account(), name);
            routes.push(OwnedRoute {
                kind: RouteKind::GroupDeadLetter,
                resource: group,
                grants: vec![grant.clone()],
                permits: Box::new(move |owner| topic.as_ref().is_none_or(|topic| topic.may_write(owner))),
            });
        }
        Ok(routes)
    }
}
