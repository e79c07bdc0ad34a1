//! Validates TLS settings by loading certificates and keys as startup does.

use std::fs;
use std::path::Path;

use mainstem_net::config::TlsConfig;
use mainstem_net::tls::server_config;

use crate::options::Options;
use crate::report::Report;

/// Reports the problems of all TLS sections and their files.
pub(super) fn check(options: &Options, report: &mut Report) {
    for (listener, tls) in options.client_tls() {
        check_section(tls, &format!("{listener}.tls"), report);
    }
    for listener in options.listeners_bypassing_client_certs() {
        let text = "would let anonymous clients bypass the required certificate; configure users, without no_auth_user";
        report.problem_at_key(&format!("{listener}.tls.plaintext_port"), text);
    }
    let nats = &options.nats;
    if nats.allow_non_tls && nats.tls.as_ref().is_some_and(|tls| tls.plaintext_port.is_some()) {
        report.problem_at_key(
            "nats.tls.plaintext_port",
            "cannot be combined with nats.allow_non_tls",
        );
    }
    if let Some(tls) = &options.cluster.tls {
        check_section(&tls.settings(), "cluster.tls", report);
    }
    if options.admin.tls && options.nats.tls.is_none() {
        report.problem_at_key("admin.tls", "requires a certificate in nats.tls");
    }
    if options.nats.allow_non_tls && options.nats.tls.is_none() {
        report.problem_at_key("nats.allow_non_tls", "requires nats.tls");
    }
}

fn check_section(tls: &TlsConfig, section: &str, report: &mut Report) {
    let problems = report.problem_count();
    check_pem_file(&tls.cert_file, section, "cert_file", "CERTIFICATE", report);
    check_pem_file(&tls.key_file, section, "key_file", "PRIVATE KEY", report);
    if let Some(ca_file) = &tls.ca_file {
        check_pem_file(ca_file, section, "ca_file", "CERTIFICATE", report);
    }
    if (tls.verify || tls.verify_and_map) && tls.ca_file.is_none() {
        let key = if tls.verify { "verify" } else { "verify_and_map" };
        let text = format!("requires CA certificates in {section}.ca_file");
        report.problem_at_key(&format!("{section}.{key}"), text);
    }
    if report.problem_count() == problems
        && let Err(error) = server_config(tls)
    {
        report.problem_at_key(&format!("{section}.{}", error.setting()), error.to_string());
    }
}

pub(super) fn check_pem_file(path: &Path, section: &str, key: &str, label: &str, report: &mut Report) {
    let key = &format!("{section}.{key}");
    if path.as_os_str().is_empty() {
        return report.problem_at_key(key, format!("missing; TLS needs a PEM file with a {label} block"));
    }
    let name = path.display();
    match fs::read(path) {
        Err(error) => report.problem_at_key(key, format!("cannot read {name}: {error}; allowed: a PEM file")),
        Ok(bytes) if !String::from_utf8_lossy(&bytes).contains(&format!("{label}-----")) => {
            report.problem_at_key(
                key,
                format!("{name} has no {label} block; allowed: a PEM file with one"),
            );
        }
        Ok(_) => {}
    }
}
