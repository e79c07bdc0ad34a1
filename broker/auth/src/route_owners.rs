//! The owners of routes: the users on whose authority bindings, dead-lettering, sources and the like forward messages.
//!
//! A route follows the permissions of its owner while that user exists, and keeps the last of them afterwards. Users who have had
//! the same name differ in their *generation*, so that a later one neither widens nor stops the routes of an earlier one.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::auth::{AccountAccess, Principal};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Access, Authenticator};

/// Starts the grant of a user whose generation is not 0, and is followed by `GENERATION:NAME`. Part of format 8.
const GRANT_PREFIX: &str = "$user?";

/// One of the configured or managed users who have had a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId {
    pub name: String,
    /// The number of earlier users of this name that are on record.
    pub generation: u64,
}

impl OwnerId {
    /// Parses a route's grant. Any other kind of grant, such as that of a token, counts as a name of generation 0.
    pub fn from_grant(grant: &str) -> Self {
        let later = grant.strip_prefix(GRANT_PREFIX).and_then(|rest| {
            let (generation, name) = rest.split_once(':')?;
            Some((generation.parse().ok()?, name))
        });
        let (generation, name) = later.unwrap_or((0, grant));
        Self {
            name: name.to_owned(),
            generation,
        }
    }

    fn to_grant(&self) -> String {
        match self.generation {
            0 => self.name.clone(),
            generation => format!("{GRANT_PREFIX}{generation}:{}", self.name),
        }
    }
}

/// A user's recorded permissions in each of its accounts. They name no roles.
pub type RecordedAccess = Arc<[AccountAccess]>;

/// What the directory has recorded about the latest user of a name.
#[derive(Clone, Default)]
pub struct CurrentOwner {
    pub generation: u64,
    /// The permissions of a configured user, for the nodes whose configuration lacks it.
    pub configured: Option<RecordedAccess>,
}

#[derive(Clone, Default)]
pub(super) struct OwnerRecords {
    pub(super) current: HashMap<String, CurrentOwner>,
    /// The deleted users, without the accounts in which an administrator has suspended their routes.
    pub(super) former: HashMap<OwnerId, RecordedAccess>,
}

/// The principal that a route acts as.
#[derive(Clone)]
pub struct RouteOwner {
    pub principal: Principal,
    /// Whether the user was deleted, so that the principal has its last permissions.
    pub is_former: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteKind {
    Binding,
    AlternateExchange,
    DeadLetter,
    Subscription,
    Policy,
    TopicFrom,
    TopicTo,
    GroupDeadLetter,
    Source,
    Transform,
    Republish,
}

/// Prints the words that precede the name of a route's resource in a message.
impl fmt::Display for RouteKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Binding => "binding",
            Self::AlternateExchange => "alternate exchange of",
            Self::DeadLetter => "dead-lettering of queue",
            Self::Subscription => "durable subscription",
            Self::Policy => "forwarding of policy",
            Self::TopicFrom => "mainstem.from of topic",
            Self::TopicTo => "mainstem.to of topic",
            Self::GroupDeadLetter => "dead-lettering of group",
            Self::Source => "mirror or source of stream",
            Self::Transform => "subject transform of stream",
            Self::Republish => "republishing of stream",
        })
    }
}

/// A route that forwards messages while one of its owners is permitted to.
pub struct OwnedRoute {
    pub kind: RouteKind,
    /// The name of the resource that has the route, or the description of a binding.
    pub resource: String,
    /// The owners, as [`Access::route_grant`] returned them.
    pub grants: Vec<String>,
    pub permits: Box<dyn Fn(&Principal) -> bool + Send + Sync>,
}

/// The names of the users whose records in the directory may be missing or outdated.
#[derive(Default)]
pub struct OwnersToRecord {
    names: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl OwnersToRecord {
    pub fn add(&self, names: impl IntoIterator<Item = String>) {
        let mut pending = self.names.lock();
        pending.extend(names);
        if !pending.is_empty() {
            self.added.notify_one();
        }
    }

    /// Removes and returns up to `limit` names.
    pub fn take(&self, limit: usize) -> Vec<String> {
        let mut pending = self.names.lock();
        std::iter::from_fn(|| pending.pop_first()).take(limit).collect()
    }

    /// Waits until names are added. Only one task may wait.
    pub async fn added(&self) {
        self.added.notified().await;
    }
}

impl Access {
    /// The grant to store with a route that the principal sets up. `None` if the route needs no owner.
    pub fn route_grant(&self, principal: &Principal) -> Option<String> {
        principal.owner().map(|grant| self.to_route_grant(grant))
    }

    /// Converts the [grant](Principal::owner) of a user who is setting up a route to the one to store with the route.
    pub fn to_route_grant(&self, grant: &str) -> String {
        let users = self.users();
        self.request_record(&users, grant);
        let mut owner = OwnerId {
            name: grant.to_owned(),
            generation: 0,
        };
        if let Some(current) = users.managed.owners.current.get(grant) {
            // A request that was under way when its user was deleted belongs to that user, not to the next of its name.
            let is_deleted = current.configured.is_none()
                && users.find(grant).is_none()
                && users.managed_user(grant).is_none();
            owner.generation = current.generation.saturating_sub(is_deleted.into());
        }
        owner.to_grant()
    }

    /// The principal that a route with this grant acts as. `None` if the route is suspended whatever it forwards.
    pub fn route_principal(&self, grant: &str, account: &Arc<Account>) -> Option<Principal> {
        let users = self.users();
        // A route from before format 8 gets its owner's record here.
        self.request_record(&users, grant);
        Some(users.route_owner(grant, account)?.principal)
    }

    /// Has the directory record the permissions of a configured user, which a restart can remove without notice.
    fn request_record(&self, users: &Authenticator, name: &str) {
        let current = users.managed.owners.current.get(name);
        if users.configured_user(name).is_some() && current.is_none_or(|current| current.configured.is_none())
        {
            self.owners_to_record.add([name.to_owned()]);
        }
    }
}

impl Authenticator {
    /// The owner of a route with this grant. `None` if it is unknown or revoked, has no access to the account, or was deleted and
    /// has had its routes suspended.
    pub fn route_owner(&self, grant: &str, account: &Arc<Account>) -> Option<RouteOwner> {
        let owner = OwnerId::from_grant(grant);
        let records = &self.managed.owners;
        let recorded = match records.current.get(&owner.name) {
            // Without users, everything is allowed.
            _ if !self.has_users() => None,
            Some(current) if current.generation != owner.generation => Some(records.former.get(&owner)?),
            Some(current) if self.configured_user(&owner.name).is_none() => current.configured.as_ref(),
            None if owner.generation != 0 => return None,
            _ => None,
        };
        let principal = match recorded {
            Some(recorded) => self.recorded_principal(&owner.name, recorded, account),
            None => self.restore_principal(&owner.name, account, None),
        };
        Some(RouteOwner {
            principal: principal?,
            is_former: recorded.is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn grants_round_trip(name in "[^$].*", generation in prop_oneof![0..2u64, any::<u64>()]) {
            let owner = OwnerId { name, generation };
            prop_assert_eq!(OwnerId::from_grant(&owner.to_grant()), owner);
        }
    }

    #[test]
    fn the_stored_form_of_a_grant_is_stable() {
        let grant = |generation| {
            let name = "a:b".to_owned();
            OwnerId { name, generation }.to_grant()
        };
        assert_eq!([grant(0), grant(12)], ["a:b", "$user?12:a:b"]);
    }
}
