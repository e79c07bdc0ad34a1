//! Defines the permission tests' users: in the configuration, through the admin API, or as roles named in OIDC tokens.

use std::time::Duration;

use anyhow::Result;
use mainstem_tests::issuer::Issuer;
use serde_json::{Value, json};

use super::accounts;
use super::rules::{Case, Grant};
use crate::cross::brokers::{ADMIN, Brokers, ISSUER, administrator, issuer_config, user};

const MANAGED_PASSWORD: &str = "secret";
/// The password hash of API-managed test users. It is in RabbitMQ's format, which is cheap to verify.
const MANAGED_PASSWORD_HASH: &str = "RABBITMQ-SHA-256$c2FsdL7ekDhtRQzqi3e4IviIcGXk5avxMsL53M/Mf71Mul41";
/// One token in this many uses an API-managed role. The rest use configured roles, which a single reload updates together.
const MANAGED_ROLE_INTERVAL: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    File,
    Managed,
    Token,
}

pub struct Users {
    pub issuer: Issuer,
    has_tokens: bool,
}

impl Users {
    pub fn new(sources: &[Source]) -> Result<Self> {
        Ok(Self {
            issuer: Issuer::start()?,
            has_tokens: sources.contains(&Source::Token),
        })
    }

    /// The user's password, or a new token with this lifetime.
    pub fn password(&self, case: &Case, lifetime: Duration) -> String {
        match case.source {
            Source::File => case.user.clone(),
            Source::Managed => MANAGED_PASSWORD.to_owned(),
            Source::Token => self.issuer.token(&case.user, &[&case.user], lifetime),
        }
    }

    pub fn config(&self, mut users: Vec<Value>, roles: &[Value]) -> Value {
        users.push(administrator());
        let issuers = Vec::from_iter(self.has_tokens.then(|| issuer_config(&self.issuer)));
        let mut auth = json!({"users": users, "roles": roles, "issuers": issuers});
        accounts::configure(&mut auth);
        json!({
            "auth": auth,
            "mqtt": {"return_grace": "3s"},
            "rest": {"instance_timeout": "1h"},
        })
    }

    /// Sets the permissions of each test case's user, and waits until all nodes enforce them.
    pub fn apply<'a>(
        &self,
        brokers: &Brokers,
        cases: &[Case<'a>],
        grant_of: fn(&Case<'a>) -> Grant,
    ) -> Result<()> {
        let mut users = Vec::new();
        let mut roles = Vec::new();
        let mut managed_users = Vec::new();
        let mut removed = Vec::new();
        for case in cases {
            let name = &case.user;
            let change = |method, path: String, body: &Value| {
                brokers.change(&brokers.endpoint(case.number, ADMIN), method, &path, body)
            };
            match (case.source, grant_of(case)) {
                (Source::File, Grant::Removed) => removed.push(name),
                (Source::File, grant) if case.path.name.starts_with(accounts::IMPORT_PATH_PREFIX) => {
                    let entry = json!({"name": name, "password": name, "account": accounts::TENANT});
                    users.push(configured(entry, grant));
                }
                (Source::File, grant) => users.push(configured(user(name), grant)),
                (Source::Managed, Grant::Removed) => {
                    change("DELETE", format!("users/{name}?suspend_routes=true"), &json!({}))?
                }
                (Source::Managed, grant) => managed_users.push(managed(
                    json!({"name": name, "password_hash": MANAGED_PASSWORD_HASH}),
                    grant,
                )),
                (Source::Token, mut grant) => {
                    // Add an unrestricted user with the same name as the token's user. The token must never get its permissions.
                    users.push(user(name));
                    if grant == Grant::Removed {
                        change("PUT", format!("revocations/{ISSUER}:{name}"), &json!({}))?;
                        grant = case.initial_grant();
                    }
                    if case.number.is_multiple_of(MANAGED_ROLE_INTERVAL) {
                        change("PUT", format!("roles/{name}"), &managed(json!({}), grant))?;
                    } else {
                        roles.push(configured(json!({"name": name}), grant));
                    }
                }
            }
        }
        if !managed_users.is_empty() {
            brokers.change(
                &brokers.endpoint(0, ADMIN),
                "POST",
                "users",
                &json!({"users": managed_users}),
            )?;
        }
        brokers.reload(&self.config(users, &roles))?;
        let api = brokers.http("console", &brokers.endpoint(0, ADMIN))?;
        for name in removed {
            let response = api.json("PUT", &format!("/api/v1/route-suspensions/{name}"), &json!({}))?;
            // A user without routes has no record.
            if response.status != 404 {
                response.ok()?;
            }
        }
        Ok(())
    }
}

fn configured(mut entry: Value, grant: Grant) -> Value {
    if let Grant::Permissions(permissions) = grant {
        entry["permissions"] = permissions;
    }
    entry
}

/// Adds permissions to an API-managed user or role. Unlike configured permissions, they allow only what they list.
fn managed(mut entry: Value, grant: Grant) -> Value {
    let Grant::Permissions(mut permissions) = grant else {
        entry["full_access"] = true.into();
        return entry;
    };
    for side in ["publish", "subscribe"] {
        if permissions[side]["allow"].is_null() {
            permissions[side]["allow"] = json!([">"]);
        }
    }
    entry["permissions"] = permissions;
    entry
}
