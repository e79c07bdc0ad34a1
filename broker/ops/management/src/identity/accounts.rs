//! Administers accounts, which are either defined in the configuration or managed through the API.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use mainstem_auth::{Actor, Authenticator, QuotaKey};
use mainstem_core::auth::Role;
use mainstem_core::reserved;
use mainstem_identity::model::Account;
use mainstem_identity::{Applied, Change, Error as DirectoryError, Rows};
use mainstem_streams::{Error as StreamError, LeaderLocation};
use serde::{Deserialize, Serialize};

use super::{WriteMode, not_found, not_managed, page};
use crate::access::audit::ACCOUNT_DELETION;
use crate::calls::NodeCall;
use crate::model::{AccountInfo, AccountSettings, IdentitySource, ListQuery, Page, U64};
use crate::{Kind, Result, Service, version};

const MAX_CONCURRENT_DELETIONS: usize = 16;

impl Service {
    /// Lists the accounts that the caller has access to.
    pub fn accounts(&self, actor: &Actor, query: &ListQuery) -> Result<Page<AccountInfo>> {
        let visibility = self.visibility(actor)?;
        let configured = self.access.users();
        self.directory.read(|rows| {
            // Skip deleted accounts, which the node keeps in memory until it restarts.
            let names = visibility.accounts.iter().map(String::as_str);
            let names =
                names.filter(|name| rows.accounts.contains_key(*name) || is_configured(&configured, name));
            page(
                query,
                names,
                |name| name,
                |name| describe(&configured, rows, name),
            )
        })
    }

    /// Whether an account exists. False for a deleted account, although the node keeps it in memory until it restarts.
    pub(crate) fn has_account(&self, name: &str) -> bool {
        let configured = self.access.users();
        !configured.has_users()
            || is_configured(&configured, name)
            || self.directory.read(|rows| rows.accounts.contains_key(name))
    }

    pub fn account(&self, actor: &Actor, name: &str) -> Result<AccountInfo> {
        actor.require(Role::Administrator)?;
        let found = self
            .directory
            .read(|rows| describe(&self.access.users(), rows, name));
        match found {
            Some(account) if self.can_enter(actor, name) => Ok(account),
            _ => Err(not_found("account", name).into()),
        }
    }

    pub async fn put_account(
        &self,
        actor: &Actor,
        name: &str,
        settings: &AccountSettings,
        mode: WriteMode,
    ) -> Result<Applied> {
        let plan = |rows: &Rows| {
            let before = rows.accounts.get(name);
            // Report a conflict only to system account users. Other actors are refused later, and must not learn whether the
            // account exists.
            if actor.sees_all_accounts() {
                version::check(actor, "account", name, version::account(rows, name))?;
                mode.check(before.is_some(), "account", name)?;
            }
            let account = Account {
                description: settings.description.clone(),
                max_connections: settings.max_connections,
                max_subscriptions: settings.max_subscriptions,
                max_payload: settings.max_payload,
                ..before.cloned().unwrap_or_default()
            };
            Ok(vec![
                Change::Account(name.to_owned(), Some(account)),
                Change::Quota(quota_key(name), settings.quota),
            ])
        };
        Ok(self.directory.change(actor, "account.put", name, plan).await?)
    }

    /// Removes a managed account with its roles, quotas and exchanges. Without `force`, it must have no users and no streams.
    /// After a failure, a second call continues the removal.
    pub async fn remove_account(&self, actor: &Actor, name: &str, force: bool) -> Result<Applied> {
        let work = async {
            let store = self.store()?;
            let streams = || store.streams.stream_names(name, None, 0, usize::MAX).items;
            let clear = |rows: &Rows| {
                // Rewrite the account's record unchanged, so that the user directory checks that the caller may manage it.
                let mut changes = vec![Change::Account(name.to_owned(), rows.accounts.get(name).cloned())];
                if actor.sees_all_accounts() {
                    version::check(actor, "account", name, version::account(rows, name))?;
                    self.check_removal(rows, name, (!force).then(streams))?;
                    changes.extend(rows.clear_account(name, &self.access.users()));
                }
                Ok(changes)
            };
            // Remove the account's users first, which disconnects them, so that they create no more streams.
            self.directory.commit(actor, &clear).await?;
            store.streams.cluster().refresh().await?;
            // Delete the account's streams. Without `force`, delete only the internal stream that stores its AMQP exchanges.
            let doomed = streams()
                .into_iter()
                .filter(|stream| force || **stream == *reserved::EXCHANGES);
            let deletions: Vec<_> = doomed
                .map(|stream| DeleteStream {
                    account: name.to_owned(),
                    stream: stream.into(),
                })
                .collect();
            let deletions = stream::iter(deletions).map(|deletion| deletion.send(self));
            deletions
                .buffer_unordered(MAX_CONCURRENT_DELETIONS)
                .try_collect::<()>()
                .await?;
            let remove = |rows: &Rows| {
                // Check again that the account is empty: a later account of this name must not inherit users or streams created
                // meanwhile.
                self.check_removal(rows, name, Some(streams()))?;
                Ok(vec![Change::Account(name.to_owned(), None)])
            };
            Ok(self.directory.commit(actor, &remove).await?)
        };
        actor
            .change(Role::Administrator, ACCOUNT_DELETION, name, work)
            .await
    }

    /// Checks that an account is managed and can be removed. If its `streams` are given, it must also have no users and no
    /// streams.
    fn check_removal(
        &self,
        rows: &Rows,
        name: &str,
        streams: Option<Vec<Box<str>>>,
    ) -> Result<(), DirectoryError> {
        let is_configured = is_configured(&self.access.users(), name);
        if is_configured && rows.accounts.contains_key(name) {
            return Err(DirectoryError::Conflict(format!(
                "account {name:?} is named in auth.issuers or auth.accounts: remove it there first"
            )));
        }
        if !rows.accounts.contains_key(name) {
            return Err(not_managed("account", name, is_configured));
        }
        let Some(streams) = streams else { return Ok(()) };
        // Ignore the internal stream that stores AMQP exchanges: any node that has loaded the account's exchanges keeps that
        // stream in existence, even if it is empty.
        let streams = streams
            .iter()
            .filter(|stream| ***stream != *reserved::EXCHANGES)
            .count();
        let users = rows
            .users
            .values()
            .filter(|user| user.accounts().any(|account| account == name));
        match users.count() {
            0 if streams == 0 => Ok(()),
            users => Err(DirectoryError::Conflict(format!(
                "account {name:?} is in use (users: {users}, streams: {streams}); use force to delete them with it"
            ))),
        }
    }
}

/// Inter-node call that deletes a stream on its leader, including a stream that backs a queue or topic.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct DeleteStream {
    account: String,
    stream: String,
}

impl DeleteStream {
    async fn send(self, service: &Service) -> Result<()> {
        let store = service.store()?;
        let deleted = async {
            let stream = store.streams.find(&self.account, &self.stream)?;
            match store.streams.cluster().await_leader_location(&stream).await {
                LeaderLocation::Remote(node) => service.call_node(node, &self).await,
                // A stream without a leader is deleted from this node, which needs only the metadata group's quorum.
                LeaderLocation::Local | LeaderLocation::Unknown => self.clone().run(service).await,
            }
        };
        match deleted.await {
            Err(error) if error.kind != Kind::NotFound => Err(error.kind.with(format!(
                "cannot delete stream {:?}: {error}; repeat the request",
                self.stream
            ))),
            _ => Ok(()),
        }
    }
}

impl NodeCall for DeleteStream {
    const NAME: &'static str = "accounts.delete_stream";
    type Reply = ();

    async fn run(self, service: &Service) -> Result<()> {
        let streams = &service.store()?.streams;
        streams.cluster().refresh().await?;
        match streams.delete_stream(&self.account, &self.stream).await {
            Err(StreamError::StreamNotFound) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

pub(crate) fn quota_key(account: &str) -> QuotaKey {
    QuotaKey::Account {
        account: account.to_owned(),
    }
}

/// Whether the configuration defines an account, either directly or by naming it in an OIDC issuer's settings.
pub(crate) fn is_configured(configured: &Authenticator, name: &str) -> bool {
    let mut of_issuers = configured
        .issuers()
        .iter()
        .flat_map(|issuer| issuer.accounts.iter().chain([&issuer.account]));
    configured.is_configured_account(name) || of_issuers.any(|account| account == name)
}

fn describe(configured: &Authenticator, rows: &Rows, name: &str) -> Option<AccountInfo> {
    let managed_quota = rows.quotas.get(&quota_key(name)).copied().unwrap_or_default();
    if let Some(account) = rows.accounts.get(name)
        && !configured.is_configured_account(name)
    {
        return Some(AccountInfo {
            name: name.to_owned(),
            source: IdentitySource::Managed,
            read_only: false,
            version: U64(version::account(rows, name)),
            description: account.description.clone(),
            max_connections: account.max_connections,
            max_subscriptions: account.max_subscriptions,
            max_payload: account.max_payload,
            quota: managed_quota,
        });
    }
    let config = configured
        .configured_accounts()
        .iter()
        .find(|account| account.name == name);
    let config = config.cloned().unwrap_or_default();
    is_configured(configured, name).then(|| AccountInfo {
        name: name.to_owned(),
        source: match configured.account_jwt(name) {
            Some(_) => IdentitySource::Jwt,
            None => IdentitySource::File,
        },
        read_only: true,
        version: U64(version::ABSENT),
        description: configured
            .account_jwt(name)
            .map(|jwt| jwt.name.clone())
            .unwrap_or_default(),
        max_connections: config.max_connections,
        max_subscriptions: config.max_subscriptions,
        max_payload: config.max_payload_bytes,
        quota: if config.quota.is_unlimited() {
            managed_quota
        } else {
            config.quota.into()
        },
    })
}
