//! The quotas of accounts and users, whether those are configured or managed. No other declaration sets them.

use mainstem_identity::model::{self, QuotaScope};
use mainstem_identity::validate::check_quota;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::units::ByteSize;
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// The rate limits of the account or its users on each node. An omitted rate is unlimited.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    pub scope: QuotaScope,
    /// For the scope `user`: a managed or configured user, or a token's `ISSUER:NAME`.
    pub user: Option<String>,
    /// The messages that clients may send.
    pub messages_per_second: Option<u64>,
    /// The bytes that clients may send.
    pub bytes_per_second: Option<ByteSize>,
    /// The bytes that Kafka clients may fetch.
    pub fetch_bytes_per_second: Option<ByteSize>,
}

impl Quota {
    pub fn rates(&self) -> model::Quota {
        model::Quota::from(Rates {
            messages_per_second: self.messages_per_second,
            bytes_per_second: self.bytes_per_second,
            fetch_bytes_per_second: self.fetch_bytes_per_second,
        })
    }
}

impl Declaration for Quota {
    const KIND: ResourceKind = ResourceKind::Quota;
    const SECTION: &str = "quotas";
    const REQUIRED: &[&str] = &["scope"];

    fn name(&self) -> String {
        self.scope.label(self.user.as_deref())
    }

    fn validate(&self) -> Result<(), Invalid> {
        if self.user.is_some() != (self.scope == QuotaScope::User) {
            return Err(Invalid::at(
                &["user"],
                "the key user is required for the scope user, and allowed only there",
            ));
        }
        if self.rates() == model::Quota::default() {
            return Err(Invalid::at(&[], "a quota needs at least one rate"));
        }
        check_quota(&self.rates()).map_err(|error| Invalid::at(&[], error))
    }

    fn dependencies(&self) -> Vec<ResourceName> {
        match &self.user {
            // The users of tokens, named `ISSUER:NAME`, are not resources.
            Some(user) if !user.contains(':') => vec![ResourceKind::User.named(user)],
            _ => Vec::new(),
        }
    }
}

/// Rate limits on each node. An omitted rate is unlimited.
#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Rates {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetch_bytes_per_second: Option<ByteSize>,
}

impl From<Rates> for model::Quota {
    fn from(rates: Rates) -> Self {
        Self {
            messages_per_second: rates.messages_per_second,
            bytes_per_second: rates.bytes_per_second.map(|size| size.0.unsigned_abs()),
            fetch_bytes_per_second: rates.fetch_bytes_per_second.map(|size| size.0.unsigned_abs()),
        }
    }
}

impl From<model::Quota> for Rates {
    fn from(quota: model::Quota) -> Self {
        let size = |bytes: u64| ByteSize(bytes.try_into().unwrap_or(i64::MAX));
        Self {
            messages_per_second: quota.messages_per_second,
            bytes_per_second: quota.bytes_per_second.map(size),
            fetch_bytes_per_second: quota.fetch_bytes_per_second.map(size),
        }
    }
}
