//! Unsupported nats-server features: refused if ignoring them would be unsafe, and otherwise warned about.

use super::super::{Command, parse};
use super::{config_error, options, parse_config, run};
use crate::samples;

#[test]
fn unsupported_security_directives_are_refused_with_their_location() {
    for (config, location, what) in [
        (
            "trusted_keys: [O]",
            "1:0",
            "trusting keys without an operator JWT",
        ),
        (
            "resolver_pinned_accounts: [A]",
            "1:0",
            "pinning the resolver's accounts",
        ),
        (
            "authorization { proxy_required: true }",
            "1:16",
            "a connection through a trusted proxy",
        ),
        (
            "authorization { users: [ {user: a, pass: b, proxy_required: true} ] }",
            "1:44",
            "a connection through a trusted proxy",
        ),
        ("ocsp: true", "1:0", "OCSP stapling"),
        ("ocsp { mode: always }", "1:0", "OCSP stapling"),
        (
            "tls { ocsp_peer: true }",
            "1:6",
            "checking client certificates by OCSP",
        ),
        ("proxy_protocol: true", "1:0", "the PROXY protocol"),
        (
            "websocket { authorization { user: a } }",
            "1:12",
            "WebSocket-specific authentication",
        ),
        (
            "cluster { port: 1, authorization { user: a, password: \"$2a$11$x\" } }",
            "1:19",
            "a bcrypt hash as the route password",
        ),
        (
            "cluster { port: 1, tls { pinned_certs: [\"0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\"] } }",
            "1:19",
            "certificate pinning for routes",
        ),
        (
            "cluster { port: 1, permissions { import: a } }",
            "1:19",
            "route authorization",
        ),
    ] {
        let expected =
            format!("c.conf:{location}: {what} is not supported, and running without it would be unsafe");
        let refusal = config_error(config);
        assert!(
            refusal.lines().any(|line| line == expected),
            "{config}: {refusal}"
        );
    }
}

#[test]
fn settings_that_restrict_access_or_carry_traffic_are_never_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let pin = "0123456789abcdef".repeat(4);
    let pinned_remote =
        format!("leafnodes {{ remotes: [{{ url: h, tls {{ pinned_certs: [\"{pin}\"] }} }}] }}");
    for config in [
        "mqtt { port: -1, authorization { username: a, password: b } }",
        "mqtt { port: -1, Authentication { token: t } }",
        "mqtt { port: -1, no_auth_user: a }, authorization { users: [{ user: a, password: b }] }",
        "mqtt { port: -1, reject_qos2_publish: true }",
        "mqtt { port: -1, js_domain: hub }",
        "gateway { name: A, port: 7222 }",
        "default_js_domain { A: hub }",
        "accounts { A { limits { max_leafnodes: 1 } } }",
        "cluster { port: -1, tls { verify_cert_and_check_known_urls: true } }",
        "websocket { tls { connection_rate_limit: 5 } }",
        "leafnodes { min_version: \"2.10.0\" }",
        "leafnodes { isolate_leafnode_interest: true }",
        "leafnodes { remotes: [{ url: h, request_isolation: true }] }",
        "leafnodes { remotes: [{ url: h, proxy { url: \"http://p:3128\" } }] }",
        "leafnodes { remotes: [{ url: h, tls { min_version: \"1.3\" } }] }",
        &pinned_remote,
    ] {
        for flags in [&["-t"][..], &[]] {
            let failure = parse_config(dir.path(), config, flags).unwrap_err();
            assert!(
                failure.message.contains("is not supported"),
                "{config}: {failure:?}"
            );
        }
    }
}

#[test]
fn disabled_or_empty_unsupported_directives_are_accepted() {
    let config =
        "ocsp: false\nproxy_protocol: false\nmappings {}\naccounts { A { exports: [], imports: [] } }
        gateway {}\ndefault_js_domain {}\nleafnodes { isolate: false }
        jetstream { domain: own }\nmqtt { port: -1, js_domain: own, reject_qos2_publish: false }";
    assert_eq!(options(config, &[]).warnings, Vec::<String>::new());
}

#[test]
fn unsupported_features_produce_warnings() {
    for (config, warning) in [
        (
            "cluster { port: -1, accounts: [A] }",
            "per-account routing is not supported: the setting has no effect",
        ),
        (
            "leafnodes { port: -1, compression: s2_auto }",
            "compression of leaf links is not supported: the setting has no effect",
        ),
        (
            "mqtt { port: -1, authorization { timeout: 2 } }",
            "authorization of MQTT is not supported: the setting has no effect",
        ),
        (
            "mqtt { port: -1, ack_wait: 1m }",
            "ack_wait of MQTT is not supported: the setting has no effect",
        ),
        (
            "logfile_size_limit: 5",
            "rotating the log file is not supported: the setting has no effect",
        ),
        (
            "jetstream { meta_compact: 5 }",
            "this JetStream option is not supported: the setting has no effect",
        ),
    ] {
        let warnings = options(config, &[]).warnings;
        assert!(
            warnings.iter().any(|line| line.ends_with(warning)),
            "{config}: {warnings:?}"
        );
    }
}

#[test]
fn jetstream_encryption_and_system_account_are_refused() {
    for (config, reason) in [
        (
            "jetstream { key: secret }",
            "encryption at rest is not supported, and running without it would be unsafe",
        ),
        (
            "jetstream: true, accounts { S { users: [{ user: a, password: b }], jetstream: true } }, system_account: S",
            "Can't start JetStream: jetstream can not be enabled on the system account \"S\"",
        ),
    ] {
        let failure = run(config, &[]).unwrap_err();
        assert!(
            failure.message.trim_end().ends_with(reason),
            "{config}: {failure:?}"
        );
    }
}

#[test]
fn an_empty_secret_fails_startup() {
    for (config, location, what) in [
        ("authorization { token: '' }", "1:16", "token"),
        ("UNSET: ''\nauthorization { token: $UNSET }", "2:17", "token"),
        ("authorization { user: a, pass: '' }", "1:25", "password"),
        (
            "UNSET: ''\nauthorization { users: [{user: a, pass: $UNSET}] }",
            "2:35",
            "password",
        ),
        (
            "UNSET: ''\naccounts { A { users: [{user: a, pass: $UNSET}] } }",
            "2:34",
            "password",
        ),
        (
            "cluster { port: 1, authorization { user: a, pass: '' } }",
            "1:44",
            "password",
        ),
    ] {
        assert_eq!(
            config_error(config),
            format!("c.conf:{location}: the {what} is empty: set a value or omit the key"),
            "{config}"
        );
    }
    let in_url = run("port: 1", &["--cluster", "nats://a:@127.0.0.1:2"]).unwrap_err();
    assert_eq!(in_url.message, "nats-server: expected cluster password to be set");
}

#[test]
fn an_empty_secret_is_accepted_with_other_credentials_or_for_a_guest_user() {
    let both = options("authorization { token: '', user: a, pass: b }", &[]);
    assert_eq!(both.auth.users.len(), 1);
    // The nats.go tests use such a configuration.
    let guest = options(
        "no_auth_user: guest, accounts { A { users: [{user: guest, password: ''}] } }",
        &[],
    );
    assert!(
        guest.warnings[0].ends_with("anyone who knows the user name can connect"),
        "{guest:?}"
    );
}

#[test]
fn authentication_is_never_disabled_silently() {
    let password_only = run("authorization { password: x }", &[]).unwrap_err();
    assert_eq!(
        password_only.message,
        "nats-server: a password without a user would disable authentication"
    );
    assert!(run("port: 1", &["--pass", "x"]).is_err());
    for (flag, text) in [("--auth", ""), ("--auth", "\n"), ("--pass", "")] {
        let failure = run("port: 1", &["--user", "u", flag, text]).unwrap_err();
        assert!(
            failure
                .message
                .ends_with("is empty: set a value or omit the flag"),
            "{failure:?}"
        );
    }
    // Accepted as in nats-server, but with a warning.
    let padded = options("authorization { token: \"s3cret \" }", &[]);
    assert!(
        padded.warnings[0].starts_with("the token begins or ends with"),
        "{padded:?}"
    );
    let no_users = options("authorization { users: [] }", &[]);
    assert!(
        no_users.warnings[0].contains("authorization defines no users: authentication is disabled"),
        "{no_users:?}"
    );
    // The variable's name, `PASS`, differs from the key `pass` only in case.
    let users = "authorization { PASS: x, users: [ {user: a, pass: $PASS} ] }";
    assert_eq!(options(users, &[]).auth.users.len(), 1);
}

#[test]
fn invalid_single_subject_permission_reports_its_location() {
    let config = "authorization { users: [\n {user: a, pass: b, permissions: {publish: \"a..b\"}} ] }";
    assert_eq!(
        config_error(config),
        "c.conf:2:35: subject \"a..b\" is not a valid subject"
    );
}

#[test]
fn invalid_ports_are_refused_before_startup() {
    for (config, reason) in [
        ("port: 99999", "listen tcp: address 99999: invalid port"),
        ("port: -2", "listen tcp: address -2: invalid port"),
        ("http_port: 70000", "listen tcp: address 70000: invalid port"),
        (
            "http_port: 1\nhttps_port: 2",
            "Can't start monitoring: can't specify both HTTP (1) and HTTPs (2) ports",
        ),
        (
            "https_port: 2",
            "Can't start monitoring: TLS cert and key required for HTTPS",
        ),
    ] {
        assert_eq!(config_error(config), reason);
    }
}

#[test]
fn tls_files_are_validated_by_startup_and_config_test() {
    let dir = tempfile::tempdir().unwrap();
    let [cert, key, other] = samples::write(dir.path()).map(|path| path.display().to_string());
    let block = |key: &str| format!("cert_file: \"{cert}\", key_file: \"{key}\", ca_file: \"{cert}\"");
    for prefix in ["", "websocket { port: -1, ", "cluster { port: -1, "] {
        let close = if prefix.is_empty() { "" } else { "}" };
        let config = |key: &str| format!("{prefix}tls {{ {} }} {close}", block(key));
        for flags in [&["-t"][..], &[]] {
            let good = parse_config(dir.path(), &config(&key), flags);
            assert!(good.is_ok(), "{prefix}: {good:?}");
            let bad = parse_config(dir.path(), &config(&other), flags).unwrap_err();
            assert!(
                bad.message.contains("does not match the private key"),
                "{prefix}: {bad:?}"
            );
        }
    }
}

#[test]
fn config_test_refuses_the_same_files_as_startup() {
    let dir = tempfile::tempdir().unwrap();
    for config in ["port: 99999", "websocket { port: -1 }", "https_port: 2"] {
        for flags in [&["-t"][..], &[]] {
            assert!(
                parse_config(dir.path(), config, flags).is_err(),
                "{config} {flags:?}"
            );
        }
    }
}

#[test]
fn a_store_dir_that_is_a_file_fails_startup() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let failure = run("port: -1", &["-js", "--store_dir", file.path().to_str().unwrap()]).unwrap_err();
    assert!(failure.message.contains("storage directory is not a directory"));
    assert_eq!(failure.exit_code, 1);
}

#[test]
fn an_unknown_flag_prints_usage_and_exits_with_0() {
    let failure = parse(&["-foo".into()]).unwrap_err();
    assert_eq!(failure.message, "flag provided but not defined: -foo");
    assert!(failure.output.contains("Usage: nats-server [options]"));
    assert_eq!(failure.exit_code, 0);
    assert!(matches!(parse(&["--help".into()]), Ok(Command::Print(text, 0)) if text.contains("-p, --port")));
    assert!(
        matches!(parse(&["--help_tls".into()]), Ok(Command::Print(text, 0)) if text.contains("cert_file"))
    );
}

#[test]
fn unknown_password_hashes_are_refused() {
    for config in [
        "authorization { token: '{SHA}s3cret' }",
        "authorization { user: a, password: '$5$s3cret' }",
        "accounts { A { users: [{user: a, password: '$argon2id$s3cret'}] } }",
    ] {
        let error = config_error(config);
        assert!(
            error.contains("unsupported password hash") && !error.contains("s3cret"),
            "{error}"
        );
    }
}
