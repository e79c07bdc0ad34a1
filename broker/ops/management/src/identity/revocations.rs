//! Revokes the tokens of OIDC users, and lists and removes those revocations.

use std::time::Duration;

use mainstem_auth::Actor;
use mainstem_core::config::IssuerConfig;
use mainstem_identity::{Applied, Change, Rows};

use super::{invalid, not_found, page};
use crate::model::{ListQuery, Page, Revocation, time};
use crate::{Result, Service};

const NS_PER_SECOND: u64 = 1_000_000_000;

impl Service {
    /// Lists the revocations of the actor's account; in the system account, those of all accounts.
    pub fn revocations(&self, actor: &Actor, query: &ListQuery) -> Result<Page<Revocation>> {
        let visibility = self.visibility(actor)?;
        self.directory.read(|rows| {
            let listed = rows
                .revocations
                .iter()
                .filter(|((account, _), _)| visibility.lists(account));
            let keys = listed.map(|((account, user), until)| (user, account, *until));
            let describe = |(user, account, until): (&String, &String, u64)| {
                Some(Revocation {
                    account: account.clone(),
                    user: user.clone(),
                    issued_until: time(until.saturating_mul(NS_PER_SECOND)),
                })
            };
            page(query, keys, |key| key.0, describe)
        })
    }

    /// Revokes the tokens that were issued to `user` until now, in the actor's account.
    pub async fn revoke(&self, actor: &Actor, user: &str) -> Result<Applied> {
        let account = &actor.account().name;
        let key = (account.clone(), user.to_owned());
        let plan = |rows: &Rows| {
            let users = self.access.users();
            let issuer = users.issuer_of(user);
            if issuer.is_some_and(|issuer| !grants_account(issuer, account)) {
                return Err(invalid(format!(
                    "the issuer of {user:?} has no users in account {account:?}"
                )));
            }
            // The provider's clock may be ahead, so a token that is valid now can have an issue time in the future.
            let skew = issuer.map_or(Duration::ZERO, |issuer| issuer.clock_skew);
            let latest = (Duration::from_nanos(self.clock.wall_ns()) + skew).as_secs();
            // A node whose clock is behind must not shorten a revocation.
            let until = rows
                .revocations
                .get(&key)
                .map_or(latest, |before| latest.max(*before));
            Ok(vec![Change::Revocation(key.clone(), Some(until))])
        };
        Ok(self.directory.change(actor, "revocation.put", user, plan).await?)
    }

    pub async fn remove_revocation(&self, actor: &Actor, user: &str) -> Result<Applied> {
        let key = (actor.account().name.clone(), user.to_owned());
        let plan = |rows: &Rows| {
            rows.revocations
                .get(&key)
                .ok_or_else(|| not_found("revocation", user))?;
            Ok(vec![Change::Revocation(key.clone(), None)])
        };
        Ok(self
            .directory
            .change(actor, "revocation.delete", user, plan)
            .await?)
    }
}

pub(super) fn grants_account(issuer: &IssuerConfig, account: &str) -> bool {
    match issuer.account_claim {
        Some(_) => issuer.accounts.iter().any(|granted| granted == account),
        None => issuer.account == account,
    }
}
