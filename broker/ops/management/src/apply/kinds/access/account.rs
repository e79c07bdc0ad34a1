//! Accounts. On a broker without authentication they are virtual hosts, which have no row in the directory.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_auth::{Authenticator, QuotaKey};
use mainstem_declarations::kinds::access::Account;
use mainstem_declarations::units::ByteSize;
use mainstem_identity::{Change, Rows, model};

use super::{dry_run, read};
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::identity::has_user;
use crate::version::{self, ABSENT};
use crate::{Kind, Result, Store};

const DEFAULT_QUEUE_TYPE: &str = "classic";

impl Handler for Account {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        let Context { service, actor } = context;
        let store = service.store()?;
        read(context, |configured, rows| {
            let accounts = actor.accounts(&service.node.accounts);
            let mut names = BTreeSet::from_iter(accounts.iter().map(|account| account.name.clone()));
            if !configured.is_required() {
                names.extend(store.streams.accounts().iter().map(ToString::to_string));
            }
            let mut found = BTreeMap::new();
            for name in &names {
                found.extend(describe(&store, configured, rows, name).map(|account| (name, account)));
            }
            for (account, user) in missing_users(configured, rows) {
                if let Some(account) = found.get_mut(account) {
                    account
                        .omissions
                        .push(format!("{user:?} has ACLs or a quota, but is not a user"));
                }
            }
            found.into_values().collect()
        })
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        let Context { service, actor } = context;
        let store = service.store()?;
        let found = read(context, |configured, rows| {
            describe(&store, configured, rows, &self.name)
        })?;
        let is_visible = actor.in_account(&service.node.accounts, &self.name).is_ok();
        Ok(if is_visible { found } else { None })
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        self.default_queue_type.take_if(|name| name == DEFAULT_QUEUE_TYPE);
        if current == Some(self) || is_virtual_host(context, self) {
            return Ok(Assessment::default());
        }
        dry_run(context, |_| Change::Account(self.name.clone(), Some(row(self))))
    }

    async fn assess_deletion(&self, context: Context<'_>) -> Result<Assessment> {
        if is_virtual_host(context, self) {
            return Err(Kind::Invalid.with("a broker without authentication cannot delete an account"));
        }
        let mut assessment = dry_run(context, |_| Change::Account(self.name.clone(), Some(row(self))))?;
        let loss = "all messages in the account are deleted";
        assessment.data_loss.push(loss.to_owned());
        Ok(assessment)
    }

    async fn write(&self, context: Context<'_>, current: Option<&Self>) -> Result<()> {
        let Context { service, actor } = context;
        let name = &self.name;
        if is_virtual_host(context, self) {
            service.create_vhost(actor, name).await?;
            // Looking up a virtual host adds it to this node's accounts.
            service.store()?.queues.vhost_principal(name);
        } else {
            let store = service.store()?;
            let plan = |rows: &Rows| {
                check_version(context, &store, rows, name)?;
                Ok(vec![Change::Account(name.clone(), Some(row(self)))])
            };
            service.directory.change(actor, "account.put", name, plan).await?;
        }
        let queue_type = self.default_queue_type.as_deref();
        if queue_type != current.and_then(|current| current.default_queue_type.as_deref()) {
            let actor = actor.in_account(&service.node.accounts, name)?;
            service
                .set_default_queue_type(&actor, queue_type.unwrap_or(DEFAULT_QUEUE_TYPE))
                .await?;
        }
        Ok(())
    }

    async fn delete(&self, context: Context<'_>) -> Result<()> {
        let Context { service, actor } = context;
        let store = service.store()?;
        let actor = service.directory.read(|rows| {
            check_version(context, &store, rows, &self.name)
                .map(|()| actor.expecting(version::account(rows, &self.name)))
        })?;
        service.remove_account(&actor, &self.name, true).await.map(drop)
    }
}

fn is_virtual_host(context: Context<'_>, account: &Account) -> bool {
    !context.service.access.users().is_required() && row(account) == model::Account::default()
}

fn describe(store: &Store, configured: &Authenticator, rows: &Rows, name: &str) -> Option<Existing<Account>> {
    let is_managed = !configured.is_configured_account(name)
        && (rows.accounts.contains_key(name) || store.queues.vhost_principal(name).is_some());
    if !is_managed && !crate::identity::is_configured_account(configured, name) {
        return None;
    }
    let row = rows.accounts.get(name).cloned().unwrap_or_default();
    let queue_type = store.queues.default_queue_type(name);
    let account = Account {
        name: name.to_owned(),
        description: row.description,
        max_connections: row.max_connections,
        max_subscriptions: row.max_subscriptions,
        max_payload: row.max_payload.map(|bytes| ByteSize(bytes.into())),
        default_queue_type: (queue_type != DEFAULT_QUEUE_TYPE).then(|| queue_type.to_owned()),
        rabbitmq_tags: row.tags,
    };
    // Unlike the admin API's version, this one excludes the account's quota, which the same run may change.
    let version = version::of_json(&(&account, row.created_ns));
    let mut existing = Existing::new(account, version, row.created_ns);
    existing.is_read_only = !is_managed;
    if !is_managed && queue_type != DEFAULT_QUEUE_TYPE {
        existing
            .omissions
            .push("the default queue type of a configured account cannot be declared".to_owned());
    }
    Some(existing)
}

/// The accounts and names that have ACLs or a quota, but no user. Kafka's API can set both before it creates the user.
fn missing_users<'a>(configured: &Authenticator, rows: &'a Rows) -> BTreeSet<(&'a String, &'a String)> {
    let mut names = BTreeSet::from_iter(rows.acls.keys().map(|(account, user)| (account, user)));
    for key in rows.quotas.keys() {
        if let QuotaKey::User { account, user } = key {
            names.insert((account, user));
        }
    }
    names.retain(|(account, user)| !has_user(configured, rows, account, user));
    names
}

fn check_version(
    context: Context<'_>,
    store: &Store,
    rows: &Rows,
    name: &str,
) -> Result<(), version::Modified> {
    let current = describe(store, &context.service.access.users(), rows, name);
    version::check(
        context.actor,
        "account",
        name,
        current.map_or(ABSENT, |account| account.version),
    )
}

fn row(account: &Account) -> model::Account {
    model::Account {
        description: account.description.clone(),
        tags: account.rabbitmq_tags.clone(),
        max_connections: account.max_connections,
        max_subscriptions: account.max_subscriptions,
        max_payload: account.max_payload.and_then(|size| size.0.try_into().ok()),
        created_ns: 0,
    }
}
