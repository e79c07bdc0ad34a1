//! Turns the parsed users, accounts and operator into an [`AuthConfig`], with nats-server's startup checks.

use std::time::Duration;

use front_nats::config::NatsConfig;
use mainstem_auth::is_hashed;
use mainstem_core::config::{
    AccountConfig, AuthConfig, CalloutConfig, Credential, GLOBAL_ACCOUNT, SYSTEM_ACCOUNT, UserConfig,
};
use nats_conf::Position;

use super::draft::Draft;
use super::resolve::non_empty;
use crate::{nats_auth, secret, sharing};

/// The user assigned to connections without credentials when only the system account has users.
const ANONYMOUS_USER: &str = "nats-anonymous";

pub(super) fn resolve_auth(
    draft: &mut Draft,
    nats: &NatsConfig,
    warnings: &mut Vec<String>,
) -> Result<AuthConfig, String> {
    let operator = std::mem::take(&mut draft.operator).resolve(warnings)?;
    let mut auth = if operator.is_some() {
        if !draft.user.is_empty() || !draft.token.is_empty() {
            warnings.push("the user or token has no effect: with an operator, only JWTs are accepted".into());
        }
        AuthConfig {
            accounts: std::mem::take(&mut draft.accounts),
            users: std::mem::take(&mut draft.users),
            no_auth_user: non_empty(&draft.no_auth_user),
            system_account: non_empty(&draft.system_account),
            operator,
            ..AuthConfig::default()
        }
    } else {
        resolve_users(draft, nats, warnings)?
    };
    auth.callout = draft.callout.take().map(|callout| CalloutConfig {
        timeout: Duration::from_millis(nats.auth_timeout_ms),
        ..callout
    });
    let line = |(key, text): nats_auth::Finding| {
        let section = key.rsplit_once('.').map_or(key, |(section, _)| section);
        let positions = &draft.key_positions;
        with_position(positions.get(key).or_else(|| positions.get(section)), &text)
    };
    warnings.extend(nats_auth::resolve(&mut auth).map_err(line)?.into_iter().map(line));
    sharing::check(&auth).map_err(|(entry, text)| with_position(draft.entry_positions.get(&entry), &text))?;
    // The system account always exists, so it stays in the list only if it has mappings, exports or imports.
    auth.accounts
        .retain(|account| account.name != SYSTEM_ACCOUNT || has_entries(account));
    Ok(auth)
}

fn with_position(at: Option<&Position>, text: &str) -> String {
    at.map_or_else(|| text.to_owned(), |at| format!("{at}: {text}"))
}

fn has_entries(account: &AccountConfig) -> bool {
    !(account.mappings.is_empty() && account.exports.is_empty() && account.imports.is_empty())
}

fn resolve_users(
    draft: &mut Draft,
    nats: &NatsConfig,
    warnings: &mut Vec<String>,
) -> Result<AuthConfig, String> {
    // This check is for command-line flags. Hashes from the configuration file were checked during parsing.
    for (flag, stored) in [("--pass", &draft.password), ("--auth", &draft.token)] {
        secret::check_hash(stored).map_err(|reason| format!("{flag}: {reason}"))?;
    }
    let mut users = std::mem::take(&mut draft.users);
    let accounts = std::mem::take(&mut draft.accounts);
    if !draft.no_auth_user.is_empty() {
        check_no_auth_user(&draft.no_auth_user, &users)?;
    }
    let mut no_auth_user = non_empty(&draft.no_auth_user);
    let mut token = None;
    if users.is_empty() {
        if !draft.user.is_empty() {
            users.push(global_user(&draft.user, &draft.password));
        } else if !draft.password.is_empty() && draft.token.is_empty() {
            return Err("a password without a user would disable authentication".into());
        }
        token = non_empty(&draft.token);
    }
    let has_system = accounts.iter().any(|account| account.name == SYSTEM_ACCOUNT);
    let system_account =
        non_empty(&draft.system_account).or_else(|| has_system.then(|| SYSTEM_ACCOUNT.to_owned()));
    if let Some(name) = &system_account {
        let is_known = name == SYSTEM_ACCOUNT || accounts.iter().any(|account| account.name == *name);
        if !is_known {
            return Err("error resolving system account: account missing".into());
        }
        // If the system account is the only one, other clients may still connect without credentials.
        let is_alone = accounts
            .iter()
            .all(|account| account.name == *name || account.name == GLOBAL_ACCOUNT);
        if is_alone && has_system_user(&users, name) && no_auth_user.is_none() && !draft.has_authorization {
            let mut anonymous = ANONYMOUS_USER.to_owned();
            while users.iter().any(|user| user.name == anonymous) {
                anonymous.push('-');
            }
            users.push(global_user(&anonymous, ""));
            no_auth_user = Some(anonymous);
        }
    }
    if has_plain_password(&users, no_auth_user.as_deref()) {
        warnings.push("Plaintext passwords detected, use nkeys or bcrypt".into());
    }
    if nats.tls.as_ref().is_some_and(|tls| tls.verify_and_map) {
        users.iter_mut().for_each(use_certificate);
    }
    Ok(AuthConfig {
        accounts,
        users,
        token,
        always_requests_auth: no_auth_user.is_some() && draft.no_auth_user.is_empty(),
        no_auth_user,
        system_account,
        ..AuthConfig::default()
    })
}

fn global_user(name: &str, password: &str) -> UserConfig {
    UserConfig {
        name: name.to_owned(),
        credential: Credential::Password(password.to_owned()),
        account: GLOBAL_ACCOUNT.to_owned(),
        permissions: None,
        allowed_connection_types: None,
        virtual_hosts: Vec::new(),
        rabbitmq_tags: Vec::new(),
        admin_role: None,
        quota: Default::default(),
    }
}

fn has_system_user(users: &[UserConfig], system_account: &str) -> bool {
    users.iter().any(|user| user.account == system_account)
}

/// With `verify_and_map`, a user without a password can only authenticate by certificate.
fn use_certificate(user: &mut UserConfig) {
    if user.credential == Credential::Password(String::new()) {
        user.credential = Credential::Certificate;
    }
}

fn has_plain_password(users: &[UserConfig], no_auth_user: Option<&str>) -> bool {
    users.iter().any(|user| match &user.credential {
        Credential::Password(password) => !is_hashed(password) && no_auth_user != Some(user.name.as_str()),
        Credential::Nkey | Credential::Certificate => false,
    })
}

pub(super) fn check_no_auth_user(name: &str, users: &[UserConfig]) -> Result<(), String> {
    if users.is_empty() {
        return Err(format!(
            "no_auth_user: \"{name}\" present, but users/nkeys are not defined"
        ));
    }
    if users.iter().any(|user| user.name == name) {
        return Ok(());
    }
    Err(format!(
        "no_auth_user: \"{name}\" not present as user or nkey in authorization block or account configuration"
    ))
}
