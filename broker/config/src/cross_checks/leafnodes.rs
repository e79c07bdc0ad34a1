//! Validates the accounts of leaf links, and checks that each remote's credential and certificate files load.

use mainstem_core::config::Credential;

use crate::nats_auth::is_account;
use crate::nkey::{self, Role};
use crate::options::Options;
use crate::report::Report;

pub(super) fn check(options: &Options, report: &mut Report) {
    let leaf = &options.leaf;
    let has_operator = options.auth.operator.is_some();
    let check_account = |name: &str, key: &str, report: &mut Report| {
        if !is_account(&options.auth, name) {
            let allowed = if has_operator {
                "the public key of an account"
            } else {
                "a name from auth.accounts, or $G"
            };
            report.problem_at_key(key, format!("unknown account {name:?}; allowed: {allowed}"));
        }
    };
    check_account(&leaf.account, "leafnodes.account", report);
    if has_operator && !leaf.users.is_empty() {
        let text = "cannot be combined with auth.operator: leaves log in with user JWTs";
        report.problem_at_key("leafnodes.users", text);
    }
    let maps_certificates = leaf.tls.as_ref().is_some_and(|tls| tls.verify_and_map);
    for (index, user) in leaf.users.iter().enumerate() {
        let key = |name| format!("leafnodes.users[{index}].{name}");
        check_account(&user.account, &key("account"), report);
        if user.credential == Credential::Certificate && !maps_certificates {
            report.problem_at_key(&key("certificate"), "requires leafnodes.tls.verify_and_map");
        }
    }
    for (index, remote) in leaf.remotes.iter().enumerate() {
        let key = |name: &str| format!("leafnodes.remotes[{index}].{name}");
        check_account(&remote.account, &key("account"), report);
        if has_operator && !nkey::is_public(&remote.account, Role::Account) {
            let text = "with auth.operator, a remote needs the public key of its local account";
            report.problem_at_key(&key("account"), text);
        }
        let tls = remote.tls.as_ref();
        match tls.map(|tls| (tls.cert_file.is_some(), tls.key_file.is_some())) {
            Some((true, false)) => report.problem_at_key(&key("tls.cert_file"), "also requires key_file"),
            Some((false, true)) => report.problem_at_key(&key("tls.key_file"), "also requires cert_file"),
            _ if remote.is_disabled => {}
            _ => {
                if let Err(reason) = remote.check_files() {
                    report.problem_at_key(&format!("leafnodes.remotes[{index}]"), reason);
                }
            }
        }
    }
}
