//! Validates OIDC issuers against the other credentials and the file system. The accounts and roles that an issuer names are not
//! checked, because they may be created at runtime.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use mainstem_core::config::AuthConfig;

use super::tls::check_pem_file;
use crate::key_table::host_of_url;
use crate::report::Report;

pub(super) fn check(auth: &AuthConfig, report: &mut Report) {
    if auth.token.is_some() && !auth.issuers.is_empty() {
        report.problem_at_key("auth.token", "cannot be combined with auth.issuers");
    }
    for (index, user) in auth.users.iter().enumerate() {
        if let Err(text) = check_user_name(auth, &user.name) {
            report.problem_at_key(&format!("auth.users[{index}].name"), text);
        }
    }
    for (index, issuer) in auth.issuers.iter().enumerate() {
        let section = format!("auth.issuers[{index}]");
        if let Some(path) = &issuer.ca_file {
            check_pem_file(path, &section, "ca_file", "CERTIFICATE", report);
        }
        if let Some(path) = &issuer.bearer_token_file {
            check_secret_file(path, &format!("{section}.bearer_token_file"), report);
        }
        if let Some(path) = &issuer.proxy_credentials_file {
            check_secret_file(path, &format!("{section}.proxy_credentials_file"), report);
        }
        if let Some(path) = &issuer.jwks_file
            && let Err(error) = fs::read(path)
        {
            let text = format!(
                "cannot read {}: {error}; allowed: a JSON Web Key Set",
                path.display()
            );
            report.problem_at_key(&format!("{section}.jwks_file"), text);
        }
    }
}

fn check_secret_file(path: &Path, key: &str, report: &mut Report) {
    if let Err(reason) = crate::secret::read_file(path) {
        report.problem_at_key(key, format!("{}: {reason}", path.display()));
    }
}

/// Rejects a configured user name that could be mistaken for the name of an OIDC user or of its stored grant.
pub fn check_user_name(auth: &AuthConfig, name: &str) -> Result<(), String> {
    let issuer = name.split_once(':').map(|(issuer, _)| issuer);
    if name.starts_with("$oidc?") || auth.issuers.iter().any(|other| Some(&*other.name) == issuer) {
        return Err(format!("{name:?} is reserved for the users of auth.issuers"));
    }
    Ok(())
}

/// Returns a warning for each URL that is requested from another host without TLS.
pub fn warnings(auth: &AuthConfig, report: &Report) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, issuer) in auth.issuers.iter().enumerate() {
        let needs_discovery =
            issuer.client_id.is_some() || (issuer.jwks_url.is_none() && issuer.jwks_file.is_none());
        for (key, url) in [
            ("url", needs_discovery.then_some(&issuer.url)),
            ("jwks_url", issuer.jwks_url.as_ref()),
        ] {
            if url.is_some_and(|url| url.starts_with("http:") && !host_of_url(url).is_some_and(is_loopback)) {
                let key = format!("auth.issuers[{index}].{key}");
                warnings.push(format!(
                    "{}: {key}: plain HTTP lets anyone on the network path impersonate the provider; use https",
                    report.origin(&key)
                ));
            }
        }
    }
    warnings
}

fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback())
}
