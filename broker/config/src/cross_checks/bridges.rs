//! Validates bridges' accounts, and loads their passwords and certificates as connecting would.

use mainstem_bridge::config::{BridgeConfig, TlsConfig};
use mainstem_bridge::tls::client_config;
use mainstem_core::config::{GLOBAL_ACCOUNT, SYSTEM_ACCOUNT};

use crate::nats_auth::is_account;
use crate::options::Options;
use crate::report::Report;

pub(super) fn check(options: &Options, report: &mut Report) {
    let system = options.auth.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT);
    for (index, bridge) in options.bridges.iter().enumerate() {
        let key = |name: &str| format!("bridges[{index}].{name}");
        let account = &*bridge.account;
        let is_known = account == GLOBAL_ACCOUNT || (account != system && is_account(&options.auth, account));
        if !is_known {
            report.problem_at_key(
                &key("account"),
                format!("unknown account {account:?}; allowed: a name from auth.accounts, or $G"),
            );
        }
        check_password(bridge, key, report);
        if let Some(tls) = &bridge.tls {
            check_certificates(tls, key, report);
        }
    }
}

fn check_password(bridge: &BridgeConfig, key: impl Fn(&str) -> String, report: &mut Report) {
    if let Err(error) = bridge.read_password() {
        let name = match bridge.password_file {
            Some(_) => "password_file",
            None => "password_variable",
        };
        report.problem_at_key(&key(name), error.to_string());
    }
}

fn check_certificates(tls: &TlsConfig, key: impl Fn(&str) -> String, report: &mut Report) {
    let (given, missing) = match (&tls.cert_file, &tls.key_file) {
        (Some(_), None) => ("tls.cert_file", "key_file"),
        (None, Some(_)) => ("tls.key_file", "cert_file"),
        _ => {
            if let Err(error) = client_config(tls) {
                report.problem_at_key(&key(&format!("tls.{}", error.setting())), error.to_string());
            }
            return;
        }
    };
    report.problem_at_key(&key(given), format!("also requires {missing}"));
}
