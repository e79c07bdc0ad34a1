//! Describes the routes of queues, exchanges and policies, each with its owners and the permission that it needs.

use mainstem_auth::{OwnedRoute, RouteKind};
use mainstem_exchanges::{Destination, Link, Owners, Topology};
use mainstem_streams::config::StreamConfig;

use crate::arguments::{Arguments, DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY};
use crate::queues::Queues;
use crate::suspension::owners_of;
use crate::{names, permissions, policies};

/// The route of a durable subscription's queue from its topics. `None` for any other queue.
pub(crate) fn subscription(config: &StreamConfig) -> Option<OwnedRoute> {
    let topics = names::collected_topics(config);
    if topics.is_empty() {
        return None;
    }
    Some(OwnedRoute {
        kind: RouteKind::Subscription,
        resource: names::queue_of(&config.name)?,
        grants: owners_of(&config.metadata).names().collect(),
        permits: Box::new(move |owner| {
            topics
                .iter()
                .all(|filter| permissions::collect_topics(owner, filter).is_ok())
        }),
    })
}

/// The routes that a queue's dead letters need. The queue's owners must be permitted its declared target, and the policy's owner
/// any target that the policy sets or completes.
pub(crate) fn dead_lettering(config: &StreamConfig) -> Vec<OwnedRoute> {
    let metadata = &config.metadata;
    let (Some(queue), Some(own), Some(effective)) = (
        names::queue_of(&config.name),
        Arguments::from_metadata(metadata),
        Arguments::effective(metadata),
    ) else {
        return Vec::new();
    };
    let route = |kind, resource: &str, owners: Owners, arguments: Arguments| {
        arguments.text(DEAD_LETTER_EXCHANGE)?;
        let queue = queue.clone();
        Some(OwnedRoute {
            kind,
            resource: resource.to_owned(),
            grants: owners.names().collect(),
            permits: Box::new(move |owner| permissions::dead_letter(owner, &queue, &arguments).is_ok()),
        })
    };
    let target = [DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY];
    let is_changed = target.iter().any(|name| effective.text(name) != own.text(name));
    let mut routes = Vec::from_iter(route(RouteKind::DeadLetter, &queue, owners_of(metadata), own));
    if is_changed {
        let policy = policies::applied_policy_name(metadata).unwrap_or_default();
        routes.extend(route(
            RouteKind::Policy,
            &policy,
            policies::owner_of(metadata),
            effective,
        ));
    }
    routes
}

/// The routes of a stream that stores a queue. Other streams have none.
pub fn queue_routes(config: &StreamConfig) -> Vec<OwnedRoute> {
    let mut routes = dead_lettering(config);
    routes.extend(subscription(config));
    routes
}

fn link_route(link: Link<'_>, owners: &Owners) -> OwnedRoute {
    let (Destination::Queue(name) | Destination::Exchange(name)) = link.destination;
    let (kind, resource) = match link.key.map(String::from_utf8_lossy) {
        Some(key) => (RouteKind::Binding, format!("{} -> {name} ({key})", link.source)),
        None => (RouteKind::AlternateExchange, link.source.to_owned()),
    };
    let is_to_queue = matches!(link.destination, Destination::Queue(_));
    let name = name.to_owned();
    let source = link.source.to_owned();
    let key = link.key.map(<[u8]>::to_vec);
    OwnedRoute {
        kind,
        resource,
        grants: owners.names().collect(),
        permits: Box::new(move |owner| {
            let link = Link {
                source: &source,
                destination: if is_to_queue {
                    Destination::Queue(&name)
                } else {
                    Destination::Exchange(&name)
                },
                key: key.as_deref(),
            };
            permissions::keep_binding(owner, link).is_ok()
        }),
    }
}

impl Queues {
    /// Calls `visit` for an account's bindings and alternate exchanges that have owners, including those that policies set.
    pub async fn visit_exchange_routes(
        &self,
        account: &str,
        topology: &Topology,
        visit: &mut (dyn FnMut(OwnedRoute) + Send),
    ) {
        topology
            .visit_owned_links(&mut |link, owners| visit(link_route(link, owners)))
            .await;
        let Some(policies) = self.suspensions.exchange_policies(account) else {
            return;
        };
        for (source, exchange) in topology.exchanges() {
            if let Some((policy, alternate)) = policies.alternate(&source)
                && exchange.alternate().is_none()
            {
                let link = Link {
                    source: &source,
                    destination: Destination::Exchange(alternate),
                    key: None,
                };
                visit(OwnedRoute {
                    kind: RouteKind::Policy,
                    resource: policy.name.to_string(),
                    ..link_route(link, &Owners::of(policy.owner.as_deref()))
                });
            }
        }
    }

    /// A route for each policy that can forward messages, whether or not it matches a queue or an exchange yet.
    pub fn policy_routes(&self, account: &str) -> Vec<OwnedRoute> {
        let mut all = self.stored_policies(account);
        all.retain(policies::Policy::forwards);
        let route = |policy: policies::Policy| OwnedRoute {
            kind: RouteKind::Policy,
            resource: policy.name.into(),
            grants: Vec::from_iter(policy.owner.map(String::from)),
            permits: Box::new(|_| true),
        };
        all.into_iter().map(route).collect()
    }
}
