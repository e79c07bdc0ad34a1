//! Loads the operator's JWTs, and validates operator mode, the callout, mappings, exports and imports.

use mainstem_core::config::{GLOBAL_ACCOUNT, OperatorConfig};

use crate::options::Options;
use crate::report::Report;
use crate::{nats_auth, sharing};

/// The resolver's default directory, in the data directory.
const RESOLVER_DIR: &str = "jwt";

pub fn resolve(options: &mut Options, report: &mut Report) {
    let auth = &mut options.auth;
    if let Some(operator) = &mut auth.operator {
        load_jwts(operator, report);
        if let Some(resolver) = &mut operator.resolver {
            if resolver.dir.as_os_str().is_empty() {
                resolver.dir = options.data_dir.join(RESOLVER_DIR);
            }
            if resolver.dir.is_file() {
                let text = format!("{} is a file; allowed: a directory", resolver.dir.display());
                report.problem_at_key("auth.operator.resolver.dir", text);
            }
        }
    }
    match nats_auth::resolve(auth) {
        Ok(warnings) => {
            let line = |(key, text)| format!("{}: {key}: {text}", report.origin(key));
            options.warnings.extend(warnings.into_iter().map(line));
        }
        Err((key, text)) => report.problem_at_key(key, text),
    }
    if let Err((entry, text)) = sharing::check(auth) {
        let mut listed = auth.accounts.iter().filter(|one| one.name != GLOBAL_ACCOUNT);
        let section = match listed.position(|account| account.name == entry.account) {
            Some(index) => format!("auth.accounts[{index}]"),
            None => "auth".to_owned(),
        };
        report.problem_at_key(&format!("{section}.{}[{}]", entry.list, entry.index), text);
    }
}

/// Replaces each file name with the JWT in the file.
fn load_jwts(operator: &mut OperatorConfig, report: &mut Report) {
    if operator.jwts.is_empty() {
        report.problem_at_key(
            "auth.operator.jwts",
            "missing; operator mode needs an operator's JWT",
        );
    }
    let mut load = |key: &str, sources: &mut Vec<String>, read: fn(&str) -> Result<String, String>| {
        for (index, source) in std::mem::take(sources).iter().enumerate() {
            match read(source) {
                Ok(jwt) => sources.push(jwt),
                Err(text) => report.problem_at_key(&format!("{key}[{index}]"), text),
            }
        }
    };
    load(
        "auth.operator.jwts",
        &mut operator.jwts,
        nats_auth::read_operator_jwt,
    );
    load("auth.operator.preload", &mut operator.preload, |source| {
        let jwt = nats_auth::read_jwt(source)?;
        nats_auth::check_account_jwt(&jwt).map(|()| jwt)
    });
}
