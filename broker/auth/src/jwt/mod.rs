//! NATS JWTs: the accounts that trusted operators sign, and the users that those accounts or an auth callout issue.

mod account;
mod evaluate;
mod grant;
mod install;
mod login;
mod trust;
mod user;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub use account::{AccountJwt, AccountJwtError};
pub(super) use grant::JwtGrant;
pub(super) use install::AccountChanges;
pub(super) use login::log_refusal;
pub(super) use trust::Trust;
pub use trust::{check_account, check_operator, check_sentinel};
pub use user::JwtClaims;

/// The wall clock in Unix seconds, the unit of times in JWTs.
pub fn unix_now() -> i64 {
    since_epoch().as_secs() as i64
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Converts a JWT's `exp` claim to a deadline. Returns `None` if the claim is absent or too far away for a timer.
fn deadline(expires: i64) -> Option<Instant> {
    const MAX_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
    let expires = u64::try_from(expires).ok().filter(|expires| *expires > 0)?;
    let lifetime = Duration::from_secs(expires).saturating_sub(since_epoch());
    (lifetime < MAX_LIFETIME).then(|| Instant::now() + lifetime)
}

/// Converts a limit from a JWT, where a negative value means unlimited.
fn limit(value: i64) -> Option<u32> {
    (value >= 0).then(|| u32::try_from(value).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
