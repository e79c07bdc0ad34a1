//! The quotas of accounts and users.

use std::collections::BTreeMap;

use mainstem_auth::QuotaKey;
use mainstem_declarations::kinds::access::{Quota, Rates};
use mainstem_identity::Change;

use super::{dry_run, read, read_only};
use crate::apply::handler::{Assessment, Context, Existing, Handler};
use crate::identity::{configured_quotas, has_user, quota_key};
use crate::model::QuotaScope;
use crate::{Result, version};

impl Handler for Quota {
    async fn list(context: Context<'_>) -> Result<Vec<Existing<Self>>> {
        select(context, |key| key.account() == context.actor.account().name)
    }

    async fn get(&self, context: Context<'_>) -> Result<Option<Existing<Self>>> {
        let wanted = quota_key(context.actor, self.scope, self.user.as_deref())?;
        Ok(select(context, |key| *key == wanted)?.pop())
    }

    async fn assess(&mut self, context: Context<'_>, current: Option<&Self>) -> Result<Assessment> {
        if current == Some(self) {
            return Ok(Assessment::default());
        }
        let key = quota_key(context.actor, self.scope, self.user.as_deref())?;
        dry_run(context, |_| Change::Quota(key.clone(), Some(self.rates())))
    }

    async fn assess_deletion(&self, context: Context<'_>) -> Result<Assessment> {
        let key = quota_key(context.actor, self.scope, self.user.as_deref())?;
        dry_run(context, |_| Change::Quota(key.clone(), None))
    }

    async fn write(&self, Context { service, actor }: Context<'_>, _: Option<&Self>) -> Result<()> {
        let rates = Some(self.rates());
        service
            .set_quota(actor, self.scope, self.user.as_deref(), rates)
            .await?;
        Ok(())
    }

    async fn delete(&self, Context { service, actor }: Context<'_>) -> Result<()> {
        service
            .set_quota(actor, self.scope, self.user.as_deref(), None)
            .await?;
        Ok(())
    }
}

fn select(context: Context<'_>, is_wanted: impl Fn(&QuotaKey) -> bool) -> Result<Vec<Existing<Quota>>> {
    read(context, |configured, rows| {
        let mut found = BTreeMap::new();
        for (key, rates) in rows.quotas.iter().filter(|(key, _)| is_wanted(key)) {
            // Kafka's API can set a quota before its user exists. The account reports it as an omission.
            if let QuotaKey::User { account, user } = key
                && !has_user(configured, rows, account, user)
            {
                continue;
            }
            let quota = Existing::new(declare(key, (*rates).into()), version::quota(rows, key), 0);
            found.insert(key.clone(), quota);
        }
        for (key, rates) in configured_quotas(configured).filter(|(key, _)| is_wanted(key)) {
            found.insert(key.clone(), read_only(declare(&key, rates.into())));
        }
        found.into_values().collect()
    })
}

fn declare(key: &QuotaKey, rates: Rates) -> Quota {
    let (scope, user) = match key {
        QuotaKey::Account { .. } => (QuotaScope::Account, None),
        QuotaKey::DefaultUser { .. } => (QuotaScope::DefaultUser, None),
        QuotaKey::User { user, .. } => (QuotaScope::User, Some(user.clone())),
    };
    Quota {
        scope,
        user,
        messages_per_second: rates.messages_per_second,
        bytes_per_second: rates.bytes_per_second,
        fetch_bytes_per_second: rates.fetch_bytes_per_second,
    }
}
