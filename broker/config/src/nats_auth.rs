//! Checks of operator mode and of the auth callout, for both file formats. Errors use nats-server's wording.

use std::path::Path;

use mainstem_auth::{check_account, check_operator, check_sentinel};
use mainstem_core::config::{AuthConfig, GLOBAL_ACCOUNT, SYSTEM_ACCOUNT};

use crate::nats_server::files;
use crate::nkey::{self, Role};

/// How every JWT starts: `{"` in base64.
const JWT_PREFIX: &str = "eyJ";

/// A YAML key, and what is wrong with it.
pub type Finding = (&'static str, String);

/// Returns `source` itself if it is a JWT, or else reads the JWT from the file at that path.
pub fn read_jwt(source: &str) -> Result<String, String> {
    let literal = nats_jwt::undecorate(source);
    if literal.starts_with(JWT_PREFIX) && !Path::new(source).is_file() {
        return Ok(literal.to_owned());
    }
    let bytes =
        files::read(Path::new(source)).map_err(|error| error.replace(source, nkey::redact(source)))?;
    Ok(nats_jwt::undecorate(&String::from_utf8_lossy(&bytes)).to_owned())
}

pub fn read_operator_jwt(source: &str) -> Result<String, String> {
    read_jwt(source)
        .and_then(|jwt| check_operator(&jwt).map(|_| jwt))
        .map_err(|reason| format!("error parsing operator JWT: {reason}"))
}

/// Checks that `jwt` is an account JWT, whoever signed it.
pub fn check_account_jwt(jwt: &str) -> Result<(), String> {
    match nats_jwt::decode::<nats_jwt::Account>(jwt) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("invalid account JWT: {error}")),
    }
}

/// Whether `name` is a built-in or configured account or, in operator mode, any account public key.
pub fn is_account(auth: &AuthConfig, name: &str) -> bool {
    name == GLOBAL_ACCOUNT
        || name == auth.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT)
        || auth.accounts.iter().any(|account| account.name == name)
        || (auth.operator.is_some() && nkey::is_public(name, Role::Account))
}

/// Takes the system account from the operator, leaves out preloaded accounts of other operators, and returns the warnings.
///
/// # Errors
/// The first conflict between settings.
pub fn resolve(auth: &mut AuthConfig) -> Result<Vec<Finding>, Finding> {
    check_conflicts(auth)?;
    let mut warnings = check_callout(auth)?;
    let Some(operator) = &mut auth.operator else {
        return Ok(warnings);
    };
    if let Some(sentinel) = &operator.default_sentinel {
        let hint = if sentinel.starts_with(JWT_PREFIX) {
            ""
        } else {
            ": expected the JWT itself, not a file name"
        };
        check_sentinel(sentinel).map_err(|reason| ("auth.operator.default_sentinel", reason + hint))?;
    }
    let system_accounts: Vec<String> = operator
        .jwts
        .iter()
        .filter_map(|jwt| check_operator(jwt).ok().flatten())
        .collect();
    match &auth.system_account {
        None => auth.system_account = system_accounts.into_iter().next(),
        Some(name) if !system_accounts.is_empty() && !system_accounts.contains(name) => {
            let text = "system_account in config and operator JWT must be identical";
            return Err(("auth.system_account", text.to_owned()));
        }
        Some(name) if name != SYSTEM_ACCOUNT && !nkey::is_public(name, Role::Account) => {
            let text = "error resolving system account: with an operator, it must be a public account nkey";
            return Err(("auth.system_account", text.to_owned()));
        }
        Some(_) => {}
    }
    if operator.resolver.is_some() && auth.system_account.is_none() {
        let text = "using nats based account resolver - the system account needs to be specified in configuration or the \
                    operator jwt";
        return Err(("auth.operator.resolver", text.to_owned()));
    }
    operator.preload.retain(|jwt| {
        let Err(reason) = check_account(&operator.jwts, jwt) else {
            return true;
        };
        let key = nats_jwt::decode::<nats_jwt::Account>(jwt).map(|claims| claims.subject);
        let text = format!(
            "preloaded account {} is ignored: {reason}",
            key.unwrap_or_default()
        );
        warnings.push(("auth.operator.preload", text));
        false
    });
    if let (Some(resolver), Some(system)) = (&operator.resolver, &auth.system_account)
        && !resolver.dir.join(format!("{system}.jwt")).is_file()
        && !(operator.preload.iter()).any(|jwt| check_account(&operator.jwts, jwt).as_ref() == Ok(system))
    {
        let text = format!(
            "the system account {system} is neither preloaded nor in the resolver's directory: \
             nobody can push accounts without its JWT"
        );
        warnings.push(("auth.operator.resolver", text));
    }
    Ok(warnings)
}

fn check_conflicts(auth: &AuthConfig) -> Result<(), Finding> {
    if auth.operator.is_none() {
        return Ok(());
    }
    let has_accounts = auth.accounts.iter().any(|account| account.name != GLOBAL_ACCOUNT);
    let settings = [
        (has_accounts, "auth.accounts", "Accounts"),
        (!auth.accounts.is_empty(), "auth.mappings", "Accounts"),
        (!auth.users.is_empty(), "auth.users", "users"),
        (auth.users_file.is_some(), "auth.users_file", "users"),
        (auth.token.is_some(), "auth.token", "a token"),
        (!auth.issuers.is_empty(), "auth.issuers", "issuers"),
        (auth.callout.is_some(), "auth.callout", "authorization callouts"),
    ];
    if let Some((_, key, what)) = settings.into_iter().find(|(is_set, ..)| *is_set) {
        return Err((
            key,
            format!("operators do not allow {what} to be configured directly"),
        ));
    }
    if auth.no_auth_user.is_some() {
        let text = "no_auth_user not compatible with Trusted Operator";
        return Err(("auth.no_auth_user", text.to_owned()));
    }
    Ok(())
}

/// Validates the auth callout. As in nats-server, an unknown account or user for the callout service is only a
/// warning: it may be created at runtime.
fn check_callout(auth: &AuthConfig) -> Result<Vec<Finding>, Finding> {
    let Some(callout) = &auth.callout else {
        return Ok(Vec::new());
    };
    let missing = |key, what| {
        Err((
            key,
            format!("Authorization callouts require {what} to be specified"),
        ))
    };
    if callout.issuer.is_empty() {
        return missing("auth.callout.issuer", "an issuer");
    }
    if callout.auth_users.is_empty() {
        return missing("auth.callout.auth_users", "authorized users");
    }
    if let Some(name) = callout
        .allowed_accounts
        .iter()
        .find(|name| !is_account(auth, name))
    {
        let text = format!("auth_callout allowed account {name:?} not found in configured accounts");
        return Err(("auth.callout.allowed_accounts", text));
    }
    let mut warnings = Vec::new();
    if !is_account(auth, &callout.account) {
        let text = format!(
            "Authorization callout account {:?} is not configured",
            callout.account
        );
        warnings.push(("auth.callout.account", text));
    }
    for name in &callout.auth_users {
        let mut users = auth.users.iter().chain(auth.file_users.iter().map(AsRef::as_ref));
        if !users.any(|user| user.name == *name) {
            let text = format!("Authorization callout user {name:?} is not configured");
            warnings.push(("auth.callout.auth_users", text));
        }
    }
    Ok(warnings)
}
