//! Exports and imports the users, permissions and topic permissions of RabbitMQ definitions files.

use std::collections::BTreeMap;

use mainstem_identity::rabbitmq::Grants;
use mainstem_identity::{Change, Rows};
use serde_json::Value;

use super::definitions::{Report, is_outage};
use super::permissions;
use super::request::{DEFAULT_VHOST, Fields, Request, Vhost};
use super::users::{Known, Update, audit_target};
use crate::{Error, Kind, Result};

pub(super) const KINDS: [&str; 3] = ["users", "permissions", "topic_permissions"];
/// Maximum users imported in one atomic write to the user directory.
const BATCH_SIZE: usize = 500;

/// Exports users, permissions and topic permissions. Omits configured users and subject rules, which cannot be imported.
pub(super) fn export(request: &Request, vhosts: &[Vhost]) -> Result<[Vec<Value>; 3]> {
    request.with_users(vhosts, |_, users| {
        let mut lists = KINDS.map(|_| Vec::new());
        let [user_list, permission_list, topic_list] = &mut lists;
        for user in users
            .into_iter()
            .filter(|user| matches!(user, Known::Managed(..)))
        {
            user_list.push(user.render());
            for vhost in vhosts {
                let permission =
                    permissions::grants_in(user, vhost).and_then(|grants| grants.permission.as_ref());
                permission_list
                    .extend(permission.map(|permission| permissions::render(user, vhost, permission)));
                topic_list.extend(permissions::render_topics(user, vhost));
            }
        }
        lists
    })
}

/// One user's entries in a definitions file. They are imported atomically, because a permission without its topic permissions
/// would allow too much.
struct Import {
    name: String,
    update: Option<Update>,
    /// The user's RabbitMQ permissions, by account name.
    grants: BTreeMap<String, Grants>,
}

impl Import {
    async fn parse(
        request: &Request,
        name: &str,
        [users, permissions, topics]: &[Vec<Fields>; 3],
    ) -> Result<Self> {
        if name == "guest" {
            return Err(Kind::Invalid.with("RabbitMQ admits it only from localhost by default"));
        }
        let account = |item: &Fields| {
            let vhost = request.resolve_vhost(item.text("vhost")?.unwrap_or(DEFAULT_VHOST))?;
            Ok::<_, Error>(vhost.account().to_owned())
        };
        let mut grants = BTreeMap::<_, Grants>::new();
        for item in permissions {
            grants.entry(account(item)?).or_default().permission = Some(permissions::parse(item)?);
        }
        for item in topics {
            let (exchange, keys) = permissions::parse_topic(item)?;
            grants
                .entry(account(item)?)
                .or_default()
                .topics
                .insert(exchange, keys);
        }
        let update = match users.last() {
            Some(user) => Some(Update::parse(request, name, user).await?),
            None => None,
        };
        Ok(Self {
            name: name.to_owned(),
            update,
            grants,
        })
    }

    fn plan(&self, request: &Request, rows: &Rows) -> mainstem_identity::Result<Change> {
        let mut user = match &self.update {
            Some(update) => update.apply(request, rows.users.get(&self.name)),
            None => request.managed_user(rows, &self.name)?.clone(),
        };
        for (account, imported) in self.grants.clone() {
            let grants = permissions::effective_grants(user.access.entry(account).or_default())?;
            grants.permission = imported.permission.or(grants.permission.take());
            grants.topics.extend(imported.topics);
        }
        Ok(Change::User(self.name.clone(), Some(user)))
    }
}

/// Imports users, permissions and topic permissions. A user that is refused is skipped and reported.
///
/// # Errors
/// An item names no user, or the broker is unavailable.
pub(super) async fn import(request: &Request, lists: [Vec<Fields>; 3], report: &mut Report) -> Result<()> {
    // Group the file's entries by user.
    let mut by_user = BTreeMap::<String, [Vec<Fields>; 3]>::new();
    for (kind, items) in lists.into_iter().enumerate() {
        for item in items {
            let name = item.required(if kind == 0 { "name" } else { "user" })?;
            by_user.entry(name.to_owned()).or_default()[kind].push(item);
        }
    }
    // Parse each user's entries, and report the users that are invalid.
    let mut imports = Vec::new();
    for (name, items) in &by_user {
        match Import::parse(request, name, items).await {
            Ok(import) => imports.push(import),
            Err(error) => report.record(&format!("user {name:?}"), Err(error))?,
        }
        if items[0].iter().any(|user| {
            user.table("limits")
                .is_ok_and(|limits| limits.is_some_and(|limits| !limits.is_empty()))
        }) {
            report.warn(format!("not imported: the limits of user {name:?}"));
        }
    }
    // Write the users to the directory in batches.
    let directory = &request.service.directory;
    let mut batches: Vec<&[Import]> = imports.chunks(BATCH_SIZE).rev().collect();
    while let Some(batch) = batches.pop() {
        let plan = |rows: &Rows| batch.iter().map(|import| import.plan(request, rows)).collect();
        let target = audit_target(batch.iter().map(|import| import.name.as_str()));
        match directory
            .change(&request.actor, "user.import", &target, plan)
            .await
            .map_err(Error::from)
        {
            // Split a rejected batch in half and retry, to isolate the users that caused the rejection.
            Err(error) if batch.len() > 1 && !is_outage(&error) => {
                batches.extend(batch.chunks(batch.len().div_ceil(2)).rev())
            }
            outcome => report.record(&format!("user {target:?}"), outcome)?,
        }
    }
    directory.read(|rows| {
        let lacks_password = |name: &str| {
            request
                .managed_user(rows, name)
                .is_ok_and(|user| user.hashes.is_empty())
        };
        for import in imports.iter().filter(|import| lacks_password(&import.name)) {
            report.warn(format!("user {:?} has no password", import.name));
        }
    });
    Ok(())
}
