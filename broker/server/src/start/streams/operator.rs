//! In operator mode, the account JWTs decide which accounts have streams, and their limits.

use std::sync::Arc;

use front_jetstream::JetStream;
use mainstem_auth::{Access, Authenticator};
use mainstem_streams::{AccountLimits, Streams};
use nats_jwt::{JetStreamLimits, UNLIMITED};

/// Sets the account limits that apply while the stream service starts.
pub(super) fn set_initial_limits(settings: &mut mainstem_streams::Options, users: &Authenticator) {
    settings.default_limits = disabled();
    settings.account_limits = account_limits(users);
}

/// Applies the stream limits of the current account JWTs, and of each later JWT before its users are admitted.
pub(super) fn follow_accounts(access: &Access, jetstream: &Arc<JetStream>, streams: &Arc<Streams>) {
    let jetstream = Arc::downgrade(jetstream);
    let streams = Arc::downgrade(streams);
    access.prepare_accounts_with(move |users| {
        let (Some(jetstream), Some(streams)) = (jetstream.upgrade(), streams.upgrade()) else {
            return;
        };
        for jwt in users.account_jwts() {
            streams.set_account_tiers(&jwt.subject, tiers(&jwt.nats.limits));
        }
        streams.set_account_limits(disabled(), &account_limits(users));
        jetstream.tap_accounts();
    });
}

fn disabled() -> AccountLimits {
    AccountLimits {
        enabled: false,
        ..AccountLimits::default()
    }
}

/// The limits of each account that has streams enabled. Tiered limits are combined into one set per account.
fn account_limits(users: &Authenticator) -> Vec<(Box<str>, AccountLimits)> {
    let all = users.account_jwts().filter_map(|jwt| {
        let own = &jwt.nats.limits;
        let limits = if own.tiered_limits.is_empty() {
            convert(&own.jetstream)
        } else {
            tiers(own).into_iter().map(|(_, limits)| limits).reduce(combine)?
        };
        limits.enabled.then(|| (jwt.subject.as_str().into(), limits))
    });
    all.collect()
}

fn tiers(limits: &nats_jwt::AccountLimits) -> Vec<(i32, AccountLimits)> {
    let tiers = limits.tiered_limits.iter();
    tiers
        .filter_map(|(name, limits)| Some((name.strip_prefix('R')?.parse().ok()?, convert(limits))))
        .collect()
}

fn convert(limits: &JetStreamLimits) -> AccountLimits {
    let unless_zero = |limit: i64| if limit > 0 { limit } else { UNLIMITED };
    AccountLimits {
        enabled: limits.allows_storage(),
        max_memory_bytes: limits.mem_storage.max(UNLIMITED),
        max_store_bytes: limits.disk_storage.max(UNLIMITED),
        max_streams: unless_zero(limits.streams),
        max_consumers: unless_zero(limits.consumers),
        max_ack_pending: unless_zero(limits.max_ack_pending),
        memory_max_stream_bytes: unless_zero(limits.mem_max_stream_bytes),
        store_max_stream_bytes: unless_zero(limits.disk_max_stream_bytes),
        max_bytes_required: limits.max_bytes_required,
    }
}

/// Combines the limits of two replication tiers into limits that allow everything that either tier allows.
fn combine(one: AccountLimits, other: AccountLimits) -> AccountLimits {
    let merge =
        |field: fn(&AccountLimits) -> i64, both: fn(i64, i64) -> i64| match (field(&one), field(&other)) {
            (UNLIMITED, _) | (_, UNLIMITED) => UNLIMITED,
            (one, other) => both(one, other),
        };
    AccountLimits {
        enabled: one.enabled || other.enabled,
        max_memory_bytes: merge(|tier| tier.max_memory_bytes, i64::saturating_add),
        max_store_bytes: merge(|tier| tier.max_store_bytes, i64::saturating_add),
        max_streams: merge(|tier| tier.max_streams, i64::saturating_add),
        max_consumers: merge(|tier| tier.max_consumers, i64::max),
        max_ack_pending: merge(|tier| tier.max_ack_pending, i64::max),
        ..AccountLimits::default()
    }
}
