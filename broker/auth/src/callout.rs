//! The auth callout: decides which logins an external service authenticates, and defines the interface to that service.

use std::sync::Arc;

use mainstem_core::auth::{AuthError, Principal};
use mainstem_core::config::{CalloutConfig, GLOBAL_ACCOUNT};
use nats_jwt::{Claims, User};

use super::{Access, AccountJwt, Authenticator, Certificate, Credentials, Login, Verdict};

/// Log filters and queries rely on this target, so it does not follow the module's path.
const LOG_TARGET: &str = "mainstem_core::auth::callout";

/// Sends logins to their callout service.
pub trait CalloutClient: Send + Sync {
    /// Asks the callout service to authenticate a login, and logs a refusal. Must not block.
    fn ask(self: Arc<Self>, label: &str, delegation: Delegation, presented: &Credentials<'_>) -> Login;
}

/// The auth callout service that authenticates a login.
pub enum Delegation {
    Configured {
        config: Arc<CalloutConfig>,
        /// The user that a certificate maps to, or the `no_auth_user`.
        implied_user: Option<String>,
    },
    /// In operator mode, the callout service of the account that issued the client's user JWT.
    Account {
        account: AccountJwt,
        user: Box<Claims<User>>,
        jwt: String,
    },
}

/// What a callout service is told about a client, apart from its credentials and address. Absent fields are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct CalloutDetails<'a> {
    /// The connection's ID.
    pub id: u64,
    pub name: &'a str,
    pub mqtt_id: &'a str,
    /// The library's language and version, the protocol level and the signed nonce, as in NATS's CONNECT.
    pub lang: &'a str,
    pub version: &'a str,
    pub protocol: i64,
    pub signature: &'a str,
    pub tls: Option<TlsDetails<'a>>,
    /// Whether the client sends its credentials with every request, so that the callout's answer may be cached.
    pub repeats_login: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct TlsDetails<'a> {
    pub version: &'a str,
    pub cipher: &'a str,
    /// The client's verified certificate and the intermediates that it sent, in DER.
    pub chain: &'a [Vec<u8>],
}

/// Whether the callout service must authenticate `user` of `account`.
fn covers(config: &CalloutConfig, user: &str, account: &str) -> bool {
    let is_listed = |names: &[String], name: &str| names.iter().any(|listed| listed == name);
    !is_listed(&config.auth_users, user)
        && (config.allowed_accounts.is_empty()
            || account == GLOBAL_ACCOUNT
            || is_listed(&config.allowed_accounts, account))
}

impl Access {
    /// Installs the client that calls auth callout services. Until then, logins that need a callout are refused.
    pub fn set_callout_client(&self, client: Arc<dyn CalloutClient>) {
        self.callout.get_or_init(|| client);
    }

    pub(super) fn call_out(&self, label: &str, delegation: Delegation, presented: &Credentials<'_>) -> Login {
        let Some(client) = self.callout.get() else {
            tracing::error!(target: LOG_TARGET, "{label} - authentication error - the auth callout has not started");
            return Login::Done(Err(AuthError::Credentials));
        };
        Arc::clone(client).ask(label, delegation, presented)
    }
}

impl Authenticator {
    /// Whether any login may be delegated to an auth callout service.
    pub fn may_call_out(&self) -> bool {
        self.file.callout.is_some() || self.is_operator_mode()
    }

    /// Whether the configured callout, and not the broker, decides on this user's logins.
    pub(super) fn delegates(&self, principal: &Principal) -> bool {
        let user = principal.user().unwrap_or_default();
        let callout = self.file.callout.as_ref();
        callout.is_some_and(|callout| covers(callout, user, &principal.account.name))
    }

    /// Returns the configured auth callout if this login must be delegated to it. A user that is exempt from the callout is not
    /// delegated even with a wrong password, and neither is a login with an OIDC token.
    pub(super) fn delegation(
        &self,
        presented: &Credentials<'_>,
        verdict: &Verdict<'_>,
    ) -> Option<Delegation> {
        let config = self.file.callout.as_ref()?;
        let mut implied_user = None;
        let is_delegated = match verdict {
            Verdict::Accepted(identity) | Verdict::NeedsHash { identity, .. } => {
                implied_user = identity.user().map(str::to_owned);
                self.delegates(identity)
            }
            Verdict::Refused => {
                let name = match (presented.certificate, presented.nkey) {
                    (Certificate::User(name), _) => name,
                    (_, "") => presented.user,
                    (_, nkey) => nkey,
                };
                let configured = self.configured_user(name).map(|user| &*user.account);
                let account = configured.or_else(|| Some(&self.managed_user(name)?.account));
                covers(config, name, account.unwrap_or(GLOBAL_ACCOUNT))
            }
            _ => false,
        };
        is_delegated.then(|| Delegation::Configured {
            config: Arc::clone(config),
            implied_user,
        })
    }
}
