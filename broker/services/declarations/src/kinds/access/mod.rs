//! Accounts, roles, users and quotas.

mod account;
mod quota;
mod role;
mod user;

pub use self::account::Account;
pub use self::quota::{Quota, Rates};
pub use self::role::Role;
pub use self::user::User;
use crate::Invalid;

/// Attributes the error of a check to a key.
fn at<T>(key: &str, checked: Result<T, impl ToString>) -> Result<T, Invalid> {
    checked.map_err(|error| Invalid::at(&[key], error))
}
