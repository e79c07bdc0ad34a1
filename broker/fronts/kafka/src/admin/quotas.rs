//! Client quotas: the byte rates of a user, or of each user by default.

use mainstem_auth::QuotaKey;
use mainstem_identity::model::Quota;
use mainstem_identity::{Change, Error, Rows};
use wire_kafka::Float64;
use wire_kafka::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlteredQuota, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, DescribedQuota, EntityFilter, QuotaAlteration, QuotaEntity, QuotaValue,
};

use super::directory::{Outcome, error_fields, refused};
use crate::connection::Context;

const USER: &str = "user";
const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";

/// The match types in a filter of a request to describe client quotas.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

impl Context<'_> {
    pub(crate) fn describe_quotas(
        &self,
        request: &DescribeClientQuotasRequest,
    ) -> DescribeClientQuotasResponse {
        let is_wanted = |user: Option<&String>| {
            let matches = |filter: &EntityFilter| match filter.match_type {
                EXACT => user.is_some() && filter.name.as_ref() == user,
                DEFAULT => user.is_none(),
                other => other == ANY,
            };
            !(request.is_strict && request.components.is_empty())
                && request
                    .components
                    .iter()
                    .all(|filter| filter.kind == USER && matches(filter))
        };
        let found = self.admin().and_then(|admin| {
            admin.read(|rows| {
                let of_account = rows
                    .quotas
                    .iter()
                    .filter(|(key, _)| key.account() == admin.account());
                let described = of_account.filter_map(|(key, quota)| {
                    let user = match key {
                        QuotaKey::User { user, .. } => Some(user),
                        QuotaKey::DefaultUser { .. } => None,
                        QuotaKey::Account { .. } => return None,
                    };
                    is_wanted(user).then(|| describe(user, quota))
                });
                described
                    .filter(|quota| !quota.values.is_empty())
                    .collect::<Vec<_>>()
            })
        });
        let (error, error_message) = error_fields(found.as_ref().map(|_| None).map_err(Clone::clone));
        DescribeClientQuotasResponse {
            throttle_ms: 0,
            error,
            error_message,
            entries: found.ok(),
        }
    }

    pub(crate) async fn alter_quotas(&self, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
        let mut entries = Vec::new();
        for alteration in request.entries {
            let (error, error_message) =
                error_fields(self.alter_quota(&alteration, request.validate_only).await);
            entries.push(AlteredQuota {
                error,
                error_message,
                entity: alteration.entity,
            });
        }
        AlterClientQuotasResponse {
            throttle_ms: 0,
            entries,
        }
    }

    async fn alter_quota(&self, alteration: &QuotaAlteration, validate_only: bool) -> Outcome {
        let admin = self.admin()?;
        let plan = |rows: &Rows| alter(rows, admin.account(), alteration).map_err(Error::Invalid);
        if validate_only {
            return admin.read(plan)?.map(|_| None).map_err(refused);
        }
        let name = alteration
            .entity
            .first()
            .and_then(|entity| entity.name.as_deref());
        admin
            .change("quota.set", name.unwrap_or("default user"), plan)
            .await
    }
}

fn describe(user: Option<&String>, quota: &Quota) -> DescribedQuota {
    let rates = [
        (PRODUCER_BYTE_RATE, quota.bytes_per_second),
        (CONSUMER_BYTE_RATE, quota.fetch_bytes_per_second),
    ];
    let values = rates.into_iter().filter_map(|(key, rate)| {
        Some(QuotaValue {
            key: key.to_owned(),
            value: Float64::new(rate? as f64),
        })
    });
    DescribedQuota {
        entity: vec![QuotaEntity {
            kind: USER.to_owned(),
            name: user.cloned(),
        }],
        values: values.collect(),
    }
}

fn alter(rows: &Rows, account: &str, alteration: &QuotaAlteration) -> Result<Vec<Change>, String> {
    let account = account.to_owned();
    let key = match &alteration.entity[..] {
        [entity] if entity.kind == USER => match entity.name.clone() {
            Some(user) => QuotaKey::User { account, user },
            None => QuotaKey::DefaultUser { account },
        },
        _ => return Err("quotas are supported for users, and not for client IDs or IP addresses".to_owned()),
    };
    let mut quota = rows.quotas.get(&key).copied().unwrap_or_default();
    for operation in &alteration.operations {
        let name = &operation.key;
        let rate = match name.as_str() {
            PRODUCER_BYTE_RATE => &mut quota.bytes_per_second,
            CONSUMER_BYTE_RATE => &mut quota.fetch_bytes_per_second,
            _ => {
                return Err(format!(
                    "quota {name:?} is not supported: use {PRODUCER_BYTE_RATE} or {CONSUMER_BYTE_RATE}"
                ));
            }
        };
        let value = operation.value.get();
        let is_valid = (1.0..=i64::MAX as f64).contains(&value) && value.fract() == 0.0;
        if !is_valid && !operation.removes {
            return Err(format!("{name} must be a positive whole number"));
        }
        *rate = (!operation.removes).then_some(value as u64);
    }
    Ok(vec![Change::Quota(key, Some(quota))])
}
