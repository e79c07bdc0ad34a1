//! Computes a user's effective permissions from the current roles, quotas and revocations.

use std::sync::Arc;
use std::time::Instant;

use mainstem_core::account::Account;
use mainstem_core::auth::{
    AccountAccess, AuthError, ManagedUser, PatternRule, Permissions, Principal, Proof, Role, TokenGrant,
    importer_of, merge,
};
use mainstem_core::config::{self, IssuerConfig, Quota, RoleConfig};
use mainstem_core::quota::Throttle;

use super::token::{decode_token_grant, new_token_grant};
use super::{
    Authenticator, JwtGrant, QuotaKey, TokenClaims, allows_connection_type, keeps_connection_types,
    placeholders,
};

/// The size limit of a token user's encoded grant, which is stored with bindings and MQTT wills and sent in headers.
const MAX_GRANT_BYTES: usize = 1_024;

#[derive(Clone)]
pub(super) struct CompiledRole {
    pub(super) config: RoleConfig,
    /// The permissions that the role adds to its users. `None` if it is only there for its admin role.
    added: Option<Arc<config::Permissions>>,
    /// The compiled permissions that users with only this role share. `None` if the role has placeholders or allows everything.
    shared: Option<Arc<Permissions>>,
}

impl CompiledRole {
    pub(super) fn new(config: RoleConfig) -> Self {
        // These are the permissions of a managed role that lists none. Merging them would open all Kafka groups.
        let mut empty = config::Permissions::default();
        empty.publish.allow = Some(Vec::new());
        empty.subscribe.allow = Some(Vec::new());
        let added = match config.admin_role {
            Some(_) => config.permissions.clone().filter(|rules| **rules != empty),
            None => Some(config.permissions.clone().unwrap_or_default()),
        };
        let fixed = added
            .as_ref()
            .filter(|rules| !rules.allows_everything() && !placeholders::has_placeholders(rules));
        Self {
            shared: fixed.map(|rules| Arc::new(Permissions::compile(rules))),
            added,
            config,
        }
    }
}

/// Everything that gives a managed or token user permissions in one account.
struct Rules<'a> {
    roles: Vec<&'a CompiledRole>,
    own: &'a [config::Permissions],
    patterns: &'a [PatternRule],
}

impl Rules<'_> {
    /// Merges the roles' permissions with the user's own. Returns `None` if the result allows everything.
    fn merged(&self) -> Option<config::Permissions> {
        if self.only_admin_role() == Some(Role::Administrator) {
            return None;
        }
        let of_roles = self.roles.iter().filter_map(|role| role.added.as_deref());
        let merged = merge(of_roles.chain(self.own));
        (!merged.allows_everything() || self.patterns.iter().any(|rule| rule.is_deny)).then_some(merged)
    }

    /// The admin role, if the rules consist of nothing else. The user is then treated like a configured one without
    /// `permissions`.
    fn only_admin_role(&self) -> Option<Role> {
        let has_permissions = !self.own.is_empty()
            || !self.patterns.is_empty()
            || self.roles.iter().any(|role| !role.config.has_only_admin_role());
        if has_permissions { None } else { self.admin_role() }
    }

    /// As [`Principal::has_only_admin_role`].
    fn has_only_admin_role(&self) -> bool {
        self.only_admin_role().is_some_and(Role::needs_permissions)
    }

    fn compile(&self, user: &str, client_id: Option<&str>) -> Option<Arc<Permissions>> {
        if self.has_only_admin_role() {
            return Some(Arc::new(Permissions::compile(
                config::Permissions::of_admin_role(),
            )));
        }
        if let ([role], [], []) = (&self.roles[..], self.own, self.patterns)
            && let Some(shared) = &role.shared
        {
            return Some(Arc::clone(shared));
        }
        Some(Arc::new(self.compile_merged(self.merged()?, user, client_id)))
    }

    fn compile_merged(
        &self,
        merged: config::Permissions,
        user: &str,
        client_id: Option<&str>,
    ) -> Permissions {
        let expanded = placeholders::expand(&merged, user, client_id).unwrap_or(merged);
        Permissions::with_patterns(&expanded, self.patterns)
    }

    fn admin_role(&self) -> Option<Role> {
        self.roles.iter().filter_map(|role| role.config.admin_role).max()
    }

    /// Combines the roles' quotas: each rate is the highest limit that any role sets.
    fn quota(&self) -> Quota {
        self.roles.iter().fold(Quota::default(), |all, role| Quota {
            messages_per_second: all.messages_per_second.max(role.config.quota.messages_per_second),
            bytes_per_second: all.bytes_per_second.max(role.config.quota.bytes_per_second),
            fetch_bytes_per_second: all
                .fetch_bytes_per_second
                .max(role.config.quota.fetch_bytes_per_second),
        })
    }
}

impl Authenticator {
    pub(super) fn renew(&self, principal: &Principal) -> Result<Principal, AuthError> {
        if principal.expires.is_some_and(|expires| expires <= Instant::now()) {
            return Err(principal.expiry_error());
        }
        let account = &principal.account.name;
        let client_id = || principal.client_id.clone();
        let is_current = principal.policy_version == self.policy_version;
        let (renewed, is_valid) = match &principal.proof {
            Proof::Service(_) | Proof::AdminRole(_) => return Ok(principal.clone()),
            Proof::Jwt(user) => return self.renew_jwt(principal, user),
            Proof::User(_) | Proof::Oidc(_) if is_current => return Ok(principal.clone()),
            Proof::Anonymous => (
                Some(self.finish(principal.clone(), Quota::default())),
                !self.is_required(),
            ),
            Proof::Token(before) => {
                let is_same = self
                    .file
                    .token
                    .as_ref()
                    .is_some_and(|(token, _)| **token == **before);
                (
                    Some(self.finish(principal.clone(), Quota::default())),
                    is_same || !self.is_required(),
                )
            }
            Proof::User(before) => {
                let is_same = self.configured_user(&before.name).is_some_and(|now| {
                    now.credential == before.credential
                        && keeps_connection_types(
                            before.allowed_connection_types.as_deref(),
                            now.allowed_connection_types.as_deref(),
                        )
                });
                (
                    self.configured_principal(&before.name, account, client_id()),
                    is_same,
                )
            }
            Proof::Managed(before) => {
                let now = self.managed_user(&before.name).ok_or(AuthError::Credentials)?;
                if is_current && Arc::ptr_eq(before, now) {
                    return Ok(principal.clone());
                }
                let is_same = crate::managed::keeps_logins(before, now)
                    && keeps_connection_types(
                        before.allowed_connection_types.as_deref(),
                        now.allowed_connection_types.as_deref(),
                    );
                (self.managed_principal(now, account, client_id()), is_same)
            }
            Proof::Oidc(grant) => {
                let renewed = self.token_principal(Arc::clone(grant), client_id());
                let renewed = renewed.map_err(|_| AuthError::Credentials)?;
                (
                    Some(Principal {
                        expires: principal.expires,
                        ..renewed
                    }),
                    true,
                )
            }
        };
        let renewed = renewed.ok_or(AuthError::NoAccess)?;
        is_valid.then_some(renewed).ok_or(AuthError::Credentials)
    }

    /// See [`Access::owner_principal`](super::Access::owner_principal).
    pub(super) fn restore_principal(
        &self,
        owner: &str,
        account: &Arc<Account>,
        client_id: Option<&str>,
    ) -> Option<Principal> {
        if let Some(importer) = importer_of(owner) {
            account.importer_principal(importer).as_deref().cloned()
        } else if self.has_users() {
            self.owner_principal(owner, &account.name, client_id.map(Arc::from))
        } else {
            Some(Principal::new(Proof::Anonymous, Arc::clone(account), None))
        }
    }

    /// Returns a principal with the recorded permissions of a user that this node does not have. `None` if the user had no access
    /// to the account, or the account was removed too.
    pub(super) fn recorded_principal(
        &self,
        user: &str,
        recorded: &[AccountAccess],
        account: &Arc<Account>,
    ) -> Option<Principal> {
        let name = &account.name;
        let access = recorded.iter().find(|access| access.account == *name)?;
        let is_granted = |issuer: &IssuerConfig| issuer.account == *name || issuer.accounts.contains(name);
        let exists = self.has_account(name)
            || self.issuers().iter().any(is_granted)
            || self.all().any(|user| user.account == *name);
        let permissions = self.rules_of(access).compile(user, None);
        exists.then(|| Principal::new(Proof::Service(user.into()), Arc::clone(account), permissions))
    }

    /// Returns the principal for a [grant](Principal::owner) in one of its accounts, with placeholders expanded.
    pub(super) fn owner_principal(
        &self,
        owner: &str,
        account: &str,
        client_id: Option<Arc<str>>,
    ) -> Option<Principal> {
        if self.file.users.contains_key(owner) {
            self.configured_principal(owner, account, client_id)
        } else if let Some(grant) = JwtGrant::decode(owner) {
            self.jwt_owner(Some(grant).filter(|grant| grant.account == account)?, client_id)
        } else if let Some(grant) = decode_token_grant(owner) {
            let grant = Some(grant).filter(|grant| grant.account == account)?;
            self.token_principal(Arc::new(grant), client_id).ok()
        } else {
            self.managed_principal(self.managed_user(owner)?, account, client_id)
        }
    }

    /// Returns the principal that an OIDC user would get if its token's roles claim held `roles`.
    ///
    /// # Errors
    /// Returns the reason why the user's login would be refused.
    pub fn token_user_principal(
        &self,
        user: &str,
        account: &str,
        roles: Vec<String>,
    ) -> Result<Principal, String> {
        let after = self.managed.revoked_until(account, user);
        self.token_principal(
            Arc::new(new_token_grant(user.to_owned(), account.to_owned(), roles, after)),
            None,
        )
    }

    /// Whether `granter` may do everything that `access` would let the named user do. False if that cannot be proved.
    pub fn is_within(&self, user: &str, access: &AccountAccess, granter: &Principal) -> bool {
        let Some(own) = &granter.permissions else {
            return true;
        };
        let rules = self.rules_of(access);
        // No permissions would restrict such a user in the administration APIs.
        if rules.has_only_admin_role() {
            return false;
        }
        rules.merged().is_some_and(|mut merged| {
            placeholders::widen_client_ids(&mut merged, user);
            own.includes(&rules.compile_merged(merged, user, None))
        })
    }

    /// Whether `access` allows everything on the messaging protocols.
    pub fn is_full_access(&self, access: &AccountAccess) -> bool {
        self.rules_of(access).merged().is_none()
    }

    pub(super) fn admit(&self, claims: TokenClaims, connection_type: &str) -> Result<Principal, String> {
        let user = format!("{}:{}", claims.issuer, claims.user);
        let refuse = |reason: &str| format!("user {user:?}: {reason}");
        let issuer = self.issuer_of(&user).ok_or("its issuer was removed")?;
        if !allows_connection_type(issuer.allowed_connection_types.as_deref(), connection_type) {
            return Err(refuse(&format!(
                "{connection_type} is not in allowed_connection_types"
            )));
        }
        let after = self.managed.revoked_until(&claims.account, &user);
        if after > 0 && claims.issued_at.is_none_or(|issued_at| issued_at <= after) {
            return Err(refuse("it is revoked"));
        }
        let mut roles = claims.roles;
        roles.retain(|value| self.mapped_roles(issuer, &claims.account, value).next().is_some());
        roles.sort();
        roles.dedup();
        let mut grant = new_token_grant(user.clone(), claims.account, roles, after);
        grant.signing_key = Some(claims.signing_key);
        if grant.encoded.len() > MAX_GRANT_BYTES {
            return Err(refuse(&format!(
                "its name and roles exceed {MAX_GRANT_BYTES} bytes"
            )));
        }
        let principal = self
            .token_principal(Arc::new(grant), None)
            .map_err(|reason| refuse(&reason))?;
        Ok(Principal {
            expires: Some(claims.expires),
            ..principal
        })
    }

    pub(super) fn resume_grant(
        &self,
        owner: &str,
        signing_key: Option<u64>,
        connection_type: &str,
        expires: Instant,
    ) -> Option<Principal> {
        if let Some(grant) = JwtGrant::decode(owner) {
            let principal = self.resume_jwt(grant, expires);
            return principal.filter(|principal| self.allows_connection_type(principal, connection_type));
        }
        let mut grant = decode_token_grant(owner)?;
        grant.signing_key = signing_key;
        let allowed = self.issuer_of(&grant.user)?.allowed_connection_types.as_deref();
        let is_allowed = allows_connection_type(allowed, connection_type) && Instant::now() < expires;
        let principal = self.token_principal(Arc::new(grant), None).ok()?;
        is_allowed.then_some(Principal {
            expires: Some(expires),
            ..principal
        })
    }

    fn configured_principal(
        &self,
        name: &str,
        account: &str,
        client_id: Option<Arc<str>>,
    ) -> Option<Principal> {
        let user = self.file.users.get(name)?;
        let mut grants = user.config.grants().zip(&user.in_accounts);
        let (grant, granted) = grants.find(|(grant, _)| grant.account == account)?;
        let expanded = grant
            .permissions
            .and_then(|rules| placeholders::expand(rules, name, client_id.as_deref()));
        let granted = granted.clone();
        let principal = Principal {
            permissions: expanded
                .map(|rules| Arc::new(Permissions::compile(&rules)))
                .or(granted.permissions),
            client_id,
            admin_role: self.role_of(&user.config),
            ..granted
        };
        Some(self.finish(principal, user.config.quota))
    }

    fn managed_principal(
        &self,
        user: &Arc<ManagedUser>,
        account: &str,
        client_id: Option<Arc<str>>,
    ) -> Option<Principal> {
        let no_access = AccountAccess::default();
        let access = user.access.iter().find(|access| access.account == account);
        let rules = self.rules_of(access.or((user.account == account).then_some(&no_access))?);
        let mut principal =
            self.principal_with(Proof::Managed(Arc::clone(user)), account, &rules, client_id)?;
        // An admin role applies in all of a user's accounts, so only roles of the user's default account may grant it. Another
        // account's administrator must not be able to.
        let home = user.access.iter().find(|access| access.account == user.account);
        principal.admin_role = home
            .and_then(|home| self.rules_of(home).admin_role())
            .max(user.admin_role);
        Some(principal)
    }

    fn token_principal(
        &self,
        grant: Arc<TokenGrant>,
        client_id: Option<Arc<str>>,
    ) -> Result<Principal, String> {
        let issuer = self.issuer_of(&grant.user).ok_or("no such issuer")?;
        let account = grant.account.clone();
        let is_allowed = match issuer.account_claim {
            Some(_) => issuer.accounts.contains(&account),
            None => issuer.account == account,
        };
        if !is_allowed {
            return Err(format!("its issuer may not grant account {account:?}"));
        }
        if grant.after < self.managed.revoked_until(&account, &grant.user) {
            return Err("it is revoked".to_owned());
        }
        if let Some(key) = grant.signing_key
            && let Some(verifier) = self.verifier.get()
            && verifier.is_withdrawn(&issuer.name, key)
        {
            return Err("its signing key is withdrawn".to_owned());
        }
        let roles = grant
            .roles
            .iter()
            .flat_map(|value| self.mapped_roles(issuer, &account, value));
        let rules = Rules {
            roles: roles.collect(),
            own: &[],
            patterns: &[],
        };
        if rules.roles.is_empty() {
            return Err(format!("claim {:?} names no role", issuer.roles_claim));
        }
        let principal = self.principal_with(Proof::Oidc(Arc::clone(&grant)), &account, &rules, client_id);
        principal.ok_or_else(|| format!("account {account:?} does not exist"))
    }

    fn principal_with(
        &self,
        proof: Proof,
        account: &str,
        rules: &Rules<'_>,
        client_id: Option<Arc<str>>,
    ) -> Option<Principal> {
        let permissions = rules.compile(proof.user()?, client_id.as_deref());
        let principal = Principal {
            client_id,
            admin_role: rules.admin_role(),
            has_only_admin_role: rules.has_only_admin_role(),
            ..Principal::new(proof, Arc::clone(self.accounts.get(account)?), permissions)
        };
        Some(self.finish(principal, rules.quota()))
    }

    fn rules_of<'a>(&'a self, access: &'a AccountAccess) -> Rules<'a> {
        let roles: Vec<_> = access
            .roles
            .iter()
            .filter_map(|name| self.role(&access.account, name))
            .collect();
        // If one of the user's roles no longer exists, allow nothing: its deny rules may have restricted the other roles.
        if roles.len() < access.roles.len() {
            return Rules {
                roles: Vec::new(),
                own: &[],
                patterns: &[],
            };
        }
        Rules {
            roles,
            own: &access.permissions,
            patterns: &access.patterns,
        }
    }

    /// Looks up a role. A role from the configuration file exists in every account, and shadows a managed role of that name.
    fn role(&self, account: &str, name: &str) -> Option<&CompiledRole> {
        self.file
            .roles
            .get(name)
            .or_else(|| self.managed.role(account, name))
    }

    /// Returns the roles that one value of a token's roles claim maps to.
    fn mapped_roles<'a>(
        &'a self,
        issuer: &IssuerConfig,
        account: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a CompiledRole> + use<'a> {
        let mappings = issuer
            .role_mappings
            .iter()
            .filter(|mapping| mapping.value == value);
        let names = mappings
            .map(|mapping| &*mapping.role)
            .chain(issuer.role_mappings.is_empty().then_some(value));
        names
            .filter_map(|name| self.role(account, name))
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Attaches the quotas and the current policy version to a principal. `own` is the user's configured or role-based quota.
    pub(super) fn finish(&self, mut principal: Principal, own: Quota) -> Principal {
        let name = &principal.account.name;
        let account = || name.clone();
        let limited = |quota: Quota| Some(quota).filter(|quota| !quota.is_unlimited());
        let configured = self.file.accounts.iter().find(|config| config.name == *name);
        let of_account = configured
            .and_then(|config| limited(config.quota))
            .or_else(|| self.managed.quota(|| QuotaKey::Account { account: account() }));
        let of_user = principal.user().and_then(|user| {
            let is_configured = matches!(principal.proof, Proof::User(_));
            let key = || QuotaKey::User {
                account: account(),
                user: user.to_owned(),
            };
            let quota = limited(own)
                .filter(|_| is_configured)
                .or_else(|| self.managed.quota(key))
                .or(limited(own))
                .or_else(|| {
                    self.managed
                        .quota(|| QuotaKey::DefaultUser { account: account() })
                })?;
            Some(self.meters.get(name, Some(user), quota))
        });
        principal.throttle = Throttle::new(
            principal.user().unwrap_or_default(),
            of_user,
            of_account.map(|quota| self.meters.get(name, None, quota)),
        );
        principal.policy_version = self.policy_version;
        principal
    }
}
