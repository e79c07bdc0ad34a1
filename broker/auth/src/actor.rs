//! The actors that hold administration roles.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use mainstem_core::account::{Account, Accounts};
use mainstem_core::auth::{Principal, Proof, Right, Role};

use super::Access;
use super::audit::{AuditEntry, Outcome};

/// The reason why an actor may not do something.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("permission denied: {0}")]
pub struct Denied(pub String);

/// The error of a [change](Actor::change).
pub trait ChangeError: From<Denied> + Display {
    fn outcome(&self) -> Outcome;
}

/// A principal that administers one account, for the duration of a request.
#[derive(Clone)]
pub struct Actor {
    request: Arc<Request>,
    principal: Principal,
    expected_version: Option<u64>,
}

struct Request {
    access: Arc<Access>,
    /// The principal in the account that the user logged in to.
    login: Principal,
    name: String,
    role: Role,
    /// The client uses the NATS operator subjects without the role that the administration APIs require.
    lacks_role: bool,
    sees_all_accounts: bool,
    api_name: &'static str,
    address: Option<IpAddr>,
    is_audited: AtomicBool,
}

impl Actor {
    /// Creates the actor for a client of the named administration API.
    ///
    /// # Errors
    /// The user has no role.
    pub fn new(
        access: &Arc<Access>,
        login: Principal,
        via: &'static str,
        address: Option<IpAddr>,
    ) -> Result<Self, Denied> {
        let users = access.users();
        let is_system = login.account.name == users.system_account();
        let role = match login.user() {
            Some(_) => login.admin_role,
            None => (!login.is_restricted()).then_some(Role::Administrator),
        };
        let request = Request {
            access: Arc::clone(access),
            name: login.name().to_owned(),
            role: role.ok_or_else(|| Denied(format!("user {:?} has no admin_role", login.name())))?,
            lacks_role: false,
            sees_all_accounts: is_system || !users.has_users(),
            login: login.clone(),
            api_name: via,
            address,
            is_audited: AtomicBool::new(false),
        };
        Ok(Self {
            request: Arc::new(request),
            principal: login.in_admin_api(),
            expected_version: None,
        })
    }

    /// Creates the actor for a client of the operator subjects, which is restricted only by its subject permissions. `user` is
    /// its [grant](Principal::owner).
    pub fn for_operator_client(access: &Arc<Access>, principal: Principal, user: Option<&str>) -> Self {
        let users = access.users();
        let role = user.and_then(|owner| {
            users
                .owner_principal(owner, &principal.account.name, None)?
                .admin_role
        });
        let request = Request {
            access: Arc::clone(access),
            name: user
                .map_or(principal.name().into(), super::owner_name)
                .into_owned(),
            role: Role::Administrator,
            lacks_role: users.has_users() && role.is_none(),
            sees_all_accounts: principal.account.name == users.system_account(),
            login: principal.clone(),
            api_name: "nats",
            address: None,
            is_audited: AtomicBool::new(false),
        };
        Self {
            request: Arc::new(request),
            principal,
            expected_version: None,
        }
    }

    /// Returns an actor whose changes fail unless their resource has this [version](crate::version).
    #[must_use]
    pub fn expecting(&self, version: u64) -> Self {
        Self {
            expected_version: Some(version),
            ..self.clone()
        }
    }

    pub fn expected_version(&self) -> Option<u64> {
        self.expected_version
    }

    /// Returns the principal in the current [`account`](Self::account).
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.principal.account
    }

    pub fn name(&self) -> &str {
        &self.request.name
    }

    pub fn role(&self) -> Role {
        self.request.role
    }

    /// Whether the actor is a client of the operator subjects that has no role of its own.
    pub fn lacks_role(&self) -> bool {
        self.request.lacks_role
    }

    /// Whether the actor may see every account, and data that spans accounts.
    pub fn sees_all_accounts(&self) -> bool {
        self.request.sees_all_accounts
    }

    /// Returns the accounts that the actor can act in.
    pub fn accounts(&self, accounts: &Accounts) -> Vec<Arc<Account>> {
        accounts
            .all()
            .iter()
            .filter(|account| self.enter(account).is_some())
            .cloned()
            .collect()
    }

    /// Switches to another account.
    ///
    /// # Errors
    /// The actor has no access to the account, or it does not exist. The error does not reveal which.
    pub fn in_account(&self, accounts: &Accounts, name: &str) -> Result<Self, Denied> {
        let all = accounts.all();
        let account = all.iter().find(|account| account.name == name);
        account
            .and_then(|account| self.enter(account))
            .ok_or_else(|| no_access(name))
    }

    /// Switches to the account that the user asked for. An actor that sees all accounts may use a unique name of an account JWT,
    /// and is told if there is no such account.
    ///
    /// # Errors
    /// As [`in_account`](Self::in_account).
    pub fn in_requested_account(&self, accounts: &Accounts, name: &str) -> Result<Self, Denied> {
        let found = self.in_account(accounts, name);
        if found.is_ok() || !self.sees_all_accounts() {
            return found;
        }
        let users = self.request.access.users();
        let mut named = users.account_jwts().filter(|jwt| jwt.name == name);
        match (named.next(), named.next()) {
            (Some(jwt), None) => self.in_account(accounts, &jwt.subject),
            (Some(_), Some(_)) => Err(Denied(format!(
                "several accounts are named {name:?}: use the public key"
            ))),
            (None, _) => Err(Denied(format!("account {name:?} does not exist"))),
        }
    }

    fn enter(&self, account: &Arc<Account>) -> Option<Self> {
        let Request {
            access,
            login,
            name,
            sees_all_accounts,
            ..
        } = &*self.request;
        let principal = match access.in_account(login, &account.name) {
            Ok(principal) => principal.in_admin_api(),
            // A system user keeps its restrictions in other accounts, but cannot own anything there.
            Err(_) if *sees_all_accounts => {
                let proof = match login.user() {
                    Some(_) => Proof::Service(name.as_str().into()),
                    None => login.proof.clone(),
                };
                Principal::new(
                    proof,
                    Arc::clone(account),
                    login.clone().in_admin_api().permissions,
                )
            }
            Err(_) => return None,
        };
        Some(Self {
            request: Arc::clone(&self.request),
            principal,
            expected_version: self.expected_version,
        })
    }

    /// Re-evaluates the actor under the current configuration.
    ///
    /// # Errors
    /// It has lost its credentials, its role or the account.
    pub fn renew(&self) -> Result<Self, Denied> {
        let Request {
            access,
            login,
            api_name: via,
            address,
            ..
        } = &*self.request;
        let login = access.renew(login).map_err(|error| Denied(error.to_string()))?;
        let mut renewed = Self::new(access, login, via, *address)?;
        renewed.expected_version = self.expected_version;
        renewed
            .enter(self.account())
            .ok_or_else(|| no_access(&self.account().name))
    }

    /// The rights that the user's RabbitMQ tags add to its role.
    pub fn tag_rights(&self) -> Vec<Right> {
        match &self.request.login.proof {
            Proof::User(user) => Right::of_tags(&user.rabbitmq_tags),
            Proof::Managed(user) => user.tag_rights.clone(),
            _ => Vec::new(),
        }
    }

    /// # Errors
    /// Neither the actor's role nor its tags include the right.
    pub fn require(&self, right: impl Into<Right>) -> Result<(), Denied> {
        let right: Right = right.into();
        let role = right.role();
        let own = self.role();
        if own >= role || self.tag_rights().contains(&right) {
            return Ok(());
        }
        Err(Denied(format!(
            "requires the {role} role, and {:?} has the {own} role",
            self.name()
        )))
    }

    /// Runs `work` if the actor has the right, and records the outcome in the audit log, even if the future is dropped.
    ///
    /// # Errors
    /// As [`require`](Self::require), or that of `work`.
    pub async fn change<T, E: ChangeError>(
        &self,
        right: impl Into<Right>,
        action: &str,
        target: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let Request {
            access,
            name,
            api_name: via,
            address,
            is_audited,
            ..
        } = &*self.request;
        is_audited.store(true, Relaxed);
        let entry = AuditEntry {
            user: name.clone(),
            address: *address,
            via,
            account: self.account().name.clone(),
            lacks_role: self.request.lacks_role,
            action: action.to_owned(),
            target: target.to_owned(),
            ..AuditEntry::default()
        };
        let mut pending = PendingEntry { access, entry };
        let result = match self.require(right) {
            Ok(()) => work.await,
            Err(denied) => Err(denied.into()),
        };
        pending.entry.error = result.as_ref().err().map(E::to_string);
        pending.entry.outcome = result.as_ref().err().map_or(Outcome::Ok, E::outcome);
        result
    }

    /// Whether this request has reached [`change`](Self::change).
    pub fn is_audited(&self) -> bool {
        self.request.is_audited.load(Relaxed)
    }
}

fn no_access(account: &str) -> Denied {
    Denied(format!("no access to account {account:?}"))
}

struct PendingEntry<'a> {
    access: &'a Access,
    entry: AuditEntry,
}

impl Drop for PendingEntry<'_> {
    fn drop(&mut self) {
        self.access.audit.record(std::mem::take(&mut self.entry));
    }
}
