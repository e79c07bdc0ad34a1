//! Users: the configured ones, which are read-only, and the managed ones. No response contains a credential.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use mainstem_core::auth::Role;
use mainstem_core::config::UserConfig;
use mainstem_identity::model::{self, User};
use mainstem_identity::rabbitmq::tags_of;
use mainstem_identity::{self as identity, Change, Rows};
use serde_json::{Value, json};

use super::request::{Fields, Request, Vhost};
use super::{Reply, changed_response};
use crate::{Error, Kind, Result};

#[derive(Clone, Copy)]
pub(super) enum Known<'a> {
    Configured(&'a UserConfig, Option<Role>),
    Managed(&'a str, &'a User),
}

impl<'a> Known<'a> {
    pub(super) fn name(self) -> &'a str {
        match self {
            Self::Configured(user, _) => &user.name,
            Self::Managed(name, _) => name,
        }
    }

    fn has_account(self, wanted: impl Fn(&str) -> bool) -> bool {
        match self {
            Self::Configured(user, _) => {
                wanted(&user.account) || user.virtual_hosts.iter().any(|host| wanted(&host.account))
            }
            Self::Managed(_, user) => user.accounts().any(wanted),
        }
    }

    pub(super) fn render(self) -> Value {
        match self {
            Self::Configured(user, role) => render(&user.name, role, &user.rabbitmq_tags),
            Self::Managed(name, user) => render(name, user.effective_role().map(Into::into), &user.tags),
        }
    }
}

fn render(name: &str, role: Option<Role>, tags: &[String]) -> Value {
    // Typed RabbitMQ clients require `password_hash`, so send an empty one.
    json!({ "name": name, "tags": tags_of(role.map(Into::into), tags), "password_hash": "" })
}

pub(super) async fn whoami(request: Request) -> Reply {
    let name = request.actor.name();
    let tags = match request.service.access.users().configured_user(name) {
        Some(user) => Some(user.rabbitmq_tags.clone()),
        None => request
            .service
            .directory
            .read(|rows| Some(request.managed_user(rows, name).ok()?.tags.clone())),
    };
    Ok(request.respond_with(render(
        name,
        Some(request.actor.role()),
        &tags.unwrap_or_default(),
    )))
}

impl Request {
    /// Calls `show` with the user in the path, or else all users by name. Only the system account sees users that have none of
    /// `vhosts`.
    pub(super) fn with_users<T>(
        &self,
        vhosts: &[Vhost],
        show: impl FnOnce(&Rows, Vec<Known<'_>>) -> T,
    ) -> Result<T> {
        self.actor.require(Role::Administrator)?;
        let only = self.optional_path("user");
        let users = self.service.access.users();
        self.service.directory.read(|rows| {
            let configured = users
                .all()
                .map(|user| Known::Configured(user, users.role_of(user)));
            let managed = rows.users.iter().map(|(name, user)| Known::Managed(name, user));
            let mut found: Vec<_> = configured
                .chain(managed)
                .filter(|user| only.is_none_or(|name| name == user.name()))
                .collect();
            // A configured user hides a managed one of the same name.
            found.sort_by_key(|user| user.name());
            found.dedup_by_key(|user| user.name());
            let is_shown = |account: &str| vhosts.iter().any(|vhost| vhost.account() == account);
            found.retain(|user| self.actor.sees_all_accounts() || user.has_account(is_shown));
            match only {
                Some(name) if found.is_empty() => Err(Error::not_found("user", name)),
                _ => Ok(show(rows, found)),
            }
        })
    }

    /// Looks up a user to change. One that shares no account with the actor is reported as not found.
    pub(super) fn managed_user<'a>(&self, rows: &'a Rows, name: &str) -> identity::Result<&'a User> {
        let is_visible = |user: Known<'_>| {
            self.actor.sees_all_accounts()
                || user.has_account(|account| {
                    self.actor
                        .in_account(&self.service.node.accounts, account)
                        .is_ok()
                })
        };
        match (
            self.service.access.users().configured_user(name),
            rows.users.get(name),
        ) {
            (Some(user), _) if is_visible(Known::Configured(user, None)) => Err(identity::Error::Conflict(
                format!("user {name:?} is defined in the configuration, and can be changed only there"),
            )),
            (None, Some(user)) if is_visible(Known::Managed(name, user)) => Ok(user),
            _ => Err(identity::Error::NotFound(format!("user {name:?} not found"))),
        }
    }
}

pub(super) async fn list(request: Request) -> Reply {
    request.with_users(&request.vhosts()?, |_, users| {
        request.one_or_all(
            "user",
            request.optional_path("user"),
            users.into_iter().map(Known::render),
        )
    })?
}

/// Scripts delete the users in this list, so it leaves out all that have a grant of any kind.
pub(super) async fn without_permissions(request: Request) -> Reply {
    request.with_users(&request.vhosts()?, |rows, users| {
        let has_none = |user: &Known<'_>| match *user {
            Known::Configured(..) => false,
            Known::Managed(name, user) => {
                user.access
                    .values()
                    .all(|access| *access == model::Access::default())
                    && user
                        .accounts()
                        .all(|account| !rows.acls.contains_key(&(account.to_owned(), name.to_owned())))
            }
        };
        request.one_or_all(
            "user",
            None,
            users.into_iter().filter(has_none).map(Known::render),
        )
    })?
}

/// The fields of a user in a PUT or in definitions.
pub(super) struct Update {
    tags: Vec<String>,
    /// The user's new password hashes, or `None` to keep its password.
    hashes: Option<model::NewHashes>,
}

impl Update {
    pub(super) async fn parse(request: &Request, name: &str, fields: &Fields) -> Result<Self> {
        let tags = fields.tags("tags")?.unwrap_or_default();
        let given = |field| Ok::<_, Error>(fields.text(field)?.filter(|text| !text.is_empty()));
        let hashes = match (given("password")?, given("password_hash")?) {
            (Some(_), Some(_)) => return Err(Kind::Invalid.with("give either password or password_hash")),
            (Some(password), None) => {
                let service = &request.service;
                let current = service
                    .directory
                    .read(|rows| Some(request.managed_user(rows, name).ok()?.hashes.clone()));
                Some(
                    model::hash_password(&service.access, password.to_owned(), current.unwrap_or_default())
                        .await?,
                )
            }
            (None, Some(hash)) => {
                let hash = stored_hash(hash, given("hashing_algorithm")?)?;
                Some(model::NewHashes::ForNewLogins(vec![hash]))
            }
            (None, None) => None,
        };
        Ok(Self { tags, hashes })
    }

    /// Applies the update to an existing or new user. A new user's own account is that of the virtual host `/`.
    pub(super) fn apply(&self, request: &Request, before: Option<&User>) -> User {
        let mut user = before.cloned().unwrap_or_else(|| User {
            account: request.default_account().to_owned(),
            ..User::default()
        });
        user.set_tags(&self.tags);
        if let Some(hashes) = &self.hashes {
            hashes.apply(&mut user);
        }
        user
    }
}

/// Converts a RabbitMQ password hash to its stored form. The directory validates the result.
fn stored_hash(hash: &str, algorithm: Option<&str>) -> Result<String> {
    let scheme = match algorithm.map(|name| name.trim_start_matches("rabbit_password_hashing_")) {
        None | Some("sha256") => "SHA-256",
        Some("sha512") => "SHA-512",
        Some(_) => {
            return Err(Kind::Invalid.with(
                "hashing_algorithm must be rabbit_password_hashing_sha256 or rabbit_password_hashing_sha512",
            ));
        }
    };
    Ok(format!("RABBITMQ-{scheme}${hash}"))
}

pub(super) async fn put(request: Request, body: Bytes) -> Reply {
    request.actor.require(Role::Administrator)?;
    let name = request.path("user");
    let fields = Fields::parse(&body)?;
    fields
        .tags("tags")?
        .ok_or_else(|| Kind::Invalid.with("tags is required"))?;
    let mut update = Update::parse(&request, name, &fields).await?;
    // As in RabbitMQ, a PUT without a password or a hash removes the password.
    update.hashes.get_or_insert(model::NewHashes::Closing(Vec::new()));
    let is_created = AtomicBool::new(false);
    let plan = |rows: &Rows| {
        let before = rows.users.get(name);
        is_created.store(before.is_none(), Relaxed);
        Ok(vec![Change::User(
            name.to_owned(),
            Some(update.apply(&request, before)),
        )])
    };
    let applied = request
        .service
        .directory
        .change(&request.actor, "user.put", name, plan)
        .await?;
    Ok(changed_response(is_created.load(Relaxed), &applied.missing))
}

pub(super) async fn delete(request: Request) -> Reply {
    let name = request.path("user");
    let plan = |rows: &Rows| {
        request
            .managed_user(rows, name)
            .map(|_| rows.remove_user(name, &request.service.access.users()))
    };
    let applied = request
        .service
        .directory
        .change(&request.actor, "user.delete", name, plan)
        .await?;
    Ok(changed_response(false, &applied.missing))
}

/// Deletes all the users or none. As in RabbitMQ, an unknown name is no error.
pub(super) async fn bulk_delete(request: Request, body: Bytes) -> Reply {
    let names = Fields::parse(&body)?
        .strings("users")?
        .ok_or_else(|| Kind::Invalid.with("users is required"))?;
    let plan = |rows: &Rows| {
        let mut changes = Vec::new();
        for name in &names {
            match request.managed_user(rows, name) {
                Ok(_) => changes.extend(rows.remove_user(name, &request.service.access.users())),
                Err(identity::Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(changes)
    };
    let target = audit_target(names.iter().map(String::as_str));
    let applied = request
        .service
        .directory
        .change(&request.actor, "user.delete", &target, plan)
        .await?;
    Ok(changed_response(false, &applied.missing))
}

/// Names the first users of a bulk change, and counts the others.
pub(super) fn audit_target<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    const MAX_NAMES: usize = 10;
    let first = names.by_ref().take(MAX_NAMES).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
