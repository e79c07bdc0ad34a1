//! Treats a suspended route as drift, and warns of the routes that a plan's changes to users and roles affect.

use std::collections::BTreeSet;

use mainstem_auth::RouteKind;
use mainstem_declarations::plan::PlanMessage;
use mainstem_declarations::{ResourceKind, ResourceName};

use super::handler::Context;
use super::plan::Planner;
use crate::catalog::EntryClass;
use crate::model::{Route, RouteState};

/// The key of the difference that a suspended route causes. Writing the resource resumes the route, with the writer as its owner.
pub(super) const SUSPENDED_KEY: &str = "suspended";
/// Maximum routes that a plan names. It counts the others.
const MAX_NAMED_ROUTES: usize = 100;

impl Context<'_> {
    /// The resources of the account that have a suspended route. Bindings are left out: each knows its own state.
    pub(super) async fn suspended_resources(self) -> BTreeSet<ResourceName> {
        let routes = self.service.suspended_routes(self.actor.account()).await;
        routes
            .into_iter()
            .filter_map(|route| self.resource_of(route))
            .collect()
    }

    fn resource_of(self, route: Route) -> Option<ResourceName> {
        let kind = match route.kind.0 {
            RouteKind::Binding => return None,
            RouteKind::AlternateExchange => ResourceKind::Exchange,
            RouteKind::DeadLetter | RouteKind::Subscription => ResourceKind::Queue,
            RouteKind::Policy => ResourceKind::Policy,
            RouteKind::TopicFrom | RouteKind::TopicTo => ResourceKind::Topic,
            RouteKind::GroupDeadLetter => ResourceKind::Group,
            RouteKind::Source | RouteKind::Transform | RouteKind::Republish => {
                let config = self
                    .service
                    .store()
                    .ok()?
                    .streams
                    .config(&route.account, &route.name)?;
                if let EntryClass::Bucket(kind) = EntryClass::of(&config) {
                    return Some(ResourceKind::Bucket.named(route.name.strip_prefix(kind.prefix())?));
                }
                ResourceKind::Stream
            }
        };
        Some(kind.named(route.name))
    }
}

impl Planner<'_> {
    /// Names the routes that the planned changes to users and roles suspend, or leave without an owner.
    pub(super) async fn warn_of_routes(&mut self) {
        let changes = std::mem::take(&mut self.directory_changes);
        if changes.is_empty() {
            return;
        }
        let before = self.service.access.users();
        let after = self.service.directory.preview(changes);
        let accounts = self.actor.accounts(&self.service.node.accounts);
        let mut routes = self.service.changed_routes(&accounts, &before, &after).await;
        routes.retain(|route| route.state != RouteState::Active);
        routes.sort_by_key(|route| route.state != RouteState::Suspended);
        let mut warn = |text| {
            self.plan.warnings.push(PlanMessage {
                index: None,
                text,
                other_set: None,
            })
        };
        for route in routes.iter().take(MAX_NAMED_ROUTES) {
            let effect = if route.state == RouteState::Suspended {
                "will be suspended: no owner keeps the permissions for it"
            } else {
                "continues with the last permissions of its deleted owner"
            };
            warn(format!("{route} in account {:?} {effect}", route.account));
        }
        if routes.len() > MAX_NAMED_ROUTES {
            warn(format!(
                "{} more routes are affected",
                routes.len() - MAX_NAMED_ROUTES
            ));
        }
    }
}
