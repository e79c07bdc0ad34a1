//! Quotas, with the throttling that they cause on all nodes.

use std::collections::BTreeMap;

use mainstem_auth::{Actor, Authenticator, QuotaKey};
use mainstem_core::auth::Role;
use mainstem_identity::model::Quota;
use mainstem_identity::{Applied, Change, Error as DirectoryError, Rows};
use serde::{Deserialize, Serialize};

use super::revocations::grants_account;
use super::{accounts, invalid, not_found, not_managed, users};
use crate::calls::NodeCall;
use crate::model::{IdentitySource, ListQuery, Page, QuotaInfo, QuotaScope, U64};
use crate::{Result, Service, version};

struct QuotaReport {
    items: Vec<QuotaInfo>,
    /// The nodes that did not report their throttling.
    missing: Vec<String>,
}

impl Service {
    /// Lists the quotas of the actor's account; in the system account, those of all accounts.
    pub async fn quotas(&self, actor: &Actor, query: &ListQuery) -> Result<Page<QuotaInfo>> {
        let visibility = self.visibility(actor)?;
        let by_throttling = query.sort_key(&["name", "throttled"])? == "throttled";
        let matcher = query.matcher();
        let is_wanted = |key: &QuotaKey| {
            visibility.lists(key.account()) && matcher.matches(user_of(key).unwrap_or(key.account()))
        };
        let QuotaReport { mut items, missing } =
            self.collect_quotas(visibility.listed.clone(), is_wanted).await?;
        let total = items.len();
        if by_throttling {
            items.sort_by(|one, other| {
                let by_time = one.throttled_seconds.total_cmp(&other.throttled_seconds);
                one.throttled.cmp(&other.throttled).then(by_time)
            });
        }
        if query.is_descending() {
            items.reverse();
        }
        Ok(Page {
            items: query.take_page(items),
            total,
            missing,
        })
    }

    /// Describes a quota that is set in the caller's account.
    pub async fn quota(&self, actor: &Actor, scope: QuotaScope, user: Option<&str>) -> Result<QuotaInfo> {
        actor.require(Role::Administrator)?;
        let wanted = key_of(actor, scope, user)?;
        let QuotaReport { mut items, .. } = self
            .collect_quotas(Some(wanted.account().to_owned()), |key| *key == wanted)
            .await?;
        let found = items.pop().filter(|quota| quota.source.is_some());
        Ok(found.ok_or_else(|| not_found("quota", &scope.label(user)))?)
    }

    /// Sets a quota in the actor's account, or removes it.
    pub async fn set_quota(
        &self,
        actor: &Actor,
        scope: QuotaScope,
        user: Option<&str>,
        quota: Option<Quota>,
    ) -> Result<Applied> {
        let target = scope.label(user);
        let plan = |rows: &Rows| {
            let key = key_of(actor, scope, user)?;
            version::check(actor, "quota", &target, version::quota(rows, &key))?;
            let configured = self.access.users();
            if quota.is_none() && !rows.quotas.contains_key(&key) {
                let is_configured = configured_quotas(&configured).any(|(other, _)| other == key);
                return Err(not_managed("quota", &target, is_configured));
            }
            if let Some(user) = user
                && quota.is_some()
                && !has_user(&configured, rows, key.account(), user)
            {
                return Err(DirectoryError::NotFound(format!(
                    "account {:?} has no user {user:?}",
                    key.account()
                )));
            }
            Ok(vec![Change::Quota(key, quota)])
        };
        let action = if quota.is_some() {
            "quota.put"
        } else {
            "quota.delete"
        };
        Ok(self.directory.change(actor, action, &target, plan).await?)
    }

    /// Returns the wanted quotas in the order of their keys, and the nodes that did not report their throttling.
    async fn collect_quotas(
        &self,
        account: Option<String>,
        is_wanted: impl Fn(&QuotaKey) -> bool,
    ) -> Result<QuotaReport> {
        let mut cluster = self.cluster_query()?;
        let replies = cluster.call_all(&GetThrottling { account }).await;
        // List the managed quotas, and then the configured ones, which take precedence.
        let mut all: BTreeMap<QuotaKey, QuotaInfo> = self.directory.read(|rows| {
            let managed = rows.quotas.iter().filter(|(key, _)| is_wanted(key));
            managed
                .map(|(key, quota)| {
                    let mut info = describe(key, *quota, Some(IdentitySource::Managed));
                    info.version = U64(version::quota(rows, key));
                    (key.clone(), info)
                })
                .collect()
        });
        for (key, quota) in configured_quotas(&self.access.users()).filter(|(key, _)| is_wanted(key)) {
            let info = describe(&key, quota, Some(IdentitySource::File));
            all.insert(key, info);
        }
        // Add each node's throttling to the quota that caused it.
        for (node, meters) in cluster.nodes.iter().zip(replies) {
            for meter in meters {
                let key = match &meter.user {
                    Some(user) => users::quota_key(&meter.account, user),
                    None => accounts::quota_key(&meter.account),
                };
                // A rate limiter remains after its quota is removed. Show a limiter without a listed quota only while it is
                // throttling a client.
                if !is_wanted(&key) || (!meter.is_throttled && !all.contains_key(&key)) {
                    continue;
                }
                let info = all
                    .entry(key)
                    .or_insert_with_key(|key| describe(key, meter.quota, None));
                if info.quota == meter.quota {
                    if meter.is_throttled {
                        info.throttled = true;
                        info.throttled_nodes.push(node.name.clone());
                        info.throttled_nodes.sort();
                    }
                    info.throttled_seconds += meter.seconds;
                }
            }
        }
        Ok(QuotaReport {
            items: all.into_values().collect(),
            missing: cluster.missing,
        })
    }
}

/// Inter-node call that returns the quotas that have throttled a client on the called node.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct GetThrottling {
    /// The account to report on, or `None` for all accounts.
    account: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Throttling {
    account: String,
    user: Option<String>,
    quota: Quota,
    is_throttled: bool,
    seconds: f64,
}

impl NodeCall for GetThrottling {
    const NAME: &'static str = "quotas.throttling";
    type Reply = Vec<Throttling>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let mut meters = service.access.users().quota_usage();
        meters.retain(|meter| {
            !meter.throttled.is_zero()
                && self
                    .account
                    .as_ref()
                    .is_none_or(|account| *account == meter.account)
        });
        let throttling = meters.into_iter().map(|meter| Throttling {
            account: meter.account,
            user: meter.user,
            quota: meter.quota.into(),
            is_throttled: meter.is_throttled,
            seconds: meter.throttled.as_secs_f64(),
        });
        Ok(throttling.collect())
    }
}

pub(crate) fn key_of(
    actor: &Actor,
    scope: QuotaScope,
    user: Option<&str>,
) -> Result<QuotaKey, DirectoryError> {
    let account = actor.account().name.clone();
    match (scope, user) {
        (QuotaScope::Account, None) => Ok(QuotaKey::Account { account }),
        (QuotaScope::DefaultUser, None) => Ok(QuotaKey::DefaultUser { account }),
        (QuotaScope::User, Some(user)) => Ok(users::quota_key(&account, user)),
        _ => Err(invalid(
            "the parameter user is required for a user's quota, and allowed only there",
        )),
    }
}

fn user_of(key: &QuotaKey) -> Option<&str> {
    match key {
        QuotaKey::User { user, .. } => Some(user),
        QuotaKey::Account { .. } | QuotaKey::DefaultUser { .. } => None,
    }
}

/// Whether a user of this name can connect to the account.
pub(crate) fn has_user(configured: &Authenticator, rows: &Rows, account: &str, name: &str) -> bool {
    if let Some(user) = configured.configured_user(name) {
        user.grants().any(|grant| grant.account == account)
    } else if let Some(issuer) = configured.issuer_of(name) {
        grants_account(issuer, account)
    } else {
        rows.users
            .get(name)
            .is_some_and(|user| user.accounts().any(|granted| granted == account))
    }
}

pub(crate) fn configured_quotas(configured: &Authenticator) -> impl Iterator<Item = (QuotaKey, Quota)> {
    let of_accounts = configured
        .configured_accounts()
        .iter()
        .filter(|account| !account.quota.is_unlimited());
    let of_users = configured.all().filter(|user| !user.quota.is_unlimited());
    let of_users = of_users.flat_map(|user| {
        user.grants()
            .map(|grant| (users::quota_key(grant.account, &user.name), user.quota.into()))
    });
    of_accounts
        .map(|account| (accounts::quota_key(&account.name), account.quota.into()))
        .chain(of_users)
}

fn describe(key: &QuotaKey, quota: Quota, source: Option<IdentitySource>) -> QuotaInfo {
    QuotaInfo {
        account: key.account().to_owned(),
        scope: match key {
            QuotaKey::Account { .. } => QuotaScope::Account,
            QuotaKey::DefaultUser { .. } => QuotaScope::DefaultUser,
            QuotaKey::User { .. } => QuotaScope::User,
        },
        user: user_of(key).map(str::to_owned),
        source,
        read_only: source == Some(IdentitySource::File),
        quota,
        throttled: false,
        version: U64(version::ABSENT),
        throttled_nodes: Vec::new(),
        throttled_seconds: 0.0,
    }
}
