//! Finds the routes of an account that have owners, in all the services that forward messages.

use std::sync::Arc;
use std::time::Duration;

use mainstem_auth::OwnedRoute;
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_queues::{operations, queue_routes};
use mainstem_routing::stream_routes;
use mainstem_streams::config::Retention;
use tokio::time::timeout;

use crate::{Kind, Result, Service};

/// How long a scan waits for the leader of the account's exchanges, and for its group coordinator.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

impl Service {
    /// Calls `visit` for each route. After an error, it has been called for all that this node knows by itself.
    pub(super) async fn scan_routes(
        &self,
        account: &Arc<Account>,
        visit: &mut (dyn FnMut(OwnedRoute) + Send),
    ) -> Result<()> {
        // Without users, every route is active. A node without streams has no routes.
        let Some(store) = self.store().ok().filter(|_| self.access.users().has_users()) else {
            return Ok(());
        };
        let mut visit = |route: OwnedRoute| {
            if !route.grants.is_empty() {
                visit(route);
            }
        };
        let name = &account.name;
        let is_consumed = |origin: &str| {
            let config = store.streams.config(name, origin);
            config.is_some_and(|config| config.retention != Retention::Limits)
        };
        for entry in &self.catalog(&store, name).await.entries {
            tokio::task::coop::consume_budget().await;
            let config = &entry.stream.config;
            queue_routes(config).into_iter().for_each(&mut visit);
            stream_routes(config, is_consumed)
                .into_iter()
                .for_each(&mut visit);
        }
        store.queues.policy_routes(name).into_iter().for_each(&mut visit);
        store
            .topics
            .routes()
            .owned_routes(name)
            .into_iter()
            .for_each(&mut visit);

        let unavailable = |_| Kind::Unavailable.with("a leader does not answer");
        if store.streams.config(name, mainstem_exchanges::STREAM).is_some() {
            let mut topology = store.backend.topologies.follow(name);
            if !topology.is_loaded() {
                let loaded = timeout(LEADER_TIMEOUT, operations::topology(&store.backend, name)).await;
                topology = loaded.map_err(unavailable)??;
            }
            store
                .queues
                .visit_exchange_routes(name, &topology, &mut visit)
                .await;
        }
        if store
            .streams
            .config(name, mainstem_core::reserved::KAFKA_OFFSETS)
            .is_some()
        {
            let principal = Principal::service("operator", Arc::clone(account), None);
            let scope = store.topics.scope(&principal);
            let routes = timeout(LEADER_TIMEOUT, scope.group_routes()).await;
            routes.map_err(unavailable)??.into_iter().for_each(visit);
        }
        Ok(())
    }
}
