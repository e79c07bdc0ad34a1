//! Shows and suspends the routes that forward messages on the authority of a user, such as bindings and `mainstem.from`.
//!
//! The services that forward the messages enforce the same permissions by themselves. Nothing here is on the path of a message.

mod former_owners;
mod scan;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use mainstem_auth::{Actor, Authenticator, OwnedRoute, RouteOwner, owner_name};
use mainstem_core::account::Account;
use mainstem_core::auth::Role;
use mainstem_identity::Applied;
use parking_lot::Mutex;

pub(crate) use self::former_owners::{forget_former_owners, log_orphaned_routes};
use crate::identity::page;
use crate::model::{Confirmation, ListQuery, Page, Route, RouteKind, RouteState};
use crate::{Result, Service};

/// Maximum routes of each state that the response to a change names.
const MAX_CONFIRMED_ROUTES: usize = 1_000;

/// For each account that had no suspended route at its last scan, the generation of the users at that time.
#[derive(Default)]
pub(crate) struct CleanAccounts(Mutex<HashMap<String, u64>>);

/// Decides the states of one account's routes under one set of users.
struct Evaluator<'a> {
    users: &'a Authenticator,
    account: &'a Arc<Account>,
    /// The owners by grant, because each lookup compiles permissions.
    owners: HashMap<String, Option<RouteOwner>>,
}

impl<'a> Evaluator<'a> {
    fn new(users: &'a Authenticator, account: &'a Arc<Account>) -> Self {
        Self {
            users,
            account,
            owners: HashMap::new(),
        }
    }

    fn state(&mut self, route: &OwnedRoute) -> RouteState {
        let state_for = |grant: &String| {
            let owner = self.owners.entry(grant.clone());
            match owner.or_insert_with(|| self.users.route_owner(grant, self.account)) {
                Some(owner) if (route.permits)(&owner.principal) && owner.is_former => RouteState::Orphaned,
                Some(owner) if (route.permits)(&owner.principal) => RouteState::Active,
                _ => RouteState::Suspended,
            }
        };
        route
            .grants
            .iter()
            .map(state_for)
            .min()
            .unwrap_or(RouteState::Active)
    }
}

impl Service {
    /// Lists the routes that have owners, in the actor's account; in the system account, those of all accounts.
    pub async fn routes(
        &self,
        actor: &Actor,
        query: &ListQuery,
        state: Option<RouteState>,
    ) -> Result<Page<Route>> {
        actor.require(Role::Administrator)?;
        let users = self.access.users();
        let mut routes = Vec::new();
        for account in self.listed_accounts(actor) {
            let mut evaluator = Evaluator::new(&users, &account);
            routes.extend(
                self.select_routes(&account, |route| Some(evaluator.state(route)))
                    .await,
            );
        }
        routes.retain(|route| state.is_none_or(|state| route.state == state));
        page(query, routes.into_iter(), |route| &route.name, Some)
    }

    /// Suspends or resumes the routes that a deleted user owns in the actor's account.
    pub async fn suspend_routes(&self, actor: &Actor, owner: &str, is_suspended: bool) -> Result<Applied> {
        Ok(self.directory.suspend_routes(actor, owner, is_suspended).await?)
    }

    /// Makes a change to users, roles or the like, and names the routes that it has suspended, resumed or left without an owner.
    pub(crate) async fn confirm(
        &self,
        actor: &Actor,
        change: impl Future<Output = Result<Applied>>,
    ) -> Result<Confirmation> {
        let before = self.access.users();
        let Applied { missing } = change.await?;
        let accounts = actor.accounts(&self.node.accounts);
        let mut routes = self
            .changed_routes(&accounts, &before, &self.access.users())
            .await;
        let mut counts = BTreeMap::<_, usize>::new();
        routes.retain(|route| {
            let count = counts.entry(route.state).or_default();
            *count += 1;
            *count <= MAX_CONFIRMED_ROUTES
        });
        Ok(Confirmation { missing, routes })
    }

    /// The routes in these accounts whose state differs between two sets of users, with the later state.
    pub(crate) async fn changed_routes(
        &self,
        accounts: &[Arc<Account>],
        before: &Authenticator,
        after: &Authenticator,
    ) -> Vec<Route> {
        let mut routes = Vec::new();
        for account in accounts {
            let mut before = Evaluator::new(before, account);
            let mut after = Evaluator::new(after, account);
            let changed =
                |route: &OwnedRoute| Some(after.state(route)).filter(|state| *state != before.state(route));
            routes.extend(self.select_routes(account, changed).await);
        }
        routes
    }

    /// An account's suspended routes.
    pub(crate) async fn suspended_routes(&self, account: &Arc<Account>) -> Vec<Route> {
        let users = self.access.users();
        let mut evaluator = Evaluator::new(&users, account);
        let suspended =
            |route: &OwnedRoute| Some(evaluator.state(route)).filter(|state| *state == RouteState::Suspended);
        self.select_routes(account, suspended).await
    }

    /// The suspended routes that the actor's overview shows. An account is scanned again only after the users have changed, unless
    /// it had suspended routes or a node `reports_some`.
    pub(crate) async fn alarming_routes(&self, actor: &Actor, reports_some: bool) -> Vec<Route> {
        let generation = self.access.generation();
        let clean = &self.caches.clean_accounts.0;
        let mut routes = Vec::new();
        for account in self.listed_accounts(actor) {
            if !reports_some && clean.lock().get(&account.name) == Some(&generation) {
                continue;
            }
            let suspended = self.suspended_routes(&account).await;
            if suspended.is_empty() {
                clean.lock().insert(account.name.clone(), generation);
            }
            routes.extend(suspended);
        }
        routes
    }

    fn listed_accounts(&self, actor: &Actor) -> Vec<Arc<Account>> {
        match self.client_scope(actor) {
            Some(_) => vec![Arc::clone(actor.account())],
            None => actor.accounts(&self.node.accounts),
        }
    }

    /// Describes the routes for which `state_of` returns a state. A resource with several routes of one kind has their worst.
    async fn select_routes(
        &self,
        account: &Arc<Account>,
        mut state_of: impl FnMut(&OwnedRoute) -> Option<RouteState> + Send,
    ) -> Vec<Route> {
        let mut selected = Vec::new();
        let mut visit = |route: OwnedRoute| {
            let Some(state) = state_of(&route) else { return };
            let owners = route.grants.iter().map(|grant| owner_name(grant).into_owned());
            selected.push(Route {
                name: route.resource,
                kind: RouteKind(route.kind),
                account: account.name.clone(),
                state,
                owners: owners.collect(),
            });
        };
        if let Err(error) = self.scan_routes(account, &mut visit).await {
            tracing::warn!(
                account = account.name,
                "some routes cannot be listed: {}",
                error.message
            );
        }
        selected.sort_unstable_by(|one, other| other.cmp(one));
        selected.dedup_by(|one, other| one.name == other.name && one.kind == other.kind);
        selected.reverse();
        selected
    }
}
