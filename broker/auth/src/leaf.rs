//! Logins of leaf nodes, for users that exist only on the leaf port.

use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_core::config::Credential;

use super::credentials::{check_secret, is_signed};
use super::{Access, Certificate, Credentials, Login, Verdict, cache_for};

impl Access {
    /// Like [`authenticate`](Self::authenticate), for a user that the caller has looked up by the presented name, key or
    /// certificate. `user` is its credential and the principal that it gets.
    pub fn authenticate_leaf_user(
        self: &Arc<Self>,
        label: &str,
        presented: &Credentials<'_>,
        user: Option<(&Credential, Principal)>,
    ) -> Login {
        let verdict = match user {
            Some((_, principal)) if presented.certificate != Certificate::NotMapped => {
                Verdict::Accepted(principal)
            }
            Some((Credential::Password(stored), principal)) => check_secret(
                (stored, cache_for(stored).as_ref()),
                presented.password,
                principal,
            ),
            Some((Credential::Nkey, principal)) if is_signed(presented) => Verdict::Accepted(principal),
            _ => Verdict::Refused,
        };
        self.conclude(label, &self.users(), presented, verdict)
    }
}
