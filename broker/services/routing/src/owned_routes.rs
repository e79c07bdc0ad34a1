//! Describes a stream's mirror, sources, subject transform and republishing, each with the permission that it needs.

use std::sync::Arc;

use mainstem_auth::{OwnedRoute, RouteKind};
use mainstem_core::auth::Principal;
use mainstem_streams::config::StreamConfig;

use crate::permissions::may_transform;
use crate::sources::may_request;

/// The routes of a stream that has an owner. `is_consumed` tells whether copying from a stream removes its messages.
pub fn stream_routes(config: &Arc<StreamConfig>, is_consumed: impl Fn(&str) -> bool) -> Vec<OwnedRoute> {
    let Some(grant) = config.owner() else {
        return Vec::new();
    };
    let route = |kind, permits| OwnedRoute {
        kind,
        resource: config.name.to_string(),
        grants: vec![grant.to_owned()],
        permits,
    };
    let mut routes = Vec::new();
    for source in config.origins().cloned() {
        let consumes = is_consumed(&source.name);
        let permits = move |owner: &Principal| may_request(owner, &source, consumes);
        routes.push(route(RouteKind::Source, Box::new(permits)));
    }
    let republish = config
        .active_republish()
        .map(|republish| republish.transform.clone());
    for (kind, transform) in [
        (RouteKind::Transform, config.subject_transform.clone()),
        (RouteKind::Republish, republish),
    ] {
        let Some(transform) = transform else { continue };
        let config = Arc::clone(config);
        let permits = move |owner: &Principal| may_transform(owner, &config, &transform);
        routes.push(route(kind, Box::new(permits)));
    }
    routes
}
